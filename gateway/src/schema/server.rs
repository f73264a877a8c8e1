//! The audit trail and the disk, as the admin API shows them.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Selects lines of this node's audit trail, newest first.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct AuditQuery {
    /// The file to read.
    pub(crate) log: AuditLog,
    /// Only lines that contain this text, in any case. Without it, the lines that precede an action are left out.
    pub(crate) search: Option<String>,
    /// Page size. Default 100, maximum 1,000.
    pub(crate) limit: Option<usize>,
    /// The `next` value of the previous page.
    pub(crate) after: Option<String>,
}

/// A file of the audit trail.
#[derive(Debug, Clone, Copy, Default, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum AuditLog {
    /// The operators' actions.
    #[default]
    Actions,
    /// Logins and refused requests.
    Access,
}

/// The file system of the data directory.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct DiskReport {
    /// Its size, in bytes.
    pub(crate) total_bytes: u64,
    /// The space that the service can still use, in bytes.
    pub(crate) free_bytes: u64,
}
