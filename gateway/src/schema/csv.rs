//! Formats lists as CSV in which a spreadsheet finds no formula.

use serde_json::Value;

use super::human;

/// The columns of an exported device list.
pub(crate) const DEVICE_COLUMNS: &str =
    "id class states connected waiting in_doubt bytes oldest_ms last_seen_ms";

/// Formats one record, including its line ending.
pub(crate) fn line(cells: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let mut writer = csv::WriterBuilder::new().buffer_capacity(256).from_writer(Vec::new());
    // Writing one record of text to memory cannot fail.
    let _ = writer.write_record(cells.into_iter().map(|cell| as_text(cell.as_ref())));
    String::from_utf8(writer.into_inner().unwrap_or_default()).unwrap_or_default()
}

/// Formats a heading, and a record with the fields `columns` of each object.
pub(crate) fn from_json(rows: &[Value], columns: &[&str]) -> String {
    [heading(columns)].into_iter().chain(rows.iter().map(|row| record(row, columns))).collect()
}

/// Formats the heading for [`record`].
pub(crate) fn heading(columns: &[&str]) -> String {
    let names = columns.iter().map(|column| column.rsplit('.').next().unwrap_or(column));
    line(names.map(|name| name.strip_suffix("_ms").map_or(name.to_owned(), |stem| format!("{stem}_utc"))))
}

/// Formats the fields `columns` of an object. `a.b` names a nested field, and a field `*_ms` is a time.
pub(crate) fn record(row: &Value, columns: &[&str]) -> String {
    line(columns.iter().map(|column| {
        let value = column.split('.').fold(row, |value, key| &value[key]);
        value.as_u64().filter(|_| column.ends_with("_ms")).map_or_else(|| cell(value), human::date_time)
    }))
}

fn cell(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        Value::Array(items) => Vec::from_iter(items.iter().map(cell)).join(","),
        other => other.to_string(),
    }
}

/// Puts an apostrophe before anything that could start a formula. A spreadsheet that expects another separator
/// splits a cell despite its quotes, so each part of the cell is treated alike.
fn as_text(cell: &str) -> String {
    let mut text = String::new();
    for part in cell.split_inclusive([';', '\t', '\r', '\n']) {
        let start = part.trim_start_matches(|c: char| c.is_whitespace() || c.is_control() || c == '"');
        if start.starts_with(['=', '+', '-', '@', '＝', '＋', '－', '＠'])
            || text.is_empty() && part.trim_start_matches(' ').starts_with(['\t', '\r'])
        {
            text.push('\'');
        }
        text.push_str(part);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formulas_become_text() {
        for cell in ["=1+1", "+1", "-A1", "@SUM(A1)", "  =1", "\u{a0}=1", "\tx", " \tx", "＝1"] {
            assert_eq!(line([cell, "a-b"]), format!("'{cell},a-b\n"));
        }
        assert_eq!(line(["\rx", "a;=1", "a\n@b", "a,\"b\""]), "\"'\rx\",a;'=1,\"a\n'@b\",\"a,\"\"b\"\"\"\n");
    }

    #[test]
    fn formats_json_fields() {
        let rows = [serde_json::json!({ "at_ms": 1_000, "tags": ["a", "b"], "counts": { "sent": 2 } })];
        let text = from_json(&rows, &["at_ms", "tags", "counts.sent", "absent"]);
        assert_eq!(text, "at_utc,tags,sent,absent\n1970-01-01 00:00:01,\"a,b\",2,\n");
    }
}
