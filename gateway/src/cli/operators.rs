//! `operators list|add|remove`: manages named tokens for the admin API. The service does not have to be
//! running. If it is, changes apply from its next request.

use std::io::{self, Write};

use anyhow::Context;
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::destructive::{self, DryRun};
use super::location::LocationArgs;
use super::response::ListFormat;
use super::table::table_from_items;
use super::users::check_identifier;
use crate::admin::{Operators, Role};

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
    /// List operators and their roles
    #[command(after_help = "Example:\n  mqe-gateway operators list --json")]
    List {
        #[command(flatten)]
        location: LocationArgs,
        #[command(flatten)]
        format: ListFormat,
    },
    /// Add an operator and print the token, which cannot be shown again
    #[command(after_help = "Example:\n  mqe-gateway operators add helpdesk --role read-only")]
    Add {
        #[command(flatten)]
        name_args: OperatorNameArgs,
        /// What the token allows
        #[arg(long, value_enum)]
        role: Role,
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
            let entries = operators.iter().map(|(name, role)| json!({ "operator": name, "role": role }));
            let row = |entry: &Value| {
                ["operator", "role"].map(|key| entry[key].as_str().unwrap_or_default().to_owned()).to_vec()
            };
            format.print(&Vec::from_iter(entries), "operator role", |entries| {
                table_from_items(&["OPERATOR", "ROLE"], entries, row)
            })
        }
        OperatorsCommand::Add { name_args: OperatorNameArgs { name, location }, role } => {
            check_identifier("operator", name, NAME_BYTES_MAX)?;
            let (warning, directory) =
                (location.unused_directory_warning()?, location.directory_for_writing()?);
            let token =
                location.with_accounts(|files| Operators::update_file(files, |all| all.add(name, *role)))?;
            location.record_account_change("add-operator", json!({ "operator": name, "role": role }))?;
            warning.inspect(|warning| eprintln!("{warning}"));
            eprintln!("added operator {name} to the gateway in {}", directory.display());
            writeln!(io::stdout(), "{token}")
                .context("cannot print the token; remove the operator, and add it again")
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
