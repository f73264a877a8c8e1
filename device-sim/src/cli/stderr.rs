//! Standard error output that never blocks or panics. A background thread writes the lines, and drops those
//! that cannot be written.

use std::io::{self, Write};
use std::sync::LazyLock;
use std::sync::mpsc::{self, Sender, SyncSender};
use std::time::Duration;

/// The maximum number of lines buffered for a slow reader.
const BUFFERED_LINES_MAX: usize = 8_192;
/// The maximum time that an exiting process waits for buffered lines to be written.
pub(super) const FLUSH_TIME_MAX: Duration = Duration::from_millis(1_500);

enum Job {
    Write(Vec<u8>),
    /// A flush request. Its sender is dropped once all earlier lines are written.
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

/// The writer for log output. Each write must be one line.
pub(super) struct LogWriter;

impl Write for LogWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let _ = JOBS.try_send(Job::Write(line.to_vec()));
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A non-blocking replacement for `eprintln!`.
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
