//! `users`: manages the users who can log in. The service does not have to be
//! running. If it is, changes apply from the next connection.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::{Args, Subcommand};
use mq_wire::UserId;
use serde_json::json;

use super::destructive::{self, DryRun};
use super::location::LocationArgs;
use super::password::read_password;
use super::response::ListFormat;
use super::table::table_from_items;
use crate::users::{self, User, UserTable};

const NO_USERS_LEFT: &str = "that is the last user; without users, the queue manager checks no passwords";

#[derive(Debug, Args)]
#[command(
    after_help = "Example:\n  mqe-gateway users add ann\n  mqe-gateway users set-groups ann orders mqm\n\n\
         Grant permissions with SET AUTHREC. Members of the group mqm have all permissions."
)]
pub(super) struct UsersArgs {
    #[command(subcommand)]
    command: UsersCommand,
}

#[derive(Debug, Subcommand)]
enum UsersCommand {
    /// List users and their groups
    #[command(after_help = "Example:\n  mqe-gateway users list --json")]
    List {
        #[command(flatten)]
        location: LocationArgs,
        #[command(flatten)]
        format: ListFormat,
    },
    /// Add a user; the password is read from MQ_PASSWORD, a file or a prompt
    #[command(after_help = "Example:\n  mqe-gateway users add ann --group orders")]
    Add {
        #[command(flatten)]
        name_args: UserNameArgs,
        /// Add the user to this group; can be repeated
        #[arg(long = "group", value_name = "GROUP")]
        groups: Vec<String>,
        /// Read the password from the first line of this file; - is standard input
        #[arg(long, value_name = "FILE")]
        password_file: Option<PathBuf>,
    },
    /// Change a user's password
    #[command(alias = "passwd", after_help = "Example:\n  mqe-gateway users set-password ann")]
    SetPassword {
        #[command(flatten)]
        name_args: UserNameArgs,
        /// Read the password from the first line of this file; - is standard input
        #[arg(long, value_name = "FILE")]
        password_file: Option<PathBuf>,
    },
    /// Replace a user's groups; specify none to remove the user from all groups
    #[command(alias = "groups", after_help = "Example:\n  mqe-gateway users set-groups ann orders mqm")]
    SetGroups {
        #[command(flatten)]
        name_args: UserNameArgs,
        /// Group names
        #[arg(value_name = "GROUP")]
        groups: Vec<String>,
    },
    /// Remove a user; existing connections stay open
    #[command(after_help = "Example:\n  mqe-gateway users remove ann")]
    Remove {
        #[command(flatten)]
        name_args: UserNameArgs,
        #[command(flatten)]
        dry_run: DryRun,
    },
}

#[derive(Debug, Args)]
struct UserNameArgs {
    /// User name
    #[arg(value_name = "USER")]
    user: String,
    #[command(flatten)]
    location: LocationArgs,
}

pub(super) fn run(args: &UsersArgs) -> anyhow::Result<()> {
    let (action, UserNameArgs { user, location }, groups) = match &args.command {
        UsersCommand::List { location, .. } => {
            location.unused_directory_warning()?.inspect(|warning| eprintln!("{warning}"));
            return apply(args);
        }
        UsersCommand::Add { name_args, groups, .. } => ("add-user", name_args, Some(groups)),
        UsersCommand::SetPassword { name_args, .. } => ("set-password", name_args, None),
        UsersCommand::SetGroups { name_args, groups } => ("set-groups", name_args, Some(groups)),
        UsersCommand::Remove { name_args, dry_run } if dry_run.is_on => return predict_removal(name_args),
        UsersCommand::Remove { name_args, .. } => ("remove-user", name_args, None),
    };
    let (warning, directory) = (location.unused_directory_warning()?, location.directory_for_writing()?);
    warning.inspect(|warning| eprintln!("{warning}"));
    apply(args)?;
    location.record_account_change(action, json!({ "user": user, "groups": groups }))?;
    if store::mirror::is_replica(&directory) {
        eprintln!("changed the users in the database");
    } else {
        eprintln!("wrote {}", directory.join(users::USERS_FILE).display());
    }
    Ok(())
}

