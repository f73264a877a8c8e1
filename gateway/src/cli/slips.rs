//! Hints for commands that people expect but that have another name here.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};

use super::PROGRAM;

/// The command, the words that are tried after it, and the hint. `{}` stands for the program.
const HINTS: &[(&str, &str, &str)] = &[
    ("", "dlq dlqs deadletters dead-letter deadletter", "dead letters are under `{} dead-letters`"),
    (
        "",
        "audit",
        "the audit trail is on the console's page Audit trail, and in audit.jsonl in the data directory",
    ),
    ("queues", "create add define new", "define a queue with: echo 'DEFINE QLOCAL(NAME)' | {} runmqsc"),
    ("queues", "show describe info", "show a queue with: echo 'DISPLAY QUEUE(NAME) ALL' | {} runmqsc"),
    ("queues", "purge clear", "empty a queue with: echo 'CLEAR QLOCAL(NAME)' | {} runmqsc"),
    ("queues", "remove delete", "delete a queue with: echo 'DELETE QLOCAL(NAME)' | {} runmqsc"),
    ("channels", "list ls", "list the channels with: echo 'DISPLAY CHANNEL(*)' | {} runmqsc"),
    ("channels", "show status", "show the active channels with: echo 'DISPLAY CHSTATUS(*)' | {} runmqsc"),
    ("channels", "start stop", "use MQSC, as in: echo 'STOP CHANNEL(NAME)' | {} runmqsc"),
    (
        "groups",
        "create new define",
        "a group is created with its first members: {} groups add NAME DEVICE...",
    ),
    ("devices", "status info get", "show a device with: {} devices show NAME"),
    ("devices", "history log events", "show a device's history with: {} trace NAME"),
    ("devices", "unpause", "end a pause with: {} devices resume NAME"),
    ("messages", "send put", "send a message with: {} send DEVICE QUEUE TEXT"),
    ("operators", "create new", "add an operator with: {} operators add NAME --role ROLE"),
    ("park", "move rename", "give parked messages to another device with: {} park redirect NAME --to DEVICE"),
];

/// Replaces the suggestions for an unknown command, which are only similar in spelling, if its intent is known.
pub(super) fn add_hint(mut error: clap::Error, args: &[OsString]) -> clap::Error {
    let typed =
        error.get(ContextKind::InvalidSubcommand).filter(|_| error.kind() == ErrorKind::InvalidSubcommand);
    let Some(typed) = typed.map(ToString::to_string) else { return error };
    let parent = args.get(1).and_then(|word| word.to_str()).filter(|word| *word != typed).unwrap_or_default();
    let is_meant = |(command, words, _): &&(&str, &str, &str)| {
        *command == parent && words.split(' ').any(|word| word == typed)
    };
    if let Some((.., hint)) = HINTS.iter().find(is_meant) {
        error.remove(ContextKind::SuggestedSubcommand);
        error.insert(
            ContextKind::Suggested,
            ContextValue::StyledStrs(vec![hint.replace("{}", PROGRAM).into()]),
        );
    }
    error
}
