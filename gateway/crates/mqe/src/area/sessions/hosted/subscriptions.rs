//! Stores the subscriptions that [`super::Filters`] cannot represent.
//!
//! They are one tagged entry among the session's correlation data. An older program treats that entry as opaque,
//! so it can still take over a mirrored store or receive the device in a move.

use bytes::Bytes;
use store::Commit;

use super::session::Session;
use crate::area::common::{DeviceNumber, keys};
use crate::area::registry::Registry;
use crate::area::sessions::Sessions;
use crate::peer::{put_length_prefixed, put_list, read_list};
use crate::wire::Cursor;

/// The start of every entry that is not a device's correlation data. The next byte is the kind of entry.
#[doc(hidden)]
pub const SESSION_ENTRY_TAG: &[u8] = b"\0mqe-session\0";
const KIND: &[u8] = b"S";
const WHAT: &str = "subscriptions";

/// The state of an MQTT session, for display.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct MqttSessionView {
    /// The protocol level of the latest connection, or 0 if there was none since the gateway started.
    pub level: u8,
    /// The QoS of each built-in filter.
    pub filters: super::Filters,
    /// The further filters, each with its QoS.
    pub subscriptions: Vec<(String, u8)>,
}

/// Returns the encoded subscriptions, if the entry holds them.
pub(super) fn subscriptions_in(entry: &[u8]) -> Option<&[u8]> {
    entry.strip_prefix(SESSION_ENTRY_TAG)?.strip_prefix(KIND)
}

impl Session {
    pub(super) fn subscriptions(&self) -> Vec<(String, u8)> {
        let read = |cursor: &mut Cursor<'_>| {
            let filter = String::from_utf8_lossy(cursor.length_prefixed(WHAT, u16::MAX.into())?);
            Ok((filter.into_owned(), cursor.u8(WHAT)?))
        };
        let encoded = self.correlations.values().find_map(|entry| subscriptions_in(entry));
        encoded.and_then(|bytes| read_list(&mut Cursor::new(bytes), read).ok()).unwrap_or_default()
    }

    pub(super) fn set_subscriptions(
        &mut self,
        number: DeviceNumber,
        all: &[(String, u8)],
        commit: &mut Commit,
    ) {
        let stored = self.correlations.extract_if(.., |_, entry| subscriptions_in(entry).is_some()).next();
        let serial = stored.map(|(serial, _)| serial);
        if all.is_empty() {
            if let Some(serial) = serial {
                commit.remove(keys::correlation(number, serial));
            }
            return;
        }
        let mut entry = [SESSION_ENTRY_TAG, KIND].concat();
        put_list(all, &mut entry, |(filter, qos), out| {
            put_length_prefixed(filter.as_bytes(), out);
            out.push(*qos);
        });
        let serial = serial.unwrap_or_else(|| self.next_serial());
        let entry = Bytes::from(entry);
        commit.set(keys::correlation(number, serial), entry.clone());
        self.correlations.insert(serial, entry);
    }
}

impl Sessions {
    pub(crate) fn mqtt_session(
        &self,
        number: DeviceNumber,
        registry: &Registry,
        now_ms: u64,
    ) -> Option<MqttSessionView> {
        let session = self.session(number).filter(|session| session.has_mqtt)?;
        let mut view = MqttSessionView { level: session.mqtt_level, ..MqttSessionView::default() };
        if self.link(number).is_some() || !session.has_expired(number, registry, now_ms) {
            view.filters = session.filters;
            view.subscriptions = session.subscriptions();
        }
        Some(view)
    }

    pub(crate) fn set_subscriptions(
        &mut self,
        number: DeviceNumber,
        all: &[(String, u8)],
        commit: &mut Commit,
    ) {
        self.hosted
            .sessions
            .entry(number)
            .and_modify(|session| session.set_subscriptions(number, all, commit));
    }
}
