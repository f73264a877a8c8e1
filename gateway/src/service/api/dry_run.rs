//! The `route` command: a dry run of a message through name resolution in the embedded queue manager, the
//! current exits, and the device lookup.

use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine};
use mq_wire::{Ccsid, FormatName, Mqmd, Mqxqh, QMgrName, QName};
use mqe::{DeviceMessage, DeviceName};
use mqe_exits::{Chain, ChainOutcome, Direction, ExitMessage, Origin};
use qmgr::RouteOutcome;

use super::exit_calls::{Detail, EMITTED_SHOWN_MAX, describe_call};
use crate::clock;
use crate::core::describe_gateway_queue_route;
use crate::core::{Core, CoreHandle, Delivery, copy_for_exits, set_trail};
use crate::device::{AddressingRules, wrap_message};
use crate::schema::{MessageDirection, Problem, RouteReport, RouteRequest};
use crate::settings::{Config, LOCAL_SOURCE, SourceQueues};
use crate::source::{AddressSettings, resolve_delivery};

/// The context that is needed to explain a route.
#[derive(Debug)]
pub(in crate::service) struct RouteContext {
    core: CoreHandle,
    chain: Arc<Chain>,
    names: Arc<[QMgrName]>,
    /// The name of the embedded queue manager.
    q_mgr: QMgrName,
    pub(super) source_queues: SourceQueues,
    sources: Vec<String>,
    device_rules: AddressingRules,
    /// The links to the members, at a running hub.
    hub: Option<Arc<crate::sharding::Shard>>,
}

impl RouteContext {
    pub(in crate::service) fn new(config: &Config, core: CoreHandle, chain: Arc<Chain>) -> Self {
        Self {
            core,
            chain,
            names: config.gateway_names(),
            q_mgr: config.queue_manager.name,
            source_queues: config.source_queues(),
            sources: config.source_names(),
            device_rules: AddressingRules::from_config(config),
            hub: None,
        }
    }

    pub(in crate::service) fn with_shard(self, shard: Option<Arc<crate::sharding::Shard>>) -> Self {
        Self { hub: shard.filter(|shard| shard.is_hub()), ..self }
    }

    /// Returns the origin of a message from a source, or by default from the first one.
    pub(super) fn origin(
        &self,
        source: Option<&str>,
        new: fn(&str, Direction) -> Origin,
    ) -> Result<Origin, Problem> {
        match source.or(self.sources.first().map(String::as_str)).filter(|name| *name != LOCAL_SOURCE) {
            None => Ok(new(&self.source_queues.main.to_string(), Direction::FromMq).local()),
            Some(name) if self.sources.iter().any(|known| known == name) => Ok(new(name, Direction::FromMq)),
            Some(name) => {
                let sources = self.sources.join(", ");
                Err(Problem::refused(format!("there is no source {name:?}; the sources are {sources}"))
                    .with_field("from"))
            }
        }
    }

