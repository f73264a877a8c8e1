//! The downloads of a connection: which messages become one, and which messages wait for it (exactly-once.md#downloads).

use store::{Batch, Id, Location};

use super::hosted::Session;
use super::link::Link;
use super::{Exchange, InFlightSlot, Protocol, Sessions};
use crate::area::common::DeviceNumber;
use crate::area::messages::{DownloadStep, Entry, Messages, Transaction};
use crate::frame::MessageHead;
use crate::frame::download::GoneCause;
use crate::{ConnId, Now, RequestId, Uid};

/// The length above which an HTTP device downloads a message.
pub(super) const HTTP_DOWNLOAD_BYTES: u32 = 256 << 10;

/// The reason why a download cannot continue.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum DownloadRefusal {
    Gone(GoneCause),
    /// The connection has lost its session.
    NoSession,
}

/// A message that its device may download.
#[doc(hidden)]
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Downloadable {
    pub head: MessageHead,
    pub id: Id,
    pub location: Location,
    /// The combined size of the envelope and payload.
    pub bytes: u32,
    /// The id of its latest delivery in an HTTP or MQTT session, or 0.
    pub packet: u16,
}

impl Link {
    /// Returns whether a delivery of this many bytes, with this request id or slot, is a download.
    pub(crate) fn is_download(&self, request: RequestId, bytes: u32) -> bool {
        match self.protocol {
            Some(Protocol::Mqtt) => InFlightSlot::is_notice_request(request),
            _ => bytes > self.download_bytes,
        }
    }
}

impl Sessions {
    pub(crate) fn set_download_bytes(&mut self, conn: ConnId, bytes: u32) {
        if let Some(link) = self.link_of_mut(conn) {
            link.download_bytes = bytes;
        }
    }

    /// Returns the device of a connection, and whether a delivery on it is a download.
    pub(crate) fn classify(
        &self,
        conn: ConnId,
        request: RequestId,
        bytes: u32,
    ) -> Option<(DeviceNumber, bool)> {
        self.link_of(conn).map(|link| (link.number, link.is_download(request, bytes)))
    }

    /// Notes a new delivery, and returns whether it is a download.
    pub(super) fn begin_download(
        &mut self,
        number: DeviceNumber,
        request: RequestId,
        entry: &Entry,
        messages: &Messages,
    ) -> bool {
        let Some(link) = self.link_mut(number) else { return false };
        let is_download = link.is_download(request, entry.length());
        // An MQTT session has its notices, and each HTTP request names the download that it overtakes.
        if is_download && link.protocol.is_none() {
            let mailbox = messages.mailbox(number);
            link.downloads.retain(|id| *id != entry.id && mailbox.is_unsettled(*id));
            link.downloads.push(entry.id);
        }
        is_download
    }

    /// Returns the priority up to which a device's messages wait for the downloads of its receiving connection.
    pub(super) fn download_priority(&self, number: DeviceNumber, messages: &Messages) -> Option<u8> {
        let link = self.link(number)?;
        let session = self.session(number).filter(|_| link.protocol == Some(Protocol::Mqtt));
        let notices = session.into_iter().flat_map(Session::notices);
        let mailbox = messages.mailbox(number);
        let open = link.downloads.iter().copied().chain(notices).filter_map(|id| mailbox.doubt(id));
        open.filter(|doubt| doubt.reject_reason.is_none()).map(|doubt| doubt.entry.priority).max()
    }
}

impl Exchange<'_> {
    /// Returns whether a device's next message waits for a download.
    pub(super) fn waits_for_download(&self, number: DeviceNumber) -> bool {
        self.sessions.link(number).is_some_and(|link| link.waits_for_download)
            && self.sessions.download_priority(number, self.messages).is_some()
    }

    /// Looks up a message that the connection's device was sent, in any protocol.
    pub(crate) fn find_download(
        &self,
        now: Now,
        conn: ConnId,
        uid: Uid,
    ) -> Result<Downloadable, DownloadRefusal> {
        let (number, id) = self.resolve_download(conn, uid)?;
        let entry = self.messages.downloadable(number, id).map_err(DownloadRefusal::Gone)?;
        let packet = self.sessions.session(number).and_then(|session| session.packet_of(id)).unwrap_or(0);
        Ok(Downloadable {
            head: entry.head(uid, now),
            id,
            location: entry.location,
            bytes: entry.length(),
            packet,
        })
    }

    /// Returns whether the connection's device cannot have a message's payload up to `offset`.
    pub(crate) fn is_beyond_sent(&self, conn: ConnId, uid: Uid, offset: u32) -> bool {
        self.resolve_download(conn, uid)
            .is_ok_and(|(number, id)| self.messages.downloads().is_beyond_sent(number, id, offset))
    }

    /// Records a step, unless the message is gone. One that has become obsolete is withdrawn once the step shows that the
    /// device lacks it.
    pub(crate) fn step_download(
        &mut self,
        conn: ConnId,
        uid: Uid,
        step: DownloadStep,
        batch: &mut Batch,
    ) -> Result<(), DownloadRefusal> {
        let (number, id) = self.resolve_download(conn, uid)?;
        self.messages.downloadable(number, id).map_err(DownloadRefusal::Gone)?;
        if self.is_sent_whole_elsewhere(conn, number, id) {
            return Ok(());
        }
        self.record_download_step(number, id, step);
        let mut tx = Transaction::for_device(number);
        self.messages.withdraw_if_obsolete(&self.registry[number], id, &mut tx);
        self.messages.commit(tx, batch);
        self.messages.downloadable(number, id).map(drop).map_err(DownloadRefusal::Gone)
    }

    pub(crate) fn record_download_step(&mut self, number: DeviceNumber, id: Id, step: DownloadStep) {
        if self.messages.record_download_step(&self.registry[number], id, step) {
            self.sessions
                .links_mut(number)
                .for_each(|link| _ = link.suspected_poison.take_if(|it| *it == id));
            self.set_timer(number);
        }
    }

    /// Returns whether an HTTP request reads a message that another protocol delivers itself. Such a request does not show
    /// what the device has.
    fn is_sent_whole_elsewhere(&self, conn: ConnId, number: DeviceNumber, id: Id) -> bool {
        let is_http = self.sessions.link_of(conn).is_some_and(Link::is_http);
        is_http
            && self.sessions.session(number).is_some_and(|session| match session.receiver {
                None => true,
                Some(Protocol::Mqtt) => session.has_slot(id) && session.notices().all(|notice| notice != id),
                Some(Protocol::Http) => false,
            })
    }

    fn resolve_download(&self, conn: ConnId, uid: Uid) -> Result<(DeviceNumber, Id), DownloadRefusal> {
        let number = self.sessions.number_of(conn).ok_or(DownloadRefusal::NoSession)?;
        let id = self.local_id(number, uid).ok_or(DownloadRefusal::Gone(GoneCause::Unknown))?;
        Ok((number, id))
    }

    /// Resolves a uid that a device knows to a message of this store.
    pub(crate) fn local_id(&self, number: DeviceNumber, uid: Uid) -> Option<Id> {
        let uid = self.moves.local_uids(number, self.messages).get(&uid).copied().unwrap_or(uid);
        self.messages.is_own(uid).then_some(uid.id)
    }
}
