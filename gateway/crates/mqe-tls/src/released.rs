//! Released names of items that have been renamed. They keep working, but are hidden from the documentation.

use std::io;

use crate::TlsError;

impl TlsError {
    #[doc(hidden)]
    pub fn inside(error: &io::Error) -> Option<&Self> {
        Self::find_in_io_error(error)
    }
}
