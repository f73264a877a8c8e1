//! Runs a batch through the exit chain and determines each message's destination.

use std::sync::Arc;

use mq_wire::{Mqxqh, QMgrName, QName, Reason};
use mqe::DeviceName;
use mqe::area::TotalLimits;
use mqe_exits::{Chain, ChainOutcome, ExitMessage, Stage, Trail};

use super::address::{self, AddressSettings};
use super::listener::{Interruption, SourceMessage};
use super::returned::Resumed;
use super::rewrites::Rewrites;
use super::segments::{Joiner, is_segment};
use crate::clock;
use crate::core::{
    Command, Core, CoreHandle, Delivery, DeviceLookup, ExitAttempt, Lane, MessageKey, OutboxCommand,
    StateUse, Transfer, has_same_tail, needed_capacity, to_mq_even_if_expired, trail_of, write_body_file,
};
use crate::device::AddressingRules;
use crate::net::IncomingBudget;
use crate::settings::{Config, SegmentMode};

/// The exit chain of a source, with its addressing settings.
#[derive(Debug)]
pub(crate) struct Exits {
    pub(crate) chain: Arc<Chain>,
    /// The names under which the gateway is addressed. The first is its primary name.
    pub(crate) names: Arc<[QMgrName]>,
    /// Whether grouped and segmented messages are treated as undeliverable.
    pub(crate) refuses_segments: bool,
    joins_segments: bool,
    /// The separator between a queue and a device.
    pub(crate) separator: char,
    /// Whether the messages are retried dead letters, some of which are bound for an outbox.
    pub(crate) redrives: bool,
    /// Whether another process may make the dead letter of a message.
    is_sharded: bool,
    hub: Option<Arc<dyn DeviceLookup>>,
    /// The budget for joined messages.
    incoming: Option<IncomingBudget>,
    pub(super) device_addressing: AddressingRules,
    pub(super) rewrites: Rewrites,
}

/// The destinations of a chunk's messages, up to the first that could not be processed.
#[derive(Debug, Default)]
pub(crate) struct ResolvedChunk {
    pub(crate) deliveries: Vec<Transfer>,
    /// The reason why the remaining messages were not processed.
    pub(crate) interruption: Option<Interruption>,
    /// The first of those messages, if the exits did not pass it.
    pub(crate) held: Option<ExitMessage>,
}

impl Exits {
    pub(crate) fn new(config: &Config, chain: Arc<Chain>, redrives: bool) -> Self {
        Self {
            chain,
            names: config.gateway_names(),
            refuses_segments: config.gateway.segments == SegmentMode::Refuse,
            joins_segments: config.gateway.segments == SegmentMode::Join,
            separator: config.gateway.separator.char(),
            redrives,
            is_sharded: config.sharding.is_on(),
            hub: None,
            incoming: None,
            device_addressing: AddressingRules::from_config(config),
            rewrites: Rewrites::new(config),
        }
    }

    pub(crate) fn with_hub(self, hub: Option<Arc<dyn DeviceLookup>>) -> Self {
        Self { hub, ..self }
    }

    pub(crate) fn with_budget(self, incoming: &IncomingBudget) -> Self {
        Self { incoming: Some(incoming.clone()), ..self }
    }

    pub(super) fn addressing(&self, q_mgr: QMgrName) -> AddressSettings {
        AddressSettings { q_mgr, names: Arc::clone(&self.names), refuses_segments: self.refuses_segments }
    }

