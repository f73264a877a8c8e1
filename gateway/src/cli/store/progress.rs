//! Shows a one-line progress indicator for long commands when standard error is a terminal.

use std::io::{IsTerminal, Write, stderr};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use store::tools::{Progress, progress};

use crate::cli::table::bytes;

/// The refresh interval. Faster updates would be unreadable, and a command that finishes sooner needs no
/// indicator.
const REFRESH_INTERVAL: Duration = Duration::from_millis(250);

/// Runs `work`, showing its progress under the label `label` if standard error is a terminal.
pub(super) fn with_progress<T>(label: &str, work: impl FnOnce() -> T) -> T {
    if stderr().is_terminal() { run_with_progress_line(label, &mut stderr(), work) } else { work() }
}

/// Runs `work` while another thread writes the progress line to `out`. Erases the line at the end.
fn run_with_progress_line<T>(label: &str, out: &mut (impl Write + Send), work: impl FnOnce() -> T) -> T {
    let (done, wait) = channel::<()>();
    std::thread::scope(|scope| {
        scope.spawn(move || {
            let mut lines = 0_u32;
            while wait.recv_timeout(REFRESH_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                lines = lines.saturating_add(1);
                // Progress output is best effort.
                let _ = write!(out, "\r{}\x1b[K", line(label, &progress(), REFRESH_INTERVAL * lines));
                let _ = out.flush();
            }
            if lines > 0 {
                let _ = write!(out, "\r\x1b[K");
                let _ = out.flush();
            }
        });
        let result = work();
        // Dropping the sender stops the thread, which also happens if `work` panics.
        drop(done);
        result
    })
}

fn line(label: &str, progress: &Progress, elapsed: Duration) -> String {
    let mut line = format!("{label}: {} s", elapsed.as_secs());
    for (verb, count) in [("read", progress.read_bytes), ("written", progress.written_bytes)] {
        if count > 0 {
            line.push_str(&format!(", {} {verb}", bytes(count)));
        }
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_progress_line() {
        let check = |read_bytes, written_bytes, elapsed, expected: &str| {
            let progress = Progress { read_bytes, written_bytes };
            assert_eq!(line("restore", &progress, Duration::from_millis(elapsed)), expected);
        };
        check(0, 0, 250, "restore: 0 s");
        check(3 << 20, 0, 2500, "restore: 2 s, 3.0 MiB read");
        check(3 << 20, 512, 61_000, "restore: 61 s, 3.0 MiB read, 512 B written");
    }

    /// A writer that forwards everything written to a channel.
    struct ChannelWriter(std::sync::mpsc::Sender<Vec<u8>>);

    impl Write for ChannelWriter {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            let _ = self.0.send(bytes.to_vec());
            Ok(bytes.len())
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn progress_line_is_shown_then_erased() {
        let (sender, written) = channel();
        let mut first =
            run_with_progress_line("check", &mut ChannelWriter(sender), || written.recv().unwrap());
        written.try_iter().for_each(|more| first.extend(more));
        let text = String::from_utf8(first).unwrap();
        assert!(text.starts_with("\rcheck: 0 s") && text.ends_with("\r\x1b[K"), "{text:?}");
    }
}
