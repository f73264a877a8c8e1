//! Operating system services other than clocks and sockets: random bytes, the host name, and threads for
//! blocking work.

use std::io;

use tokio::task::JoinError;

use crate::erased::Erased;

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

/// Returns the name of this machine.
pub(crate) fn host_name() -> String {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").or_else(|_| std::env::var("HOSTNAME"));
    host.map_or_else(|_| "localhost".to_owned(), |host| host.trim().to_owned())
}

/// Runs `work` on the blocking thread pool.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    let result = run_blocking(Box::new(move || Erased::new(work()))).await?;
    Ok(result.into_inner())
}

async fn run_blocking(work: Box<dyn FnOnce() -> Erased + Send>) -> Result<Erased, JoinError> {
    #[cfg(test)]
    if turmoil::in_simulation() {
        // Run it as an ordinary task, so that the simulation stays deterministic for a given seed.
        return tokio::spawn(async { work() }).await;
    }
    tokio::task::spawn_blocking(work).await
}
