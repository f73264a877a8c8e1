//! Formats times and sizes for the command line and the console.

use jiff::Timestamp;
pub(crate) use user_input::{count, count_with};

/// Formats the time elapsed since `at_ms`, using its two largest units.
pub(crate) fn age(at_ms: u64, now_ms: u64) -> String {
    match now_ms.saturating_sub(at_ms) / 1_000 {
        s @ ..60 => format!("{s}s"),
        s @ 60..3_600 => format!("{}m{}s", s / 60, s % 60),
        s @ 3_600..86_400 => format!("{}h{}m", s / 3_600, s / 60 % 60),
        s => format!("{}d{}h", s / 86_400, s / 3_600 % 24),
    }
}

/// Formats a time to the second, followed by its age.
pub(crate) fn time_and_age(at_ms: u64, now_ms: u64) -> String {
    format!("{:.0} ({} ago)", time(at_ms).unwrap_or_default(), age(at_ms, now_ms))
}

/// Converts Unix milliseconds to a timestamp. Returns `None` if they are out of range.
pub(crate) fn time(ms: u64) -> Option<Timestamp> {
    Timestamp::from_millisecond(i64::try_from(ms).ok()?).ok()
}

/// Formats Unix milliseconds as a UTC date and time. The result is empty if they are out of range.
pub(crate) fn date_time(ms: u64) -> String {
    time(ms).map_or_else(String::new, |at| at.strftime("%Y-%m-%d %H:%M:%S").to_string())
}

/// Counts devices, and names those among them that have these ids.
pub(crate) fn devices(total: u64, ids: &[String]) -> String {
    let others = if total > ids.len() as u64 { " and others" } else { "" };
    format!("{} ({}{others})", count(total, "device"), ids.join(", "))
}

/// Formats a byte count with binary units.
pub(crate) fn bytes(count: u64) -> String {
    const UNITS: [&str; 5] = ["B", "KiB", "MiB", "GiB", "TiB"];
    let mut unit = 0;
    let mut tenths = u128::from(count) * 10;
    while tenths >= 10_240 && unit + 1 < UNITS.len() {
        tenths /= 1024;
        unit += 1;
    }
    if unit == 0 { format!("{count} B") } else { format!("{}.{} {}", tenths / 10, tenths % 10, UNITS[unit]) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_sizes() {
        let check = |count, expected: &str| assert_eq!(bytes(count), expected);
        check(0, "0 B");
        check(1023, "1023 B");
        check(1536, "1.5 KiB");
        check(64 << 20, "64.0 MiB");
        check(u64::MAX, "16777215.9 TiB");
    }
}
