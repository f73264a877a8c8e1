//! Released names of items that have been renamed. They keep working, but are hidden from the documentation.

use crate::settings::Problem;

pub(crate) mod audit {
    pub use crate::audit::Actor as Who;
}

impl Problem {
    #[doc(hidden)]
    pub fn of_values(message: impl Into<String>) -> Self {
        Self::without_location(message)
    }
}
