//! The path and query parameters of the admin API's routes, and the size limits of their bodies.

use schemars::JsonSchema;
use serde::Deserialize;

use crate::schema::pattern;

/// The maximum size of an MQSC request. A command has at most 32,768 characters, each of which may take six
/// bytes in JSON.
pub(crate) const COMMAND_BYTES_MAX: usize = 6 * 32_768 + 1024;

/// The maximum size of a backup request, which holds little more than a path.
pub(crate) const BACKUP_BYTES_MAX: usize = 16 * 1024;

/// The maximum size of an operation, which may list thousands of devices.
pub(crate) const OPERATION_BYTES_MAX: usize = 4 << 20;

/// The MQSC route. The role that it requires depends on the command.
pub(crate) const MQSC: &str = "/mqsc";

/// The backup route. It is exempt from the request timeout, because it copies the whole store.
pub(crate) const BACKUP: &str = "/store/backup";

/// No parameters.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Nothing")]
pub(crate) struct NoParams {}

#[derive(Deserialize, JsonSchema)]
pub(crate) struct DevicePath {
    /// Device name.
    #[schemars(regex(pattern = pattern::DEVICE))]
    pub(crate) device: String,
}

#[derive(Deserialize, JsonSchema)]
pub(crate) struct DeliveryPath {
    /// Hexadecimal MsgId, or JMSMessageID.
    #[schemars(regex(pattern = pattern::JMS_MSG_ID))]
    pub(crate) message_id: String,
}

#[derive(Deserialize, JsonSchema)]
pub(crate) struct GroupPath {
    /// Name of a group or class.
    #[schemars(regex(pattern = pattern::GROUP))]
    pub(crate) group: String,
}

#[derive(Deserialize, JsonSchema)]
pub(crate) struct MessagePath {
    /// Device name.
    #[schemars(regex(pattern = pattern::DEVICE))]
    pub(crate) device: String,
    /// Message id or uid.
    #[schemars(regex(pattern = pattern::ID_OR_UID))]
    pub(crate) id: String,
}

#[derive(Deserialize, JsonSchema)]
pub(crate) struct TracePath {
    /// Message id, uid or hexadecimal MsgId.
    #[schemars(regex(pattern = pattern::TRACE_KEY))]
    pub(crate) id: String,
}

#[derive(Deserialize, JsonSchema)]
pub(crate) struct RouteQuery {
    /// Queue name, as an application would specify it.
    #[schemars(regex(pattern = pattern::MQ_NAME))]
    pub(crate) queue: String,
    /// Queue manager name. Defaults to the embedded queue manager.
    #[serde(default)]
    #[schemars(regex(pattern = pattern::OPTIONAL_MQ_NAME))]
    pub(crate) q_mgr: String,
}

#[derive(Deserialize, JsonSchema)]
pub(crate) struct QueueQuery {
    /// Queue name.
    #[schemars(regex(pattern = pattern::MQ_NAME))]
    pub(crate) queue: String,
}

#[derive(Deserialize, JsonSchema)]
pub(crate) struct DefinitionsQuery {
    /// Object type as in dmpmqcfg, or `all`.
    pub(crate) kind: String,
    /// Object name. A trailing `*` is a wildcard.
    #[serde(default)]
    pub(crate) name: String,
}
