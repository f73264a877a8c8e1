//! The regular expressions with which `openapi.json` describes names, ids and cursors. Handlers do their own
//! parsing.

pub(crate) const DEVICE: &str = "^[A-Za-z0-9._%:-]{1,48}$";
pub(crate) const GROUP: &str = "^/?[A-Za-z0-9._%]{1,47}$";
pub(crate) const MQ_NAME: &str = "^[A-Za-z0-9._%/]{1,48}$";
pub(crate) const OPTIONAL_MQ_NAME: &str = "^[A-Za-z0-9._%/]{0,48}$";

pub(crate) const ID: &str = "^[0-9]+-[0-9]+$";
pub(crate) const ID_OR_UID: &str = "^([0-9A-Fa-f]{32}-)?[0-9]+-[0-9]+$";
pub(crate) const MSG_ID: &str = "^[0-9A-Fa-f]{48}$";
pub(crate) const MSG_ID_OR_ID: &str = "^([0-9A-Fa-f]{48}|[0-9]+-[0-9]+)$";
pub(crate) const JMS_MSG_ID: &str = "^(ID:)?[0-9A-Fa-f]{48}$";
/// A device, or any form of a message's id.
pub(crate) const TRACE_KEY: &str = "^[A-Za-z0-9._%:-]{1,64}$";

pub(crate) const DEVICE_CURSOR: &str = "^[0-9]+:[A-Za-z0-9._%]{1,48}$";
pub(crate) const COPY_CURSOR: &str = r"^([0-9]+:)?(([0-9]+-[0-9]+\.)?[0-9]+)?$";
/// A member's name, or the id of a delivery.
pub(crate) const PAGE_CURSOR: &str = "^([A-Za-z0-9._%/]{1,48}|[0-9]+-[0-9]+)$";
