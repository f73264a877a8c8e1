//! The layout of the area's keyed state in the store. A version refuses a store with a `d` key that it does not know, and
//! ignores such an `e` key. All integers are big-endian.
//!
//! | key | value |
//! |---|---|
//! | `dD` name | device record: version, number, highest and active incarnation, session of the last RESUME, flags, and the access state unless it is the default |
//! | `dA` number | digest of the previous token, during a rotation |
//! | `dp` number | format version, and the hash of an imported password as text |
//! | `dB` number | fan-out: id of the message being copied, first device number that gets no copy, copies made, last name served |
//! | `dc` number id | the same, for a further message to that group, which has overtaken one with its priority |
//! | `db` number id | the device has had its turn in the copying of this group message, ahead of the cursor |
//! | `dF` chunk address | a bit for each of 64 devices that was added to the group; for each message that is being copied, optionally its id and the bits when that began |
//! | `dH` number id | release count of the message; optionally its count of received but unsettled deliveries, and 1 if the last release was made online |
//! | `dM` number | delivery mark: time, then pairs of priority and order key; priority 255 marks an id below the mark that was never sent |
//! | `dS` id | arrival time of the messages from this id on |
//! | `dL` chunk | last-seen times of 64 devices, in seconds |
//! | `dC` number | counters, present once any is nonzero. The first (accepted) is unused, because it is derived from the others |
//! | `dP` number incarnation | put history: highest sequence, gaps below it, refusals, puts that wait for an outbox entry, and digests |
//! | `dT` number id | tombstone: creation time |
//! | `dX` number | purge: highest covered id, then the ids that are kept |
//! | `dO` id | pending report for a completed message: kind (1 byte), reason (4 bytes), device name |
//! | `dK` number id | time at which the message was parked |
//! | `dV` number | move state: role, peer gateway, move id, receipts (see `MoveState`) |
//! | `dW` number id | the uid by which the device may know a message that was in doubt when it moved here |
//! | `dG` name | the moves that brought a since removed device here, kept for a month |
//! | `dU` number | the device's id, if it differs from its name |
//! | `dQ` number | hosted session: protocols, expiry, last packet id, incarnation of numbered puts, subscriptions, slots, and the time at which the MQTT connection closed, if it has |
//! | `dR` number packet | the put that holds a QoS 2 packet id of the device: sequence, digest |
//! | `dZ` number serial | correlation data of one of the device's requests, or a tagged entry with its Response Topic or the further subscriptions |
//! | `dY` number session | will: a PUT frame without its length prefix, with the delay as its request id |
//! | `dJ` id | delivery record: MsgId; put, arrival and finish time; origin and flags; address, queue, user and replacement key; with a flag, the length and MessagePack of its `Extras`; while it is being copied, the priority and any scope |
//! | `dJ` id position | up to 16 of its copies: the first message id, then each copy's device number, length, and state with flags; if it has a result, the state 15, and then its real state and that result |
//! | `dw` version | a retained message or rollout: MsgId, time of the last change, flags |
//! | `dw` version chunk | two bits for each of 512 devices: whether it has had the version, or has failed |
//! | `dr` | empty; present once a delivery record has had `Extras`, so that older programs refuse the store |
//! | `dj` MsgId | request for a summary or, with the control message's MsgId appended, a cancellation: the first record that a summary covers or the last that a cancellation does, envelope to reply to |
//! | `di` | records and cancellations of a prepared unit, whose commit removes the key |
//! | `ds` | empty; present in the store of a member of a sharded gateway, so that older programs refuse it |
//! | `dn` number | a device that has left with its slot: the time, and its name |
//! | `dn` number 1 | the same for one that was removed from a member |
//! | `dE` | accumulated counters of removed and unknown devices |
//! | `dI` | identities of the store, each with the first start that used it |
//! | `dN` | the next device number |
//! | `eL` number id | empty; the message counts as a dead letter, but has not been read yet |
//! | `eP` number id | an incomplete download at a clean shutdown: the number of that start, its length and its position |
//! | `eS` number | the evidence with which the device's library has reported that it has stopped |

use bytes::Buf;
use store::Id;

use super::number::DeviceNumber;
use crate::wire::Cursor;
use crate::{DecodeError, DeviceId, DeviceName, Incarnation, StoreIdentity};

