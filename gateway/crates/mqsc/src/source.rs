//! Joins lines into commands, handling comments, continuation and semicolons. `parse` handles the content of
//! a command.
//!
//! A line may have any length. A command is rejected above 32,768 characters, which is IBM MQ's limit.

use std::fmt;

use crate::secret;

/// The maximum number of characters in a command after its lines are joined.
pub(crate) const COMMAND_CHARACTERS_MAX: usize = 32_768;

/// The maximum size in bytes of a command that is scanned for secrets. A longer command is rejected, and its
/// lines are not echoed.
const ECHO_BYTES_MAX: usize = 4 * COMMAND_CHARACTERS_MAX;

/// A position in a script. Lines and columns start at 1, and columns count characters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SourcePosition {
    /// The line number.
    pub line: u32,
    /// The column number.
    pub column: u32,
}

impl fmt::Display for SourcePosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.line, self.column)
    }
}

/// The maximum number of commands on one line. The rest of the line is rejected as too long.
const LINE_COMMANDS_MAX: usize = 100_000;

/// The size in bytes beyond which a command's text is discarded. It exceeds the longest valid command, even
/// with multi-byte characters.
const KEPT_BYTES_MAX: usize = 256 * 1024;

/// A command with its continuation lines joined.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CommandSource {
    /// The text, joined according to the continuation characters.
    pub(crate) text: String,
    /// For each line fragment, its byte offset in `text` and its position in the script.
    fragments: Vec<(usize, SourcePosition)>,
    /// Whether the input ended while a continuation line was expected.
    pub(crate) unfinished: bool,
}

impl CommandSource {
    /// Converts a byte offset in the joined text to a position in the script.
    pub(crate) fn position(&self, offset: usize) -> SourcePosition {
        let at = self.fragments.partition_point(|(start, _)| *start <= offset).saturating_sub(1);
        let Some((start, position)) = self.fragments.get(at) else {
            return SourcePosition { line: 1, column: 1 };
        };
        let before = self.text.get(*start..offset).map_or(0, |text| text.chars().count());
        SourcePosition { line: position.line, column: position.column.saturating_add(before as u32) }
    }

    /// Returns the position of the first nonblank character.
    pub(crate) fn start_position(&self) -> SourcePosition {
        let blanks = self.text.len() - self.text.trim_start().len();
        self.position(blanks)
    }

    fn push(&mut self, piece: &str, position: SourcePosition) {
        // Stop accumulating. The command will be rejected anyway, and an unterminated one could span the
        // whole script.
        if self.text.len() > KEPT_BYTES_MAX {
            return;
        }
        self.fragments.push((self.text.len(), position));
        self.text.push_str(piece);
    }
}

/// Where a continuation line resumes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Continuation {
    /// `+`: at the first nonblank character.
    Nonblank,
    /// `-`: at column 1.
    Column1,
}

/// A command that is waiting for a continuation line.
#[derive(Debug)]
struct PendingCommand {
    source: CommandSource,
    continuation: Continuation,
    in_quotes: bool,
}

/// Splits a script into commands, including any after END.
pub(crate) fn commands(script: &str) -> impl Iterator<Item = CommandSource> {
    let mut reader = LineReader::default();
    script.lines().map(Some).chain([None]).flat_map(move |line| match line {
        Some(line) => reader.line(line),
        None => reader.finish().into_iter().collect(),
    })
}

/// Assembles commands from lines incrementally.
#[derive(Debug, Default)]
pub(crate) struct LineReader {
    pending_command: Option<PendingCommand>,
    lines: u32,
}

impl LineReader {
    /// Processes the next line and returns the commands that it completes.
    pub(crate) fn line(&mut self, line: &str) -> Vec<CommandSource> {
        self.lines += 1;
        let mut complete = Vec::new();
        if is_comment_or_blank(line) {
            return complete;
        }
        let (mut rest, mut column) = (line, 1);
        loop {
            let position = SourcePosition { line: self.lines, column };
            let (command, used) = read_fragment(self.pending_command.take(), rest, position);
            match command {
                FragmentResult::Complete(source) if source.text.trim().is_empty() => {}
                // Without a limit, a line with many semicolons could use unbounded memory.
                FragmentResult::Complete(mut source) if complete.len() == LINE_COMMANDS_MAX => {
                    source.text = " ".repeat(COMMAND_CHARACTERS_MAX) + ";";
                    complete.push(source);
                    break;
                }
                FragmentResult::Complete(source) => complete.push(source),
                FragmentResult::PendingCommand(pending) => self.pending_command = Some(pending),
            }
            column += rest[..used].chars().count() as u32;
            rest = &rest[used..];
            if rest.trim_start().is_empty() {
                break;
            }
        }
        complete
    }

    /// Returns the most recent line with its secrets masked. `complete` holds the commands that this line
    /// completed.
    ///
    /// Masking uses the whole command, because a secret's keyword may be on an earlier line.
    pub(crate) fn masked_line(&self, line: &str, complete: &[CommandSource]) -> String {
        // Mask secrets in commented-out commands too.
        if is_comment_or_blank(line) {
            return secret::mask(line);
        }
        let mut shown: Vec<char> = line.chars().collect();
        for source in complete.iter().chain(self.pending_command.as_ref().map(|open| &open.source)) {
            if source.text.len() > ECHO_BYTES_MAX {
                return secret::HIDDEN.to_owned();
            }
            let secrets = secret::secret_ranges(&source.text);
            for (index, (start, position)) in source.fragments.iter().enumerate() {
                if position.line != self.lines {
                    continue;
                }
                let end = source.fragments.get(index + 1).map_or(source.text.len(), |(next, _)| *next);
                let is_secret = |at: usize| secrets.iter().any(|range| range.contains(&at));
                let piece = source.text[*start..end].char_indices();
                let line_characters = shown.iter_mut().skip(position.column as usize - 1);
                for ((at, _), character) in piece.zip(line_characters) {
                    if is_secret(start + at) {
                        *character = '*';
                    }
                }
            }
        }
        shown.into_iter().collect()
    }

