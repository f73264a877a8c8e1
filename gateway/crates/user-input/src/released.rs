//! Released names of items that have been renamed. They keep working, but are hidden from the documentation.

use std::fs::File;

pub use crate::CappedErrors as Capped;
use crate::{Kind, Lines, ReadError};

impl Lines<File> {
    #[doc(hidden)]
    pub fn of_stdin(kind: Kind) -> Result<Self, ReadError> {
        Self::from_stdin(kind)
    }
}
