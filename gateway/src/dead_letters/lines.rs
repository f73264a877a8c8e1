//! Joins the lines of a rules table into entries, handling comments and continuation with `+` and `-`.

/// A position in a rules table. Lines and columns are numbered from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position {
    pub(crate) line: u32,
    pub(crate) column: u32,
}

/// An entry with its lines joined.
#[derive(Debug, Default)]
pub(super) struct Entry {
    pub(super) text: Vec<char>,
    /// For each joined line, its start index in `text` and the position of its first character.
    line_starts: Vec<(usize, Position)>,
}

impl Entry {
    /// Returns the position in the table of the character at `index`.
    pub(super) fn position(&self, index: usize) -> Position {
        let piece = self.line_starts[..self.line_starts.partition_point(|(start, _)| *start <= index)].last();
        let (start, position) = piece.copied().unwrap_or((index, Position { line: 1, column: 1 }));
        Position { column: position.column + (index - start) as u32, ..position }
    }
}

/// Splits a table into entries.
pub(super) fn entries(table: &str) -> Vec<Entry> {
    let mut entries = Vec::new();
    let mut open: Option<(Entry, char)> = None;
    for (line, number) in table.lines().zip(1..) {
        if line.starts_with('*') || line.trim().is_empty() {
            continue;
        }
        let (mut entry, start) = match open.take() {
            Some((entry, '+')) => (entry, line.chars().take_while(|c| c.is_whitespace()).count()),
            Some((entry, _)) => (entry, 0),
            None => (Entry::default(), 0),
        };
        let text = line.trim_end();
        let continues = text.chars().next_back().filter(|last| matches!(last, '+' | '-'));
        let text = if continues.is_some() { &text[..text.len() - 1] } else { text };
        entry.line_starts.push((entry.text.len(), Position { line: number, column: start as u32 + 1 }));
        entry.text.extend(text.chars().skip(start));
        match continues {
            Some(sign) => open = Some((entry, sign)),
            None => entries.push(entry),
        }
    }
    entries.extend(open.map(|(entry, _)| entry));
    entries
}
