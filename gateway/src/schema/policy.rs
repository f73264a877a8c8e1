//! The rules that a service asks its commands to follow.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The rules that commands follow for this gateway. The API itself does not enforce them.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct CommandPolicy {
    /// Whether a destructive bulk command needs `--yes` or an answer on the terminal, even in a script.
    pub(crate) require_confirmation: bool,
}
