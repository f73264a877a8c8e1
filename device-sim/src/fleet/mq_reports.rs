//! Finds out what became of messages that did not reach their devices. MQ reports name those that were
//! dead-lettered or expired, and a probe tells whether the others are lost or still waiting.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::{Buf, BufMut};
use mq_wire::{Feedback, Mqmd, Mqpmo, MsgId, Persistence, PutOptions, QMgrName};
use mqe::DeviceName;
use tokio::time;

use super::content::Content;
use super::ledger::{Observation, Outcome};
use super::payload::{Label, MessageDirection, Stream};
use super::putter::address;
use super::shared::Shared;
use super::units::connect_once;

/// The queue number in the label of a probe. No flow has it.
pub(super) const PROBE_QUEUE: u32 = 0;
/// The time that probes get to arrive. They expire after it, so that they do not become leftovers.
const PROBE_TIME: Duration = Duration::from_secs(5);

/// Returns a MsgId from which [`interpret`] recovers the message's id.
pub(super) fn message_id(Label { run, stream, sequence, .. }: Label) -> MsgId {
    let mut id = *b"SIM ....................";
    let mut fields = &mut id[4..];
    fields.put_u64(run);
    [stream.device, stream.queue, sequence].into_iter().for_each(|field| fields.put_u32(field));
    MsgId(id)
}

/// Translates an exception or expiration report.
pub(super) fn interpret(shared: &Shared, report: &Mqmd, queue_manager: QMgrName) -> Vec<Observation> {
    let (plan, mut fields) = (&shared.plan, &report.msg_id.0[4..]);
    let (run, device, queue, sequence) =
        (fields.get_u64(), fields.get_u32(), fields.get_u32(), fields.get_u32());
    let Some(flow) = plan.down_flow(queue).filter(|_| run == shared.run || run == shared.group_run) else {
        return Vec::new();
    };
    // A report about a group's message names one member, or the queue manager if no copies were made.
    let devices = match device {
        0 if report.reply_to_q_mgr == queue_manager => flow.members(plan.shard).collect(),
        0 => {
            let member = DeviceName::new(&report.reply_to_q_mgr.to_string()).ok();
            Vec::from_iter(
                member.and_then(|name| plan.device_number(name)).filter(|it| flow.count_for(*it) > 0),
            )
        }
        _ => vec![device],
    };
    let has_expired = report.feedback == Feedback::EXPIRATION;
    let outcome = if has_expired { Outcome::Expired } else { Outcome::DeadLettered(report.feedback.0) };
    let mut observations = Vec::new();
    for id in devices.into_iter().map(|device| (flow.stream(device), sequence)) {
        observations.push(Observation::Ended(id, outcome));
        observations.extend((has_expired && flow.delivery.replaces).then_some(Observation::Replacing(id)));
    }
    observations
}

/// Puts one more message, at the lowest priority, to each device that misses some. If it arrives, the missing ones
/// are not waiting anywhere on the way.
pub(super) async fn probe(shared: &Shared) {
    if shared.run_state().ledger.put(MessageDirection::Down) == 0 {
        return;
    }
    let mut has_answered = false;
    let _ = time::timeout(PROBE_TIME, async {
        let mut connection = connect_once(shared).await?;
        has_answered = true;
        let mut probed = Vec::new();
        for device in shared.plan.devices() {
            let missing = shared.run_state().ledger.awaited_for(MessageDirection::Down, device).next();
            let Some((stream, _)) = missing else { continue };
            let flow = shared.plan.down_flow(stream.queue)?;
            let label = Label {
                run: shared.run,
                stream: Stream { queue: PROBE_QUEUE, ..stream },
                sequence: 1,
                made_us: 0,
            };
            let mut md = Mqmd { priority: 0, expiry: PROBE_TIME.as_secs() as i32 * 10, ..Mqmd::default() };
            // A long probe would not arrive in time.
            let content = if flow.content.is_long() { &Content::generated(0) } else { &flow.content };
            let data = content.build(label, shared.plan.payloads_may_change, false, &mut md);
            md.persistence = Persistence::NOT_PERSISTENT;
            let pmo =
                Mqpmo { options: PutOptions::NO_SYNCPOINT | PutOptions::NEW_MSG_ID, ..Mqpmo::default() };
            connection.put1(address(shared, flow, None, device), md, pmo, data).await.ok()?;
            probed.push(shared.device(device));
        }
        while !probed.iter().all(|device| device.has_probe.load(Ordering::Relaxed)) {
            time::sleep(Duration::from_millis(20)).await;
        }
        Some(())
    })
    .await;
    if !has_answered {
        shared.record_error("the queue manager does not answer");
    }
}
