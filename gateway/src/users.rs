//! Users of the queue manager, with their groups and passwords: a file in the data directory, which `mqe-gateway users` changes.
//! What they may do is the queue manager's (`qmgr`, `authority`); it asks for groups here, and never sees a password.
//!
//! | module | what |
//! |---|---|
//! | `file` | the file: read, and changed as a whole |
//! | `hash` | argon2 |

mod file;
mod hash;

use std::collections::HashMap;
use std::collections::hash_map::RandomState;
use std::fmt;
use std::fs::Metadata;
use std::hash::BuildHasher;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use mq_channel::Password;
use mq_wire::UserId;
use qmgr::{Accounts, Login};
use tokio::sync::Semaphore;

pub(crate) use file::{USERS_FILE, User, UserTable, change, read, rewrite};

use crate::system;

/// Passwords that are checked at the same time: each takes [`hash::MEMORY_KIB_MAX`] at most, and a core.
const CHECKS_MAX: usize = 2;

/// The users as a running service knows them. It looks at the file whenever somebody connects.
pub(crate) struct Users {
    file: PathBuf,
    known: Mutex<Known>,
    /// Another number whenever the file was another one.
    version: AtomicU64,
    checks: Semaphore,
    /// Two secrets for digests of passwords that were right.
    secrets: [RandomState; 2],
}

#[derive(Default)]
struct Known {
    users: Arc<UserTable>,
    /// What the file was when it was read.
    stamp: Option<Stamp>,
    /// Of each user the password that was right, as a digest under the secrets of this process. So thousands who come back after an
    /// outage cost one check of argon2 for each user, and not for each connection.
    right: HashMap<String, [u64; 2]>,
}

/// Tells whether a file is another one: it is always replaced as a whole.
type Stamp = (u64, i64, i64, u64);

fn stamp(metadata: &Metadata) -> Stamp {
    (metadata.ino(), metadata.mtime(), metadata.mtime_nsec(), metadata.len())
}

impl Users {
    /// The users of a data directory; without a file there are none.
    pub(crate) fn open(directory: &Path) -> anyhow::Result<Self> {
        let users = Self {
            file: directory.join(USERS_FILE),
            known: Mutex::default(),
            version: AtomicU64::new(1),
            checks: Semaphore::new(CHECKS_MAX),
            secrets: [RandomState::new(), RandomState::new()],
        };
        users.look()?;
        Ok(users)
    }

    /// Whether there is none.
    pub(crate) fn is_empty(&self) -> bool {
        self.known().users.is_empty()
    }

    /// Reads the file if it has changed. One that cannot be read leaves everything as it was.
    pub(crate) fn refresh(&self) {
        if let Err(error) = self.look() {
            tracing::error!("keeping the previous users: {error:#}");
        }
    }

