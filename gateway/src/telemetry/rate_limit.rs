//! Limits how often each log statement is written, so that a peer cannot flood the log.
//!
//! The limit is per call site, and applies to every statement automatically.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tracing::callsite::Identifier;
use tracing::field::Field;
use tracing::{Event, Subscriber};
use tracing_subscriber::layer::{Context, Layer};

/// The maximum number of lines that one statement may write per [`INTERVAL`].
const LINES_MAX: u64 = 20;
pub(super) const INTERVAL: Duration = Duration::from_secs(10);

/// Statements with a field of this name are exempt, because they report a line of an MQSC script, or a line
/// that could not be written to the audit trail.
const EXEMPT_FIELD: &str = "line";

/// The log target of the `audit` exit. It is exempt because the operator has asked for one line per message.
const EXEMPT_TARGET: &str = "audit";

#[derive(Debug, Clone, Default)]
pub(super) struct RateLimit {
    statements: Arc<Mutex<HashMap<Identifier, CallsiteState>>>,
    suppressed: Arc<AtomicU64>,
}

#[derive(Debug, Default)]
struct CallsiteState {
    lines: u64,
    /// The first suppressed line of the interval.
    example: String,
}

impl RateLimit {
    /// Returns the number of lines suppressed since startup.
    pub(super) fn suppressed_lines(&self) -> u64 {
        self.suppressed.load(Ordering::Relaxed)
    }

    /// Starts a new interval, and logs a count for each statement that exceeded the limit in the last one.
    pub(super) fn rotate_interval(&self) {
        let ended = std::mem::take(&mut *self.statements.lock().unwrap_or_else(PoisonError::into_inner));
        for CallsiteState { lines, example } in ended.into_values().filter(|ended| ended.lines > LINES_MAX) {
            tracing::warn!(count = lines - LINES_MAX, line = example, "similar log lines were suppressed");
        }
    }
}

impl<S: Subscriber> Layer<S> for RateLimit {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        if event.metadata().target() == EXEMPT_TARGET
            || event.metadata().fields().field(EXEMPT_FIELD).is_some()
        {
            return true;
        }
        let mut statements = self.statements.lock().unwrap_or_else(PoisonError::into_inner);
        let statement = statements.entry(event.metadata().callsite()).or_default();
        statement.lines += 1;
        if statement.lines <= LINES_MAX {
            return true;
        }
        if statement.example.is_empty() {
            let mut fields = Vec::new();
            event.record(&mut |field: &Field, value: &dyn std::fmt::Debug| {
                let name = if field.name() == "message" { String::new() } else { format!("{field}=") };
                fields.push(format!("{name}{value:?}"));
            });
            statement.example = fields.join(" ");
        }
        self.suppressed.fetch_add(1, Ordering::Relaxed);
        false
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use tracing_subscriber::layer::SubscriberExt;

    use super::*;

    #[test]
    fn repeated_lines_are_suppressed_and_counted() {
        let (mut reader, writer) = std::io::pipe().unwrap();
        let limit = RateLimit::default();
        let log = tracing_subscriber::fmt().with_ansi(false).with_writer(Mutex::new(writer)).finish();
        tracing::subscriber::with_default(log.with(limit.clone()), || {
            let refuse = |times| (0..times).for_each(|number| tracing::warn!(number, "refused"));
            refuse(5_000);
            tracing::warn!("something else");
            limit.rotate_interval();
            refuse(1);
        });
        let mut text = String::new();
        reader.read_to_string(&mut text).unwrap();
        let lines: Vec<&str> = text.lines().skip(19).collect();
        let expected = [
            "refused number=19",
            "something else",
            "similar log lines were suppressed count=4980 line=\"refused number=20\"",
            "refused number=0",
        ];
        assert_eq!(lines.len(), expected.len(), "{text}");
        assert!(lines.iter().zip(expected).all(|(line, end)| line.ends_with(end)), "{text}");
        assert_eq!(limit.suppressed_lines(), 4_980);
    }
}
