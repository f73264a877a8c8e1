//! Builds the message for a presence event (presence.md#the-events).

use bytes::Bytes;
use mq_wire::{
    Ccsid, DataDescription, FormatName, Mqmd, Persistence, Properties, QMgrName, prepend_properties,
};
use mqe::DeviceId;
use mqe::area::DisconnectReason;
use serde::Serialize;

use super::backlog::{Event, State};

#[derive(Serialize)]
struct Body {
    event: &'static str,
    device: String,
    name: String,
    gateway: String,
    sequence: u64,
    time: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    protocol: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<&'static str>,
}

/// Returns the descriptor and data of an event.
///
/// Its properties are in the folder `gateway`, which PROPCTL(COMPAT) hides from a reader that expects no MQRFH2. JMS
/// shows only those in `usr`, so `has_jms_properties` repeats them there.
pub(super) fn build(
    gateway: QMgrName,
    device: DeviceId,
    Event { from, to }: Event,
    sequence: u64,
    has_jms_properties: bool,
) -> (Mqmd, Bytes) {
    let time = jiff::Timestamp::from_millisecond(to.at_ms.cast_signed()).unwrap_or_default();
    let body = Body {
        event: match (from, to.state) {
            (State::Absent, _) => "enrolled",
            (_, State::Absent) => "removed",
            (_, State::Online) => "connected",
            (_, State::Offline) => "disconnected",
        },
        device: device.to_string(),
        name: device.name().to_string(),
        gateway: gateway.to_string(),
        sequence,
        time: format!("{time:.3}"),
        protocol: to.protocol.filter(|_| to.state == State::Online),
        reason: to.reason.filter(|_| to.state < from).map(DisconnectReason::name),
    };

    let md = Mqmd {
        format: FormatName::STRING,
        ccsid: Ccsid::UTF_8,
        persistence: Persistence::PERSISTENT,
        priority: 0,
        ..Mqmd::default()
    };
    let folders: &[&str] = if has_jms_properties { &["gateway", "usr"] } else { &["gateway"] };
    let mut properties = Properties::default();
    for folder in folders {
        for (name, value) in [("device", body.device.as_str()), ("event", body.event)] {
            // Only an invalid name is refused.
            _ = properties.set(&format!("{folder}.{name}"), value.to_owned().into());
        }
    }

    // Strings and integers always serialize.
    let json = serde_json::to_vec(&body).unwrap_or_default().into();
    let (DataDescription { format, encoding, ccsid }, data) =
        prepend_properties(&properties, DataDescription::from_md(&md), &json);
    (Mqmd { format, encoding, ccsid, ..md }, data)
}
