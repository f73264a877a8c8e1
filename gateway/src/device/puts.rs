//! Runs a device's puts through the exit chain, adding the transmission header that exits expect.

use std::sync::Arc;

use bytes::Bytes;
use mq_wire::{Chars, DataDescription, Mqmd, Mqxqh, QMgrName, QName, Reason};
use mqe::area::{PutCheck, PutDigest, Repeat};
use mqe::frame::Put;
use mqe::result::is_result_queue;
use mqe::{ConnId, DeviceMessage, DeviceName, Incarnation, RequestId};
use mqe_exits::{ChainOutcome, Direction, ExitMessage, Origin, StableId, Stage, Trail, jms_safe_address};
use store::BODY_FILE_BYTES;
use twox_hash::XxHash64;

use super::DeviceServer;
use crate::clock;
use crate::core::{
    Command, CoreHandle, DeviceCommand, DevicePut, DevicePutBody, DevicePutOptions, ExitAttempt, ExitEffects,
    Lane, SessionCommand, StateUse, Stopped, has_same_tail, reply_token,
};
use crate::net::MemoryReservation;
use crate::settings::{Config, QueueAddress};

/// The names and naming rules needed to address a put for the exits.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AddressingRules {
    /// The gateway's name, to which replies to devices are addressed.
    pub(super) gateway: QMgrName,
    /// The embedded queue manager.
    pub(super) q_mgr: QMgrName,
    /// The separator between the queue and the device in a reply-to queue name.
    pub(super) separator: char,
    /// Whether reply-to queues avoid the names that JMS misreads.
    pub(super) jms_safe: bool,
}

impl AddressingRules {
    pub(crate) fn from_config(config: &Config) -> Self {
        Self {
            gateway: config.gateway.name,
            q_mgr: config.queue_manager.name,
            separator: config.gateway.separator.char(),
            jms_safe: config.gateway.jms_safe_reply_to,
        }
    }
}

/// A put to be submitted to the core.
#[derive(Debug, Clone)]
pub(super) struct Submission {
    pub(super) request: RequestId,
    pub(super) put: Put,
    pub(super) options: DevicePutOptions,
    /// The reason the put was refused before it reached the exits. It is submitted only to create a dead
    /// letter without a destination.
    pub(super) refusal: Option<Reason>,
    /// The reason a remote queue manager refused an earlier attempt. The put then becomes a dead letter that
    /// keeps its destination.
    pub(super) remote_refusal: Option<Reason>,
    /// Whether the payload was too long to be received, so that it cannot be compared with that of a repeat.
    pub(super) is_unreceived: bool,
    /// Counts a long payload against the memory budget for as long as the connection keeps it.
    #[expect(dead_code, reason = "it is released when it is dropped")]
    pub(super) reservation: Option<Arc<MemoryReservation>>,
}

impl Submission {
    pub(super) fn native(request: RequestId, put: Put) -> Self {
        Self {
            request,
            options: DevicePutOptions { fingerprint: fingerprint_of(&put), ..DevicePutOptions::default() },
            put,
            refusal: None,
            remote_refusal: None,
            is_unreceived: false,
            reservation: None,
        }
    }

    /// Returns the refusal of a put that exceeds its limit, given its last part.
    pub(super) fn unreceived(request: RequestId, last_part: Put) -> Self {
        let put = Put { payload: Bytes::new(), ..last_part };
        Self { refusal: Some(Reason::MSG_TOO_BIG_FOR_Q), is_unreceived: true, ..Self::native(request, put) }
    }
}

/// A put that has no outcome yet.
pub(super) struct NewPut {
    pub(super) device: DeviceName,
    pub(super) numbering: Numbering,
    pub(super) submission: Submission,
}

/// Identifies a put among those of its device.
#[derive(Clone, Copy)]
pub(super) enum Numbering {
    /// Its sequence number in this incarnation.
    Incarnation(Incarnation),
    /// It is the will of this session.
    Will(u64),
}

