//! Makes files created by root belong to the service's user, who otherwise could not read them.
//!
//! Only the file system user id changes, and root keeps its access to the files named on the command line.
//! That id applies to the calling thread and to threads that it starts later, so a command must adopt an
//! owner before it starts any threads.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::Context;

/// The user and group ids of a non-root file owner.
#[derive(Debug, Clone, Copy)]
pub(super) struct Owner {
    user: u32,
    group: u32,
}

impl Owner {
    fn for_path(path: &Path) -> Option<Self> {
        let file = path.metadata().ok()?;
        (file.uid() != 0).then(|| Self { user: file.uid(), group: file.gid() })
    }

    /// Changes the ownership of `directory` to this owner if it belongs to root, as a new mount point does.
    pub(super) fn take_ownership(self, directory: &Path) -> anyhow::Result<()> {
        if Self::for_path(directory).is_some() {
            return Ok(());
        }
        std::os::unix::fs::chown(directory, Some(self.user), Some(self.group))
            .with_context(|| format!("cannot give {} to user {}; use chown", directory.display(), self.user))
    }
}

/// When running as root, makes new files belong to the owner of `target`. If `target` is missing or owned by
/// root, uses the owner of `related`, and then that of the directory in which `target` will be created.
/// Returns the adopted owner, if any.
pub(super) fn adopt_file_owner(target: &Path, related: &[&Path]) -> Option<Owner> {
    if !rustix::process::geteuid().is_root() {
        return None;
    }
    let target = std::path::absolute(target).ok()?;
    let nearest = target.ancestors().find(|path| path.exists());
    let owner = [target.as_path()].iter().chain(related).chain(&nearest).find_map(|path| {
        // The owner of a store's files is the user that runs its service, even if that is root.
        let format = path.join("format");
        if format.exists() { Some(Owner::for_path(&format)) } else { Owner::for_path(path).map(Some) }
    })??;
    create_files_as(owner);
    Some(owner)
}

/// Fails if new files in a data directory would not belong to the service's user.
pub(super) fn ensure_service_user(directory: &Path) -> anyhow::Result<()> {
    let Some(Owner { user, .. }) = Owner::for_path(&directory.join("format")) else { return Ok(()) };
    // Check with a real file, because a network file system may map user ids. If none can be created, the
    // command fails later.
    let probe = tempfile::tempfile_in(directory).and_then(|file| file.metadata());
    anyhow::ensure!(
        probe.ok().is_none_or(|file| file.uid() == user),
        "the service of {} could not read the files that this user creates; run the command as user {user}, for \
         example with `sudo -u '#{user}'`",
        directory.display()
    );
    Ok(())
}

/// If running as root and another user owns the data directory, runs `work` as that user. Returns the user's
/// id and the result.
pub(super) fn as_service_user<T: Send>(
    directory: &Path,
    work: impl FnOnce() -> T + Send,
) -> Option<(u32, T)> {
    let format = directory.join("format");
    let owner = Owner::for_path(if format.exists() { &format } else { directory });
    let owner = owner.filter(|_| rustix::process::geteuid().is_root())?;
    let work = || become_user(owner).map(|()| (owner.user, work()));
    std::thread::scope(|scope| scope.spawn(work).join())
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Permanently switches the calling thread to a user's ids and groups.
#[cfg(target_os = "linux")]
fn become_user(Owner { user, group }: Owner) -> Option<()> {
    use rustix::thread::{Gid, Uid, set_thread_gid, set_thread_groups, set_thread_uid};
    let account = nix::unistd::User::from_uid(user.into()).ok().flatten();
    let name = account.and_then(|account| std::ffi::CString::new(account.name).ok());
    let groups =
        name.and_then(|name| nix::unistd::getgrouplist(&name, group.into()).ok()).unwrap_or_default();
    set_thread_groups(&Vec::from_iter(groups.iter().map(|group| Gid::from_raw(group.as_raw())))).ok()?;
    set_thread_gid(Gid::from_raw(group)).and_then(|()| set_thread_uid(Uid::from_raw(user))).ok()
}

#[cfg(not(target_os = "linux"))]
fn become_user(_: Owner) -> Option<()> {
    None
}

#[cfg(target_os = "linux")]
fn create_files_as(Owner { user, group }: Owner) {
    use rustix::thread::{capabilities, set_capabilities};
    let Ok(before) = capabilities(None) else { return };
    nix::unistd::setfsgid(group.into());
    nix::unistd::setfsuid(user.into());
    // Restore the file access capabilities, which changing the ids has cleared. Without them, files that only
    // root can access would fail to open.
    let _ = set_capabilities(None, before);
}

#[cfg(not(target_os = "linux"))]
fn create_files_as(_: Owner) {}
