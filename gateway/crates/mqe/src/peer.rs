//! What gateways say to each other when a device moves (exactly-once.md#moving-a-device), and its bytes. What it means is the area's; the socket
//! and the proof of who speaks are the owner's.
//!
//! The gateway that gives a device up sends a list of requests, at most one for each device, and gets a list of answers.

use bytes::{BufMut, Bytes};

use crate::frame::FRAME_BYTES_MAX;
use crate::message::ENVELOPE_BYTES_MAX;
use crate::wire::Cursor;
use crate::{
    DecodeError, DecodeErrorKind, DeviceMessage, DeviceName, Incarnation, SessionId, StoreIdentity, Uid,
};

/// The first byte of each list.
const VERSION: u8 = 1;
const WHAT: &str = "frame between gateways";
/// Longest reason, put mark or standing.
const SHORT_BYTES_MAX: usize = 16 * 1024;

/// Names a move of a device.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MoveId {
    /// One higher than that of the move before.
    pub number: u32,
    /// When it was ordered, and then when the device was frozen. A device that was removed and enrolled again begins with number 1 again.
    pub ordered_ms: u64,
}

/// A request about a device. `B` is a message: where it lies, or itself.
#[derive(Debug, Clone, PartialEq)]
pub enum Request<B = DeviceMessage> {
    /// Which batch did you take last?
    Ask,
    /// The device comes.
    Begin(MoveId),
    /// Messages in their order, under the number that follows the last. A flush is sent as an empty batch with the top
    /// bit of its number set.
    Batch(u64, Vec<(Passage, B)>),
    /// Serve it. Without a state when an abandoned move is given back: the other side has kept it.
    End(MoveId, Option<Box<Handover>>),
    /// Give back what you have got, unless the move has ended.
    Abandon(MoveId),
}

/// The state in which a message travels.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Passage {
    /// Its name at the sender.
    pub uid: Uid,
    /// When it expires there; 0 is never.
    pub expiry_ms: u64,
    /// How often the device has released it.
    pub releases: u8,
    /// If it is in doubt: the name under which the device may have it, and since when.
    pub doubt: Option<(Uid, u64)>,
}

/// All that is known of a device, but for its messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Handover {
    pub(crate) given: Incarnation,
    pub(crate) in_force: Incarnation,
    pub(crate) last_session: SessionId,
    /// No session that it was ever given is higher.
    pub(crate) highest_session: SessionId,
    pub(crate) is_reset: bool,
    pub(crate) givers: Vec<StoreIdentity>,
    pub(crate) tombstones: Vec<Uid>,
    pub(crate) put_marks: Vec<(Incarnation, Vec<u8>)>,
    pub(crate) standing: Vec<u8>,
    /// 0 is never.
    pub(crate) last_seen_ms: u64,
    /// The device's id and hosted session. It follows the rest, in a request type of its own, and only if it is not empty, so
    /// that other devices can still move to gateways that do not know it.
    pub(crate) hosted: Vec<u8>,
}

/// An answer. It leaves when what it says is durable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// To `Ask` and `Batch`: number and uids of the last batch that was taken.
    Last(u64, Vec<Uid>),
    /// The move is open here.
    Begun,
    /// The move has ended here.
    Ended,
    /// To `Abandon`: nothing of the move is here.
    NeverBegun,
    /// To `Abandon`: what is here comes back, as the next move. To a flush: messages are still on their way.
    Returning,
    /// Nothing was done, for this reason; try again.
    Refused(String),
}

impl<B> Request<B> {
    /// The same with each message in another form.
    pub fn try_map<C, E>(self, mut change: impl FnMut(B) -> Result<C, E>) -> Result<Request<C>, E> {
        Ok(match self {
            Self::Ask => Request::Ask,
            Self::Begin(id) => Request::Begin(id),
            Self::End(id, handover) => Request::End(id, handover),
            Self::Abandon(id) => Request::Abandon(id),
            Self::Batch(number, messages) => {
                let messages = messages.into_iter().map(|(passage, body)| Ok((passage, change(body)?)));
                Request::Batch(number, messages.collect::<Result<_, E>>()?)
            }
        })
    }
}