    /// Describes each routing step, and the message's final destination.
    pub(in crate::service) async fn explain(
        &self,
        request: &RouteRequest,
        detail: Detail,
    ) -> Result<RouteReport, Problem> {
        let RouteRequest { queue, q_mgr, .. } = request;
        let queue = QName::new(queue).map_err(|error| {
            let advice = crate::schema::mq_spelling_advice(queue);
            Problem::refused(advice.unwrap_or_else(|| format!("invalid queue name {queue:?}: {error}")))
                .with_field("queue")
        })?;
        let q_mgr = match q_mgr.trim() {
            "" => QMgrName::BLANK,
            name => QMgrName::new(name).map_err(|error| {
                Problem::refused(format!("invalid queue manager name {name:?}: {error}")).with_field("q_mgr")
            })?,
        };
        let (mut content, now_ms) = (test_message(request, queue)?, clock::now().wall_ms);
        if request.direction == MessageDirection::FromDevice {
            let device = super::messages::device_name(request.from.as_deref().unwrap_or("DEV00001"))
                .map_err(|problem| problem.with_field("from"))?;
            let origin = Origin::dry_run(device.as_str(), Direction::FromDevice);
            let (body, message) = wrap_message(origin, &device, content, q_mgr, self.device_rules, now_ms);
            let step = format!("Device {device} puts the message to {queue} at {}.", body.q_mgr);
            return self.run(message, q_mgr.is_blank(), vec![step], detail).await;
        }
        let origin = self.origin(request.from.as_deref(), Origin::dry_run)?;
        let found = self.core.query(move |core| core.stores.queue_manager.explain_route(queue, q_mgr));
        let found = found.await?;
        let mut steps = found.steps;
        let (queue, q_mgr) = match found.outcome {
            RouteOutcome::Remote { queue, q_mgr, transmission_queue }
                if self.source_queues.contains(transmission_queue) =>
            {
                steps.push(format!(
                    "The gateway drains {transmission_queue}: the message is for {queue} at {q_mgr}."
                ));
                (queue, q_mgr)
            }
            // Treat it as a message that a remote queue manager has put on its own transmission queue for the
            // gateway.
            RouteOutcome::Refused(_) if self.names.contains(&q_mgr) => (queue, q_mgr),
            outcome => return Ok(RouteReport { steps, ends: outcome.to_string() }),
        };
        // Use the current put time, because exits may inspect it.
        (content.descriptor.put_date, content.descriptor.put_time) = qmgr::put_date_time(now_ms);
        let (msg_desc, payload) = content.to_mq_with_descriptor(content.descriptor.clone());
        let header = Mqxqh { remote_q_name: queue, remote_q_mgr_name: q_mgr, msg_desc, ..Mqxqh::default() };
        self.run(ExitMessage::wrap(origin, &header, &payload), false, steps, detail).await
    }

    /// Runs a message through temporary instances of the exits, so that the running ones are not affected.
    async fn run(
        &self,
        message: ExitMessage,
        has_blank_q_mgr: bool,
        steps: Vec<String>,
        detail: Detail,
    ) -> Result<RouteReport, Problem> {
        let chain = self.chain.start_temporary().await.map_err(Problem::refused)?;
        let mut run = DryRun { context: self, chain, detail, steps, has_blank_q_mgr };
        let ends = run.route(&message).await;
        let started = run.chain.check_started();
        run.chain.term().await;
        started.map_err(Problem::refused)?;
        Ok(RouteReport { steps: run.steps, ends: ends? })
    }
}

/// Returns the data and properties of a request as a message.
pub(super) fn test_message(request: &RouteRequest, queue: QName) -> Result<DeviceMessage, Problem> {
    let data = BASE64_STANDARD
        .decode(&request.data_base64)
        .map_err(|error| Problem::invalid("data_base64", format!("invalid data_base64: {error}")))?;
    let is_text = request.ccsid.is_some() || str::from_utf8(&data).is_ok();
    let format = if is_text { FormatName::STRING } else { FormatName::NONE };
    let ccsid = request.ccsid.map_or(Ccsid::UTF_8, |ccsid| Ccsid(ccsid.into()));
    let mut message = DeviceMessage::new(queue, data.into());
    message.descriptor = Mqmd { format, ccsid, ..message.descriptor };
    for property in &request.properties {
        let invalid =
            |why: String| Problem::invalid("properties", format!("invalid property {property:?}: {why}"));
        let (name, value) =
            property.split_once('=').ok_or_else(|| invalid("expected NAME=VALUE".to_owned()))?;
        if request.direction == MessageDirection::FromMq {
            mq_wire::check_property_name(name).map_err(|error| invalid(error.to_string()))?;
        }
        let value = mqe::fields::Value::Unicode(value.to_owned());
        message.properties.set(name, value).map_err(|error| invalid(error.to_string()))?;
    }
    Ok(message)
}

/// The part of a route that starts at the exits.
struct DryRun<'a> {
    context: &'a RouteContext,
    chain: Chain,
    detail: Detail,
    steps: Vec<String>,
    /// Whether it is a device's put that names no queue manager. The exits see the name of the embedded one.
    has_blank_q_mgr: bool,
}