impl NewPut {
    /// Returns the id for the exits. It includes the content, because a device that is enrolled again reuses its numbers.
    fn stable_id(&self) -> StableId {
        let (incarnation, number) = match self.numbering {
            Numbering::Incarnation(incarnation) => {
                (&incarnation.0.to_be_bytes()[..], self.submission.put.sequence.0)
            }
            Numbering::Will(session) => (&[][..], session),
        };
        StableId::derive(&[
            self.device.trimmed(),
            incarnation,
            &number.to_be_bytes(),
            &self.submission.options.fingerprint.to_be_bytes(),
        ])
    }
}

/// Submits puts in order: asks the core which are new, runs those through the exits, and sends them to the
/// core.
pub(super) async fn submit(
    core: &CoreHandle,
    conn: ConnId,
    server: &DeviceServer,
    puts: Vec<Submission>,
) -> Result<(), Stopped> {
    submit_and_compare(core, conn, server, puts).await.map(drop)
}

/// Like [`submit`], and returns for each put whether it is a repeat.
pub(super) async fn submit_and_compare(
    core: &CoreHandle,
    conn: ConnId,
    server: &DeviceServer,
    puts: Vec<Submission>,
) -> Result<Vec<Option<Repeat>>, Stopped> {
    let identify = |Submission { request, put, is_unreceived, options, .. }: &Submission| {
        (*request, put.sequence, (!is_unreceived).then(|| PutDigest::new(options.fingerprint)))
    };
    let arrived = puts.iter().map(identify).collect();
    let (checks, incarnation) = core
        .call(Lane::Request, |responder| {
            Command::Device(DeviceCommand::PutsArrived { conn, puts: arrived, responder })
        })
        .await?;
    let new = puts.into_iter().zip(&checks).filter_map(|(put, (check, _))| match check {
        PutCheck::New(device) => {
            Some(NewPut { device: *device, numbering: Numbering::Incarnation(incarnation), submission: put })
        }
        PutCheck::Waits | PutCheck::Done => None,
    });
    apply(core, server, new.collect(), |_, puts| Command::Device(DeviceCommand::Puts { conn, puts })).await?;
    Ok(checks.into_iter().map(|(_, repeat)| repeat).collect())
}

/// Puts QoS 0 publications outside their connection's sequence.
pub(super) async fn divert(
    core: &CoreHandle,
    conn: ConnId,
    server: &DeviceServer,
    device: DeviceName,
    puts: Vec<Submission>,
) -> Result<(), Stopped> {
    let numbering = Numbering::Incarnation(core.query(move |core| core.put_incarnation(conn)).await?);
    let new = puts.into_iter().map(|submission| NewPut { device, numbering, submission }).collect();
    apply(core, server, new, |_, puts| Command::Session(SessionCommand::Diverted { conn, puts })).await
}

/// Runs puts through the exits, and sends them to the core. From one whose state was outdated on, it repeats that.
/// `command` gets the index of the first put.
pub(super) async fn apply(
    core: &CoreHandle,
    server: &DeviceServer,
    new: Vec<NewPut>,
    command: impl Fn(usize, Vec<DevicePut>) -> Command,
) -> Result<(), Stopped> {
    let mut attempt = ExitAttempt::default();
    let mut first = 0;
    while first < new.len() {
        let puts = prepare(core, server, &new[first..], &mut attempt).await;
        let uses =
            (first..).zip(&puts).filter_map(|(index, put)| Some((index, put.options.exits.state.clone()?)));
        let uses = Vec::from_iter(uses);
        core.send(Lane::Request, command(first, puts)).await?;
        if !uses.is_empty() {
            core.call(Lane::Request, |responder| Command::Session(SessionCommand::Barrier { responder }))
                .await?;
        }
        let Some(outdated) = uses.iter().position(|(_, used)| used.is_outdated()) else { break };
        first = uses[outdated].0;
        attempt = ExitAttempt::after_conflict(uses[outdated..].iter().map(|(_, used)| used));
    }
    Ok(())
}

