//! The route that runs `re-drive`, with its rule patterns, as an MQ client within the service.

use std::io::{self, Write};
use std::net::Ipv4Addr;

use mq_client::{ClientError, ConnectOptions, Connection};
use mq_wire::{ApplName, MsgId, QName, Reason};
use serde_json::json;
use tokio::net::{TcpListener, TcpStream};

use crate::admin::AdminService;
use crate::dead_letters::{Settings, Table, run_handler};
use crate::net::Stream;
use crate::schema::{OperationReport, Problem, ReDriveRequest, human};
use crate::service::api::routes::Context;

/// The maximum number of report lines that a re-drive returns, not counting the totals.
const REPORT_LINES_MAX: usize = 200;

pub(super) async fn re_drive(context: Context, request: ReDriveRequest) -> Result<OperationReport, Problem> {
    let table = Table::for_re_drive(&request.patterns)
        .map_err(|message| Problem::malformed(format!("invalid patterns: {message}")))?;
    let msg_id_filter = request.id.as_deref().map(message_id).transpose()?;
    let settings =
        Settings { table, dry_run: request.dry_run, is_re_drive: true, msg_id_filter, rate_max: None };
    let run = async {
        let (connection, queue) = connect(&context, request.queue.as_deref()).await?;
        let mut report = Report::default();
        if let Err(error) = run_handler(connection, Some(queue), settings, &mut report).await {
            // Dead letters are committed in batches, so a run that has started may already have moved some.
            let is_unknown =
                !report.lines.is_empty() || error.downcast_ref().is_some_and(ClientError::is_broken);
            let message = format!("{error:#}");
            let reason = error.downcast_ref().and_then(reported_reason);
            return Err(if is_unknown { Problem::unavailable(message) } else { Problem::refused(message) }
                .with_reason(reason));
        }
        Ok(OperationReport { done: report.into_lines() })
    };
    context.run_audited("re-drive", json!(request), run).await
}

/// Connects to the embedded queue manager with every permission, and resolves the dead-letter queue.
async fn connect(context: &Context, queue: Option<&str>) -> Result<(Connection, QName), Problem> {
    let queue = super::queue_name(&context.backend, queue).await?;
    let (client, server, peer) = socket_pair()
        .await
        .map_err(|error| Problem::unavailable(format!("cannot connect to the queue manager: {error}")))?;
    context.backend.serve_mq(Stream::Tcp(server), peer, mq_wire::UserId::BLANK);
    let channel = mq_wire::ChannelName(mq_wire::Chars::truncated("SYSTEM.ADMIN.SVRCONN"));
    let options =
        ConnectOptions { appl_name: ApplName::truncated("admin API"), ..ConnectOptions::new(channel, "", 0) };
    Ok((Connection::from_transport(client, &options).await.map_err(to_problem)?, queue))
}

/// Returns both ends of a loopback connection, and the client's address.
async fn socket_pair() -> io::Result<(TcpStream, TcpStream, std::net::SocketAddr)> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let client = TcpStream::connect(listener.local_addr()?).await?;
    client.set_nodelay(true)?;
    loop {
        // Check the peer, so that another local process that connects first does not get the admin
        // permissions.
        let (server, peer) = listener.accept().await?;
        if peer == client.local_addr()? {
            return Ok((client, server, peer));
        }
    }
}

fn message_id(text: &str) -> Result<MsgId, Problem> {
    let id = hex::FromHex::from_hex(text).map(MsgId);
    id.map_err(|_| Problem::malformed("a MsgId must be 48 hexadecimal digits"))
}

fn to_problem(error: ClientError) -> Problem {
    match reported_reason(&error) {
        reason if error.is_broken() => Problem::unavailable(error).with_reason(reason),
        Some(reason) => Problem::from_reason(reason, error),
        None => Problem::refused(error),
    }
}

/// Returns the reason code of an error that came from the queue manager.
fn reported_reason(error: &ClientError) -> Option<Reason> {
    matches!(error, ClientError::Call { .. } | ClientError::Refused { .. } | ClientError::Channel { .. })
        .then(|| error.reason())
}

/// Collects the first lines of a re-drive's report, and its last line, which has the totals.
#[derive(Default)]
struct Report {
    lines: Vec<String>,
    omitted: usize,
    partial: Vec<u8>,
}

impl Report {
    fn into_lines(mut self) -> Vec<String> {
        if self.omitted > 0 {
            self.lines.insert(REPORT_LINES_MAX, format!("({})", human::count(self.omitted, "more line")));
        }
        self.lines
    }
}

impl Write for Report {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        for piece in bytes.split_inclusive(|byte| *byte == b'\n') {
            self.partial.extend(piece);
            if piece.ends_with(b"\n") {
                self.omitted += usize::from(self.lines.len() > REPORT_LINES_MAX);
                self.lines.truncate(REPORT_LINES_MAX);
                self.lines.push(String::from_utf8_lossy(self.partial.trim_ascii_end()).into_owned());
                self.partial.clear();
            }
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_report_keeps_totals() {
        let mut report = Report::default();
        (0..1_000).for_each(|number| writeln!(report, "line {number}").unwrap());
        let lines = report.into_lines();
        assert_eq!(lines[REPORT_LINES_MAX - 1..], ["line 199", "(799 more lines)", "line 999"]);
    }
}
