//! The rule-based dead-letter handler. `runmqdlq` reads the rules from a table, and `re-drive` builds a table
//! from its arguments.
//!
//! | Module | Job |
//! |---|---|
//! | `lines` | Joins lines into entries, handling comments and continuation |
//! | `keywords` | Splits an entry into keywords and values |
//! | `table` | Parses keywords into control data and rules, and collects all errors |
//! | `error` | The errors in a rules table |
//! | `pattern` | Matches dead letters against a rule's patterns |
//! | `rule` | The action that a rule takes |
//! | `forecast` | Predicts whether a put would succeed, for dry runs |
//! | `handler` | Scans the queue, and manages retries, waits and units of work |

mod error;
mod forecast;
mod handler;
mod keywords;
mod lines;
mod pattern;
mod rule;
mod table;

#[cfg(test)]
mod tests;

use std::io::Write;

use anyhow::Context;
use mq_client::{ClientError, Connection};
use mq_wire::{CloseOptions, Mqod, ObjectType, OpenOptions, QName, Selector};

use handler::Handler;
pub(crate) use handler::{Settings, Totals, describe_reason, format_put_time, suggested_fix};
pub(crate) use rule::ParsedDeadLetter;
pub(crate) use table::Table;

/// Runs the handler on `queue`, or on the queue manager's dead-letter queue by default.
pub(crate) async fn run_handler(
    mut connection: Connection,
    queue: Option<QName>,
    settings: Settings,
    mut out: impl Write,
) -> anyhow::Result<Totals> {
    let queue = match queue {
        Some(queue) => queue,
        None => dead_letter_queue(&mut connection)
            .await?
            .context("the queue manager has no DEADQ; specify a queue")?,
    };
    let dry_run = settings.dry_run;
    let handler = Handler::open(connection, queue, settings, &mut out).await;
    let totals = handler.with_context(|| format!("cannot open {queue}"))?.run().await?;
    let Totals { put, discarded, remaining, .. } = totals;
    if dry_run {
        writeln!(
            out,
            "{queue}: {}; dry run, nothing was changed",
            crate::schema::human::count(remaining, "dead letter")
        )?;
    } else {
        writeln!(out, "{queue}: {put} put, {discarded} discarded, {remaining} left")?;
    }
    Ok(totals)
}

/// Inquires the queue manager's current DEADQ.
pub(crate) async fn dead_letter_queue(connection: &mut Connection) -> Result<Option<QName>, ClientError> {
    let od = Mqod { object_type: ObjectType::Q_MGR, ..Mqod::default() };
    let opened = connection.open(od, OpenOptions::INQUIRE | OpenOptions::FAIL_IF_QUIESCING).await?;
    let found = connection.inquire(opened.handle, vec![Selector::CA_DEAD_LETTER_Q_NAME], 48).await?;
    connection.close(opened.handle, CloseOptions::empty()).await?;
    Ok(QName::new(String::from_utf8_lossy(&found.chars).trim_end()).ok())
}