pub(crate) const AREA: u8 = b'd';
pub(crate) const DEVICE: &[u8] = b"dD";
pub(crate) const PREVIOUS_TOKEN: &[u8] = b"dA";
pub(crate) const PASSWORD: &[u8] = b"dp";
pub(crate) const FAN_OUT: &[u8] = b"dB";
pub(crate) const FURTHER_FAN_OUT: &[u8] = b"dc";
pub(crate) const EARLY_COPY: &[u8] = b"db";
pub(crate) const GROUP_MEMBERS: &[u8] = b"dF";
pub(crate) const RELEASES: &[u8] = b"dH";
pub(crate) const MARK: &[u8] = b"dM";
pub(crate) const ARRIVAL: &[u8] = b"dS";
pub(crate) const LAST_SEEN: &[u8] = b"dL";
pub(crate) const COUNTERS: &[u8] = b"dC";
pub(crate) const PUTS: &[u8] = b"dP";
pub(crate) const TOMBSTONE: &[u8] = b"dT";
pub(crate) const PURGE: &[u8] = b"dX";
pub(crate) const PENDING_REPORT: &[u8] = b"dO";
pub(crate) const PARKED: &[u8] = b"dK";
pub(crate) const MOVE_STATE: &[u8] = b"dV";
pub(crate) const ALIAS: &[u8] = b"dW";
pub(crate) const COMPLETED_MOVES: &[u8] = b"dG";
pub(crate) const ID: &[u8] = b"dU";
pub(crate) const SESSION: &[u8] = b"dQ";
pub(crate) const CLAIM: &[u8] = b"dR";
pub(crate) const CORRELATION: &[u8] = b"dZ";
pub(crate) const WILL: &[u8] = b"dY";
pub(crate) const DELIVERY: &[u8] = b"dJ";
pub(crate) const REQUEST: &[u8] = b"dj";
pub(crate) const MARKS: &[u8] = b"dw";
pub(crate) const HAS_EXTRAS: &[u8] = b"dr";
pub(crate) const STAGED: &[u8] = b"di";
pub(crate) const SHARDED: &[u8] = b"ds";
pub(crate) const FORMER_NAME: &[u8] = b"dn";
pub(crate) const ORPHAN_COUNTERS: &[u8] = b"dE";
pub(crate) const IDENTITIES: &[u8] = b"dI";
pub(crate) const NEXT_NUMBER: &[u8] = b"dN";
pub(crate) const UNREAD_LETTER: &[u8] = b"eL";
pub(crate) const DOWNLOAD: &[u8] = b"eP";
pub(crate) const STOPPED: &[u8] = b"eS";

pub(crate) fn device(name: &DeviceName) -> Vec<u8> {
    [DEVICE, name.trimmed()].concat()
}

pub(crate) fn previous_token(number: DeviceNumber) -> Vec<u8> {
    [PREVIOUS_TOKEN, &number.to_be_bytes()].concat()
}

pub(crate) fn password(number: DeviceNumber) -> Vec<u8> {
    [PASSWORD, &number.to_be_bytes()].concat()
}

pub(crate) fn fan_out(number: DeviceNumber) -> Vec<u8> {
    [FAN_OUT, &number.to_be_bytes()].concat()
}

pub(crate) fn further_fan_out(number: DeviceNumber, id: Id) -> Vec<u8> {
    [FURTHER_FAN_OUT, &number.to_be_bytes(), &id.as_u64().to_be_bytes()].concat()
}

pub(crate) fn early_copy(number: DeviceNumber, id: Id) -> Vec<u8> {
    [EARLY_COPY, &number.to_be_bytes(), &id.as_u64().to_be_bytes()].concat()
}

pub(crate) fn group_members(chunk: u32, group: &DeviceName) -> Vec<u8> {
    [GROUP_MEMBERS, &chunk.to_be_bytes(), group.trimmed()].concat()
}

pub(crate) fn unread_letter(number: DeviceNumber, id: Id) -> Vec<u8> {
    [UNREAD_LETTER, &number.to_be_bytes(), &id.as_u64().to_be_bytes()].concat()
}

pub(crate) fn download(number: DeviceNumber, id: Id) -> Vec<u8> {
    [DOWNLOAD, &number.to_be_bytes(), &id.as_u64().to_be_bytes()].concat()
}

pub(crate) fn stopped(number: DeviceNumber) -> Vec<u8> {
    [STOPPED, &number.to_be_bytes()].concat()
}

