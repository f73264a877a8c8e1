//! Groups the commands by task in the top-level help.
//!
//! clap lists all subcommands under one heading, so the list is written into the help template instead. The
//! subcommands themselves stay visible, which keeps them in completions and man pages.

use std::fmt::Write;

use clap::Command;

/// The headings and their commands, in display order.
const GROUPS: &[(&str, &[&str])] = &[
    ("Run and set up", &["run", "demo", "init", "certificates", "check", "reload", "users", "operators"]),
    (
        "Devices and messages",
        &["send", "devices", "groups", "deliveries", "messages", "trace", "route", "dead-letters", "park"],
    ),
    ("Monitor and operate", &["status", "queues", "sources", "channels", "exits", "clock", "query"]),
    ("Store and scale", &["backup", "restore", "store", "ha", "members"]),
    (
        "MQ tools",
        &[
            "runmqsc", "dmpmqcfg", "setmqaut", "dspmqaut", "dmpmqaut", "amqsput", "amqsget", "amqsbcg",
            "runmqtrm", "runmqdlq", "re-drive", "dspmq", "mqrc",
        ],
    ),
    ("Shell integration", &["install-links", "completions", "man"]),
];

/// Replaces the flat command list in the help of `program` with the grouped one.
pub(super) fn with_grouped_help(program: Command) -> Command {
    let (header, literal) = (program.get_styles().get_header(), program.get_styles().get_literal());
    let width = GROUPS.iter().flat_map(|(_, names)| *names).map(|name| name.len()).max().unwrap_or(0);
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    // Writing to a `String` cannot fail.
    for (heading, names) in GROUPS {
        let _ = writeln!(template, "\n{header}{heading}:{header:#}");
        for command in names.iter().filter_map(|name| program.find_subcommand(name)) {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            let _ = writeln!(template, "  {literal}{:width$}{literal:#}  {about}", command.get_name());
        }
    }
    let _ = write!(template, "\n{header}Options:{header:#}\n{{options}}{{after-help}}");
    program.help_template(template)
}

#[cfg(test)]
mod tests {
    use super::GROUPS;
    use crate::cli::definition;

    #[test]
    fn every_visible_command_is_in_exactly_one_group() {
        let program = definition();
        let visible = program.get_subcommands().filter(|command| !command.is_hide_set());
        let mut visible: Vec<_> = visible.map(clap::Command::get_name).collect();
        let mut grouped: Vec<_> = GROUPS.iter().flat_map(|(_, names)| *names).copied().collect();
        visible.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, visible);
    }
}
