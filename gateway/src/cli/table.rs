//! Formats text tables, with columns sized to their contents and numbers right-aligned.

use std::fmt::Write;

pub(super) use crate::schema::human::{age, bytes, date_time, time, time_and_age};
use user_input::escape;

/// Formats `rows` below a heading. Columns that contain only numbers are right-aligned.
pub(super) fn table(heading: &[&str], rows: &[Vec<String>]) -> String {
    Table::new(heading).rows(rows)
}

/// Formats a table with one row for each item.
pub(super) fn table_from_items<T>(heading: &[&str], items: &[T], row: impl Fn(&T) -> Vec<String>) -> String {
    table(heading, &items.iter().map(row).collect::<Vec<_>>())
}

/// A table that is printed in batches of rows. Columns widen as needed.
pub(super) struct Table<'a> {
    heading: &'a [&'a str],
    /// The column widths so far. Empty until the heading has been printed.
    widths: Vec<usize>,
}

impl<'a> Table<'a> {
    pub(super) fn new(heading: &'a [&'a str]) -> Self {
        Self { heading, widths: Vec::new() }
    }

    pub(super) fn rows(&mut self, rows: &[Vec<String>]) -> String {
        let (heading, columns, is_first) = (self.heading, self.heading.len(), self.widths.is_empty());
        let cell = |row: &[String], column: usize| {
            row.get(column).map(|cell| escape(cell).into_owned()).unwrap_or_default()
        };
        let width = |column: usize| {
            let widest = rows.iter().map(|row| cell(row, column).chars().count()).max();
            widest
                .unwrap_or(0)
                .max(self.widths.get(column).copied().unwrap_or(heading[column].chars().count()))
        };
        let numbers: Vec<bool> = (0..columns)
            .map(|column| !rows.is_empty() && rows.iter().all(|row| cell(row, column).parse::<u64>().is_ok()))
            .collect();
        self.widths = (0..columns).map(width).collect();
        let heading: Vec<String> = heading.iter().map(|word| (*word).to_owned()).collect();
        let mut out = String::new();
        for row in is_first.then_some(&heading).into_iter().chain(rows) {
            let mut line = String::new();
            for (column, width) in self.widths.iter().enumerate() {
                let text = cell(row, column);
                // Writing to a `String` cannot fail.
                let _ = if numbers[column] {
                    write!(line, "{text:>width$}  ")
                } else {
                    write!(line, "{text:<width$}  ")
                };
            }
            out.push_str(line.trim_end());
            out.push('\n');
        }
        out
    }
}

/// Formats name-value pairs as aligned lines. Values may be untrusted, so terminal control characters are
/// escaped.
pub(super) fn format_pairs(lines: &[(&str, String)]) -> String {
    let width = lines.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
    lines.iter().map(|(name, value)| format!("{name:<width$}  {}\n", escape(value))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_sized_and_aligned() {
        let rows = [vec!["A".to_owned(), "7".to_owned()], vec!["LONGER".to_owned(), "1000".to_owned()]];
        assert_eq!(table(&["NAME", "DEPTH"], &rows), "NAME    DEPTH\nA           7\nLONGER   1000\n");
        assert_eq!(table(&["NAME"], &[]), "NAME\n");
    }
}