/// Runs puts through the exits, and writes long payloads to files.
async fn prepare(
    core: &CoreHandle,
    server: &DeviceServer,
    submissions: &[NewPut],
    attempt: &mut ExitAttempt,
) -> Vec<DevicePut> {
    let (names, now_ms) = (server.names, clock::now().wall_ms);
    let (mut puts, mut messages) =
        (Vec::with_capacity(submissions.len()), Vec::with_capacity(submissions.len()));
    for new in submissions {
        let NewPut {
            device,
            submission: Submission { request, put, options, refusal, remote_refusal, .. },
            ..
        } = new;
        let body = match refusal.or(*remote_refusal) {
            Some(reason) => Err(reason),
            None => wrap_for_exits(device, put, names, now_ms).map(|(body, wrapped)| {
                // A result is for the gateway itself, so the exits do not see it.
                messages
                    .extend((!is_result_queue(&put.queue)).then(|| wrapped.with_stable_id(new.stable_id())));
                body
            }),
        };
        let options = options.clone();
        puts.push(DevicePut { request: *request, sequence: put.sequence, device: *device, body, options });
    }
    let mut outcomes = attempt.process(core.exit_state(), &server.chain, messages).await;
    let mut is_behind_held = attempt.waits_for_key();
    // Keep the submissions, which hold memory reservations, until the long payloads are written to files.
    for (put, NewPut { device, submission, .. }) in puts.iter_mut().zip(submissions) {
        if let Ok(body) = &mut put.body
            && !is_result_queue(&body.queue)
        {
            let effects = &mut put.options.exits;
            let (outcome, state) = outcomes.next().unzip();
            effects.state = state.flatten();
            let mut outcome = apply_outcome(body, effects, outcome, device, &submission.put, names);
            effects.is_behind_held = is_behind_held;
            is_behind_held |= outcome == Err(Reason::Q_MGR_QUIESCING);
            for body in (!effects.is_discarded).then_some(body).into_iter().chain(&mut effects.emitted) {
                if outcome.is_ok() {
                    outcome = write_long_payload(core, &mut body.message).await;
                }
            }
            outcome.unwrap_or_else(|reason| put.body = Err(reason));
        }
        if put.body.is_err() || put.options.exits.state.as_deref().is_some_and(StateUse::is_lost_by_refusal) {
            put.options.refused_body = original_body(device, submission, names, now_ms).ok().map(Box::new);
        }
        if let (Ok(DevicePutBody { message: passed, .. }), Some(original)) =
            (&put.body, &mut put.options.refused_body)
        {
            let original = &mut original.message;
            original.file =
                passed.file.clone().filter(|file| has_same_tail(&original.payload, &passed.payload, file));
        }
    }
    puts
}

/// Returns a digest of a put's destination and data. It is stored, so it must not change. It leaves out the descriptor,
/// because a repeat may have another expiry.
pub(crate) fn put_fingerprint(QueueAddress { queue, q_mgr }: QueueAddress, data: &[u8]) -> u32 {
    let seed = XxHash64::oneshot(XxHash64::oneshot(0, queue.trimmed()), q_mgr.trimmed());
    XxHash64::oneshot(seed, data) as u32
}

fn fingerprint_of(put: &Put) -> u32 {
    put_fingerprint(QueueAddress { queue: put.queue, q_mgr: put.queue_manager }, &put.payload)
}