    fn look(&self) -> anyhow::Result<()> {
        let found = match std::fs::metadata(&self.file) {
            Ok(metadata) => Some(stamp(&metadata)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(anyhow::Error::new(error).context(self.file.display().to_string())),
        };
        let mut known = self.known();
        if known.stamp == found {
            return Ok(());
        }
        // Once for each file, whatever is in it: an error is told once.
        known.stamp = found;
        known.users = Arc::new(file::read_file(&self.file)?);
        known.right.clear();
        self.version.fetch_add(1, Ordering::Release);
        Ok(())
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        // Every change of it is whole.
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Who a client is, by its own word or by its password. A name that is not defined as it is written counts in small letters, as
    /// those of other systems come in capitals.
    pub(crate) async fn log_in(self: Arc<Self>, user: &str, password: Option<Password>) -> (UserId, Login) {
        self.refresh();
        let users = Arc::clone(&self.known().users);
        let name = if users.contains_key(user) { user.to_owned() } else { user.to_ascii_lowercase() };
        let id = UserId::cut(&name);
        let Some(password) = password else { return (id, Login::None) };
        if users.is_empty() {
            return (id, Login::Unknown);
        }
        let defined = users.get(&name).map(|user| user.password.clone());
        let digest = defined.as_ref().map(|defined| self.digest(defined, &password));
        if digest.is_some() && self.known().right.get(&name) == digest.as_ref() {
            return (id, Login::Right);
        }
        // Whoever waits here is one of `mq_connections_max`. The semaphore is never closed.
        let Ok(_permit) = self.checks.acquire().await else { return (id, Login::Wrong) };
        let is_defined = defined.is_some();
        // Who is not defined takes as long, so that time does not tell names.
        let against = defined.unwrap_or_else(|| hash::NOBODY.to_owned());
        let right = system::blocking(move || hash::is_right(&against, password.as_bytes())).await;
        match (is_defined, right.unwrap_or(false)) {
            (false, _) => (id, Login::Unknown),
            (true, false) => (id, Login::Wrong),
            (true, true) => {
                let mut known = self.known();
                // Unless the file has changed meanwhile.
                if let Some(digest) = digest.filter(|_| Arc::ptr_eq(&known.users, &users)) {
                    known.right.insert(name, digest);
                }
                (id, Login::Right)
            }
        }
    }

    fn digest(&self, defined: &str, password: &Password) -> [u64; 2] {
        [0, 1].map(|index: usize| self.secrets[index].hash_one((defined, password.as_bytes())))
    }
}

impl Accounts for Users {
    fn groups(&self, user: &UserId) -> Vec<String> {
        let users = Arc::clone(&self.known().users);
        users.get(&user.to_string()).map(|user| user.groups.iter().cloned().collect()).unwrap_or_default()
    }

    fn is_defined(&self, user: &UserId) -> bool {
        self.known().users.contains_key(&user.to_string())
    }

    fn is_empty(&self) -> bool {
        Self::is_empty(self)
    }

    fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }
}

impl fmt::Debug for Users {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Users").field("file", &self.file).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn log_in(users: &Arc<Users>, user: &str, password: Option<&str>) -> (String, Login) {
        let (user, login) = Arc::clone(users).log_in(user, password.map(Password::new)).await;
        (user.to_string(), login)
    }

    #[tokio::test]
    async fn who_logs_in() {
        let folder = tempfile::tempdir().unwrap();
        let users = Arc::new(Users::open(folder.path()).unwrap());
        let is = |user: &str, login| (user.to_owned(), login);
        assert!(users.is_empty());
        assert_eq!(log_in(&users, "Ann", Some("x")).await, is("ann", Login::Unknown));
        change(folder.path(), |table| {
            table.insert("ann".to_owned(), User::new(b"right", ["mqm".to_owned()].into())?);
            Ok(())
        })
        .unwrap();
        // The file is read again without a word.
        let before = users.version();
        for _ in 0..2 {
            assert_eq!(log_in(&users, "ann", Some("right")).await, is("ann", Login::Right));
            assert_eq!(log_in(&users, "ANN", Some("wrong")).await, is("ann", Login::Wrong));
        }
        assert!(users.version() > before);
        assert_eq!(log_in(&users, "ann", None).await, is("ann", Login::None));
        assert_eq!(log_in(&users, "bob", Some("right")).await, is("bob", Login::Unknown));
        assert_eq!(users.groups(&UserId::cut("ann")), ["mqm"]);
        change(folder.path(), |table| {
            table.insert("ann".to_owned(), User::new(b"new", [].into())?);
            Ok(())
        })
        .unwrap();
        assert_eq!(log_in(&users, "ann", Some("right")).await, is("ann", Login::Wrong));
        assert_eq!(log_in(&users, "ann", Some("new")).await, is("ann", Login::Right));
        assert_eq!(users.groups(&UserId::cut("ann")), [""; 0]);
        // A file that cannot be read changes nothing.
        std::fs::write(folder.path().join(USERS_FILE), "[ann\n").unwrap();
        assert_eq!(log_in(&users, "ann", Some("new")).await, is("ann", Login::Right));
    }
}
