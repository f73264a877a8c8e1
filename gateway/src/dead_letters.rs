//! Dead letters tried again, by rules: for `runmqdlq`, which reads a table of them, and for `re-drive`, which
//! makes one of its arguments.
//!
//! | module | what |
//! |---|---|
//! | `lines` | from lines to entries: comments, continuation |
//! | `words` | from an entry to keywords and values |
//! | `table` | from those to control data and rules; all that is wrong with them |
//! | `pattern` | which letters a rule is for |
//! | `rule` | what is done with a letter |
//! | `browse` | lists and decodes letters for the admin API |
//! | `forecast` | whether a put would succeed, for dry runs |
//! | `handler` | passes over the queue: tries, waits, units of work |

mod browse;
mod forecast;
mod handler;
mod lines;
mod pattern;
mod rule;
mod table;
mod words;

#[cfg(test)]
mod tests;

use std::io::Write;

use anyhow::Context;
use mq_client::{ClientError, Connection};
use mq_wire::{CloseOptions, Mqod, ObjectType, OpenOptions, QName, Selector};

pub(crate) use browse::Browser;
use handler::Handler;
pub(crate) use handler::{Settings, Totals};
pub(crate) use table::Table;

/// Handles the letters of a queue, or of the queue manager's dead-letter queue.
pub(crate) async fn work(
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
    let Totals { put, discarded, left } = totals;
    if dry_run {
        writeln!(out, "{queue}: {left} dead letters; dry run, nothing was changed")?;
    } else {
        writeln!(out, "{queue}: {put} put, {discarded} discarded, {left} left")?;
    }
    Ok(totals)
}

/// DEADQ of the queue manager, as it is now.
pub(crate) async fn dead_letter_queue(connection: &mut Connection) -> Result<Option<QName>, ClientError> {
    let od = Mqod { object_type: ObjectType::Q_MGR, ..Mqod::default() };
    let opened = connection.open(od, OpenOptions::INQUIRE | OpenOptions::FAIL_IF_QUIESCING).await?;
    let found = connection.inquire(opened.handle, vec![Selector::CA_DEAD_LETTER_Q_NAME], 48).await?;
    connection.close(opened.handle, CloseOptions::empty()).await?;
    Ok(QName::new(String::from_utf8_lossy(&found.chars).trim_end()).ok())
}
