//! A script read as a whole: every command, every mistake, each with its place. Scripts come as bytes; who reads
//! files is somebody else.

use std::sync::Arc;

use crate::command::Command;
use crate::error::{Mistake, SyntaxError};
use crate::parse::parse;
use crate::resolve::resolve;
use crate::secret;
use crate::source::{COMMAND_CHARACTERS_MAX, Place, Source, commands};

/// A script that has been read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Script {
    /// What it is called in messages.
    pub name: Arc<str>,
    /// Its commands up to and with END.
    pub commands: Vec<Located>,
}

/// A command and where it begins.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Located {
    /// Its number in the script, from 1.
    pub number: u32,
    /// Where it begins.
    pub place: Place,
    /// Its lines, joined.
    pub text: String,
    /// What it says, or all that is wrong with it: at least one mistake, in the order of the text.
    pub command: Result<Command, Vec<SyntaxError>>,
}

impl Script {
    /// All that is wrong.
    pub fn errors(&self) -> impl Iterator<Item = &SyntaxError> {
        self.commands.iter().filter_map(|located| located.command.as_ref().err()).flatten()
    }
}

/// Reads a script. Bytes that are not UTF-8 are taken for ISO 8859-1, which is what older scripts are.
pub fn read_script(name: &str, text: &[u8]) -> Script {
    let name: Arc<str> = name.into();
    if is_utf_16(text) {
        let (number, place) = (1, Place { line: 1, column: 1 });
        let command = Err(vec![error(&name, place, Mistake::Utf16)]);
        return Script { name, commands: vec![Located { number, place, text: String::new(), command }] };
    }
    let text = decode(text);
    let mut read = Vec::new();
    for (number, source) in (1..).zip(commands(&text)) {
        let command = read_source(&name, &source);
        let ended = command == Ok(Command::End);
        read.push(Located { number, place: source.begin(), text: source.text, command });
        if ended {
            break;
        }
    }
    Script { name, commands: read }
}

/// Reads one command, as from an administrator's line or a stored definition.
pub fn read_command(text: &str) -> Result<Command, Vec<SyntaxError>> {
    let mut script = read_script("command", text.as_bytes());
    match script.commands.len() {
        1 => script.commands.remove(0).command,
        0 => Err(vec![error(&script.name, Place { line: 1, column: 1 }, Mistake::EndOfInput)]),
        _ => {
            let second = &script.commands[1];
            let word = secret::hidden(&second.text).split_whitespace().next().unwrap_or_default().to_owned();
            Err(vec![error(&script.name, second.place, Mistake::Stray { word })])
        }
    }
}

pub(crate) fn read_source(file: &Arc<str>, source: &Source) -> Result<Command, Vec<SyntaxError>> {
    if source.unfinished {
        return Err(vec![error(file, source.begin(), Mistake::EndOfInput)]);
    }
    if source.text.chars().count() > COMMAND_CHARACTERS_MAX {
        let mistake = Mistake::TooLong { max: COMMAND_CHARACTERS_MAX };
        return Err(vec![error(file, source.begin(), mistake)]);
    }
    let resolved = parse(&source.text).map_err(|mistake| vec![mistake]).and_then(|words| resolve(&words));
    resolved.map_err(|mut mistakes| {
        mistakes.sort_by_key(|(offset, _)| *offset);
        let secrets = secret::ranges(&source.text);
        let told = |(offset, mistake): (usize, Mistake)| {
            let is_secret = secrets.iter().any(|range| range.contains(&offset))
                || !secret::ranges(mistake.word()).is_empty();
            let mistake =
                if is_secret { Mistake::Stray { word: secret::HIDDEN.to_owned() } } else { mistake };
            error(file, source.place(offset), mistake)
        };
        mistakes.into_iter().map(told).collect()
    })
}

fn error(file: &Arc<str>, place: Place, mistake: Mistake) -> SyntaxError {
    SyntaxError { file: file.clone(), place, mistake }
}

/// Whether text begins as UTF-16 does: to take it for ISO 8859-1 would be wrong in every character.
pub fn is_utf_16(bytes: &[u8]) -> bool {
    bytes.starts_with(&[0xFF, 0xFE]) || bytes.starts_with(&[0xFE, 0xFF])
}

/// Text of a script: bytes that are not UTF-8 are taken for ISO 8859-1, and a byte order mark is left out.
pub fn decode(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().iter().map(|byte| char::from(*byte)));
    }
    // A byte order mark is no part of the first command.
    text.strip_prefix('\u{feff}').map_or_else(|| text.clone(), str::to_owned)
}
