//! Reads command lines from a file, a pipe, or a terminal with line editing and history.

use std::io::{self, Cursor, IsTerminal};
use std::path::Path;

use anyhow::Context;
use rustyline::error::ReadlineError;
use rustyline::{Config, DefaultEditor};
use user_input::{Kind, Lines, ReadError};

/// The source of command lines.
pub(super) enum Input {
    Bytes(String, Box<dyn Iterator<Item = Result<Vec<u8>, ReadError>>>),
    Terminal(Box<DefaultEditor>),
}

impl Input {
    pub(super) fn open(file: Option<&Path>) -> anyhow::Result<Self> {
        if let Some(path) = file {
            let text = user_input::read(path, Kind::SCRIPT)
                .with_context(|| format!("cannot read {}", path.display()))?;
            let lines = Lines::new(Cursor::new(text), Kind::SCRIPT);
            return Ok(Self::Bytes(path.display().to_string(), Box::new(lines)));
        }
        if io::stdin().is_terminal() {
            // Disable bracketed paste, so that a pasted script arrives line by line instead of as one line.
            let config = Config::builder().bracketed_paste(false).build();
            let editor = DefaultEditor::with_config(config).context("cannot read from the terminal")?;
            return Ok(Self::Terminal(Box::new(editor)));
        }
        let lines = Lines::from_stdin(Kind::SCRIPT).context("cannot read standard input")?;
        Ok(Self::Bytes("standard input".to_owned(), Box::new(lines)))
    }

    /// Returns the input's name for use in messages.
    pub(super) fn name(&self) -> &str {
        match self {
            Self::Bytes(name, _) => name,
            Self::Terminal(_) => "terminal",
        }
    }

    /// Returns the next line without its terminator, or `None` at end of input. `is_continuation` means that
    /// the line continues an unfinished command.
    pub(super) fn read_line(&mut self, is_continuation: bool) -> anyhow::Result<Option<String>> {
        match self {
            Self::Bytes(name, lines) => {
                let line = lines.next().transpose().with_context(|| format!("cannot read {name}"))?;
                Ok(line.map(String::from_utf8).transpose()?)
            }
            Self::Terminal(editor) => loop {
                match editor.readline(if is_continuation { "  " } else { "" }) {
                    Ok(line) => {
                        // Keep passwords out of the history.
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
