//! Tells the repeat of a put from another put that reuses its number, as a device does after its state was restored from a
//! backup (exactly-once.md#device-to-mq).

use super::PutCheck;
use super::history::{PutDigest, PutStatus};
use crate::area::common::{AreaEffect, SenderMistake};
use crate::area::sessions::Exchange;
use crate::area::sessions::hosted::{Protocol, UNNUMBERED};
use crate::area::sessions::link::Link;
use crate::frame::{ErrorCode, Frame};
use crate::{ConnId, RequestId, Sequence};

/// What is known about a put whose number has been used before.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Repeat {
    /// It has the destination and payload of the original.
    Verified,
    /// The digest of the original is not known.
    Unverified,
}

impl Exchange<'_> {
    pub(crate) fn put_arrived_with_digest(
        &mut self,
        (conn, request): (ConnId, RequestId),
        sequence: Sequence,
        digest: PutDigest,
        out: &mut Vec<AreaEffect>,
    ) -> (PutCheck, Option<Repeat>) {
        // The gateway numbers the other puts itself.
        let is_numbered =
            |link: &&Link| link.protocol != Some(Protocol::Mqtt) && link.incarnation != UNNUMBERED;
        let Some(link) = self.sessions.link_of(conn).filter(is_numbered) else {
            return (self.put_arrived(conn, request, sequence, out), None);
        };
        let device = self.registry[link.number].name;
        let is_http = link.is_http();
        let history = self.sessions.put_history(link.number, link.incarnation);
        let recorded = history.and_then(|history| history.digest(sequence));
        let original = recorded.or_else(|| link.put_digests.get(&sequence).copied());
        if original.is_some_and(|original| original != digest) {
            self.notices.add_mistake(SenderMistake::ReusedNumber { device, sequence, is_http });
            let text = format!(
                "sequence number {sequence} was already used for another destination or body, so the device's state is \
                 a copy or was restored; this put was not stored"
            );
            if is_http {
                // The session's other requests are not affected.
                let frame = Frame::error(ErrorCode::INCARNATION, 0, text);
                out.push(AreaEffect::Frame { conn, needs: None, request, frame });
                // The later puts of its batch come from the same old state.
                self.sessions.block_after(conn, sequence);
            } else {
                // Unlike a refusal of the put, this error leaves the message in the device's outbox.
                self.close_with_error(conn, request, ErrorCode::INCARNATION, &text, out);
            }
            return (PutCheck::Done, None);
        }
        let repeat = match self.sessions.put_status(link, sequence) {
            PutStatus::New | PutStatus::TooOld => None,
            _ if original.is_some() => Some(Repeat::Verified),
            _ => Some(Repeat::Unverified),
        };
        if repeat == Some(Repeat::Unverified) {
            self.notices.add_mistake(SenderMistake::OldRepeat { device, sequence, is_http });
        }
        let check = self.put_arrived(conn, request, sequence, out);
        if let PutCheck::New(_) = check
            && let Some(link) = self.sessions.link_of_mut(conn)
        {
            link.put_digests.insert(sequence, digest);
        }
        (check, repeat)
    }
}
