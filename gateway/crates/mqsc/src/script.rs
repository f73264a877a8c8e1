//! Parses a whole script into commands and errors, each with its position. The caller reads the file and
//! passes in the bytes.

use std::sync::Arc;

use crate::command::{Alter, Command, Define};
use crate::error::{SyntaxError, SyntaxErrorKind};
use crate::kind::ObjectKind;
use crate::parse::parse;
use crate::resolve::resolve;
use crate::secret;
use crate::source::{COMMAND_CHARACTERS_MAX, CommandSource, SourcePosition, commands};

/// A parsed script.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Script {
    /// The script's name in error messages.
    pub name: Arc<str>,
    /// The commands, up to and including END.
    pub commands: Vec<LocatedCommand>,
}

/// A command with its position in the script.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocatedCommand {
    /// The command's number in the script, starting at 1.
    pub number: u32,
    /// The position of the command's first character.
    pub place: SourcePosition,
    /// The command text, with continuation lines joined.
    pub text: String,
    /// The parsed command, or its errors in text order. The list of errors is never empty.
    pub command: Result<Command, Vec<SyntaxError>>,
}

impl Script {
    /// Iterates over the errors of all commands.
    pub fn errors(&self) -> impl Iterator<Item = &SyntaxError> {
        self.commands.iter().filter_map(|located| located.command.as_ref().err()).flatten()
    }
}

/// Parses a script. Bytes that are not valid UTF-8 are read as ISO 8859-1, the encoding of older scripts.
pub fn read_script(name: &str, text: &[u8]) -> Script {
    let name: Arc<str> = name.into();
    if is_utf_16(text) {
        let (number, position) = (1, SourcePosition { line: 1, column: 1 });
        let command = Err(vec![error(&name, position, SyntaxErrorKind::Utf16)]);
        return Script {
            name,
            commands: vec![LocatedCommand { number, place: position, text: String::new(), command }],
        };
    }
    let commands = read_commands(name.clone(), &decode(text), None).collect();
    Script { name, commands }
}

/// Parses commands from decoded text one at a time, up to and including END.
///
/// If `queue_manager` is given, it replaces the insert `+QMNAME+`, as in IBM MQ's automatic configuration.
/// Service definitions are left unchanged, because their inserts are replaced when the service starts.
pub fn read_commands<'a>(
    name: Arc<str>,
    text: &'a str,
    queue_manager: Option<&'a str>,
) -> impl Iterator<Item = LocatedCommand> + 'a {
    let mut has_ended = false;
    (1..).zip(commands(text)).map_while(move |(number, mut source)| {
        if has_ended {
            return None;
        }
        let mut command = read_source(&name, &source);
        if let Some(queue_manager) =
            queue_manager.filter(|_| source.text.contains(QMNAME) && !is_service(&command))
        {
            source.text = source.text.replace(QMNAME, queue_manager);
            command = read_source(&name, &source);
        }
        has_ended = command == Ok(Command::End);
        Some(LocatedCommand { number, place: source.start_position(), text: source.text, command })
    })
}

const QMNAME: &str = "+QMNAME+";

fn is_service(command: &Result<Command, Vec<SyntaxError>>) -> bool {
    matches!(
        command,
        Ok(Command::Define(Define { kind: ObjectKind::Service, .. })
            | Command::Alter(Alter { kind: ObjectKind::Service, .. }))
    )
}

impl LocatedCommand {
    /// Returns the first unreplaced insert in the command, which will be taken literally.
    pub fn unfilled_insert(&self) -> Option<String> {
        find_insert(&self.text)?;
        find_insert(&secret::mask(&self.text))
            .filter(|_| !is_service(&self.command))
            .map(|insert| format!("+{insert}+"))
    }
}

/// Returns the name of the first insert, which is a placeholder such as `+CONNAME+`.
pub(crate) fn find_insert(text: &str) -> Option<&str> {
    let is_name =
        |part: &&str| part.len() > 2 && part.bytes().all(|byte| byte.is_ascii_uppercase() || byte == b'_');
    text.rsplit_once('+')?.0.split('+').skip(1).find(is_name)
}

/// Parses exactly one command, such as a line typed by an administrator or a stored definition.
pub fn read_command(text: &str) -> Result<Command, Vec<SyntaxError>> {
    let mut script = read_script("command", text.as_bytes());
    match script.commands.len() {
        1 => script.commands.remove(0).command,
        0 => {
            Err(vec![error(&script.name, SourcePosition { line: 1, column: 1 }, SyntaxErrorKind::EndOfInput)])
        }
        _ => {
            let second = &script.commands[1];
            let word = secret::mask(&second.text).split_whitespace().next().unwrap_or_default().to_owned();
            Err(vec![error(&script.name, second.place, SyntaxErrorKind::Stray { word })])
        }
    }
}

pub(crate) fn read_source(file: &Arc<str>, source: &CommandSource) -> Result<Command, Vec<SyntaxError>> {
    if source.unfinished {
        return Err(vec![error(file, source.start_position(), SyntaxErrorKind::EndOfInput)]);
    }
    if source.text.chars().count() > COMMAND_CHARACTERS_MAX {
        let kind = SyntaxErrorKind::TooLong { max: COMMAND_CHARACTERS_MAX };
        return Err(vec![error(file, source.start_position(), kind)]);
    }
    let resolved = parse(&source.text).map_err(|kind| vec![kind]).and_then(|words| resolve(&words));
    resolved.map_err(|mut errors| {
        errors.sort_by_key(|(offset, _)| *offset);
        let secrets = secret::secret_ranges(&source.text);
        let to_syntax_error = |(offset, kind): (usize, SyntaxErrorKind)| {
            let is_secret = secrets.iter().any(|range| range.contains(&offset))
                || !secret::secret_ranges(kind.word()).is_empty();
            let kind =
                if is_secret { SyntaxErrorKind::Stray { word: secret::HIDDEN.to_owned() } } else { kind };
            error(file, source.position(offset), kind)
        };
        errors.into_iter().map(to_syntax_error).collect()
    })
}

fn error(file: &Arc<str>, position: SourcePosition, kind: SyntaxErrorKind) -> SyntaxError {
    SyntaxError { file: file.clone(), place: position, mistake: kind }
}

/// Returns `true` if the bytes start with a UTF-16 byte order mark. Decoding them as ISO 8859-1 would corrupt
/// every character.
pub fn is_utf_16(bytes: &[u8]) -> bool {
    bytes.starts_with(&[0xFF, 0xFE]) || bytes.starts_with(&[0xFE, 0xFF])
}

/// Decodes a script. Bytes that are not valid UTF-8 are read as ISO 8859-1, and a byte order mark is removed.
pub fn decode(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().iter().map(|byte| char::from(*byte)));
    }
    // The byte order mark is not part of the first command.
    text.strip_prefix('\u{feff}').map_or_else(|| text.clone(), str::to_owned)
}
