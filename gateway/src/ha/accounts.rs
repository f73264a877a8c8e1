//! The users and operators files of a mirrored gateway. The database holds the authoritative files, and each
//! node has a copy.

use std::path::Path;
use std::sync::Arc;

use anyhow::Context;
use pg_mirror::Database;
use store::mirror::{Lease, Mirror, is_replica};
use store::tools::{OPERATORS_FILE, USERS_FILE, is_data_directory};

use crate::audit::Audit;
use crate::settings::Config;
use crate::users::rewrite;

const FILES: [&str; 2] = [USERS_FILE, OPERATORS_FILE];

/// The accounts of a directory that is joining a mirror differ from those in the database.
#[derive(Debug, thiserror::Error)]
#[error("{0} differs from the copy in the database, which all nodes use; move it away")]
pub(crate) struct Conflict(String);

/// Uploads the account files of a directory that is joining a mirror. Fails with `Conflict` if the database
/// has different ones.
pub(crate) fn upload_on_join(database: &Database, directory: &Path) -> anyhow::Result<()> {
    for name in FILES {
        if let Some(text) = read(directory, name)?
            && !database.replace_shared_file(name, None, &text)?
        {
            return Err(Conflict(directory.join(name).display().to_string()).into());
        }
    }
    Ok(())
}

/// Replaces the database's files with those of a directory.
pub(crate) fn upload(database: &Database, directory: &Path) -> anyhow::Result<()> {
    for name in FILES {
        let (old, new) = (database.shared_file(name)?, read(directory, name)?);
        if old.is_some() || new.is_some() {
            store(database, name, old.as_deref(), &new.unwrap_or_default())?;
        }
    }
    Ok(())
}

/// Updates a directory's copies from the database. Before a copy is replaced, `is_current` must confirm that
/// the database has not been rolled back, because the local copy would then be newer.
pub(crate) fn download(
    database: &Database,
    directory: &Path,
    is_current: &dyn Fn() -> bool,
) -> anyhow::Result<()> {
    for name in FILES {
        let shared = database.shared_file(name)?;
        let local = read(directory, name).unwrap_or(Some(String::new()));
        if shared.unwrap_or_default() != local.unwrap_or_default() && is_current() {
            // Fetch the file again under its lock, so that an older version cannot replace a newer one.
            rewrite(directory, name, || Ok((database.shared_file(name)?.unwrap_or_default(), ())))?;
            tracing::info!(file = name, "updated from the database");
        }
    }
    Ok(())
}

/// Returns whether `database` has the last step of `lease`, which a stale primary would lack.
pub(crate) fn has_last_step(database: &Database, lease: &Lease) -> bool {
    let seq = lease.seq();
    database.head().is_ok_and(|head| head.epoch == lease.epoch() && head.seq >= seq)
}

/// Runs `work` on the directory that holds the account files. For a mirrored gateway, this is a temporary
/// copy, and any changes are durable in the database when this returns.
pub(crate) fn with_files<T>(
    config: &Config,
    directory: &Path,
    work: impl FnOnce(&Path) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let Some(database) = database_for(config, directory)? else { return work(directory) };
    let copy = tempfile::Builder::new().prefix("mqe-accounts-").tempdir()?;
    download(&database, copy.path(), &|| true)?;
    let before = FILES.map(|name| read(copy.path(), name));
    let result = work(copy.path())?;
    for (name, before) in FILES.into_iter().zip(before) {
        let before = before?.unwrap_or_default();
        if let Some(after) = read(copy.path(), name)?.filter(|after| *after != before) {
            store(&database, name, Some(&before), &after)?;
            // The change has been made, and the node also updates its copy by itself.
            if is_replica(directory)
                && let Err(error) = download(&database, directory, &|| true)
            {
                eprintln!("warning: this node's copy of {name} is not up to date yet: {error:#}");
            }
        }
    }
    Ok(result)
}

/// Returns the audit trail for a command that has changed the account files.
pub(crate) fn audit(config: &Config, directory: &Path) -> anyhow::Result<Audit> {
    // Only the service rotates the file, because it knows the size limit.
    let audit = Audit::new(directory, u64::MAX);
    // During an upgrade, the schema may not have a shared trail yet. The node uploads the line later.
    if let Some(database) = database_for(config, directory)?
        && database.has_operations()?
    {
        audit.share_in(Arc::new(database));
    }
    Ok(audit)
}

/// Returns the database that holds the accounts of `directory`, or `None` if its own files do.
fn database_for(config: &Config, directory: &Path) -> anyhow::Result<Option<Database>> {
    let is_replica = is_replica(directory);
    if !is_replica && (!config.ha.is_on() || is_data_directory(directory)) {
        return Ok(None);
    }
    let database = super::database(config).with_context(|| format!("{} is mirrored", directory.display()))?;
    // If the mirror does not exist yet, the first node to start uploads the files.
    Ok((is_replica || database.exists()?).then_some(database))
}

fn store(database: &Database, name: &str, expected: Option<&str>, text: &str) -> anyhow::Result<()> {
    let is_stored = database.replace_shared_file(name, expected, text);
    let is_stored = is_stored.with_context(|| format!("{name} may or may not have been changed"))?;
    anyhow::ensure!(is_stored, "{name} was changed concurrently; try again");
    Ok(())
}

fn read(directory: &Path, name: &str) -> anyhow::Result<Option<String>> {
    let file = directory.join(name);
    match user_input::read(&file, user_input::Kind::ACCOUNTS) {
        Err(error) if error.is_not_found() => Ok(None),
        text => text.map(Some).with_context(|| format!("cannot read {}", file.display())),
    }
}
