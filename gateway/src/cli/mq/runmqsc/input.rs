//! Lines of commands: from a file, a pipe, or a terminal with editing and history.

use std::fs::File;
use std::io::{self, BufRead, BufReader, IsTerminal, Read};
use std::path::Path;

use anyhow::Context;
use rustyline::error::ReadlineError;
use rustyline::{Config, DefaultEditor};

/// Bytes of a line: more than a command can have, so that a mistake is told and not a lack of memory.
const LINE_BYTES_MAX: u64 = 1 << 20;

/// Where lines come from.
pub(super) enum Input {
    Bytes(String, Box<dyn BufRead>),
    Terminal(Box<DefaultEditor>),
}

impl Input {
    pub(super) fn open(file: Option<&Path>) -> anyhow::Result<Self> {
        if let Some(path) = file {
            let file = File::open(path).with_context(|| format!("cannot read {}", path.display()))?;
            return Ok(Self::Bytes(path.display().to_string(), Box::new(BufReader::new(file))));
        }
        if io::stdin().is_terminal() {
            // A script that is pasted comes line by line, and not as one line.
            let config = Config::builder().bracketed_paste(false).build();
            let editor = DefaultEditor::with_config(config).context("cannot read from the terminal")?;
            return Ok(Self::Terminal(Box::new(editor)));
        }
        Ok(Self::Bytes("standard input".to_owned(), Box::new(BufReader::new(io::stdin()))))
    }

    /// What it is called in messages.
    pub(super) fn name(&self) -> &str {
        match self {
            Self::Bytes(name, _) => name,
            Self::Terminal(_) => "terminal",
        }
    }

    /// The next line without its end; none at the end. `is_open`: a command waits for it.
    pub(super) fn line(&mut self, is_open: bool) -> anyhow::Result<Option<String>> {
        match self {
            Self::Bytes(_, reader) => read_line(reader),
            Self::Terminal(editor) => loop {
                match editor.readline(if is_open { "  " } else { "" }) {
                    Ok(line) => {
                        // Passwords are not remembered.
                        if !line.to_ascii_uppercase().contains("PASSWORD") {
                            editor.add_history_entry(&line)?;
                        }
                        return Ok(Some(line));
                    }
                    Err(ReadlineError::Eof) => return Ok(None),
                    Err(ReadlineError::Interrupted) => {}
                    Err(error) => return Err(error.into()),
                }
            },
        }
    }
}

fn read_line(reader: &mut impl BufRead) -> anyhow::Result<Option<String>> {
    let mut line = Vec::new();
    if reader.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line)? == 0 {
        return Ok(None);
    }
    if line.len() as u64 == LINE_BYTES_MAX && line.last() != Some(&b'\n') {
        // What is told of it needs no more; the rest is no other line.
        reader.skip_until(b'\n')?;
    }
    anyhow::ensure!(!mqsc::is_utf_16(&line), "the input is UTF-16; convert it to UTF-8");
    line.pop_if(|last| *last == b'\n');
    line.pop_if(|last| *last == b'\r');
    Ok(Some(mqsc::text(&line)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_of_every_kind() {
        let long = "x".repeat(3 << 20);
        let text = format!("a\nb\r\n\n{long}\n\u{e4}\nlast");
        let mut reader = text.as_bytes();
        let lines: Vec<String> = std::iter::from_fn(|| read_line(&mut reader).unwrap()).collect();
        assert_eq!(lines.len(), 6);
        assert_eq!((lines[0].as_str(), lines[1].as_str(), lines[2].as_str()), ("a", "b", ""));
        assert_eq!(lines[3].len(), 1 << 20, "a longer one is cut off");
        assert_eq!((lines[4].as_str(), lines[5].as_str()), ("\u{e4}", "last"));
    }
}
