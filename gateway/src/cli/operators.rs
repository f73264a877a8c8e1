//! `operators list|add|rotate|remove`: manages named tokens for the admin API. The service does not have to be
//! running. If it is, changes apply from its next request.

use std::io::{self, Write};

use anyhow::Context;
use clap::{Args, Subcommand};
use mqe::DeviceName;
use serde_json::{Value, json};

use super::admin::devices::parse_seconds;
use super::destructive::{self, DryRun};
use super::location::LocationArgs;
use super::response::ListFormat;
use super::table::{date_time, table_from_items};
use super::users::check_identifier;
use crate::admin::{LastUse, Operators, Time};
use crate::clock;
use crate::schema::{Grant, Role};
use crate::settings::group_or_class_address;

const NAME_BYTES_MAX: usize = 64;

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  mqe-gateway operators add ann --role admin > ann.token\n  \
                        MQE_ADMIN_TOKEN=$(cat ann.token) mqe-gateway status")]
pub(super) struct OperatorsArgs {
    #[command(subcommand)]
    command: OperatorsCommand,
}

#[derive(Debug, Subcommand)]
enum OperatorsCommand {
    /// List operators with their roles, and when their tokens expire and were last used
    #[command(after_help = "Example:\n  mqe-gateway operators list --json")]
    List {
        #[command(flatten)]
        location: LocationArgs,
        #[command(flatten)]
        format: ListFormat,
    },
    /// Add an operator and print the token, which cannot be shown again
    #[command(
        after_help = "Example:\n  mqe-gateway operators add helpdesk --role support --group north --expires 90d"
    )]
    Add {
        #[command(flatten)]
        name_args: OperatorNameArgs,
        /// What the token allows
        #[arg(long, value_enum)]
        role: Role,
        /// Limit the role to the devices of this group or class; can be repeated
        #[arg(long = "group", value_name = "GROUP", value_delimiter = ',', value_parser = group_or_class_address)]
        groups: Vec<DeviceName>,
        /// When the token stops working: a duration such as 90d, a date, or a time with its offset [default: never]
        #[arg(long, value_name = "WHEN", value_parser = parse_end)]
        expires: Option<Time>,
    },
    /// Replace an operator's token and print the new one
    #[command(after_help = "Example:\n  mqe-gateway operators rotate helpdesk --expires 90d --overlap 1h")]
    Rotate {
        #[command(flatten)]
        name_args: OperatorNameArgs,
        /// When the new token stops working [default: when the old one would]
        #[arg(long, value_name = "WHEN", value_parser = parse_end)]
        expires: Option<Time>,
        /// Accept the old token until then [default: it stops working at once]
        #[arg(long, value_name = "WHEN", value_parser = parse_end)]
        overlap: Option<Time>,
    },
    /// Remove an operator; the token stops working at once
    #[command(after_help = "Example:\n  mqe-gateway operators remove ann")]
    Remove {
        #[command(flatten)]
        name_args: OperatorNameArgs,
        #[command(flatten)]
        dry_run: DryRun,
    },
}

#[derive(Debug, Args)]
struct OperatorNameArgs {
    /// Operator name, as recorded in the audit trail
    #[arg(value_name = "NAME")]
    name: String,
    #[command(flatten)]
    location: LocationArgs,
}