impl DryRun<'_> {
    /// Returns the message's final destinations or outcome.
    async fn route(&mut self, original: &ExitMessage) -> Result<String, Problem> {
        let (refused, held) = match original.origin().direction() {
            Direction::FromMq => (
                "undelivered: handled by the undelivered rule",
                "the message stays on the transmission queue",
            ),
            Direction::FromDevice => ("the put is refused", "the message stays on the device"),
        };
        let messages = match self.run_exits(original.clone()).await {
            Some(ChainOutcome::Passed { message, emitted }) => Vec::from_iter(
                message.map(|it| (it, false)).into_iter().chain(emitted.into_iter().map(|it| (it, true))),
            ),
            Some(ChainOutcome::Refused { reason, why }) => {
                self.steps.push(format!("The exits refuse the message: {why} ({reason})."));
                return Ok(refused.to_owned());
            }
            Some(ChainOutcome::Held { retry_after: Some(_), why, .. }) => {
                self.steps.push(format!("The message waits: {why}."));
                return Ok(format!("{held}, and is tried again"));
            }
            Some(ChainOutcome::Held { why, .. }) => {
                self.steps.push(format!("The exits stop: {why}."));
                return Ok(held.to_owned());
            }
            _ => return Err(Problem::unavailable("the exits returned no outcome")),
        };
        let (mut ends, count) = (Vec::new(), messages.len());
        for (message, is_emitted) in messages.into_iter().take(EMITTED_SHOWN_MAX) {
            if let (1, Ok((queue, q_mgr))) = (count, message.destination()) {
                self.steps.push(format!("After the exits, the message is for {queue} at {q_mgr}."));
            }
            ends.push(match original.origin().direction() {
                Direction::FromMq => self.destination(message, is_emitted, original).await?,
                Direction::FromDevice => self.put_destination(&message).await?,
            });
        }
        if count > ends.len() {
            ends.push(format!("and {} more", count - ends.len()));
        }
        Ok(if count == 0 { "discarded by an exit".to_owned() } else { ends.join("; ") })
    }

    /// Runs the exits, and adds a step for each change and for each exit that was skipped.
    async fn run_exits(&mut self, message: ExitMessage) -> Option<ChainOutcome> {
        let mut tap = self.chain.tap(None, EMITTED_SHOWN_MAX, |_| true);
        let is_first_run = self.chain.status().exits.iter().all(|exit| exit.calls == 0);
        let outcome = self.chain.process(vec![message]).await.pop();
        let samples = Vec::from_iter(std::iter::from_fn(|| tap.try_next()));
        let lists_skipped =
            is_first_run && matches!(outcome, Some(ChainOutcome::Passed { message: Some(_), .. }));
        for name in self.chain.status().exits.into_iter().map(|exit| exit.name) {
            let calls = Vec::from_iter(samples.iter().filter(|sample| sample.exit == name));
            if calls.is_empty() && lists_skipped {
                self.steps.push(format!("Exit {name}: does not select this message"));
            }
            for call in calls.iter().map(|sample| describe_call(sample, self.detail)) {
                let part = if calls.len() > 1 {
                    format!(", for {} at {}", call.before.queue, call.before.device)
                } else {
                    String::new()
                };
                self.steps.extend(call.lines().iter().map(|line| format!("Exit {name}{part}: {line}")));
            }
        }
        outcome
    }

    async fn destination(
        &mut self,
        mut passed: ExitMessage,
        is_emitted: bool,
        original: &ExitMessage,
    ) -> Result<String, Problem> {
        let RouteContext { core, q_mgr, names, .. } = self.context;
        let addressing = AddressSettings { q_mgr: *q_mgr, names: Arc::clone(names), refuses_segments: false };
        let queue_managers = if is_emitted {
            core.query(|core| core.placement.queue_manager_names(&core.stores)).await?
        } else {
            Vec::new()
        };
        crate::source::address_to_origin(&mut passed, *q_mgr);
        let delivery = resolve_delivery(passed.clone(), &addressing, original, 0);
        let delivery = crate::source::resolve_emitted(delivery, &passed, &queue_managers);
        if let Delivery::Device { device, message } = &delivery {
            let device = *device;
            let message = message.clone();
            let predict = move |core: &Core| {
                core.placement.predict_resend(device, &message, &core.stores, clock::now().wall_ms)
            };
            if let Err(error) = core.query(predict).await? {
                return Ok(format!("undelivered: {error} ({})", error.reason()));
            }
        }
        Ok(match delivery {
            Delivery::Device { device, message } if device.is_class() => {
                let (route, is_delivered) =
                    super::groups::describe_route((core, self.context.hub.as_ref()), device).await?;
                self.steps.extend(route);
                let mut first_copy = None;
                if self.chain.receives_copies()
                    && let Some(member) = first_member(core, device).await?
                {
                    self.steps
                        .push(format!("The exits are called for each copy, for example that for {member}."));
                    let outcome = self.run_exits(copy_for_exits(original.origin(), &message, &member)).await;
                    first_copy = outcome.and_then(|outcome| describe_undelivered_copy(&member, &outcome));
                }
                match first_copy {
                    _ if !is_delivered => "undelivered: no device would get a copy".to_owned(),
                    Some(outcome) => format!("{outcome}; the exits decide for each member of {device}"),
                    None => format!("queue {} at each member of {device}", message.queue),
                }
            }
            Delivery::Device { device, message } => {
                let route = core
                    .query(move |core| core.placement.describe_device_route(&device, &core.stores))
                    .await?;
                self.steps.push(format!("{route}."));
                format!("queue {} at device {device}", message.queue)
            }
            Delivery::Queue { message } => {
                let queue = message.queue;
                core.query(move |core| describe_gateway_queue_route(&queue, &core.stores)).await?
            }
            Delivery::Undeliverable { reason, detail } => format!("undelivered: {detail} ({reason})"),
            Delivery::Emitted(put) => format!("a put to {} at {}", put.message.queue, put.q_mgr),
            other => format!("{other:?}"),
        })
    }

    async fn put_destination(&self, passed: &ExitMessage) -> Result<String, Problem> {
        let (queue, q_mgr) = passed.destination().map_err(Problem::refused)?;
        let device = super::messages::device_name(passed.origin().source())?;
        let may_emit = passed.may_emit();
        let check = move |core: &Core| match core.placement.is_authorised_by_section(
            may_emit.as_deref(),
            &queue,
            q_mgr,
            &core.stores,
        ) {
            true => Ok(()),
            false => core.placement.may_put(&device, &queue, q_mgr, &core.stores),
        };
        if let Err(forbidden) = self.context.core.query(check).await? {
            return Ok(format!("the put is refused: {forbidden}"));
        }

        let is_default = self.has_blank_q_mgr && q_mgr == self.context.q_mgr;
        let target = if is_default { QMgrName::BLANK } else { q_mgr };
        let mut message = DeviceMessage::new(queue, bytes::Bytes::new());
        set_trail(&mut message, passed.trail());
        let predict = move |core: &Core| {
            core.placement.predict_resent_put(target, &message, &core.stores, clock::now().wall_ms)
        };
        Ok(match self.context.core.query(predict).await? {
            Ok(Some(source)) if is_default => {
                format!("a put to {queue} at the queue manager of source {source}")
            }
            Ok(_) => format!("a put to {queue} at {q_mgr}"),
            Err(error) => format!("the put is refused: {error} ({})", error.reason()),
        })
    }
}

/// Describes what becomes of a member's copy, unless the exits pass it.
fn describe_undelivered_copy(member: &DeviceName, outcome: &ChainOutcome) -> Option<String> {
    let end = match outcome {
        ChainOutcome::Passed { message: None, .. } => "is discarded by an exit".to_owned(),
        ChainOutcome::Refused { reason, .. } => format!("becomes a dead letter with {reason}"),
        ChainOutcome::Held { .. } => "waits, and holds up the later copies".to_owned(),
        _ => return None,
    };
    Some(format!("the copy for {member} {end}"))
}

async fn first_member(core: &CoreHandle, group: DeviceName) -> Result<Option<DeviceName>, Problem> {
    let mut after = None;
    loop {
        let page = core.query(move |core| core.next_member(&group, after)).await?.unwrap_or_default();
        if !page.members.is_empty() || page.next.is_none() {
            return Ok(page.members.first().map(|(name, _)| *name));
        }
        after = page.next;
    }
}
