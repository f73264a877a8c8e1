//! Lenient command-line parsing, with the same corrections and suggestions for every option.

use std::any::TypeId;
use std::ffi::OsString;
use std::path::PathBuf;

use clap::builder::{PathBufValueParser, TypedValueParser};
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{ArgMatches, Command};

use crate::value;

/// Parses a command line. Paths may start with `~`, and choices are case-insensitive. The error for an
/// invalid number or address suggests a valid spelling.
pub fn parse(command: Command, args: impl IntoIterator<Item = OsString>) -> Result<ArgMatches, clap::Error> {
    lenient(command).try_get_matches_from(args).map_err(|mut error| {
        if let Some(spelling) = suggest_spelling(&error) {
            let tip = format!("write {spelling}");
            error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
        }
        error
    })
}

fn lenient(command: Command) -> Command {
    command.mut_subcommands(lenient).mut_args(|arg| {
        if arg.get_value_parser().type_id() == TypeId::of::<PathBuf>() {
            arg.value_parser(PathBufValueParser::new().try_map(|path| value::path(&path)))
        } else {
            let has_choices = arg.get_action().takes_values() && !arg.get_possible_values().is_empty();
            arg.ignore_case(has_choices)
        }
    })
}

fn suggest_spelling(error: &clap::Error) -> Option<String> {
    let text = |kind| {
        error.get(kind).filter(|_| error.kind() == ErrorKind::ValueValidation).map(ToString::to_string)
    };
    let (option, typed) = (text(ContextKind::InvalidArg)?, text(ContextKind::InvalidValue)?);
    let spelling = match option.rsplit_once('<')?.1.trim_end_matches('>') {
        "ADDR" => value::listen_address(&typed)?.to_string(),
        "TIME" => format!("{}s", value::integer_for("seconds", &typed)?),
        unit @ ("N" | "MAX" | "SECS" | "SECONDS" | "BYTES") => value::integer_for(unit, &typed)?.to_string(),
        _ => return None,
    };
    (spelling != typed).then_some(spelling)
}
