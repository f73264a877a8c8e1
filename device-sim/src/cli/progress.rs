//! Shows a run's progress: a live view on a terminal, and otherwise a line every few seconds.

use std::io::IsTerminal;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};

use super::stderr::{self, note};
use crate::fleet::Monitor;

const VIEW_INTERVAL: Duration = Duration::from_millis(250);
const LINE_INTERVAL: Duration = Duration::from_secs(5);

/// Shows the progress until `run` completes. It has its own thread, because writing to a terminal can block.
pub(super) async fn show<T>(monitor: Monitor, run: impl Future<Output = T>) -> T {
    let (running, stopped) = mpsc::channel::<()>();
    let thread = tokio::task::spawn_blocking(move || {
        let is_running_after = |interval| stopped.recv_timeout(interval) == Err(RecvTimeoutError::Timeout);
        let view = ProgressBar::no_length();
        if let (true, Ok(style)) =
            (std::io::stderr().is_terminal() && !view.is_hidden(), ProgressStyle::with_template("{msg}"))
        {
            view.set_style(style);
            while is_running_after(VIEW_INTERVAL) {
                view.set_message(monitor.view().join("\n"));
            }
            view.finish_and_clear();
        }
        while is_running_after(LINE_INTERVAL) {
            note!("{}", monitor.line());
        }
    });
    let outcome = run.await;
    drop(running);
    let _ = tokio::time::timeout(stderr::FLUSH_TIME_MAX, thread).await;
    outcome
}
