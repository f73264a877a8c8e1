//! Applies the rules that hold for every command: a help heading for the connection options, and `delete` as
//! another word for `remove`.

use clap::{Command, Id};

/// The names of the structs that define connection options. clap makes an argument group of each.
const CONNECTION_GROUPS: [&str; 3] = ["TlsArgs", "ConnectArgs", "LocationArgs"];

/// Applies the rules to a command and its subcommands.
pub(super) fn apply(command: Command) -> Command {
    let command = if command.get_name() == "remove" { command.alias("delete") } else { command };
    // For a command that connects to nothing, such as `run`, --config is an ordinary option.
    let connects = command.get_groups().any(|group| group.get_id() == "TlsArgs");
    let groups = command.get_groups().filter(|group| CONNECTION_GROUPS.contains(&group.get_id().as_str()));
    let options: Vec<Id> =
        groups.flat_map(|group| group.get_args().cloned()).chain(["admin".into()]).collect();
    command.mut_subcommands(apply).mut_args(|arg| {
        if connects && options.contains(arg.get_id()) { arg.help_heading("Connection options") } else { arg }
    })
}
