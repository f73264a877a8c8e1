//! The users file: TOML with one table per user. It is replaced atomically, by one process at a time, and
//! only its owner can read it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::Path;

use anyhow::Context;
use serde::{Deserialize, Serialize};
pub(crate) use store::tools::USERS_FILE;

use super::hash;

const FILE_HEADER: &str =
    "# Queue manager users, managed by `mqe-gateway users`. Changes apply to new connections.\n\n";

/// The users, keyed by name.
pub(crate) type UserTable = BTreeMap<String, User>;

/// A user's entry in the file.
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct User {
    /// The Argon2 hash of the password.
    pub(super) password: String,
    /// The user's groups. Members of `mqm` are administrators.
    #[serde(default)]
    pub(crate) groups: BTreeSet<String>,
}

impl User {
    /// Creates a user, hashing the password.
    pub(crate) fn new(password: &[u8], groups: BTreeSet<String>) -> anyhow::Result<Self> {
        Ok(Self { password: hash::hash_password(password)?, groups })
    }

    /// Replaces the password hash.
    pub(crate) fn set_password(&mut self, password: &[u8]) -> anyhow::Result<()> {
        self.password = hash::hash_password(password)?;
        Ok(())
    }
}

/// Omits the password hash, which must not appear in logs.
impl fmt::Debug for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("User").field("groups", &self.groups).finish_non_exhaustive()
    }
}

/// Reads the users of a data directory.
pub(crate) fn read(directory: &Path) -> anyhow::Result<UserTable> {
    read_file(&directory.join(USERS_FILE))
}

pub(super) fn read_file(file: &Path) -> anyhow::Result<UserTable> {
    let path = file.display();
    let text = match user_input::read(file, user_input::Kind::ACCOUNTS) {
        Err(error) if error.is_not_found() => return Ok(UserTable::new()),
        text => text.with_context(|| format!("cannot read the users in {path}"))?,
    };
    // Do not quote the offending line, because it could contain a hash.
    let users: UserTable = toml::from_str(&text).map_err(|error| {
        let line =
            error.span().map_or(1, |span| 1 + text[..span.start.min(text.len())].matches('\n').count());
        let message = redact_value(error.message());
        anyhow::anyhow!(
            "{path}, line {line}: {message}; repair the file, copy it from a backup, or remove it and add the users again"
        )
    })?;
    for (name, user) in &users {
        hash::check(&user.password).with_context(|| format!("{path}, the password of user {name}"))?;
    }
    Ok(users)
}

/// Removes the offending value from a TOML error, which is available only as text.
fn redact_value(message: &str) -> String {
    // The message for a value of the wrong type repeats that value, so keep only its "expected" part.
    let parts = message.rsplit_once(", expected ").filter(|_| message.starts_with("invalid "));
    parts.map_or_else(|| message.to_owned(), |(_, expected)| format!("expected {expected}"))
}

/// Applies `change` to the users file, and saves the result if it succeeds. The service need not be running.
pub(crate) fn change(
    directory: &Path,
    change: impl FnOnce(&mut UserTable) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    rewrite(directory, USERS_FILE, || {
        let mut users = read(directory)?;
        change(&mut users)?;
        Ok((format!("{FILE_HEADER}{}", toml::to_string(&users)?), ()))
    })
}

/// Atomically replaces a private file of the data directory with the text from `make`, which runs under a
/// lock.
pub(crate) fn rewrite<T>(
    directory: &Path,
    name: &str,
    make: impl FnOnce() -> anyhow::Result<(String, T)>,
) -> anyhow::Result<T> {
    // Create the directory, because users can be added before the first start.
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(directory)
        .with_context(|| format!("cannot create {}", directory.display()))?;
    let temp_path = directory.join(format!("{name}.new"));
    let mut file =
        open_locked(&temp_path).with_context(|| format!("cannot write {}", temp_path.display()))?;
    let (text, result) = make()?;
    file.set_len(0)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::rename(&temp_path, directory.join(name))?;
    File::open(directory)?.sync_all()?;
    Ok(result)
}

/// Opens a temporary file, and waits until no other writer has it.
fn open_locked(path: &Path) -> io::Result<File> {
    loop {
        let file = OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(path)?;
        file.lock()?;
        // The writer that held the lock may have renamed this file into place.
        match fs::metadata(path) {
            Ok(at_path) if at_path.ino() == file.metadata()?.ino() => return Ok(file),
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn concurrent_writers_take_turns() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("tally");
        let append = || {
            let make = || Ok((fs::read_to_string(&file).unwrap_or_default() + "x", ()));
            (0..10).for_each(|_| rewrite(folder.path(), "tally", make).unwrap());
        };
        std::thread::scope(|scope| (0..4).for_each(|_| _ = scope.spawn(append)));
        assert_eq!(fs::read_to_string(&file).unwrap().len(), 40);
    }

    #[test]
    fn file_is_private_and_errors_hide_hashes() {
        let folder = tempfile::tempdir().unwrap();
        let add = |name: &str, password: &str| {
            change(folder.path(), |users| {
                users.insert(name.to_owned(), User::new(password.as_bytes(), BTreeSet::new())?);
                Ok(())
            })
        };
        add("ann", "secret").unwrap();
        add("bob", "hush").unwrap();
        let users = read(folder.path()).unwrap();
        assert_eq!(users.keys().collect::<Vec<_>>(), ["ann", "bob"]);
        let file = folder.path().join(USERS_FILE);
        assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
        let text = fs::read_to_string(&file).unwrap();
        assert!(!text.contains("secret") && !format!("{users:?}").contains("argon2"));
        for (from, to, part) in [
            ("[bob]", "[bob", "line"),
            ("[ann]\npassword", "ann", "expected"),
            ("groups", "group", "unknown field"),
            ("m=19456", "m=99999999", "user ann"),
        ] {
            fs::write(&file, text.replacen(from, to, 1)).unwrap();
            let error = format!("{:#}", read(folder.path()).unwrap_err());
            assert!(error.contains(part) && !error.contains("$argon2"), "{error}");
        }
        // A failed change leaves the file untouched.
        fs::write(&file, &text).unwrap();
        assert!(change(folder.path(), |_| anyhow::bail!("no")).is_err());
        assert_eq!(fs::read_to_string(&file).unwrap(), text);
        add("eve", "late").unwrap();
        assert_eq!(read(folder.path()).unwrap().len(), 3);
    }
}
