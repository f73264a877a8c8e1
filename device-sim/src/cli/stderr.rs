//! Standard error that never blocks or panics: a thread writes it, and lines that cannot be written are dropped.

use std::io::{self, Write};
use std::sync::LazyLock;
use std::sync::mpsc::{self, Sender, SyncSender};
use std::time::Duration;

/// Lines that may wait for a slow reader.
const BUFFERED_LINES_MAX: usize = 8_192;
/// How long an exiting process waits for them.
pub(super) const FLUSH_TIME_MAX: Duration = Duration::from_millis(1_500);

enum Job {
    Write(Vec<u8>),
    /// The sender is dropped when everything before it is written.
    Flush(Sender<()>),
}

static JOBS: LazyLock<SyncSender<Job>> = LazyLock::new(|| {
    let (jobs, queue) = mpsc::sync_channel(BUFFERED_LINES_MAX);
    // If the thread cannot start, the queue is closed and all lines are dropped.
    let _ = std::thread::Builder::new().name("stderr".to_owned()).spawn(move || {
        for job in queue {
            match job {
                Job::Write(line) => drop(io::stderr().write_all(&line)),
                Job::Flush(done) => drop(done),
            }
        }
    });
    jobs
});

/// The writer of the log. Each write is one line.
pub(super) struct Log;

impl Write for Log {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let _ = JOBS.try_send(Job::Write(line.to_vec()));
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Replaces `eprintln!`.
macro_rules! note {
    ($($format:tt)+) => {
        $crate::cli::stderr::line(format!($($format)+))
    };
}
pub(super) use note;

pub(super) fn line(text: String) {
    let _ = JOBS.try_send(Job::Write(format!("{}\n", user_input::escape_lines(&text)).into_bytes()));
}

/// Waits a bounded time for buffered lines to be written.
pub(super) fn flush() {
    let (done, flushed) = mpsc::channel();
    // The queue may be full, so the request must not be sent from this thread.
    let _ = std::thread::Builder::new().spawn(move || JOBS.send(Job::Flush(done)));
    let _ = flushed.recv_timeout(FLUSH_TIME_MAX);
}
