//! The connections of a device.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use store::Id;

use super::Sessions;
use super::deliver::Window;
use super::hosted::Protocol;
use super::puts::PutDigest;
use crate::area::common::DeviceNumber;
use crate::{ConnId, Incarnation, RequestId, Sequence, SessionId};

/// The interval between checks for the versions that a device with a backlog is owed.
const OWED_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A device has one connection, or two of which exactly one is HTTP.
#[derive(Debug)]
pub(super) struct Connections {
    /// The connection that messages are delivered to.
    primary: Link,
    /// A connection that can only put and acknowledge messages.
    second: Option<Box<Link>>,
}

/// A connection of a device.
#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) conn: ConnId,
    pub(crate) number: DeviceNumber,
    pub(crate) session: SessionId,
    pub(crate) incarnation: Incarnation,
    pub(crate) resumed: bool,
    /// The protocol of an MQTT or HTTP connection, whose session state the gateway keeps, or `None` for the
    /// native protocol.
    pub(crate) protocol: Option<Protocol>,
    /// A message that was sent repeatedly and never settled. No further message is sent while it is in doubt.
    pub(super) suspected_poison: Option<Id>,
    pub(crate) waiting_get: Option<WaitingGet>,
    /// Whether the connection takes only the messages that its subscriptions match.
    pub(crate) is_selective: bool,
    /// Whether the next message waits for the copy of an earlier group message.
    pub(super) waits_for_copy: bool,
    /// When the versions that the device is owed are next checked, while it works through a backlog.
    pub(super) next_owed_check: Option<Instant>,
    /// The length above which a message is a download. Over MQTT, the connection selects them instead.
    pub(super) download_bytes: u32,
    /// The downloads that only a message of a higher priority may overtake. Some may be settled.
    pub(super) downloads: Vec<Id>,
    /// Whether the next message was last found to wait for a download.
    pub(super) waits_for_download: bool,
    /// The put that got a BUSY response and has not been repeated yet.
    pub(super) busy_sequence: Option<Sequence>,
    /// The number of admitted puts that have no response yet.
    pub(super) puts_in_flight: u32,
    /// The digests of the admitted puts that are not recorded yet.
    pub(super) put_digests: BTreeMap<Sequence, PutDigest>,
    /// The in-flight puts that wait for their outbox entry to complete, each with its request id and
    /// deadline.
    pub(crate) deferred_puts: BTreeMap<Sequence, (RequestId, Instant)>,
}

impl Link {
    /// Returns whether a device with a backlog is due to be checked for owed versions, which takes time for each of its keys.
    pub(super) fn begin_owed_check(&mut self, now: Instant) -> bool {
        let is_due = self.next_owed_check.is_none_or(|at| at <= now);
        if is_due {
            self.next_owed_check = Some(now + OWED_CHECK_INTERVAL);
        }
        is_due
    }

    pub(super) fn is_http(&self) -> bool {
        self.protocol == Some(Protocol::Http)
    }
}

/// A GET that waits for a message.
#[derive(Debug, Clone, Copy)]
pub(crate) struct WaitingGet {
    pub(super) window: Window,
    pub(crate) deadline: Instant,
}

impl Sessions {
    /// Returns the device for which a connection holds a current session.
    pub(crate) fn number_of(&self, conn: ConnId) -> Option<DeviceNumber> {
        self.numbers.get(&conn).copied()
    }

    /// Returns the device of each connection.
    pub(crate) fn connected(&self) -> impl ExactSizeIterator<Item = DeviceNumber> {
        self.numbers.values().copied()
    }

    /// Returns the connection that a device's messages are delivered to.
    pub(crate) fn link(&self, number: DeviceNumber) -> Option<&Link> {
        self.links(number).next()
    }

    pub(crate) fn links(&self, number: DeviceNumber) -> impl Iterator<Item = &Link> {
        let connections = self.connections[number].iter();
        connections
            .flat_map(|connections| [&connections.primary].into_iter().chain(connections.second.as_deref()))
    }

    pub(super) fn link_mut(&mut self, number: DeviceNumber) -> Option<&mut Link> {
        self.links_mut(number).next()
    }

    pub(super) fn links_mut(&mut self, number: DeviceNumber) -> impl Iterator<Item = &mut Link> {
        let connections = self.connections.get_mut(number).and_then(Option::as_deref_mut).into_iter();
        connections
            .flat_map(|Connections { primary, second }| [primary].into_iter().chain(second.as_deref_mut()))
    }

    /// Returns the link of a connection that holds a current session.
    pub(super) fn link_of(&self, conn: ConnId) -> Option<&Link> {
        self.links(self.number_of(conn)?).find(|link| link.conn == conn)
    }

    pub(super) fn link_of_mut(&mut self, conn: ConnId) -> Option<&mut Link> {
        self.links_mut(self.number_of(conn)?).find(|link| link.conn == conn)
    }

    /// Adds a connection, and returns the one that it replaces: HTTP replaces only HTTP.
    pub(super) fn attach(&mut self, link: Link) -> Option<Link> {
        let old = self.links(link.number).find(|old| old.is_http() == link.is_http()).map(|old| old.conn);
        let replaced = old.and_then(|conn| self.detach(conn));
        self.numbers.insert(link.conn, link.number);
        match &mut self.connections[link.number] {
            Some(connections) => connections.second = Some(Box::new(link)),
            vacant => *vacant = Some(Box::new(Connections { primary: link, second: None })),
        }
        replaced
    }

    pub(super) fn detach(&mut self, conn: ConnId) -> Option<Link> {
        let number = self.numbers.remove(&conn)?;
        self.set_primary_link(number, |link| link.conn == conn);
        let Connections { primary, second } = *self.connections.take(number, Option::is_none)?;
        if let Some(second) = second {
            self.connections[number] = Some(Box::new(Connections { primary: *second, second: None }));
        }
        Some(primary)
    }

    /// Makes the matching connection the one that messages are delivered to.
    pub(super) fn set_primary_link(&mut self, number: DeviceNumber, matches: impl Fn(&Link) -> bool) {
        if let Some(Connections { primary, second: Some(second) }) =
            self.connections.get_mut(number).and_then(Option::as_deref_mut)
            && matches(second)
        {
            std::mem::swap(primary, second);
        }
    }
}
