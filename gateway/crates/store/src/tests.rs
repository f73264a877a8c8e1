//! Test code that several modules share.

pub(super) mod conformance;
pub(super) mod second_reader;

/// Returns `full_count` if `MQE_TESTS=full` is set, and `short_count` otherwise.
pub(crate) fn count<T>(full_count: T, short_count: T) -> T {
    if std::env::var("MQE_TESTS").is_ok_and(|tests| tests == "full") { full_count } else { short_count }
}
