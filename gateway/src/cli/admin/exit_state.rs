//! `exits state list|show|clear`: inspects and clears the keys that exits have stored.

use std::io::{self, Write};

use clap::{Args, Subcommand};

use crate::cli::destructive::{ConfirmArgs, prompt_to_continue};
use crate::cli::response::{self, ListingArgs, ResultArgs};
use crate::cli::table::table_from_items;
use crate::schema::exits::{
    ClearedState, ExitStateReport, StateEntry, StatePage, StateQuery, StateSelection,
};
use crate::schema::human;

const PAGE_KEYS_MAX: usize = 1_000;

#[derive(Debug, Subcommand)]
pub(super) enum StateCommand {
    /// List the exits that have keys, including those that are no longer configured
    #[command(after_help = "Example:\n  mqe-gateway exits state list")]
    List(ListingArgs),
    /// Show an exit's keys and values; needs the admin role and is audited
    #[command(after_help = "Example:\n  mqe-gateway exits state show deduplicate --prefix m:ORDER-17")]
    Show {
        #[command(flatten)]
        selection: SelectionArgs,
        /// Show at most this many keys
        #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
        limit: u32,
        #[command(flatten)]
        output: ListingArgs,
    },
    /// Remove keys of an exit
    #[command(after_help = "Example:\n  mqe-gateway exits state clear deduplicate m:ORDER-17")]
    #[command(group(clap::ArgGroup::new("keys").required(true).args(["state_key", "prefix", "all"])))]
    // clap would print the group before the exit.
    #[command(override_usage = "mqe-gateway exits state clear [OPTIONS] <EXIT> <KEY|--prefix <TEXT>|--all>")]
    Clear {
        #[command(flatten)]
        selection: SelectionArgs,
        /// Remove all keys
        #[arg(long)]
        all: bool,
        #[command(flatten)]
        confirm: ConfirmArgs,
        #[command(flatten)]
        output: ResultArgs,
    },
}

#[derive(Debug, Args)]
pub(super) struct SelectionArgs {
    /// Exit name
    #[arg(value_name = "EXIT")]
    exit: String,
    /// Only this key; \xNN is a byte
    #[arg(id = "state_key", value_name = "KEY", conflicts_with = "prefix")]
    key: Option<String>,
    /// Only the keys that begin with this text
    #[arg(long, value_name = "TEXT")]
    prefix: Option<String>,
}

pub(super) fn run(command: &StateCommand) -> anyhow::Result<()> {
    match command {
        StateCommand::List(output) => {
            output.format.print(&output.get::<Vec<_>>("/exits/state")?, "exit keys bytes bytes_max", sizes)
        }
        StateCommand::Show { selection, limit, output } => show(selection, *limit as usize, output),
        StateCommand::Clear { selection, confirm, output, .. } => clear(selection, confirm, output),
    }
}

fn sizes(exits: &[ExitStateReport]) -> String {
    table_from_items(&["EXIT", "KEYS", "SIZE", "LIMIT"], exits, |state| {
        let limit = state.bytes_max.map_or_else(|| "not configured".to_owned(), human::bytes);
        vec![state.exit.clone(), state.keys.to_string(), human::bytes(state.bytes), limit]
    })
}

fn show(
    SelectionArgs { exit, key, prefix }: &SelectionArgs,
    limit: usize,
    output: &ListingArgs,
) -> anyhow::Result<()> {
    let mut query =
        StateQuery { exit: exit.clone(), key: key.clone(), prefix: prefix.clone(), after: None, limit: None };
    let mut entries = Vec::new();
    while entries.len() < limit {
        query.limit = Some(PAGE_KEYS_MAX.min(limit - entries.len()));
        let page: StatePage = response::parse(&output.service.post_json("/exits/state/keys", &query)?)?;
        entries.extend(page.entries);
        query.after = page.next;
        if query.after.is_none() {
            break;
        }
    }
    output.format.print(&entries, "key value value_bytes expires_ms", |entries| {
        table_from_items(&["KEY", "EXPIRES", "VALUE"], entries, |entry: &StateEntry| {
            let expires = entry.expires_ms.map_or_else(|| "never".to_owned(), human::date_time);
            vec![entry.key.clone(), expires, entry.value.clone()]
        })
    })?;
    if query.after.is_some() {
        eprintln!("There are more keys; raise --limit, or use --prefix.");
    }
    Ok(())
}

fn clear(
    SelectionArgs { exit, key, prefix }: &SelectionArgs,
    confirm: &ConfirmArgs,
    output: &ResultArgs,
) -> anyhow::Result<()> {
    if key.is_none() && confirm.needs_confirmation(&output.service)? {
        let only = prefix.as_ref().map(|prefix| format!(" that begin with {prefix}")).unwrap_or_default();
        prompt_to_continue(&[format!("all keys of exit {exit}{only} will be removed")])?;
    }
    let selection = StateSelection { exit: exit.clone(), key: key.clone(), prefix: prefix.clone() };
    let cleared: ClearedState = output.service.post_change("/exits/state/clear", &selection)?;
    if let Some(key) = key.as_ref().filter(|_| cleared.removed == 0) {
        anyhow::bail!("exit {exit} has no key {key}; `exits state show {exit}` lists its keys");
    }
    let line = match output.json {
        true => serde_json::to_string(&cleared)?,
        false => {
            format!("removed {} of exit {}", human::count(cleared.removed, "key"), user_input::escape(exit))
        }
    };
    Ok(writeln!(io::stdout(), "{line}")?)
}
