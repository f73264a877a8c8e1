//! Released names of items that have been renamed. They keep working, but are hidden from the documentation.

pub use crate::{
    FlushResult as Flushed, PollFailurePolicy as AfterFailure, ReceiveMode as Intake, StateLocation as Place,
    StoreContent as Content, StoredMessage as Kept, protocol_state as state_of,
};