/// Applies the exits' changes to the body of `put`, or returns the reason why they refused it.
fn apply_outcome(
    body: &mut DevicePutBody,
    effects: &mut ExitEffects,
    outcome: Option<ChainOutcome>,
    device: &DeviceName,
    put: &Put,
    names: AddressingRules,
) -> Result<(), Reason> {
    let sequence = put.sequence;
    let apply = |body: &mut DevicePutBody, passed| {
        unwrap_from_exits(body, passed)?;
        // Restore the blank name, because the core decides which queue manager it means.
        if put.queue_manager.is_blank() && [names.q_mgr, names.gateway].contains(&body.q_mgr) {
            body.q_mgr = QMgrName::BLANK;
        }
        Ok(())
    };
    match outcome {
        Some(ChainOutcome::Passed { message, emitted }) => {
            effects.is_discarded = message.is_none();
            for message in emitted {
                let emitted = DevicePutBody { may_emit: message.may_emit(), ..body.clone() };
                apply(effects.emitted.push_mut(emitted), message)?;
            }
            message.map_or(Ok(()), |passed| apply(body, passed))
        }
        Some(ChainOutcome::Refused { reason, why }) => {
            tracing::info!(%device, %sequence, %reason, why, "put refused by an exit");
            effects.explanation = Some(why);
            Err(reason)
        }
        // The put gets no final outcome, so the device repeats it before any later put.
        Some(ChainOutcome::Held { retry_after, why, .. }) => {
            if retry_after.is_none() {
                tracing::warn!(%device, %sequence, why, "puts are blocked because the exits have stopped");
            }
            (effects.retry_after, effects.explanation) = (retry_after.unwrap_or_default(), Some(why));
            Err(Reason::Q_MGR_QUIESCING)
        }
        _ => Err(Reason::UNEXPECTED_ERROR),
    }
}

/// Returns a put's body without the exits' changes, for its dead letter.
fn original_body(
    device: &DeviceName,
    submission: &Submission,
    names: AddressingRules,
    now_ms: u64,
) -> Result<DevicePutBody, Reason> {
    let (mut body, wrapped) = wrap_for_exits(device, &submission.put, names, now_ms)?;
    unwrap_from_exits(&mut body, wrapped)?;
    // Only the core knows which queue manager a blank name means.
    if submission.put.queue_manager.is_blank() && body.q_mgr == names.q_mgr {
        body.q_mgr = QMgrName::BLANK;
    }
    if submission.refusal.is_some() {
        body.queue = QName::BLANK;
    }
    Ok(body)
}

/// Writes a long payload to a file. If the write fails, the device retries the put.
async fn write_long_payload(core: &CoreHandle, message: &mut DeviceMessage) -> Result<(), Reason> {
    message.file = crate::core::write_body_file(core, &message.payload).await.map_err(|error| {
        tracing::warn!(%error, "cannot accept a large put now");
        Reason::STORAGE_MEDIUM_FULL
    })?;
    Ok(())
}

/// A reply token and the queue that it represents.
type ReplyToken = (QName, QName);

/// Decodes a put's message, and wraps it in a transmission header for the exits. The body is complete only
/// after [`unwrap_from_exits`].
fn wrap_for_exits(
    device: &DeviceName,
    put: &Put,
    names: AddressingRules,
    now_ms: u64,
) -> Result<(DevicePutBody, ExitMessage), Reason> {
    // Copy a short payload, because the store caches it, and a slice would keep the connection's whole read
    // buffer in that cache.
    let is_short = put.payload.len() <= BODY_FILE_BYTES;
    let payload = if is_short { Bytes::copy_from_slice(&put.payload) } else { put.payload.clone() };
    let mut message = DeviceMessage::from_envelope(&put.envelope, payload).map_err(|error| {
        tracing::info!(%device, %error, "malformed put");
        Reason::MD_ERROR
    })?;
    message.queue = put.queue;
    let origin = Origin::new(device.as_str(), Direction::FromDevice);
    Ok(wrap_message(origin, device, message, put.queue_manager, names, now_ms))
}

/// Wraps a message that `device` puts to the queue manager `q_mgr`.
pub(crate) fn wrap_message(
    origin: Origin,
    device: &DeviceName,
    mut message: DeviceMessage,
    q_mgr: QMgrName,
    names: AddressingRules,
    now_ms: u64,
) -> (DevicePutBody, ExitMessage) {
    // The sender is always the authenticated name, not what the device claims. The device also cannot set the
    // address in a dead letter, to which an administrator may re-drive it.
    message.descriptor.user_identifier = Chars::truncated(device.as_str());
    message.origin_qmgr = device.queue_manager();
    message.set_annotation(None);
    (message.via_queue, message.via_qmgr) = (QName::BLANK, QMgrName::BLANK);
    let token = rewrite_reply_to(device, &mut message.descriptor, names);
    let q_mgr = match q_mgr.is_blank() {
        // At the gateway, a name with the separator is another device's queue.
        true if message.queue.trimmed().iter().any(|byte| char::from(*byte) == names.separator) => {
            names.gateway
        }
        true => names.q_mgr,
        false => q_mgr,
    };
    let header = Mqxqh {
        remote_q_name: message.queue,
        remote_q_mgr_name: q_mgr,
        msg_desc: message.to_mq(now_ms).unwrap_or_else(|| message.descriptor.clone()),
        ..Mqxqh::default()
    };
    // Store the expiry, to detect later whether an exit changed it.
    message.descriptor.expiry = header.msg_desc.expiry;
    let wrapped = ExitMessage::wrap_shared(origin, &header, message.payload.clone())
        .with_separate_properties(message.flat_properties());
    (DevicePutBody { queue: message.queue, q_mgr, token, may_emit: None, message }, wrapped)
}