    /// Runs the exits on the messages, and resolves the destination of each.
    pub(crate) async fn run(
        &self,
        core: &CoreHandle,
        q_mgr: QMgrName,
        mut fetched: Vec<SourceMessage>,
        attempt: &mut ExitAttempt,
        joiner: &mut Joiner,
    ) -> ResolvedChunk {
        let addressing = self.addressing(q_mgr);
        let mut queue_managers = Vec::new();
        let mut resolved = ResolvedChunk::default();
        let mut inbound = Vec::new();
        let mut ready = 0;
        for fetched in &mut fetched {
            let as_put = self.read_record(core, fetched);
            let stage = self.stage_of(&mut fetched.message);
            if self.redrives
                && stage != Stage::UncheckedPut
                && let Err(interruption) = Box::pin(self.route_to_outbox(core, q_mgr, fetched, as_put)).await
            {
                return ResolvedChunk { interruption: Some(interruption), ..resolved };
            }
            if let Err(interruption) = self.join(core, q_mgr, fetched, joiner).await {
                resolved.interruption = Some(interruption);
                break;
            }
            if fetched.routed.is_none() && stage == Stage::FromMq {
                inbound.push(fetched.message.clone());
            }
            ready += 1;
        }
        fetched.truncate(ready);

        let mut outcomes = attempt.process(core.exit_state(), &self.chain, inbound).await;
        let mut limits = None;
        for mut fetched in fetched {
            let transfers = &mut resolved.deliveries;
            let first = transfers.len();
            let (resumed, state) = match (fetched.routed.take(), self.stage_of(&mut fetched.message)) {
                (Some(delivery), _) => (Resumed::Resolved(vec![delivery]), None),
                (None, Stage::Copy) => (Box::pin(self.resume_copy(&fetched, &addressing)).await, None),
                (None, _) if fetched.message.trail().is_some_and(Trail::is_unfinished_put) => {
                    Box::pin(self.resume_put(core, &fetched, attempt)).await
                }
                (None, Stage::CheckedPut) => {
                    let message = &fetched.message;
                    let delivery =
                        address::resolve_delivery(message.clone(), &addressing, message, fetched.expiry_ms);
                    (Resumed::Resolved(vec![delivery]), None)
                }
                (None, _) => {
                    let (outcome, state) = outcomes.next().unzip();
                    (Resumed::Unresolved(outcome), state.flatten())
                }
            };

            let mut outcome = match resumed {
                Resumed::Resolved(deliveries) => add_resolved(core, &fetched, deliveries, transfers).await,
                Resumed::Unresolved(outcome) => {
                    self.add_transfers(core, &fetched, outcome, (&addressing, &mut queue_managers), transfers)
                        .await
                }
            };
            if let Some(original) = transfers.get_mut(first) {
                // The state is committed before such a refusal, so those exits must not run again.
                if state.as_deref().is_some_and(StateUse::has_writes) {
                    original.before_exits = None;
                }
                // A refusal drops the state, so the retry must run the exits again.
                if matches!(original.delivery, Delivery::DevicePut { .. })
                    && state.as_deref().is_some_and(StateUse::is_lost_by_refusal)
                {
                    original.original = fetched.message.clone();
                }
                if let Some((used, device)) = state.as_deref().zip(original.delivery.recipient()) {
                    used.find_peers_orders(device.as_str(), core.exit_state());
                }
                original.state = state;
                original.segments = fetched.segments.take();
            }
            if outcome.is_ok() && transfers.len() > first + 1 {
                outcome = refuse_if_never_fits(core, &mut limits, transfers, first).await;
            }
            if let Err(interruption) = outcome {
                transfers.retain(|transfer| transfer.key.id != fetched.key.id);
                let is_blocking = interruption != Interruption::Recovery && !attempt.waits_for_key();
                resolved.held = is_blocking.then_some(fetched.message);
                resolved.interruption = Some(interruption);
                break;
            }
        }
        resolved
    }

    /// Passes a segment to the joiner, if segments are joined.
    pub(super) async fn join(
        &self,
        core: &CoreHandle,
        origin: QMgrName,
        fetched: &mut SourceMessage,
        joiner: &mut Joiner,
    ) -> Result<(), Interruption> {
        if self.joins_segments
            && fetched.routed.is_none()
            && is_segment(&fetched.message)
            && self.stage_of(&mut fetched.message) == Stage::FromMq
        {
            Box::pin(joiner.join(core, origin, fetched, self.incoming.as_ref())).await?;
        }
        Ok(())
    }

    /// Routes a dead letter past the exits if it is for an outbox, because a device's put has already run through them.
    async fn route_to_outbox(
        &self,
        core: &CoreHandle,
        origin: QMgrName,
        fetched: &mut SourceMessage,
        with_record: Option<ExitMessage>,
    ) -> Result<(), Interruption> {
        let (queue, q_mgr) = address::original_destination(&fetched.message);
        let command =
            |responder| Command::Outbox { command: OutboxCommand::RedriveSource { q_mgr, responder } };
        let mut source = core.call(Lane::Control, command).await?;
        // The lookup for the handler's put may have been lost in a restart.
        if source.is_some()
            && let Some(hub) = &self.hub
        {
            if let Err(error) = Arc::clone(hub).prepare_redrive(queue, q_mgr).await {
                let detail = format!("{q_mgr} may be a device, but member {error}");
                fetched.routed =
                    Some(Delivery::Undeliverable { reason: Reason::CLUSTER_RESOLUTION_ERROR, detail });
                return Ok(());
            }
            source = core.call(Lane::Control, command).await?;
        }

        if let Some(source) = source {
            // That queue manager may route it back here.
            let with_record = with_record.map(|message| message.in_place_of(&fetched.message));
            let mut message =
                Box::new(address::to_parkable(with_record.as_ref().unwrap_or(&fetched.message), origin));
            message.expiry_ms = Some(fetched.expiry_ms).filter(|at| *at > 0);
            fetched.routed = Some(Delivery::Outbox { source, message });
        }
        Ok(())
    }

