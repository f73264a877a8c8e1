//! Tells the repeat of a put from another put that reuses its number, as a device does after its state was restored from a
//! backup (exactly-once.md#device-to-mq).

use super::{PutCheck, PutDigest, PutStatus, lookup};
use crate::area::hosted::UNNUMBERED;
use crate::area::{Area, AreaEffect, Protocol, SenderMistake};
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

impl Area {
    /// Like [`Area::put_arrived`], but refuses a put that differs from the earlier one with its number.
    #[doc(hidden)]
    pub fn put_arrived_with_digest(
        &mut self,
        conn: ConnId,
        request: RequestId,
        sequence: Sequence,
        digest: PutDigest,
        out: &mut Vec<AreaEffect>,
    ) -> (PutCheck, Option<Repeat>) {
        let found = self.links.get(&conn).and_then(|number| self.devices.get(*number));
        let link = found.and_then(|device| device.link_for(conn));
        // The gateway numbers the other puts itself.
        let link =
            link.filter(|link| link.protocol != Some(Protocol::Mqtt) && link.incarnation != UNNUMBERED);
        let (Some(found), Some(link)) = (found, link) else {
            return (self.put_arrived(conn, request, sequence, out), None);
        };
        let device = found.name;
        let is_http = link.is_http();
        let history = found.put_histories.iter().find(|(other, _)| *other == link.incarnation);
        let history = history.map(|(_, history)| history);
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
            } else {
                // Unlike a refusal of the put, this error leaves the message in the device's outbox.
                self.close_with_error(conn, request, ErrorCode::INCARNATION, &text, out);
            }
            return (PutCheck::Done, None);
        }
        let repeat = match lookup(&found.put_histories, link.incarnation, sequence) {
            PutStatus::New | PutStatus::TooOld => None,
            _ if original.is_some() => Some(Repeat::Verified),
            _ => Some(Repeat::Unverified),
        };
        if repeat == Some(Repeat::Unverified) {
            self.notices.add_mistake(SenderMistake::OldRepeat { device, sequence, is_http });
        }
        let check = self.put_arrived(conn, request, sequence, out);
        if let PutCheck::New(_) = check
            && let Some(found) = self.links.get(&conn).and_then(|number| self.devices.get_mut(*number))
            && let Some(link) = found.link_for_mut(conn)
        {
            link.put_digests.insert(sequence, digest);
        }
        (check, repeat)
    }
}