/// Applies the exits' changes to a put. The header has no group or segment fields, so these are unchanged.
pub(crate) fn unwrap_from_exits(body: &mut DevicePutBody, passed: ExitMessage) -> Result<(), Reason> {
    // Do not use `split_xqh`, because an MQMDE in a device's payload belongs to the payload.
    let xqh = passed.xqh().map_err(|_| Reason::XQH_ERROR)?;
    let message = &mut body.message;
    let before = &message.descriptor;
    let has_new_format = DataDescription::from_md(before) != DataDescription::from_md(&xqh.msg_desc);
    let expiries = [xqh.msg_desc.expiry, passed.descriptor().expiry];
    if let Some(tenths) = expiries.into_iter().find(|expiry| *expiry != before.expiry) {
        message.expiry_ms = u64::try_from(tenths).ok().map(|tenths| clock::now().wall_ms + tenths * 100);
    }
    message.descriptor = Mqmd {
        version: 2,
        expiry: -1,
        group_id: before.group_id,
        msg_seq_number: before.msg_seq_number,
        offset: before.offset,
        msg_flags: before.msg_flags,
        original_length: before.original_length,
        ..xqh.msg_desc
    };
    match passed.changed_properties() {
        Some(properties) => message.set_flat_properties(properties)?,
        // Headers that the device has sent describe the data too.
        None if has_new_format => message.set_flat_properties(&message.flat_properties())?,
        None => {}
    }
    if let Some(passed) = passed.trail() {
        let mut trail = Trail::default();
        trail.changed_by.clone_from(&passed.changed_by);
        trail.is_kept = passed.is_kept;
        if !passed.claims.is_empty() {
            trail.claims.clone_from(&passed.claims);
            trail = trail.put_by(&message.origin_qmgr.to_string(), Stage::CheckedPut);
        }
        crate::core::set_trail(message, Some(&trail));
    }
    (message.queue, message.payload) = (xqh.remote_q_name, passed.into_payload());
    (body.queue, body.q_mgr) = (xqh.remote_q_name, xqh.remote_q_mgr_name);
    Ok(())
}

/// Rewrites a device's own reply-to queue to `QUEUE%DEVICE` at the gateway, so that replies need no
/// definition for each device. If that name cannot be used, substitutes a reply token, and returns the token
/// with its queue.
fn rewrite_reply_to(device: &DeviceName, md: &mut Mqmd, names: AddressingRules) -> Option<ReplyToken> {
    let own = md.reply_to_q_mgr.is_blank() || md.reply_to_q_mgr == device.queue_manager();
    if md.reply_to_q.is_blank() || !own {
        return None;
    }
    md.reply_to_q_mgr = names.gateway;
    let queue = md.reply_to_q;
    let address = match names.jms_safe {
        true => jms_safe_address(&queue.to_string(), names.separator, device.as_str()),
        false => Some(format!("{queue}{}{device}", names.separator)),
    };
    let Some(address) = address.filter(|address| address.len() <= 48) else {
        md.reply_to_q = reply_token(device, &queue);
        return Some((md.reply_to_q, queue));
    };
    md.reply_to_q = QName(Chars::truncated(&address));
    None
}

#[cfg(test)]
mod tests {
    use mqe::Sequence;

    use super::*;

