//! Options and output shared by the commands that print a response of the admin API.

use std::io::{self, Write};

use anyhow::Context;
use clap::Args;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::http::ServiceArgs;
use crate::schema::{Operation, csv};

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

    /// Like [`Self::print`], and returns the report.
    pub(super) fn print_and_return<T: DeserializeOwned>(
        &self,
        path: &str,
        layout: impl FnOnce(&T) -> String,
    ) -> anyhow::Result<T> {
        let json = self.service.get_json(path)?;
        let report = parse(&json)?;
        let text = if self.json { json + "\n" } else { layout(&report) };
        io::stdout().write_all(user_input::escape_lines(&text).as_bytes())?;
        Ok(report)
    }
}

/// The options of a command that prints a list from the service.
#[derive(Debug, Args)]
pub(super) struct ListingArgs {
    #[command(flatten)]
    pub(super) service: ServiceArgs,
    #[command(flatten)]
    pub(super) format: ListFormat,
}

impl ListingArgs {
    pub(super) fn get<T: DeserializeOwned>(&self, path: &str) -> anyhow::Result<T> {
        parse(&self.service.get_json(path)?)
    }
}

/// The output format of a list. The default is a table.
#[derive(Debug, Clone, Copy, Default, Args)]
pub(super) struct ListFormat {
    /// Print the list as JSON
    #[arg(long)]
    pub(super) json: bool,
    /// Print the list as CSV
    #[arg(long, conflicts_with = "json")]
    pub(super) csv: bool,
}

impl ListFormat {
    pub(super) fn is_table(self) -> bool {
        !self.json && !self.csv
    }

    /// Prints `items`. `columns` names their JSON fields for CSV, separated by spaces.
    pub(super) fn print<T: Serialize>(
        self,
        items: &[T],
        columns: &str,
        table: impl FnOnce(&[T]) -> String,
    ) -> anyhow::Result<()> {
        let text = if self.json {
            serde_json::to_string(items)? + "\n"
        } else if self.csv {
            let rows = items.iter().map(serde_json::to_value).collect::<Result<Vec<_>, _>>()?;
            csv::from_json(&rows, &Vec::from_iter(columns.split(' ')))
        } else {
            table(items)
        };
        Ok(io::stdout().write_all(user_input::escape_lines(&text).as_bytes())?)
    }
}

/// Parses the body of a successful response.
pub(super) fn parse<T: DeserializeOwned>(json: &str) -> anyhow::Result<T> {
    serde_json::from_str(json).context("cannot parse the service's response")
}
