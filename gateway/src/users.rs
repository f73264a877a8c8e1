//! The queue manager's users, with their groups and passwords. They are stored in a file in the data
//! directory, which `mqe-gateway users` edits.
//!
//! Authorization is done by the queue manager (`qmgr::authority`), which looks up groups here and never sees
//! a password.
//!
//! | Module | Job |
//! |---|---|
//! | `device_hash` | Checks the hashes of devices' imported passwords |
//! | `file` | Reads and atomically replaces the users file |
//! | `foreign_hash` | Recognises the hashes of other programs |
//! | `hash` | Hashes passwords with Argon2 |

mod device_hash;
mod file;
mod foreign_hash;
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

pub(crate) use device_hash::{DeviceHash, HashError};
pub(crate) use file::{USERS_FILE, User, UserTable, change, read, rewrite};
pub(crate) use foreign_hash::ForeignHash;
pub(crate) use hash::hash_password;

use crate::system;

/// The maximum number of concurrent password checks. Each uses one CPU core and up to
/// [`hash::MEMORY_KIB_MAX`] of memory.
const CHECKS_MAX: usize = 2;

/// A running service's view of the users. The file is checked for changes whenever a client connects.
pub(crate) struct Users {
    file: PathBuf,
    cache: Mutex<Cache>,
    /// Incremented whenever the file is reloaded.
    version: AtomicU64,
    check_permits: Semaphore,
    /// Two random keys for the digests of verified passwords.
    secrets: [RandomState; 2],
}

#[derive(Default)]
struct Cache {
    users: Arc<UserTable>,
    /// The file's identity when it was last read.
    file_version: Option<FileVersion>,
    /// A digest of each user's last verified password, keyed with this process's secrets. When thousands of
    /// clients reconnect after an outage, Argon2 then runs once per user instead of once per connection.
    verified: HashMap<String, [u64; 2]>,
}

/// Identifies a version of the file by inode, modification time and length. This is sufficient because the
/// file is always replaced as a whole.
type FileVersion = (u64, i64, i64, u64);

fn file_version(metadata: &Metadata) -> FileVersion {
    (metadata.ino(), metadata.mtime(), metadata.mtime_nsec(), metadata.len())
}

impl Users {
    /// Loads the users of a data directory. There are none if the file is missing.
    pub(crate) fn open(directory: &Path) -> anyhow::Result<Self> {
        let users = Self {
            file: directory.join(USERS_FILE),
            cache: Mutex::default(),
            version: AtomicU64::new(1),
            check_permits: Semaphore::new(CHECKS_MAX),
            secrets: [RandomState::new(), RandomState::new()],
        };
        users.reload_if_changed()?;
        Ok(users)
    }

    /// Returns `true` if no users are defined.
    pub(crate) fn is_empty(&self) -> bool {
        self.cache().users.is_empty()
    }

    /// Reloads the file if it has changed. If it cannot be read, the previous users are kept.
    pub(crate) fn refresh(&self) {
        if let Err(error) = self.reload_if_changed() {
            tracing::error!("keeping the previous users: {error:#}");
        }
    }

