//! The encoding of a device's id, hosted session, groups and state in the delivery records for a move.

use bytes::{BufMut, Bytes};
use store::{Commit, Id};

use super::session::{PacketIdClaim, Session, WHAT};
use crate::area::common::{DeviceNumber, keys};
use crate::area::messages::ImportedDeliveries;
use crate::area::sessions::{Exchange, Sessions};
use crate::peer::{put_length_prefixed, put_list, read_list};
use crate::wire::Cursor;
use crate::{DecodeError, DecodeErrorKind, DeviceId, DeviceName, Uid};

/// A device's id, hosted session and groups, as they arrive from another gateway.
#[derive(Default)]
pub(crate) struct ImportedSession {
    pub(crate) id: Option<DeviceId>,
    pub(crate) session: Option<Session>,
    pub(crate) groups: Vec<DeviceName>,
    pub(crate) deliveries: ImportedDeliveries,
    /// The evidence with which its library has stopped.
    pub(crate) stop_report: Option<String>,
}

impl Exchange<'_> {
    /// Encodes a device's id, hosted session and groups for a move. The result is empty if it has none of them.
    pub(crate) fn export_session(
        &self,
        number: DeviceNumber,
        groups: Vec<DeviceName>,
        stop_report: Option<String>,
    ) -> Vec<u8> {
        let id = self.registry.stored_id(number);
        let session = self.sessions.session(number);
        let mut out = Vec::new();
        let is_member = |group: &_| self.groups.has_now(group, &self.registry[number]);
        let deliveries = self.messages.export_deliveries(number, is_member);
        let needs_deliveries = !deliveries.is_empty() || stop_report.is_some();
        if id.is_none() && session.is_none() && groups.is_empty() && !needs_deliveries {
            return out;
        }
        put_list(id, &mut out, |id, out| put_length_prefixed(id.as_str().as_bytes(), out));
        put_list(session, &mut out, |session, out| {
            session.write(out);
            session.slots.iter().for_each(|slot| out.put_slice(&self.device_uid(number, slot.id).to_bytes()));
            put_list(&session.claims, out, |(packet, claim), out| {
                out.put_u16(*packet);
                out.extend(claim.to_bytes());
            });
            put_list(session.correlations.values(), out, |data, out| put_length_prefixed(data, out));
        });
        // An empty list is omitted, because an older gateway refuses a device with further bytes.
        if !groups.is_empty() || needs_deliveries {
            put_list(groups, &mut out, |group, out| put_length_prefixed(group.trimmed(), out));
        }
        if needs_deliveries {
            put_length_prefixed(&deliveries, &mut out);
        }
        if let Some(evidence) = stop_report {
            put_length_prefixed(evidence.as_bytes(), &mut out);
        }
        out
    }

    /// Decodes the output of [`Self::export_session`]. The device's messages must already have arrived.
    pub(crate) fn decode_session(
        &self,
        number: DeviceNumber,
        bytes: &[u8],
    ) -> Result<ImportedSession, DecodeError> {
        if bytes.is_empty() {
            return Ok(ImportedSession::default());
        }
        let local = self.moves.local_uids(number, self.messages);
        let cursor = &mut Cursor::new(bytes);
        let mut id = read_list(cursor, |cursor| {
            keys::decode_id(cursor.length_prefixed(WHAT, 48)?)
                .ok_or_else(|| cursor.error(WHAT, DecodeErrorKind::Name))
        })?;
        let mut session = read_list(cursor, |cursor| {
            let mut session = Session::default();
            session.read(cursor)?;
            for slot in &mut session.slots {
                slot.id = local.get(&Uid::read(cursor)?).map_or(Id::from_u64(0), |uid| uid.id);
            }
            session
                .claims
                .extend(read_list(cursor, |cursor| Ok((cursor.u16(WHAT)?, PacketIdClaim::read(cursor)?)))?);
            let data = read_list(cursor, |cursor| {
                cursor.length_prefixed(WHAT, bytes.len()).map(Bytes::copy_from_slice)
            })?;
            session.correlations.extend((0..).zip(data));
            Ok(session)
        })?;
        let group = |cursor: &mut Cursor<'_>| {
            let group = DeviceName::from_stored(cursor.length_prefixed(WHAT, 48)?);
            group.filter(DeviceName::is_class).ok_or_else(|| cursor.error(WHAT, DecodeErrorKind::Name))
        };
        let groups = if cursor.remaining() > 0 { read_list(cursor, group)? } else { Vec::new() };
        let deliveries =
            if cursor.remaining() > 0 { cursor.length_prefixed(WHAT, bytes.len())? } else { &[] };
        let deliveries = ImportedDeliveries::decode(deliveries)
            .ok_or_else(|| cursor.error(WHAT, DecodeErrorKind::Name))?;
        let evidence =
            (cursor.remaining() > 0).then(|| cursor.length_prefixed(WHAT, bytes.len())).transpose()?;
        let stop_report = evidence.map(|text| String::from_utf8_lossy(text).into_owned());
        cursor.finish(WHAT)?;
        Ok(ImportedSession { id: id.pop(), session: session.pop(), groups, deliveries, stop_report })
    }
}

impl Sessions {
    pub(crate) fn import_session(&mut self, number: DeviceNumber, session: Session, commit: &mut Commit) {
        session.save(number, commit);
        for (packet, claim) in &session.claims {
            commit.set(keys::packet_id_claim(number, *packet), claim.to_bytes());
        }
        for (serial, data) in &session.correlations {
            commit.set(keys::correlation(number, *serial), data.clone());
        }
        self.hosted.sessions.insert(number, session);
    }
}
