//! Limits the open handles, of one connection (MAXHANDS) and of all connections together, and explains a
//! refusal in the log.

use std::time::Duration;

use mq_wire::Reason;
use mqsc::Attribute;

use crate::admin::status::conn_name;
use crate::manager::QueueManager;
use crate::mqi::connection::Connection;
use crate::mqi::verb::{ConnId, Effect, Now};

/// The limit for all connections together. It bounds the memory that a high MAXHANDS allows them to use.
const TOTAL_MAX: usize = 1_000_000;
/// The handles that a connection may have even at [`TOTAL_MAX`], so that applications that leak handles do
/// not lock out the others. It is IBM MQ's default for MAXHANDS.
const GUARANTEED: usize = 256;
/// The minimum time between two warnings about one connection.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

impl QueueManager {
    /// Fails with 2017 unless the connection may open another handle.
    pub(crate) fn check_handle_limits(&self, connection: &Connection) -> Result<(), Reason> {
        let exceeds_total = connection.handles.len() >= GUARANTEED && self.open_handles >= TOTAL_MAX;
        if exceeds_total || self.has_reached_maxhands(connection) {
            return Err(Reason::HANDLE_NOT_AVAILABLE);
        }
        Ok(())
    }

    /// Logs the cause of a 2017 and its remedies.
    pub(crate) fn warn_of_handle_limit(&mut self, now: Now, conn: ConnId, out: &mut Vec<Effect>) {
        let Some(connection) = self.connections.get_mut(&conn) else { return };
        if connection.handle_warning_at.is_some_and(|at| now.instant < at + WARNING_INTERVAL) {
            return;
        }
        connection.handle_warning_at = Some(now.instant);
        let connection = &self.connections[&conn];
        let (limit, remedy) = if self.has_reached_maxhands(connection) {
            ("MAXHANDS allows no more".to_owned(), "raise the limit with ALTER QMGR MAXHANDS(n)")
        } else {
            (
                format!("all connections together have reached the limit of {TOTAL_MAX}"),
                "end a connection that leaks handles with STOP CONN",
            )
        };
        out.push(Effect::Warn(format!(
            "MQOPEN failed with reason 2017: connection {} of user {} ({}) has {} open handles, and {limit}; close \
             unused producers and consumers (in Spring Boot, set spring.jms.cache.producers=false), or {remedy}",
            conn_name(conn),
            connection.user,
            connection.appl_name,
            connection.handles.len(),
        )));
    }

    fn has_reached_maxhands(&self, connection: &Connection) -> bool {
        connection.handles.len() >= self.int_attribute(Attribute::MAXHANDS).try_into().unwrap_or_default()
    }
}