    fn reload_if_changed(&self) -> anyhow::Result<()> {
        let found = match std::fs::metadata(&self.file) {
            Ok(metadata) => Some(file_version(&metadata)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(anyhow::Error::new(error).context(self.file.display().to_string())),
        };
        let mut cache = self.cache();
        if cache.file_version == found {
            return Ok(());
        }
        // Update the stamp first, so that an invalid file is reported only once.
        cache.file_version = found;
        cache.users = Arc::new(file::read_file(&self.file)?);
        cache.verified.clear();
        self.version.fetch_add(1, Ordering::Release);
        Ok(())
    }

    fn cache(&self) -> MutexGuard<'_, Cache> {
        // Poisoning is harmless, because no update leaves the state inconsistent.
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Identifies a client by its claimed name, and verifies its password if it sent one. A name that is not
    /// defined as written is converted to lower case, because other systems send names in upper case.
    pub(crate) async fn log_in(self: Arc<Self>, user: &str, password: Option<Password>) -> (UserId, Login) {
        self.refresh();
        let users = Arc::clone(&self.cache().users);
        let name = if users.contains_key(user) { user.to_owned() } else { user.to_ascii_lowercase() };
        let id = UserId::truncated(&name);
        let Some(password) = password else { return (id, Login::None) };
        if users.is_empty() {
            return (id, Login::Unknown);
        }
        let known_hash = users.get(&name).map(|user| user.password.clone());
        let digest = known_hash.as_ref().map(|known_hash| self.digest(known_hash, &password));
        if digest.is_some() && self.cache().verified.get(&name) == digest.as_ref() {
            return (id, Login::Right);
        }
        // The number of waiters is bounded by `mq_connections_max`. The semaphore is never closed.
        let Ok(_permit) = self.check_permits.acquire().await else { return (id, Login::Wrong) };
        let is_defined = known_hash.is_some();
        // Verify a dummy hash for an unknown user, so that timing does not reveal which names exist.
        let stored_hash = known_hash.unwrap_or_else(|| hash::DUMMY_HASH.to_owned());
        let is_valid = system::blocking(move || hash::verify(&stored_hash, password.as_bytes())).await;
        match (is_defined, is_valid.unwrap_or(false)) {
            (false, _) => (id, Login::Unknown),
            (true, false) => (id, Login::Wrong),
            (true, true) => {
                let mut cache = self.cache();
                // Cache the result only if the file has not changed meanwhile.
                if let Some(digest) = digest.filter(|_| Arc::ptr_eq(&cache.users, &users)) {
                    cache.verified.insert(name, digest);
                }
                (id, Login::Right)
            }
        }
    }

    fn digest(&self, known_hash: &str, password: &Password) -> [u64; 2] {
        [0, 1].map(|index: usize| self.secrets[index].hash_one((known_hash, password.as_bytes())))
    }
}

impl Accounts for Users {
    fn groups(&self, user: &UserId) -> Vec<String> {
        let users = Arc::clone(&self.cache().users);
        users.get(&user.to_string()).map(|user| user.groups.iter().cloned().collect()).unwrap_or_default()
    }

    fn is_defined(&self, user: &UserId) -> bool {
        self.cache().users.contains_key(&user.to_string())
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
    async fn login_uses_current_users_file() {
        let folder = tempfile::tempdir().unwrap();
        let users = Arc::new(Users::open(folder.path()).unwrap());
        let expected = |user: &str, login| (user.to_owned(), login);
        assert!(users.is_empty());
        assert_eq!(log_in(&users, "Ann", Some("x")).await, expected("ann", Login::Unknown));
        change(folder.path(), |table| {
            table.insert("ann".to_owned(), User::new(b"right", ["mqm".to_owned()].into())?);
            Ok(())
        })
        .unwrap();
        // The file is reloaded automatically.
        let before = users.version();
        for _ in 0..2 {
            assert_eq!(log_in(&users, "ann", Some("right")).await, expected("ann", Login::Right));
            assert_eq!(log_in(&users, "ANN", Some("wrong")).await, expected("ann", Login::Wrong));
        }
        assert!(users.version() > before);
        assert_eq!(log_in(&users, "ann", None).await, expected("ann", Login::None));
        assert_eq!(log_in(&users, "bob", Some("right")).await, expected("bob", Login::Unknown));
        assert_eq!(users.groups(&UserId::truncated("ann")), ["mqm"]);
        change(folder.path(), |table| {
            table.insert("ann".to_owned(), User::new(b"new", [].into())?);
            Ok(())
        })
        .unwrap();
        assert_eq!(log_in(&users, "ann", Some("right")).await, expected("ann", Login::Wrong));
        assert_eq!(log_in(&users, "ann", Some("new")).await, expected("ann", Login::Right));
        assert_eq!(users.groups(&UserId::truncated("ann")), [""; 0]);
        // An invalid file leaves the users unchanged.
        std::fs::write(folder.path().join(USERS_FILE), "[ann\n").unwrap();
        assert_eq!(log_in(&users, "ann", Some("new")).await, expected("ann", Login::Right));
    }
}