pub(super) fn run(args: &OperatorsArgs) -> anyhow::Result<()> {
    match &args.command {
        OperatorsCommand::List { location, format } => {
            location.unused_directory_warning()?.inspect(|warning| eprintln!("{warning}"));
            let operators = location.with_accounts(Operators::read)?;
            let last_use = LastUse::read(&location.directory()?);
            let entries = operators.iter().map(|(name, operator)| {
                json!({
                    "operator": name,
                    "role": operator.role,
                    "groups": operator.groups,
                    "expires_ms": operator.expires.map(|time| time.0),
                    "last_used_ms": last_use.of(operator).map(|time| time.0),
                })
            });
            format.print(
                &Vec::from_iter(entries),
                "operator role groups expires_ms last_used_ms",
                |entries| {
                    table_from_items(
                        &["OPERATOR", "ROLE", "GROUPS", "EXPIRES (UTC)", "LAST USED (UTC)"],
                        entries,
                        row,
                    )
                },
            )
        }
        OperatorsCommand::Add { name_args: OperatorNameArgs { name, location }, role, groups, expires } => {
            let grant = Grant { role: *role, scope: groups.iter().copied().collect() };
            let mut details = json!({ "operator": name, "role": role });
            if grant.scope.is_limited() {
                details["groups"] = json!(grant.scope);
            }
            expires.iter().for_each(|time| details["expires"] = json!(time));
            check_identifier("operator", name, NAME_BYTES_MAX)?;
            let (warning, directory) =
                (location.unused_directory_warning()?, location.directory_for_writing()?);
            let token = location
                .with_accounts(|files| Operators::update_file(files, |all| all.add(name, grant, *expires)))?;
            location.record_account_change("add-operator", details)?;
            warning.inspect(|warning| eprintln!("{warning}"));
            eprintln!("added operator {name} to the gateway in {}", directory.display());
            writeln!(io::stdout(), "{token}")
                .context("cannot print the token; remove the operator, and add it again")
        }
        OperatorsCommand::Rotate { name_args: OperatorNameArgs { name, location }, expires, overlap } => {
            let directory = location.directory_for_writing()?;
            let operators = location.with_accounts(Operators::read)?;
            let hint = crate::settings::suggestion(name, operators.iter().map(|(name, _)| name));
            let (_, operator) = operators
                .iter()
                .find(|(known, _)| known == name)
                .with_context(|| format!("operator {name} not found in {}{hint}", directory.display()))?;
            let expires = expires.or(operator.expires);
            anyhow::ensure!(
                expires.is_none_or(|time| time.0 > clock::now().wall_ms),
                "the token of {name} has expired, so the new one needs --expires"
            );
            let token = location.with_accounts(|files| {
                Operators::update_file(files, |all| all.rotate(name, expires, *overlap))
            })?;
            location.record_account_change(
                "rotate-operator",
                json!({ "operator": name, "expires": expires, "overlap": overlap }),
            )?;
            let end = expires.map(|time| format!("; the new one expires at {time}")).unwrap_or_default();
            eprintln!("replaced the token of operator {name}{end}");
            writeln!(io::stdout(), "{token}").context("cannot print the token; rotate it again")
        }
        OperatorsCommand::Remove { name_args: OperatorNameArgs { name, location }, dry_run } => {
            let directory = location.directory_for_writing()?;
            let operators = location.with_accounts(Operators::read)?;
            let hint = crate::settings::suggestion(name, operators.iter().map(|(name, _)| name));
            let exists = match dry_run.is_on {
                true => operators.iter().any(|(known, _)| known == name),
                false => remove(location, name)?,
            };
            anyhow::ensure!(exists, "operator {name} not found in {}{hint}", directory.display());
            if dry_run.is_on {
                destructive::print_effects(&[format!(
                    "operator {name} would be removed from {}",
                    directory.display()
                )])?;
            }
            Ok(())
        }
    }
}

/// Removes an operator and records the removal in the audit trail. Returns `true` if the operator existed.
pub(super) fn remove(location: &LocationArgs, name: &str) -> anyhow::Result<bool> {
    let existed = location.with_accounts(|files| {
        let exists = Operators::read(files)?.iter().any(|(known, _)| known == name);
        Ok(exists && Operators::update_file(files, |operators| Ok(operators.remove(name)))?)
    })?;
    if existed {
        location.record_account_change("remove-operator", json!({ "operator": name }))?;
    }
    Ok(existed)
}

fn row(entry: &Value) -> Vec<String> {
    let text = |key: &str| entry[key].as_str().unwrap_or_default().to_owned();
    let time = |key: &str| entry[key].as_u64().map_or_else(|| "never".to_owned(), date_time);
    let groups = Vec::from_iter(entry["groups"].as_array().into_iter().flatten().filter_map(Value::as_str));
    let has_expired = entry["expires_ms"].as_u64().is_some_and(|at_ms| at_ms <= clock::now().wall_ms);
    vec![
        text("operator"),
        text("role"),
        if groups.is_empty() { "-".to_owned() } else { groups.join(",") },
        time("expires_ms") + if has_expired { " (expired)" } else { "" },
        time("last_used_ms"),
    ]
}

/// Parses a future time: a duration from now, a time with its offset, or the start of a date in UTC.
fn parse_end(text: &str) -> anyhow::Result<Time> {
    let now = jiff::Timestamp::from_millisecond(clock::now().wall_ms.try_into()?)?;
    let end = match parse_seconds(text) {
        Ok(seconds) => now.checked_add(std::time::Duration::from_secs(seconds)).ok(),
        Err(_) => text.parse().or_else(|_| format!("{text}T00:00Z").parse()).ok(),
    };
    let end = end.context(
        "expected a duration such as 12h or 90d, a date such as 2027-06-30, or a time with its offset",
    )?;
    anyhow::ensure!(end > now, "that is not in the future");
    // The file has whole seconds.
    Ok(Time(u64::try_from(end.as_millisecond())?.next_multiple_of(1_000)))
}
