//! Type erasure for cold paths. The compiler generates tokio's task and channel code again for each type that passes
//! through it, which an allocation per call avoids.

use std::any::Any;
use std::pin::Pin;

/// A value that returns to a caller who knows its type.
pub(crate) struct Erased(Box<dyn Any + Send>);

impl Erased {
    pub(crate) fn new<T: Send + 'static>(value: T) -> Self {
        Self(Box::new(value))
    }

    /// Returns the value. Call this only in the function that called [`Self::new`], with the same `T`.
    #[expect(clippy::expect_used, reason = "the type does not depend on any input")]
    pub(crate) fn into_inner<T: 'static>(self) -> T {
        *self.0.downcast().expect("the value has the type that it was created with")
    }
}

/// Boxes a future before it is spawned.
pub(crate) fn boxed<T>(
    task: impl Future<Output = T> + Send + 'static,
) -> Pin<Box<dyn Future<Output = T> + Send>> {
    Box::pin(task)
}