fn apply(args: &UsersArgs) -> anyhow::Result<()> {
    match &args.command {
        UsersCommand::List { location, format } => {
            let users = location.with_accounts(users::read)?;
            let row = |entry: &ListedUser| vec![entry.user.clone(), entry.groups.join(" ")];
            format.print(&list(&users), "user groups", |users| {
                table_from_items(&["USER", "GROUPS"], users, row)
            })
        }
        UsersCommand::Add { name_args: UserNameArgs { user, location }, groups, password_file } => {
            check_name(user)?;
            let groups = check_groups(groups)?;
            // Check before prompting, so that the password is not typed in vain.
            anyhow::ensure!(
                !location.with_accounts(users::read)?.contains_key(user),
                "user {user} already exists"
            );
            let password = read_password(user, password_file.as_deref(), true)?;
            change(location, |users| {
                anyhow::ensure!(!users.contains_key(user), "user {user} already exists");
                users.insert(user.clone(), User::new(password.as_bytes(), groups)?);
                Ok(())
            })
        }
        UsersCommand::SetPassword { name_args: UserNameArgs { user, location }, password_file } => {
            let directory = location.directory()?;
            find(&mut location.with_accounts(users::read)?, user, &directory)?;
            let password = read_password(user, password_file.as_deref(), true)?;
            change(location, |users| find(users, user, &directory)?.set_password(password.as_bytes()))
        }
        UsersCommand::SetGroups { name_args: UserNameArgs { user, location }, groups } => {
            let (groups, directory) = (check_groups(groups)?, location.directory()?);
            // Look the user up first, so that a mistyped command does not create a directory.
            find(&mut location.with_accounts(users::read)?, user, &directory)?;
            change(location, |users| {
                find(users, user, &directory)?.groups = groups;
                Ok(())
            })
        }
        UsersCommand::Remove { name_args: UserNameArgs { user, location }, .. } => {
            let directory = location.directory()?;
            find(&mut location.with_accounts(users::read)?, user, &directory)?;
            change(location, |users| {
                find(users, user, &directory)?;
                users.remove(user);
                if users.is_empty() {
                    eprintln!("warning: {NO_USERS_LEFT}");
                }
                Ok(())
            })
        }
    }
}

fn predict_removal(UserNameArgs { user, location }: &UserNameArgs) -> anyhow::Result<()> {
    let (directory, mut users) = (location.directory_for_writing()?, location.with_accounts(users::read)?);
    find(&mut users, user, &directory)?;
    let mut effects = vec![format!("user {user} would be removed from {}", directory.display())];
    effects.extend((users.len() == 1).then(|| format!("warning: {NO_USERS_LEFT}")));
    destructive::print_effects(&effects)
}

pub(super) fn change(
    location: &LocationArgs,
    edit: impl FnOnce(&mut UserTable) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    location.with_accounts(|directory| users::change(directory, edit))
}

fn find<'a>(users: &'a mut UserTable, user: &str, directory: &Path) -> anyhow::Result<&'a mut User> {
    let hint = crate::settings::suggestion(user, users.keys().map(String::as_str));
    users.get_mut(user).with_context(|| format!("user {user} not found in {}{hint}", directory.display()))
}

/// Checks that a user name fits in a message descriptor and contains only characters that MQSC allows.
fn check_name(user: &str) -> anyhow::Result<()> {
    check_identifier("user", user, UserId::BLANK.as_bytes().len())
}

pub(super) fn check_identifier(kind: &str, name: &str, length_max: usize) -> anyhow::Result<()> {
    anyhow::ensure!(
        (1..=length_max).contains(&name.len()) && name.bytes().all(|byte| byte.is_ascii_graphic()),
        "invalid {kind} name {name:?}: expected 1 to {length_max} ASCII characters without spaces"
    );
    Ok(())
}

fn check_groups(groups: &[String]) -> anyhow::Result<BTreeSet<String>> {
    groups.iter().try_for_each(|group| check_identifier("group", group, 64))?;
    if let Some(list) = groups.iter().find(|group| group.contains([',', ';', '|']) && !group.contains('=')) {
        anyhow::bail!("invalid group name {list:?}: give each group as an argument of its own");
    }
    Ok(groups.iter().cloned().collect())
}

/// A user without the password hash.
#[derive(serde::Serialize)]
struct ListedUser {
    groups: Vec<String>,
    user: String,
}

fn list(users: &UserTable) -> Vec<ListedUser> {
    users
        .iter()
        .map(|(name, user)| ListedUser { groups: user.groups.iter().cloned().collect(), user: name.clone() })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validates_user_and_group_names() {
        for good in ["ann", "a.b-c_d", "twelve-chars"] {
            check_name(good).unwrap();
        }
        for bad in ["", "a b", "thirteen-char", "zoë"] {
            assert!(check_name(bad).is_err(), "{bad}");
        }
        assert!(check_groups(&["a b".to_owned()]).is_err());
    }

    #[test]
    fn user_list_omits_passwords() {
        let mut users = UserTable::new();
        users.insert("ann".to_owned(), User::new(b"secret", ["mqm".to_owned()].into()).unwrap());
        assert_eq!(json!(list(&users)), json!([{ "groups": ["mqm"], "user": "ann" }]));
    }
}
