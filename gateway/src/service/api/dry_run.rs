//! The `route` command: a dry run of a message through name resolution in the embedded queue manager, the
//! current exits, and the device lookup.

use std::sync::Arc;

use mq_wire::{Mqmd, Mqxqh, QMgrName, QName};
use mqe_exits::{Chain, Direction, ExitMessage, Origin, Verdict};
use mqsc::{Name, Pattern};
use qmgr::RouteOutcome;

use crate::clock;
use crate::core::{CoreHandle, Delivery};
use crate::schema::{Problem, RouteReport};
use crate::settings::Config;
use crate::source::{AddressSettings, resolve_delivery};

/// The context that is needed to explain a route.
#[derive(Debug)]
pub(in crate::service) struct RouteContext {
    core: CoreHandle,
    chain: Arc<Chain>,
    names: Arc<[QMgrName]>,
    /// The name of the embedded queue manager.
    q_mgr: QMgrName,
    /// The gateway's transmission queue in the embedded queue manager.
    queue: QName,
    /// The patterns of additional transmission queues that the gateway drains.
    extra_queues: Arc<[Pattern]>,
}

impl RouteContext {
    pub(in crate::service) fn new(config: &Config, core: CoreHandle, chain: Arc<Chain>) -> Self {
        Self {
            core,
            chain,
            names: config.gateway_names(),
            q_mgr: config.queue_manager.name,
            queue: config.transmission_queue(),
            extra_queues: config.extra_queue_patterns(),
        }
    }

    /// Returns whether the gateway drains this transmission queue of the embedded queue manager.
    fn is_source_queue(&self, queue: QName) -> bool {
        queue == self.queue || self.extra_queues.iter().any(|pattern| pattern.matches(Name::from(queue)))
    }

    /// Describes each routing step, and the message's final destination.
    pub(in crate::service) async fn explain(&self, queue: &str, q_mgr: &str) -> Result<RouteReport, Problem> {
        let queue = QName::new(queue)
            .map_err(|error| Problem::refused(format!("invalid queue name {queue:?}: {error}")))?;
        let q_mgr = match q_mgr.trim() {
            "" => QMgrName::BLANK,
            name => QMgrName::new(name)
                .map_err(|error| Problem::refused(format!("invalid queue manager name {name:?}: {error}")))?,
        };
        let found = self.core.query(move |core| core.queue_manager.explain_route(queue, q_mgr));
        let found = found.await?;
        let mut steps = found.steps;
        let (queue, q_mgr) = match found.outcome {
            RouteOutcome::Remote { queue, q_mgr, transmission_queue }
                if self.is_source_queue(transmission_queue) =>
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
        let (put_date, put_time) = qmgr::put_date_time(clock::now().wall_ms);
        let header = Mqxqh {
            remote_q_name: queue,
            remote_q_mgr_name: q_mgr,
            msg_desc: Mqmd { put_date, put_time, ..Mqmd::default() },
            ..Mqxqh::default()
        };
        let message = ExitMessage::wrap(Origin::dry_run("route", Direction::FromMq), &header, b"");
        let passed = match self.chain.dry_run(message.clone()).await.map_err(Problem::refused)? {
            Verdict::Pass(passed) => passed,
            Verdict::Undelivered { reason, why: detail, .. } => {
                steps.push(format!("The exits refuse the message: {detail} ({reason})."));
                let destination = "undelivered: handled by the undelivered rule".to_owned();
                return Ok(RouteReport { steps, ends: destination });
            }
            Verdict::CloseChannel { why: detail } | Verdict::Stopped { why: detail } => {
                steps.push(format!("The exits stop: {detail}."));
                let destination = "the message stays on the transmission queue".to_owned();
                return Ok(RouteReport { steps, ends: destination });
            }
        };
        if let Ok(after) = passed.xqh() {
            let (queue, q_mgr) = (after.remote_q_name, after.remote_q_mgr_name);
            steps.push(format!("After the exits, the message is for {queue} at {q_mgr}."));
        }
        let addressing =
            AddressSettings { q_mgr: self.q_mgr, names: Arc::clone(&self.names), refuses_segments: false };
        let destination = match resolve_delivery(passed, &addressing, &message, 0) {
            Delivery::Device { device, message } if device.is_class() => {
                let (route, is_delivered) = super::groups::describe_route(&self.core, device).await?;
                steps.extend(route);
                match is_delivered {
                    true => format!("queue {} at each member of {device}", message.queue),
                    false => "undelivered: no device would get a copy".to_owned(),
                }
            }
            Delivery::Device { device, message } => {
                let route = self.core.query(move |core| core.describe_device_route(&device)).await?;
                steps.push(format!("{route}."));
                format!("queue {} at device {device}", message.queue)
            }
            Delivery::Queue { message } => {
                let queue = message.queue;
                self.core.query(move |core| core.describe_gateway_queue_route(&queue)).await?
            }
            Delivery::Undeliverable { reason, detail } => format!("undelivered: {detail} ({reason})"),
            other => format!("{other:?}"),
        };
        Ok(RouteReport { steps, ends: destination })
    }
}
