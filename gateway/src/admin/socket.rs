//! The Unix socket in the data directory, over which local commands reach the admin API without TLS.
//!
//! Only the service's user and root can connect, and they still need a token.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::net::{SocketAddr, UnixStream};
use std::path::{Path, PathBuf};

use store::tools::ADMIN_SOCKET;
use tokio::net::UnixListener;

/// The listening socket. Dropping it removes its file.
#[derive(Debug)]
pub(crate) struct AdminSocket {
    pub(super) listener: UnixListener,
    path: PathBuf,
    inode: u64,
}

/// The user id of the peer on an admin socket connection, if known.
#[derive(Debug, Clone, Copy)]
pub(super) struct LocalPeer(pub(super) Option<u32>);

impl AdminSocket {
    /// Binds the socket in a data directory. The caller must hold the directory's lock, so an existing socket
    /// can only be stale.
    pub(crate) fn bind(directory: &Path) -> io::Result<Self> {
        let path = directory.join(ADMIN_SOCKET);
        let bind = || {
            match fs::remove_file(&path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
            let listener = with_address(directory, |address| UnixListener::bind(address))?;
            fs::set_permissions(&path, Permissions::from_mode(0o600))?;
            Ok(Self { listener, inode: fs::metadata(&path)?.ino(), path: path.clone() })
        };
        bind().map_err(|error| {
            io::Error::new(error.kind(), format!("cannot create the socket {}: {error}", path.display()))
        })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for AdminSocket {
    fn drop(&mut self) {
        // A newer service process may have replaced the socket already.
        if fs::metadata(&self.path).is_ok_and(|file| file.ino() == self.inode) {
            // A leftover socket is harmless: it refuses connections, and the next start replaces it.
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// Connects to the service of a data directory.
pub(crate) fn connect_to_socket(directory: &Path) -> io::Result<UnixStream> {
    with_address(directory, |address| UnixStream::connect(address))
}

/// Calls `open` with a path to the socket that fits into a socket address, which holds about 100 bytes.
fn with_address<T>(directory: &Path, open: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<T> {
    let path = directory.join(ADMIN_SOCKET);
    if SocketAddr::from_pathname(&path).is_ok() || !cfg!(target_os = "linux") {
        return open(&path);
    }
    let directory = File::open(directory)?;
    open(format!("/proc/self/fd/{}/{ADMIN_SOCKET}", directory.as_raw_fd()).as_ref())
}
