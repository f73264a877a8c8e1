//! MQTT will messages: their conversion at CONNECT, and the task that puts them when they are due.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mq_wire::Reason;
use mqe::area::WillId;
use mqe::frame::Put;
use mqe::{DeviceMessage, DeviceName, RequestId, Sequence};
use rmqtt_codec::types::Publish;
use rmqtt_codec::v5::{LastWill, PublishProperties};

use super::publish::Publication;
use super::reason::MqttError;
use super::topics::TopicMapper;
use super::{publish, wire};
use crate::clock;
use crate::core::{Command, CoreHandle, Lane, SessionCommand, Stopped};
use crate::device::puts::{NewPut, Numbering, Submission};
use crate::device::{DeviceServer, puts};

/// The interval between checks for due wills. Will delays are whole seconds.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A will in the form in which it is stored.
pub(super) struct StoredWill {
    /// The expiry is relative to 0 until the will is due. A will needs no sequence number, so that field holds
    /// the reason code if the will can only become a dead letter.
    pub(super) put: Put,
    pub(super) delay_s: u32,
    /// Why the will can only become a dead letter.
    pub(super) fault: Option<MqttError>,
}

/// Converts a will. Only a protocol error fails, because firmware cannot react to the refusal of its will.
pub(super) fn convert(topics: &TopicMapper, will: LastWill) -> Result<StoredWill, MqttError> {
    let properties = Some(PublishProperties {
        correlation_data: will.correlation_data,
        message_expiry_interval: will.message_expiry_interval,
        content_type: will.content_type,
        user_properties: will.user_properties,
        is_utf8_payload: will.is_utf8_payload.unwrap_or(false),
        response_topic: will.response_topic,
        ..PublishProperties::default()
    });
    // Copy, because a slice would keep the buffer with the password alive.
    let payload = Bytes::copy_from_slice(&will.message);
    let LastWill { qos, retain, topic, .. } = will;
    let publish = Publish { dup: false, retain, qos, topic, packet_id: None, payload, properties };
    wire::check_publish(&publish)
        .map_err(|fault| MqttError::new(fault.code, format!("invalid will: {fault}")))?;
    let converted = publish::to_put(topics, publish.clone(), 0);
    let fault = converted.as_ref().err().cloned();
    let Publication { mut put, refusal, .. } =
        converted.or_else(|fault| publish::to_dead_letter(&publish.topic, publish.payload, fault))?;
    put.sequence = Sequence(refusal.map_or(0, |reason| reason.0.unsigned_abs().into()));
    Ok(StoredWill { put, delay_s: will.will_delay_interval_sec.unwrap_or(0), fault })
}

/// Puts wills when they are due, until the service stops. The wills of connections closed by the shutdown
/// stay in the store.
pub(in crate::device) async fn put_wills(server: Arc<DeviceServer>) {
    let run = async {
        loop {
            // After a journal failure, the wills are recovered and become due again.
            if put_due_wills(&server).await != Ok(true) {
                let _ = tokio::time::timeout(CHECK_INTERVAL, server.wills.notified()).await;
            }
        }
    };
    server.quiesce.run_until_cancelled(run).await;
}

/// Puts the wills that are due, and returns whether there were any.
async fn put_due_wills(server: &DeviceServer) -> Result<bool, Stopped> {
    let core = server.core.live_connection().await?;
    let due = core
        .call(Lane::Request, |responder| Command::Session(SessionCommand::DueWills { responder }))
        .await?;
    if due.is_empty() {
        return Ok(false);
    }
    put(&core, server, due, true).await.map(|()| true)
}

/// Puts the pending wills of a device's earlier connections, so that none arrives after the new connection's
/// publications.
pub(super) async fn put_pending_wills(
    core: &CoreHandle,
    server: &DeviceServer,
    device: DeviceName,
) -> Result<(), Stopped> {
    let pending = core
        .call(Lane::Request, |responder| Command::Session(SessionCommand::PendingWills { device, responder }))
        .await?;
    put(core, server, pending, false).await
}

async fn put(
    core: &CoreHandle,
    server: &DeviceServer,
    wills: Vec<(WillId, DeviceName, Put)>,
    can_wait: bool,
) -> Result<(), Stopped> {
    let now_ms = clock::now().wall_ms;
    let submit = |put: Put| {
        let refusal = i32::try_from(put.sequence.0).ok().filter(|code| *code != 0).map(Reason);
        let mut submission = Submission::native(RequestId(0), start_expiry(put, now_ms));
        submission.refusal = refusal;
        submission.options.dead_letter_on_refusal = true;
        submission
    };
    let new = |(will, device, put): (WillId, _, _)| {
        (will, NewPut { device, numbering: Numbering::Will(will.session()), submission: submit(put) })
    };
    let (wills, puts): (Vec<_>, Vec<_>) = wills.into_iter().map(new).unzip();
    let command = |first, puts| {
        let wills = wills[first..].iter().copied().zip(puts).collect();
        Command::Session(SessionCommand::Wills { wills, can_wait })
    };
    puts::apply(core, server, puts, command).await
}

fn start_expiry(put: Put, now_ms: u64) -> Put {
    let Ok(mut message) = DeviceMessage::from_envelope(&put.envelope, put.payload.clone()) else {
        return put;
    };
    message.expiry_ms = message.expiry_ms.map(|lifetime_ms| now_ms + lifetime_ms);
    Put { envelope: message.envelope(), ..put }
}