/// The bytes of requests whose messages are envelope and payload.
pub fn encode_requests(requests: &[(DeviceName, Request<(Bytes, Bytes)>)]) -> Vec<u8> {
    let mut out = vec![VERSION];
    put_list(requests, &mut out, |(device, request), out| {
        out.put_u8(device.trimmed().len() as u8);
        out.put_slice(device.trimmed());
        match request {
            Request::Ask => out.put_u8(1),
            Request::Begin(id) => {
                out.put_u8(2);
                id.write(out);
            }
            Request::Batch(number, messages) => {
                out.put_u8(3);
                out.put_u64(*number);
                put_list(messages, out, |(passage, (envelope, payload)), out| {
                    passage.write(out);
                    put_counted(envelope, out);
                    put_counted(payload, out);
                });
            }
            Request::End(id, handover) => {
                let hosted = handover.iter().map(|handover| &handover.hosted).find(|bytes| !bytes.is_empty());
                out.put_u8(if hosted.is_some() { 6 } else { 4 });
                id.write(out);
                put_list(handover, out, |handover, out| handover.write(out));
                hosted.inspect(|bytes| put_counted(bytes, out));
            }
            Request::Abandon(id) => {
                out.put_u8(5);
                id.write(out);
            }
        }
    });
    out
}

/// Reads requests; payloads are not copied.
pub fn decode_requests(bytes: &Bytes) -> Result<Vec<(DeviceName, Request)>, DecodeError> {
    let message = |cursor: &mut Cursor<'_>| {
        let (passage, envelope) = (Passage::read(cursor)?, cursor.counted(WHAT, ENVELOPE_BYTES_MAX)?);
        let payload = bytes.slice_ref(cursor.counted(WHAT, FRAME_BYTES_MAX)?);
        Ok((passage, DeviceMessage::from_envelope(envelope, payload)?))
    };
    whole(bytes, |cursor| {
        let device = DeviceName::new(cursor.short_text(WHAT)?)
            .map_err(|_| cursor.error(WHAT, DecodeErrorKind::Name))?;
        let request = match cursor.u8(WHAT)? {
            1 => Request::Ask,
            2 => Request::Begin(MoveId::read(cursor)?),
            3 => Request::Batch(cursor.u64(WHAT)?, list(cursor, message)?),
            code @ (4 | 6) => {
                let (id, mut handover) = (MoveId::read(cursor)?, list(cursor, Handover::read)?.pop());
                if let Some(handover) = handover.as_mut().filter(|_| code == 6) {
                    handover.hosted = cursor.counted(WHAT, FRAME_BYTES_MAX)?.to_vec();
                }
                Request::End(id, handover.map(Box::new))
            }
            5 => Request::Abandon(MoveId::read(cursor)?),
            found => return Err(cursor.error(WHAT, DecodeErrorKind::Code { found })),
        };
        Ok((device, request))
    })
}

/// The bytes of answers, in the order of their requests.
pub fn encode_answers(answers: &[Answer]) -> Vec<u8> {
    let mut out = vec![VERSION];
    put_list(answers, &mut out, |answer, out| match answer {
        Answer::Last(number, uids) => {
            out.put_u8(1);
            out.put_u64(*number);
            put_uids(uids, out);
        }
        Answer::Begun => out.put_u8(2),
        Answer::Ended => out.put_u8(3),
        Answer::NeverBegun => out.put_u8(4),
        Answer::Returning => out.put_u8(5),
        Answer::Refused(why) => {
            out.put_u8(6);
            put_counted(why.as_bytes(), out);
        }
    });
    out
}

/// Reads answers.
pub fn decode_answers(bytes: &[u8]) -> Result<Vec<Answer>, DecodeError> {
    whole(bytes, |cursor| {
        Ok(match cursor.u8(WHAT)? {
            1 => Answer::Last(cursor.u64(WHAT)?, list(cursor, Uid::read)?),
            2 => Answer::Begun,
            3 => Answer::Ended,
            4 => Answer::NeverBegun,
            5 => Answer::Returning,
            6 => {
                Answer::Refused(String::from_utf8_lossy(cursor.counted(WHAT, SHORT_BYTES_MAX)?).into_owned())
            }
            found => return Err(cursor.error(WHAT, DecodeErrorKind::Code { found })),
        })
    })
}

impl MoveId {
    pub(crate) fn next(self) -> Self {
        Self { number: self.number.wrapping_add(1), ..self }
    }

    pub(crate) fn previous(self) -> Self {
        Self { number: self.number.wrapping_sub(1), ..self }
    }

