//! The outcome for a message that its destination has refused.

pub(super) mod explanation;
pub(super) mod letter;
pub(super) mod policy;
pub(super) mod seal;
pub(super) mod trail;
