//! Released names of items that have been renamed. They keep working, but are hidden from the documentation.

pub use crate::CappedErrors as Capped;