    /// Adds the transfers for a message that has run through the exits, and for those that they emitted.
    /// `queue_managers` keeps the names of those that an emitted message can go to, for the next message.
    async fn add_transfers(
        &self,
        core: &CoreHandle,
        fetched: &SourceMessage,
        outcome: Option<ChainOutcome>,
        (addressing, queue_managers): (&AddressSettings, &mut Vec<QMgrName>),
        transfers: &mut Vec<Transfer>,
    ) -> Result<(), Interruption> {
        let resolve =
            |message| address::resolve_delivery(message, addressing, &fetched.message, fetched.expiry_ms);
        match outcome {
            Some(ChainOutcome::Passed { message, mut emitted }) => {
                if fetched.message.trail().is_some_and(|trail| trail.has_emitted) {
                    emitted.clear();
                }
                let passed = message.clone();
                let mut transfer =
                    to_transfer(core, fetched, message.map_or(Delivery::DiscardedByExit, resolve)).await?;
                // Each emitted message gets an outcome of its own, even if the original is refused.
                if !emitted.is_empty() {
                    transfer.original.trail_mut().has_emitted = true;
                }
                let is_changed = self.may_be_refused_later(&transfer.delivery)
                    && passed.is_some_and(|passed| is_changed(&fetched.message, &passed));
                transfer.before_exits =
                    is_changed.then(|| Box::new(address::to_parkable(&transfer.original, addressing.q_mgr)));
                transfers.push(transfer);
                if !emitted.is_empty() && queue_managers.is_empty() {
                    *queue_managers =
                        core.query(|core| core.placement.queue_manager_names(&core.stores)).await?;
                }
                for (part, mut original) in (1..).zip(emitted) {
                    address::address_to_origin(&mut original, addressing.q_mgr);
                    let delivery =
                        address::resolve_emitted(resolve(original.clone()), &original, queue_managers);
                    let mut transfer = to_transfer(core, fetched, delivery).await?;
                    // Its dead letter has its own address and content, so that a re-drive does not repeat the others.
                    if let Delivery::Device { device, message } = &transfer.delivery
                        && let Some(address) = self.address_at_gateway(message.queue, device)
                        && let Ok(mut header) = original.xqh_mut()
                    {
                        (header.remote_q_name, header.remote_q_mgr_name) = address;
                    }
                    if let Delivery::Device { message, .. } | Delivery::Queue { message } =
                        &mut transfer.delivery
                    {
                        (message.via_queue, message.via_qmgr) = address::original_destination(&original);
                    }
                    transfers.push(Transfer {
                        key: MessageKey { part, ..fetched.key },
                        original,
                        file: None,
                        ..transfer
                    });
                }
            }
            Some(ChainOutcome::Refused { reason, why }) => {
                let transfer =
                    to_transfer(core, fetched, Delivery::Undeliverable { reason, detail: why.clone() })
                        .await?;
                transfers.push(Transfer { explanation: Some(why), ..transfer });
            }
            Some(ChainOutcome::Held { retry_after: Some(after), why, .. }) => {
                let (queue, q_mgr) = address::original_destination(&fetched.message);
                return Err(Interruption::Retry {
                    detail: format!("a message for {queue} at {q_mgr} is waiting: {why}"),
                    after,
                });
            }
            Some(ChainOutcome::Held { why, .. }) => return Err(Interruption::Stop(why)),
            _ => return Err(Interruption::Stop("the exits returned no outcome".to_owned())),
        }
        Ok(())
    }

    /// Returns whether a message can be refused after its source has let go of it: by a member, or at its scheduled time.
    fn may_be_refused_later(&self, delivery: &Delivery) -> bool {
        self.is_sharded
            || matches!(delivery, Delivery::Device { message, .. } | Delivery::Queue { message } if message.is_scheduled())
    }

