//! Operating system services other than clocks and sockets: random bytes, and threads for blocking work.

use std::io;

use tokio::task::JoinError;

/// Fills `bytes` with cryptographically secure random data.
pub(crate) fn random(bytes: &mut [u8]) -> io::Result<()> {
    #[cfg(test)]
    if crate::tests::simulation::random(bytes) {
        return Ok(());
    }
    getrandom::fill(bytes).map_err(|error| {
        io::Error::other(format!("cannot get random bytes from the operating system: {error}"))
    })
}

/// Runs `work` on the blocking thread pool.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    #[cfg(test)]
    if turmoil::in_simulation() {
        // Run it as an ordinary task, so that the simulation stays deterministic for a given seed.
        return tokio::spawn(async { work() }).await;
    }
    tokio::task::spawn_blocking(work).await
}
