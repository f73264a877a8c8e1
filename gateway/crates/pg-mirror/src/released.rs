//! Released names of items that have been renamed. They keep working, but are hidden from the documentation.

use store::mirror::MirrorError;

use crate::Database;

impl Database {
    #[doc(hidden)]
    pub fn leave(&self) -> Result<(), MirrorError> {
        self.remove_report()
    }
}