    /// Returns the address through which any queue manager reaches a device's queue, unless it is too long.
    fn address_at_gateway(&self, queue: QName, device: &DeviceName) -> Option<(QName, QMgrName)> {
        let mark = if device.is_class() { "" } else { mqe_exits::EXACT_MARK };
        Some((QName::new(&format!("{queue}{}{mark}{device}", self.separator)).ok()?, *self.names.first()?))
    }
}

/// Returns whether the exits have changed a message's descriptor or data.
fn is_changed(original: &ExitMessage, passed: &ExitMessage) -> bool {
    let descriptor = |message: &ExitMessage| message.xqh().ok().map(|header| header.msg_desc);
    original.payload().ok() != passed.payload().ok() || descriptor(original) != descriptor(passed)
}

/// Adds the transfers for a message whose destinations are known: its own, and then those of any emitted messages.
async fn add_resolved(
    core: &CoreHandle,
    fetched: &SourceMessage,
    deliveries: Vec<Delivery>,
    transfers: &mut Vec<Transfer>,
) -> Result<(), Interruption> {
    for (part, delivery) in (0..).zip(deliveries) {
        let mut transfer = to_transfer(core, fetched, delivery).await?;
        transfer.key.part = part;
        // Each is refused on its own, so its dead letter has its own content.
        if let Delivery::DevicePut { device, body, .. } = &transfer.delivery {
            let (msg_desc, data) = to_mq_even_if_expired(&body.message, clock::now().wall_ms);
            let header = Mqxqh {
                remote_q_name: body.queue,
                remote_q_mgr_name: body.q_mgr,
                msg_desc,
                ..Mqxqh::default()
            };
            transfer.original = super::wrap(fetched.message.origin().clone(), header, &[&data]);
            *transfer.original.trail_mut() =
                trail_of(&body.message, None).put_by(device.as_str(), Stage::CheckedPut);
            transfer.file = None;
        }
        transfers.push(transfer);
    }
    Ok(())
}

/// Replaces the parts of a split message, which begin at `first`, with a refusal of the whole if they can never be
/// stored together. `limits` keeps the gateway's limits for the next message.
async fn refuse_if_never_fits(
    core: &CoreHandle,
    limits: &mut Option<TotalLimits>,
    transfers: &mut Vec<Transfer>,
    first: usize,
) -> Result<(), Interruption> {
    let limits = match *limits {
        Some(limits) => limits,
        None => *limits.insert(core.query(Core::total_limits).await?),
    };
    if let Err(error) = limits.check(needed_capacity(&transfers[first..])) {
        let detail = format!("with the messages that exits emitted for it, {error}");
        transfers.truncate(first + 1);
        transfers[first].original.trail_mut().has_emitted = false;
        transfers[first].explanation = Some(detail.clone());
        transfers[first].delivery = Delivery::Undeliverable { reason: error.reason(), detail };
    }
    Ok(())
}

/// Returns the transfer for a delivery, after writing a long payload to a file unless it already has one.
async fn to_transfer(
    core: &CoreHandle,
    fetched: &SourceMessage,
    mut delivery: Delivery,
) -> Result<Transfer, Interruption> {
    let SourceMessage { key, message: original, file, shared_body, .. } = fetched.clone();
    let message = match &mut delivery {
        Delivery::Device { message, .. } | Delivery::Queue { message } | Delivery::Outbox { message, .. } => {
            Some(&mut **message)
        }
        Delivery::Emitted(put) => Some(&mut put.message),
        Delivery::Segment(segment) => Some(&mut segment.message),
        Delivery::DevicePut { body, .. } => Some(&mut body.message),
        _ => None,
    };
    if let Some(message) = message {
        let retry = |error| Interruption::Retry {
            detail: format!("large message: {error}"),
            after: super::RETRY_AFTER,
        };
        message.file =
            match file.as_ref().filter(|file| has_same_tail(&message.payload, original.bytes(), file)) {
                Some(file) => Some(file.clone()),
                None => write_body_file(core, &message.payload).await.map_err(retry)?,
            };
    }
    let reporter = match &delivery {
        Delivery::Device { device, .. } => crate::core::reporter(device),
        _ => None,
    };
    Ok(Transfer {
        key,
        original,
        file,
        shared_body,
        delivery,
        reporter,
        explanation: None,
        before_exits: None,
        state: None,
        segments: None,
    })
}
