//! An in-process MQ application, such as the channel initiator: a core connection without a socket.

use std::sync::Arc;

use bytes::Bytes;
use mq_wire::{
    ApplName, ApplType, Coding, CompCode, GetOptions, Mqgmo, Mqmd, Mqod, OpenOptions, QMgrName, QName,
    Reader, Reason, UserId,
};
use qmgr::{CallId, Connect, ConnectionKind, GetRequest, OpenRequest, Reply, Rights, Verb};
use tokio::sync::mpsc;

use crate::core::bodies::BodyBudget;
use crate::core::clients::{MqReply, MqResponse};
use crate::core::command::Command;
use crate::core::dispatch::MqCommand;
use crate::core::handle::{CoreHandle, DisconnectGuard};
use crate::core::lanes::Lane;

/// An in-process MQ connection that makes one call at a time.
///
/// If the core restarts after a journal failure, calls fail with 2009 (CONNECTION_BROKEN), as they do for any
/// other client.
#[derive(Debug)]
pub(crate) struct Application {
    core: Arc<CoreHandle>,
    bodies: BodyBudget,
    responses: mpsc::UnboundedReceiver<MqResponse>,
    calls: u64,
    /// Closes the connection and its open queues on drop.
    _disconnect_guard: DisconnectGuard,
}

impl Application {
    /// Connects with administrator rights. Waits if the store is recovering.
    pub(crate) async fn connect(core: &CoreHandle, bodies: &BodyBudget, name: &str) -> Result<Self, Reason> {
        let core = Arc::new(core.live_connection().await.map_err(connection_broken)?);
        let (out, responses) = mpsc::unbounded_channel();
        core.send(Lane::Control, Command::Mq(MqCommand::Opened { conn: core.conn(), out }))
            .await
            .map_err(connection_broken)?;

        let guard =
            DisconnectGuard::new(Arc::clone(&core), Command::Mq(MqCommand::Closed { conn: core.conn() }));
        let mut application =
            Self { core, bodies: bodies.clone(), responses, calls: 0, _disconnect_guard: guard };
        let connect = Connect {
            q_mgr: QMgrName::BLANK,
            user: UserId::truncated(name),
            appl_name: ApplName::truncated(name),
            appl_type: ApplType::QMGR,
            entrance: ConnectionKind::Owner(Rights::Admin),
        };
        application.call(Verb::Connect(Box::new(connect))).await?;
        Ok(application)
    }

    /// Opens a queue and returns its handle.
    pub(crate) async fn open(&mut self, queue: QName, options: OpenOptions) -> Result<i32, Reason> {
        let od = Mqod { object_name: queue.into(), ..Mqod::default() };
        match self.call(Verb::Open(Box::new(OpenRequest { od, options }))).await? {
            MqReply::Plain(Reply::Opened(opened)) => Ok(opened.handle),
            _ => Err(Reason::UNEXPECTED_ERROR),
        }
    }

    /// Waits for the next message and gets it outside syncpoint. The data is truncated to `bytes_max`.
    pub(crate) async fn get(&mut self, handle: i32, bytes_max: u32) -> Result<(Mqmd, Bytes), Reason> {
        let options = GetOptions::WAIT
            | GetOptions::NO_SYNCPOINT
            | GetOptions::FAIL_IF_QUIESCING
            | GetOptions::ACCEPT_TRUNCATED_MSG;
        let gmo = Mqgmo { options, wait_interval: WAIT_UNLIMITED, ..Mqgmo::default() };
        let request = GetRequest::new(handle, gmo, bytes_max);
        let MqReply::Message(got, records) = self.call(Verb::Get(Box::new(request))).await? else {
            return Err(Reason::UNEXPECTED_ERROR);
        };

        let needed = got.deliver_length as usize;
        let _permit = self.bodies.acquire(records.bytes_up_to(needed, got.body_length as usize)).await;
        let record = records.read_up_to(needed).await.map_err(|error| {
            tracing::error!(%error, "cannot read a message");
            Reason::OBJECT_DAMAGED
        })?;
        let mut md = Mqmd::decode(&mut Reader::new(&record.envelope, Coding::NATIVE))
            .map_err(|_| Reason::OBJECT_DAMAGED)?;
        got.amend(&mut md);
        Ok((md, record.body.slice(..needed.min(record.body.len()))))
    }

    /// Makes a call and returns its response, once the writes that it depends on are durable.
    async fn call(&mut self, verb: Verb) -> Result<MqReply, Reason> {
        self.calls += 1;
        let command = Command::Mq(MqCommand::Call { conn: self.core.conn(), call: CallId(self.calls), verb });
        self.core.send(Lane::Request, command).await.map_err(connection_broken)?;
        let response = tokio::select! {
            biased;
            () = self.core.wait_for_journal_failure() => None,
            response = self.responses.recv() => response,
        };
        let response = response.ok_or(Reason::CONNECTION_BROKEN)?;
        self.core.wait_durable(response.after_durable).await.map_err(connection_broken)?;
        match response.reply {
            MqReply::Plain(Reply::Plain { cc: CompCode::FAILED, reason }) => Err(reason),
            MqReply::Plain(Reply::NotGot(not_got)) => Err(not_got.reason),
            reply => Ok(reply),
        }
    }
}

/// The unlimited wait interval (MQWI_UNLIMITED).
const WAIT_UNLIMITED: i32 = -1;

fn connection_broken<T>(_: T) -> Reason {
    Reason::CONNECTION_BROKEN
}
