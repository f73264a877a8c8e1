//! Logging to standard error, as text or JSON.

mod output;
mod rate_limit;

use std::io::{IsTerminal, Write, stderr};
use std::sync::OnceLock;

use tracing::level_filters::LevelFilter;
use tracing_subscriber::field::MakeExt;
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::fmt::format::{Writer, debug_fn};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer};

pub(crate) use output::Output;
use rate_limit::RateLimit;

use crate::settings::{Log, LogFormat};

/// The buffered output and rate limiter of a long-running command.
static BUFFERED: OnceLock<(Output, RateLimit)> = OnceLock::new();

/// Sets up a log that writes each line directly to standard error. `RUST_LOG` overrides the configured level.
pub fn init(log: &Log) -> anyhow::Result<()> {
    install(log, stderr, None)
}

/// Sets up a log that never blocks its callers and limits repeated lines. Call [`flush`] before the process
/// exits.
pub(crate) fn init_buffered(log: &Log) -> anyhow::Result<()> {
    let (output, limit) = BUFFERED.get_or_init(|| (Output::new(stderr()), RateLimit::default()));
    install(log, output.writer(), Some(limit.clone()))?;
    std::thread::Builder::new().name("log-rate-limit".to_owned()).spawn(|| {
        loop {
            std::thread::sleep(rate_limit::INTERVAL);
            limit.rotate_interval();
        }
    })?;
    // Replace the default hook, which writes directly to standard error. A thread that panics, for example in
    // an exit, must not block on that write.
    std::panic::set_hook(Box::new(|panic| {
        let backtrace = std::backtrace::Backtrace::capture();
        let captured = backtrace.status() == std::backtrace::BacktraceStatus::Captured;
        tracing::error!(
            backtrace = captured.then(|| backtrace.to_string()),
            "{}",
            mqe_exits::mask_secrets(&panic.to_string()).replace('\n', " ")
        );
    }));
    Ok(())
}

/// Writes a line to standard error, after the lines already logged. Never panics, and never blocks a
/// long-running command.
pub(crate) fn print_error(line: std::fmt::Arguments<'_>) {
    let line = format!("{}\n", user_input::escape_lines(&line.to_string()));
    // There is nowhere left to report a failure.
    let _ = match BUFFERED.get() {
        Some((output, _)) => output.writer().write_all(line.as_bytes()),
        None => stderr().write_all(line.as_bytes()),
    };
}

/// Waits a bounded time for the buffered log to be written, and closes it.
pub(crate) fn flush() {
    if let Some((output, limit)) = BUFFERED.get() {
        limit.rotate_interval();
        output.close();
    }
}

/// Returns the number of lines that could not be written, and the number that the rate limit suppressed.
pub(crate) fn lost_lines() -> (u64, u64) {
    BUFFERED.get().map_or((0, 0), |(output, limit)| (output.dropped_lines(), limit.suppressed_lines()))
}

fn install<W>(log: &Log, writer: W, limit: Option<RateLimit>) -> anyhow::Result<()>
where
    W: for<'a> MakeWriter<'a> + Send + Sync + 'static,
{
    let filter = match std::env::var("RUST_LOG") {
        Ok(directives) if !directives.is_empty() => EnvFilter::try_new(&directives)
            .map_err(|error| anyhow::anyhow!("invalid RUST_LOG={directives:?}: {error}"))?,
        _ => EnvFilter::try_new(log.level.as_str())?,
    };
    // Disable the rate limit at the debug and trace levels, where every line is needed.
    let limit = limit.filter(|_| filter.max_level_hint().is_some_and(|level| level <= LevelFilter::INFO));
    let lines = tracing_subscriber::fmt::layer().with_writer(writer).log_internal_errors(false);
    let lines = match log.format {
        LogFormat::Text => {
            lines.with_ansi(stderr().is_terminal()).fmt_fields(debug_fn(write_field).delimited(" ")).boxed()
        }
        LogFormat::Json => lines.json().flatten_event(true).boxed(),
    };
    let installed = tracing_subscriber::registry().with(lines).with(limit).with(filter).try_init();
    installed.map_err(|error| anyhow::anyhow!("logging is already initialised: {error}"))
}

/// Writes a field of a text log. Its value may come from a device or an application, so it is escaped.
fn write_field(
    writer: &mut Writer<'_>,
    field: &tracing::field::Field,
    value: &dyn std::fmt::Debug,
) -> std::fmt::Result {
    if field.name() != "message" {
        write!(writer, "{field}=")?;
    }
    writer.write_str(&user_input::escape(&format!("{value:?}")))
}

/// Returns the span for an MQ client's connection.
pub(crate) fn mq_connection(conn: qmgr::ConnId, peer: std::net::SocketAddr) -> tracing::Span {
    tracing::info_span!("mq", conn = conn.0, %peer)
}

/// Returns the span for a device's connection.
pub(crate) fn device_connection(conn: mqe::ConnId, peer: std::net::SocketAddr) -> tracing::Span {
    tracing::info_span!("device", conn = conn.0, %peer)
}
