//! The name and version of the running program, which may be a custom gateway.

use std::sync::OnceLock;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Set before the command line is parsed, if the program has a name of its own.
pub(crate) static CUSTOM: OnceLock<CustomProgram> = OnceLock::new();

/// A program that is built on mqe-gateway.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub(crate) struct CustomProgram {
    /// Name of the program.
    pub(crate) name: String,
    /// The program's own version.
    pub(crate) version: String,
}

/// Returns the first word of `--version`.
pub(crate) fn name() -> &'static str {
    CUSTOM.get().map_or("mqe-gateway", |custom| &custom.name)
}

/// Returns the rest of `--version`. `packaging/build` parses it.
pub(crate) fn version() -> &'static str {
    static TEXT: OnceLock<String> = OnceLock::new();
    let Some(custom) = CUSTOM.get() else { return mqe_version::VERSION };
    TEXT.get_or_init(|| format!("{} on mqe-gateway {}", custom.version, mqe_version::VERSION))
}