    /// Returns `true` if a command is waiting for a continuation line.
    pub(crate) fn is_open(&self) -> bool {
        self.pending_command.is_some()
    }

    /// Handles the end of the input, and returns the unfinished command if there is one.
    pub(crate) fn finish(&mut self) -> Option<CommandSource> {
        self.pending_command.take().map(|open| CommandSource { unfinished: true, ..open.source })
    }
}

/// Returns `true` for a comment or a blank line.
pub(crate) fn is_comment_or_blank(line: &str) -> bool {
    line.starts_with('*') || line.trim().is_empty()
}

enum FragmentResult {
    Complete(CommandSource),
    PendingCommand(PendingCommand),
}

/// Appends a line, or the rest of one, to the pending command. Also returns the number of bytes consumed,
/// which is up to and including a semicolon, or else all of them.
fn read_fragment(
    open: Option<PendingCommand>,
    line: &str,
    position: SourcePosition,
) -> (FragmentResult, usize) {
    let (mut source, start, mut in_quotes) = match open {
        None => (CommandSource { text: String::new(), fragments: Vec::new(), unfinished: false }, 0, false),
        Some(open) => {
            let blanks = line.len() - line.trim_start().len();
            let start = if open.continuation == Continuation::Nonblank { blanks } else { 0 };
            (open.source, start, open.in_quotes)
        }
    };
    let position =
        SourcePosition { column: position.column + line[..start].chars().count() as u32, ..position };
    for (at, character) in line.char_indices().skip_while(|(at, _)| *at < start) {
        match character {
            '\'' => in_quotes = !in_quotes,
            ';' if !in_quotes => {
                source.push(&line[start..at], position);
                return (FragmentResult::Complete(source), at + 1);
            }
            _ => {}
        }
    }
    let body = &line[start..];
    for (sign, continuation) in [('+', Continuation::Nonblank), ('-', Continuation::Column1)] {
        if let Some(body) = body.trim_end().strip_suffix(sign) {
            source.push(body, position);
            return (
                FragmentResult::PendingCommand(PendingCommand { source, continuation, in_quotes }),
                line.len(),
            );
        }
    }
    source.push(body, position);
    (FragmentResult::Complete(source), line.len())
}

#[cfg(test)]
mod tests {
    use pretty_assertions::assert_eq;

    use super::*;

    fn check(script: &str, expected: &[(&str, u32)]) {
        let commands: Vec<_> = commands(script).collect();
        let found: Vec<_> = commands.iter().map(|c| (c.text.trim_end(), c.start_position().line)).collect();
        assert_eq!(found, expected, "{script:?}");
    }

    #[test]
    fn splits_lines_into_commands() {
        check("", &[]);
        check("* only\n\n   \n", &[]);
        check("A\nB", &[("A", 1), ("B", 2)]);
        check("A\r\nB\r\n", &[("A", 1), ("B", 2)]);
        check("\n\n  A", &[("  A", 3)]);
        check(" * not a comment", &[(" * not a comment", 1)]);
    }

    #[test]
    fn plus_and_minus_continue_lines() {
        check("A +\n   B", &[("A B", 1)]);
        check("A -\n   B", &[("A    B", 1)]);
        check("A+  \t\n   B", &[("AB", 1)]);
        check("'Fr-\ned'", &[("'Fred'", 1)]);
        check("'Fr+\n   ed'", &[("'Fred'", 1)]);
        check("A +\n* remark\n\n  B\nC", &[("A B", 1), ("C", 5)]);
        check("A + B", &[("A + B", 1)]);
    }

    #[test]
    fn semicolon_ends_command() {
        check("A;", &[("A", 1)]);
        check("A +\n;\nB", &[("A", 1), ("B", 3)]);
        check("A; B +\n C", &[("A", 1), (" B C", 1)]);
        check("A(';') B", &[("A(';') B", 1)]);
        check("A('x+\n;') B", &[("A('x;') B", 1)]);
        check(";;", &[]);
    }

    #[test]
    fn detects_unfinished_command() {
        let found: Vec<_> = commands("A\nB +\n* nothing more").collect();
        assert_eq!(found.iter().map(|c| c.unfinished).collect::<Vec<_>>(), [false, true]);
        assert_eq!(found[1].start_position(), SourcePosition { line: 2, column: 1 });
    }

    #[test]
    fn positions_refer_to_original_lines() {
        let found: Vec<_> = commands("A +\n  B('ø') C\nX; Y").collect();
        let position = |command: usize, text: &str| {
            let command = &found[command];
            let position = command.position(command.text.find(text).unwrap());
            (position.line, position.column)
        };
        assert_eq!(position(0, "A"), (1, 1));
        assert_eq!(position(0, "B"), (2, 3));
        assert_eq!(position(0, "C"), (2, 10));
        assert_eq!(position(2, "Y"), (3, 4));
    }
}
