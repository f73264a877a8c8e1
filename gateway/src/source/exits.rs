//! Runs a batch through the exit chain and determines each message's destination.

use std::sync::Arc;
use std::time::Duration;

use mq_wire::QMgrName;
use mqe_exits::{Chain, Verdict};

use super::address::{self, AddressSettings};
use super::listener::{Interruption, SourceMessage};
use crate::core::{
    Command, CoreHandle, Delivery, Lane, OutboxCommand, Transfer, has_same_tail, write_body_file,
};
use crate::schema::ExitReport;

/// The exit chain of a source, with its addressing settings.
#[derive(Debug)]
pub(crate) struct Exits {
    pub(crate) chain: Arc<Chain>,
    /// The names under which the gateway is addressed. The first is its primary name.
    pub(crate) names: Arc<[QMgrName]>,
    /// Whether grouped and segmented messages are treated as undeliverable.
    pub(crate) refuses_segments: bool,
    /// Whether the messages are retried dead letters, some of which are bound for an outbox.
    pub(crate) redrives: bool,
}

/// The destinations of a chunk's messages, up to the first that could not be processed.
#[derive(Debug, Default)]
pub(super) struct ResolvedChunk {
    pub(super) deliveries: Vec<Transfer>,
    /// The reason why the remaining messages were not processed.
    pub(super) interruption: Option<Interruption>,
}

impl Exits {
    /// Runs the exits on the messages, and resolves the destination of each.
    pub(super) async fn run(
        &self,
        core: &CoreHandle,
        q_mgr: QMgrName,
        fetched: Vec<SourceMessage>,
    ) -> ResolvedChunk {
        let addressing = AddressSettings {
            q_mgr,
            names: Arc::clone(&self.names),
            refuses_segments: self.refuses_segments,
        };
        let mut resolved = ResolvedChunk::default();
        let mut outboxes = Vec::new();
        for fetched in fetched.iter().filter(|_| self.redrives) {
            let (_, q_mgr) = address::original_destination(&fetched.message);
            let command =
                |responder| Command::Outbox { command: OutboxCommand::RedriveSource { q_mgr, responder } };
            match core.call(Lane::Control, command).await {
                Ok(source) => outboxes.push(source),
                Err(stopped) => return ResolvedChunk { interruption: Some(stopped.into()), ..resolved },
            }
        }
        outboxes.resize(fetched.len(), None);
        // Dead letters bound for an outbox bypass the exits, because a device's put has already run through
        // them.
        let inbound = fetched.iter().zip(&outboxes).filter(|(_, outbox)| outbox.is_none());
        let mut verdicts =
            self.chain.run(inbound.map(|(fetched, _)| fetched.message.clone()).collect()).await.into_iter();
        for (SourceMessage { key, message: original, file, shared_body, expiry_ms }, outbox) in
            fetched.into_iter().zip(outboxes)
        {
            let mut delivery = match outbox.ok_or_else(|| verdicts.next()) {
                Ok(source) => {
                    let mut message = Box::new(address::to_parkable(&original, q_mgr));
                    message.expiry_ms = Some(expiry_ms).filter(|at| *at > 0);
                    Delivery::Outbox { source, message }
                }
                Err(None) => break,
                Err(Some(Verdict::Pass(message))) => {
                    address::resolve_delivery(message, &addressing, &original, expiry_ms)
                }
                Err(Some(Verdict::Undelivered { reason, why: detail, .. })) => {
                    Delivery::Undeliverable { reason, detail }
                }
                Err(Some(Verdict::CloseChannel { why: detail } | Verdict::Stopped { why: detail })) => {
                    resolved.interruption = Some(Interruption::Stop(detail));
                    break;
                }
            };
            if let Delivery::Device { message, .. }
            | Delivery::Queue { message }
            | Delivery::Outbox { message, .. } = &mut delivery
            {
                let reusable =
                    file.as_ref().filter(|file| has_same_tail(&message.payload, original.bytes(), file));
                message.file = match reusable {
                    Some(file) => Some(file.clone()),
                    None => match write_body_file(core, &message.payload).await {
                        Ok(file) => file,
                        Err(error) => {
                            let detail = format!("large message: {error}");
                            resolved.interruption =
                                Some(Interruption::Retry { detail, after: super::RETRY_AFTER });
                            break;
                        }
                    },
                };
            }
            let reporter = match &delivery {
                Delivery::Device { device, .. } => crate::core::reporter(device),
                _ => None,
            };
            resolved.deliveries.push(Transfer { key, original, file, shared_body, delivery, reporter });
        }
        resolved
    }
}

/// Returns the exits' part of the status report.
pub(crate) fn exit_reports(chain: &Chain) -> Vec<ExitReport> {
    let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
    let report = |exit: mqe_exits::ExitStatus| ExitReport {
        name: exit.name,
        calls: exit.calls,
        refused: exit.refused,
        failures: exit.errors + exit.panics + exit.timeouts,
        late: exit.timeouts,
        mean_us: micros(exit.total).checked_div(exit.calls).unwrap_or_default(),
        max_us: micros(exit.max),
    };
    chain.status().exits.into_iter().map(report).collect()
}
