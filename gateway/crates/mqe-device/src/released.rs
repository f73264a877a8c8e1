//! Released names of items that have been renamed. They keep working, but are hidden from the documentation.

pub use crate::{StateLocation as Place, StoredMessage as Kept, protocol_state as state_of};