    pub(crate) fn write(self, out: &mut Vec<u8>) {
        out.put_u32(self.number);
        out.put_u64(self.ordered_ms);
    }

    pub(crate) fn read(cursor: &mut Cursor<'_>) -> Result<Self, DecodeError> {
        Ok(Self { number: cursor.u32(WHAT)?, ordered_ms: cursor.u64(WHAT)? })
    }
}

impl Passage {
    fn write(&self, out: &mut Vec<u8>) {
        out.put_slice(&self.uid.to_bytes());
        out.put_u64(self.expiry_ms);
        out.put_u8(self.releases);
        put_list(self.doubt, out, |(uid, since_ms), out| {
            out.put_slice(&uid.to_bytes());
            out.put_u64(since_ms);
        });
    }

    fn read(cursor: &mut Cursor<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            uid: Uid::read(cursor)?,
            expiry_ms: cursor.u64(WHAT)?,
            releases: cursor.u8(WHAT)?,
            doubt: list(cursor, |cursor| Ok((Uid::read(cursor)?, cursor.u64(WHAT)?)))?.pop(),
        })
    }
}

impl Handover {
    fn write(&self, out: &mut Vec<u8>) {
        out.put_u32(self.given.0);
        out.put_u32(self.in_force.0);
        out.put_u64(self.last_session.0);
        out.put_u64(self.highest_session.0);
        out.put_u8(self.is_reset.into());
        put_list(&self.givers, out, |giver, out| out.put_slice(&giver.0));
        put_uids(&self.tombstones, out);
        put_list(&self.put_marks, out, |(incarnation, mark), out| {
            out.put_u32(incarnation.0);
            put_counted(mark, out);
        });
        put_counted(&self.standing, out);
        out.put_u64(self.last_seen_ms);
    }

    fn read(cursor: &mut Cursor<'_>) -> Result<Self, DecodeError> {
        let short = |cursor: &mut Cursor<'_>| cursor.counted(WHAT, SHORT_BYTES_MAX).map(<[u8]>::to_vec);
        Ok(Self {
            given: Incarnation(cursor.u32(WHAT)?),
            in_force: Incarnation(cursor.u32(WHAT)?),
            last_session: SessionId(cursor.u64(WHAT)?),
            highest_session: SessionId(cursor.u64(WHAT)?),
            is_reset: cursor.u8(WHAT)? != 0,
            givers: list(cursor, |cursor| cursor.array(WHAT).map(StoreIdentity))?,
            tombstones: list(cursor, Uid::read)?,
            put_marks: list(cursor, |cursor| Ok((Incarnation(cursor.u32(WHAT)?), short(cursor)?)))?,
            standing: short(cursor)?,
            last_seen_ms: cursor.u64(WHAT)?,
            hosted: Vec::new(),
        })
    }
}

/// A count, then each. What is optional is a list of at most one.
pub(crate) fn put_list<T>(
    items: impl IntoIterator<Item = T, IntoIter: ExactSizeIterator>,
    out: &mut Vec<u8>,
    write: impl Fn(T, &mut Vec<u8>),
) {
    let items = items.into_iter();
    out.put_u32(items.len() as u32);
    items.for_each(|item| write(item, out));
}

/// Nothing is reserved by the count: one that lies runs into the end of the bytes.
pub(crate) fn list<'a, T>(
    cursor: &mut Cursor<'a>,
    read: impl Fn(&mut Cursor<'a>) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    (0..cursor.u32(WHAT)?).map(|_| read(cursor)).collect()
}

pub(crate) fn put_uids(uids: &[Uid], out: &mut Vec<u8>) {
    put_list(uids, out, |uid, out| out.put_slice(&uid.to_bytes()));
}

pub(crate) fn put_counted(bytes: &[u8], out: &mut Vec<u8>) {
    out.put_u32(bytes.len() as u32);
    out.put_slice(bytes);
}

fn whole<'a, T>(
    bytes: &'a [u8],
    read: impl Fn(&mut Cursor<'a>) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    let mut cursor = Cursor::new(bytes);
    let found = cursor.u8(WHAT)?;
    if found != VERSION {
        return Err(cursor.error("version of the link between gateways", DecodeErrorKind::Code { found }));
    }
    let items = list(&mut cursor, read)?;
    cursor.finish(WHAT)?;
    Ok(items)
}