pub(crate) fn release_count(number: DeviceNumber, id: Id) -> Vec<u8> {
    [RELEASES, &number.to_be_bytes(), &id.as_u64().to_be_bytes()].concat()
}

pub(crate) fn delivery_mark(number: DeviceNumber) -> Vec<u8> {
    [MARK, &number.to_be_bytes()].concat()
}

pub(crate) fn counters(number: DeviceNumber) -> Vec<u8> {
    [COUNTERS, &number.to_be_bytes()].concat()
}

pub(crate) fn purge(number: DeviceNumber) -> Vec<u8> {
    [PURGE, &number.to_be_bytes()].concat()
}

pub(crate) fn puts(number: DeviceNumber, incarnation: Incarnation) -> Vec<u8> {
    [PUTS, &number.to_be_bytes(), &incarnation.0.to_be_bytes()].concat()
}

pub(crate) fn tombstone(number: DeviceNumber, id: Id) -> Vec<u8> {
    [TOMBSTONE, &number.to_be_bytes(), &id.as_u64().to_be_bytes()].concat()
}

pub(crate) fn move_state(number: DeviceNumber) -> Vec<u8> {
    [MOVE_STATE, &number.to_be_bytes()].concat()
}

pub(crate) fn completed_moves(name: &DeviceName) -> Vec<u8> {
    [COMPLETED_MOVES, name.trimmed()].concat()
}

pub(crate) fn alias(number: DeviceNumber, id: Id) -> Vec<u8> {
    [ALIAS, &number.to_be_bytes(), &id.as_u64().to_be_bytes()].concat()
}

pub(crate) fn delivery(id: Id) -> Vec<u8> {
    [DELIVERY, &id.as_u64().to_be_bytes()].concat()
}

pub(crate) fn pending_report(id: Id) -> Vec<u8> {
    [PENDING_REPORT, &id.as_u64().to_be_bytes()].concat()
}

pub(crate) fn parked(number: DeviceNumber, id: Id) -> Vec<u8> {
    [PARKED, &number.to_be_bytes(), &id.as_u64().to_be_bytes()].concat()
}

pub(crate) fn id(number: DeviceNumber) -> Vec<u8> {
    [ID, &number.to_be_bytes()].concat()
}

pub(crate) fn former_name(number: DeviceNumber) -> Vec<u8> {
    [FORMER_NAME, &number.to_be_bytes()].concat()
}

pub(crate) fn decode_id(value: &[u8]) -> Option<DeviceId> {
    std::str::from_utf8(value).ok()?.parse().ok()
}

pub(crate) fn session(number: DeviceNumber) -> Vec<u8> {
    [SESSION, &number.to_be_bytes()].concat()
}

pub(crate) fn packet_id_claim(number: DeviceNumber, packet: u16) -> Vec<u8> {
    [CLAIM, &number.to_be_bytes(), &u32::from(packet).to_be_bytes()].concat()
}

pub(crate) fn correlation(number: DeviceNumber, serial: u64) -> Vec<u8> {
    [CORRELATION, &number.to_be_bytes(), &serial.to_be_bytes()].concat()
}

pub(crate) fn will(number: DeviceNumber, session: u64) -> Vec<u8> {
    [WILL, &number.to_be_bytes(), &session.to_be_bytes()].concat()
}

/// Parses the part of a key after its two-letter prefix into the device number and the suffix, which is 0 if
/// absent.
pub(crate) fn parse_numbered(key: &[u8]) -> Option<(DeviceNumber, u64)> {
    let mut rest = key.get(2..)?;
    let number = rest.try_get_u32().ok()?;
    let suffix = match rest.len() {
        0 => 0,
        4 => u64::from(rest.get_u32()),
        8 => rest.get_u64(),
        _ => return None,
    };
    Some((DeviceNumber(number), suffix))
}

pub(crate) fn encode_identities(identities: &[(u32, StoreIdentity)]) -> Vec<u8> {
    identities.iter().flat_map(|(start, identity)| [&start.to_be_bytes()[..], &identity.0].concat()).collect()
}

pub(crate) fn decode_identities(value: &[u8]) -> Result<Vec<(u32, StoreIdentity)>, DecodeError> {
    const WHAT: &str = "store identities";
    let mut cursor = Cursor::new(value);
    let mut identities = Vec::new();
    while cursor.remaining() > 0 {
        identities.push((cursor.u32(WHAT)?, StoreIdentity(cursor.array(WHAT)?)));
    }
    Ok(identities)
}
