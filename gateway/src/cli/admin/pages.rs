//! Fetches a paginated list from the admin API and prints it as a table, as CSV or as one JSON array.

use std::io::{self, BufWriter, Write};

use anyhow::Context;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::cli::http::ServiceArgs;
use crate::cli::response::ListFormat;
use crate::cli::table::Table;
use crate::schema::{Page, csv};

/// The options for fetching and printing a paginated list.
pub(in crate::cli) struct PagedList<'a, T> {
    pub(in crate::cli) service: &'a ServiceArgs,
    pub(in crate::cli) format: ListFormat,
    /// The items' JSON fields for CSV, separated by spaces.
    pub(in crate::cli) columns: &'a str,
    /// The maximum number of items to print.
    pub(in crate::cli) limit: Option<usize>,
    pub(in crate::cli) heading: &'a [&'a str],
    /// The function that returns an item's table cells, given the current wall-clock time in milliseconds.
    pub(in crate::cli) row: fn(&T, u64) -> Vec<String>,
}

impl<T: Serialize + DeserializeOwned> PagedList<'_, T> {
    /// Prints the list at `path`. `query` builds each page's query from the cursor and the number of items
    /// still required.
    pub(in crate::cli) fn print<Q: Serialize>(
        &self,
        path: &str,
        query: impl Fn(Option<String>, usize) -> Q,
    ) -> anyhow::Result<()> {
        let (mut out, mut table) = (BufWriter::new(io::stdout().lock()), Table::new(self.heading));
        let (mut after, mut printed, limit) = (None, 0, self.limit.unwrap_or(usize::MAX));
        let columns = Vec::from_iter(self.columns.split(' '));
        let mut csv_heading = Some(csv::heading(&columns));
        loop {
            let query = serde_urlencoded::to_string(query(after, limit - printed))?;
            let text = self.service.get_json(&format!("{path}?{query}"))?;
            let Page::<T> { mut items, next } =
                serde_json::from_str(&text).context("cannot parse the list in the service's response")?;
            items.truncate(limit - printed);
            if self.format.json {
                for (index, item) in (printed..).zip(&items) {
                    write!(out, "{}{}", if index == 0 { "[" } else { ",\n" }, serde_json::to_string(item)?)?;
                }
            } else if self.format.csv {
                let records = items.iter().map(|item| csv::record(&serde_json::json!(item), &columns));
                let text = String::from_iter(csv_heading.take().into_iter().chain(records));
                out.write_all(user_input::escape_lines(&text).as_bytes())?;
            } else if !items.is_empty() || next.is_none() {
                let now_ms = crate::clock::now().wall_ms;
                let rows: Vec<_> = items.iter().map(|item| (self.row)(item, now_ms)).collect();
                out.write_all(table.rows(&rows).as_bytes())?;
            }
            (after, printed) = (next, printed + items.len());
            if after.is_none() || printed == limit {
                break;
            }
        }
        if self.format.json {
            writeln!(out, "{}]", if printed == 0 { "[" } else { "" })?;
        }
        Ok(out.flush()?)
    }
}
