//! Admin routes that list, show and re-drive dead letters. They run the code of `amqsbcg` and `re-drive` as
//! an MQ client within the service.

use std::io::{self, Write};
use std::net::Ipv4Addr;

use mq_client::{ClientError, ConnectOptions, Connection};
use mq_wire::{ApplName, MsgId, QName, Reason};
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::json;
use tokio::net::{TcpListener, TcpStream};

use super::backend::Backend;
use super::routes::Context;
use crate::admin::params::NoParams;
use crate::admin::{AdminService, ApiBuilder};
use crate::dead_letters::{Browser, Settings, Table, dead_letter_queue, run_handler};
use crate::net::Stream;
use crate::schema::{
    DeadLetter, DeadLetterContent, DeadLetterQuery, OperationReport, Page, Problem, ReDriveRequest, pattern,
};

const PAGE_LETTERS: usize = 100;
const PAGE_LETTERS_MAX: usize = 1_000;
const REQUEST_BYTES_MAX: usize = 16 << 10;
/// The maximum number of report lines that a re-drive returns, not counting the totals.
const REPORT_LINES_MAX: usize = 200;

pub(in crate::service) fn routes(api: &mut ApiBuilder<Backend>) {
    api.get("/dead-letters", "dead-letters", "List dead letters", list);
    api.get("/dead-letters/{id}", "dead-letter", "Get a dead letter and its content", show);
    api.post("/re-drive", "re-drive", "Put dead letters to their destinations", REQUEST_BYTES_MAX, re_drive);
}

#[derive(Deserialize, JsonSchema)]
struct DeadLetterPath {
    /// MsgId in hexadecimal.
    #[schemars(regex(pattern = pattern::MSG_ID))]
    id: String,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct DeadLetterQueueQuery {
    /// Defaults to the queue manager's DEADQ.
    #[schemars(regex(pattern = pattern::MQ_NAME))]
    queue: Option<String>,
}

async fn list(context: Context, _: NoParams, query: DeadLetterQuery) -> Result<Page<DeadLetter>, Problem> {
    let mut browser = browse(&context, query.queue.as_deref()).await?;
    let limit = query.limit.unwrap_or(PAGE_LETTERS).clamp(1, PAGE_LETTERS_MAX);
    let page = browser.page(query.after.unwrap_or(0), limit).await.map_err(to_problem)?;
    browser.close().await.map_err(to_problem)?;
    Ok(page)
}

async fn show(
    context: Context,
    DeadLetterPath { id }: DeadLetterPath,
    query: DeadLetterQueueQuery,
) -> Result<DeadLetterContent, Problem> {
    let read = async {
        let mut browser = browse(&context, query.queue.as_deref()).await?;
        let letter = browser.find(message_id(&id)?).await.map_err(to_problem)?;
        browser.close().await.map_err(to_problem)?;
        letter.ok_or_else(|| Problem::not_found(format!("no dead letter has the MsgId {id}")))
    };
    let details = json!({ "dead_letter": id, "queue": query.queue });
    context.audited_read(details, read, |read| Some(&read.letter.message_id)).await
}

async fn re_drive(context: Context, request: ReDriveRequest) -> Result<OperationReport, Problem> {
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

async fn browse(context: &Context, queue: Option<&str>) -> Result<Browser, Problem> {
    let (connection, queue) = connect(context, queue).await?;
    Browser::open(connection, queue).await.map_err(to_problem)
}

/// Connects to the embedded queue manager with every permission, and resolves the dead-letter queue.
async fn connect(context: &Context, queue: Option<&str>) -> Result<(Connection, QName), Problem> {
    let queue = queue.map(QName::new).transpose().map_err(|error| Problem::malformed(error.to_string()))?;
    let (client, server, peer) = socket_pair()
        .await
        .map_err(|error| Problem::unavailable(format!("cannot connect to the queue manager: {error}")))?;
    context.backend.serve_mq(Stream::Tcp(server), peer);
    let channel = mq_wire::ChannelName(mq_wire::Chars::truncated("SYSTEM.ADMIN.SVRCONN"));
    let options =
        ConnectOptions { appl_name: ApplName::truncated("admin API"), ..ConnectOptions::new(channel, "", 0) };
    let mut connection = Connection::from_transport(client, &options).await.map_err(to_problem)?;
    let queue = match queue {
        Some(queue) => Some(queue),
        None => dead_letter_queue(&mut connection).await.map_err(to_problem)?,
    };
    let not_configured =
        || Problem::not_found("the queue manager has no dead-letter queue; set one with ALTER QMGR DEADQ");
    Ok((connection, queue.ok_or_else(not_configured)?))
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
            self.lines.insert(REPORT_LINES_MAX, format!("({} more lines)", self.omitted));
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