    fn names() -> AddressingRules {
        let name = |text| QMgrName::new(text).unwrap();
        AddressingRules { gateway: name("GATE1"), q_mgr: name("QM1"), separator: '%', jms_safe: false }
    }

    fn rewritten_reply_to(queue: &str, q_mgr: &str) -> (String, String, Option<ReplyToken>) {
        let mut md = Mqmd {
            reply_to_q: QName(Chars::truncated(queue)),
            reply_to_q_mgr: QMgrName(Chars::truncated(q_mgr)),
            ..Mqmd::default()
        };
        let token = rewrite_reply_to(&DeviceName::new("DEV00042").unwrap(), &mut md, names());
        (md.reply_to_q.to_string(), md.reply_to_q_mgr.to_string(), token)
    }

    #[test]
    fn device_reply_to_is_routed_via_gateway() {
        let via_gateway = ("ANSWERS%DEV00042".to_owned(), "GATE1".to_owned(), None);
        assert_eq!(rewritten_reply_to("ANSWERS", ""), via_gateway);
        assert_eq!(rewritten_reply_to("ANSWERS", "DEV00042"), via_gateway);
        assert_eq!(rewritten_reply_to("ANSWERS", "QM1"), ("ANSWERS".to_owned(), "QM1".to_owned(), None));
        assert_eq!(rewritten_reply_to("", ""), (String::new(), String::new(), None));
        let long = "Q".repeat(40);
        let (queue, q_mgr, token) = rewritten_reply_to(&long, "");
        let (token, token_queue) = token.unwrap();
        assert_eq!((queue, q_mgr), (token.to_string(), "GATE1".to_owned()));
        assert_eq!(token_queue.to_string(), long);
    }

    #[test]
    fn exit_can_change_put_expiry() {
        let deadline_ms = clock::now().wall_ms + 3_600_000;
        let expiry_ms = |exit: fn(&mut ExitMessage)| {
            let mut sent = DeviceMessage::new(QName::new("ORDERS").unwrap(), Bytes::new());
            sent.expiry_ms = Some(deadline_ms);
            let (queue, envelope, payload) = (sent.queue, sent.envelope(), sent.payload);
            let put = Put { sequence: Sequence(1), queue, queue_manager: QMgrName::BLANK, envelope, payload };
            let (mut body, mut wrapped) =
                wrap_for_exits(&DeviceName::new("DEV1").unwrap(), &put, names(), clock::now().wall_ms)
                    .unwrap();
            exit(&mut wrapped);
            unwrap_from_exits(&mut body, wrapped).unwrap();
            body.message.expiry_ms
        };
        assert_eq!(expiry_ms(|_| {}), Some(deadline_ms));
        assert_eq!(expiry_ms(|message| message.xqh_mut().unwrap().msg_desc.expiry = -1), None);
        assert!(expiry_ms(|message| message.xqh_mut().unwrap().msg_desc.expiry = 10).unwrap() < deadline_ms);
        assert!(expiry_ms(|message| message.descriptor_mut().expiry = 10).unwrap() < deadline_ms);
    }

    #[test]
    fn put_keeps_descriptor_through_exits() {
        let device = DeviceName::new("DEV00042").unwrap();
        let mut sent = DeviceMessage::new(QName::new("ORDERS").unwrap(), Bytes::from_static(b"payload"));
        sent.descriptor.priority = 7;
        sent.descriptor.group_id.0[3] = 9;
        let put = Put {
            sequence: Sequence(1),
            queue: sent.queue,
            queue_manager: QMgrName::BLANK,
            envelope: sent.envelope(),
            payload: sent.payload.clone(),
        };
        let (mut body, wrapped) = wrap_for_exits(&device, &put, names(), 0).unwrap();
        unwrap_from_exits(&mut body, wrapped).unwrap();
        assert_eq!((body.queue, body.q_mgr), (sent.queue, names().q_mgr));
        sent.descriptor.user_identifier = Chars::truncated("DEV00042");
        sent.origin_qmgr = device.queue_manager();
        assert_eq!(body.message, sent);
    }
}
