//! Diagnostic output that never blocks or fails: a thread writes it, and lines that cannot be written are
//! dropped and counted.

use std::io::{self, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::time::Duration;

use tracing_appender::non_blocking::{NonBlocking, NonBlockingBuilder, WorkerGuard};

/// The maximum number of lines that are buffered for a slow reader.
const BUFFERED_LINES_MAX: usize = 8_192;
/// How long an exiting process waits for buffered lines to be written.
const CLOSE_TIME_MAX: Duration = Duration::from_millis(1_500);

/// A destination for diagnostic lines. Each write to [`Output::writer`] is one line.
#[derive(Debug)]
pub(crate) struct Output {
    writer: NonBlocking,
    guard: Mutex<Option<WorkerGuard>>,
    failed: Arc<AtomicU64>,
}

impl Output {
    pub(crate) fn new(destination: impl Write + Send + 'static) -> Self {
        let failed = Arc::new(AtomicU64::new(0));
        let (writer, guard) = NonBlockingBuilder::default()
            .lossy(true)
            .buffered_lines_limit(BUFFERED_LINES_MAX)
            .thread_name("log-writer")
            .finish(ErrorCountingWriter { destination, failed: Arc::clone(&failed) });
        Self { writer, guard: Mutex::new(Some(guard)), failed }
    }

    pub(crate) fn writer(&self) -> NonBlocking {
        self.writer.clone()
    }

    /// Returns the number of lines lost to a full buffer or a failed write.
    pub(crate) fn dropped_lines(&self) -> u64 {
        self.writer.error_counter().dropped_lines() as u64 + self.failed.load(Ordering::Relaxed)
    }

    /// Waits a bounded time for buffered lines to be written. Later lines are dropped.
    pub(crate) fn close(&self) {
        let guard = self.guard.lock().unwrap_or_else(PoisonError::into_inner).take();
        let (done, closed) = mpsc::channel::<()>();
        // Drop the guard on another thread. If the buffer is full, it prints to standard output, which may be
        // the same stalled pipe.
        let _ = std::thread::Builder::new().spawn(move || drop((guard, done)));
        let _ = closed.recv_timeout(CLOSE_TIME_MAX);
    }
}

/// Counts write errors, which `tracing-appender` ignores.
struct ErrorCountingWriter<W> {
    destination: W,
    failed: Arc<AtomicU64>,
}

impl<W: Write> Write for ErrorCountingWriter<W> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if self.destination.write_all(line).and_then(|()| self.destination.flush()).is_err() {
            self.failed.fetch_add(1, Ordering::Relaxed);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_to_closed_pipe_are_counted() {
        let (reader, pipe) = io::pipe().unwrap();
        drop(reader);
        let output = Output::new(pipe);
        (0..3).for_each(|_| output.writer().write_all(b"line\n").unwrap());
        output.close();
        assert_eq!(output.dropped_lines(), 3);
    }

    #[test]
    fn stalled_reader_does_not_block_writers() {
        let (reader, pipe) = io::pipe().unwrap();
        let output = Output::new(pipe);
        let mut writer = output.writer();
        (0..2 * BUFFERED_LINES_MAX).for_each(|_| writer.write_all(&[b'x'; 1_024]).unwrap());
        assert!(output.dropped_lines() > 0);
        drop(reader);
    }
}
