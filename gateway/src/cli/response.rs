//! Options and output shared by the commands that print a response of the admin API.

use std::io::{self, Write};

use anyhow::Context;
use clap::Args;
use serde::de::DeserializeOwned;

use super::http::ServiceArgs;
use crate::schema::Operation;

/// The options of a command that performs an operation.
#[derive(Debug, Args)]
pub(super) struct ResultArgs {
    #[command(flatten)]
    pub(super) service: ServiceArgs,
    /// Print the result as JSON
    #[arg(long)]
    pub(super) json: bool,
}

impl ResultArgs {
    /// Performs the operation and prints its result.
    pub(super) fn operate(&self, operation: &Operation) -> anyhow::Result<()> {
        self.service.operate(operation, self.json)
    }
}

/// The options of a command that prints a report.
#[derive(Debug, Args)]
pub(super) struct ReportArgs {
    #[command(flatten)]
    pub(super) service: ServiceArgs,
    /// Print the report as JSON
    #[arg(long)]
    pub(super) json: bool,
}

impl ReportArgs {
    /// Gets the report at `path` and prints it, either as received or as formatted by `layout`.
    pub(super) fn print<T: DeserializeOwned>(
        &self,
        path: &str,
        layout: impl FnOnce(T) -> String,
    ) -> anyhow::Result<()> {
        let json = self.service.get_json(path)?;
        let text = if self.json { json + "\n" } else { layout(parse(&json)?) };
        Ok(io::stdout().write_all(user_input::escape_lines(&text).as_bytes())?)
    }
}

/// Parses the body of a successful response.
pub(super) fn parse<T: DeserializeOwned>(json: &str) -> anyhow::Result<T> {
    serde_json::from_str(json).context("cannot parse the service's response")
}
