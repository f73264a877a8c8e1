//! The message passed to an exit, and typed views of its bytes. The views handle byte order and code page.

mod application;
mod content;

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use mq_wire::{
    Chars, Coding, DataDescription, DecodeError, FieldInfo, FormatName, Mqmd, Mqmde, Mqxqh, QMgrName, QName,
    Reader, Writer,
};

use crate::{Direction, EarlierAttempt, Origin, StableId, Trail};
use application::SeparateProperties;
pub(crate) use application::decode;
use content::Content;

/// A message as the channel delivered it: its transmission queue descriptor, and bytes that start with the
/// MQXQH. Cloning is cheap until the payload is modified.
#[derive(Debug, Clone)]
pub struct ExitMessage {
    pub(crate) origin: Origin,
    descriptor: Arc<Mqmd>,
    content: Content,
    separate_properties: Option<SeparateProperties>,
    /// The id of a message that enters the chain, if its MsgId does not identify it.
    pub(crate) stable_id: Option<StableId>,
    /// For an emitted message that leaves the chain, the `may_emit` of its exit's section.
    pub(crate) may_emit: Option<Arc<[String]>>,
    pub(crate) trail: Option<Arc<Trail>>,
    pub(crate) earlier_attempt: Option<Arc<EarlierAttempt>>,
}

/// # Headers and raw bytes
impl ExitMessage {
    /// Creates a message as read from a transmission queue.
    pub fn new(origin: Origin, descriptor: Mqmd, bytes: impl Into<Bytes>) -> Self {
        Self::from_content(origin, descriptor, Content::Shared(bytes.into()))
    }

    fn from_content(origin: Origin, descriptor: Mqmd, content: Content) -> Self {
        Self {
            origin,
            descriptor: Arc::new(descriptor),
            content,
            separate_properties: None,
            stable_id: None,
            may_emit: None,
            trail: None,
            earlier_attempt: None,
        }
    }

    /// Sets the id that exits see, for a message that is not from a transmission queue.
    #[doc(hidden)]
    #[must_use]
    pub fn with_stable_id(self, id: StableId) -> Self {
        Self { stable_id: Some(id), ..self }
    }

    /// Returns the patterns of the destinations that the emitting exit's section authorises, if it has any.
    #[doc(hidden)]
    pub fn may_emit(&self) -> Option<Arc<[String]>> {
        self.may_emit.clone()
    }

    /// Creates a message by prepending a transmission header in the native encoding.
    pub fn wrap(origin: Origin, header: &Mqxqh, payload: &[u8]) -> Self {
        let mut bytes = encoded(header, Coding::NATIVE);
        bytes.extend_from_slice(payload);
        Self::with_native_header(origin, header, Content::Shared(bytes.freeze()))
    }

    /// Like [`Self::wrap`], but does not copy the payload.
    #[doc(hidden)]
    pub fn wrap_shared(origin: Origin, header: &Mqxqh, payload: Bytes) -> Self {
        Self::with_native_header(origin, header, Content::split(&encoded(header, Coding::NATIVE), payload))
    }

    fn with_native_header(origin: Origin, header: &Mqxqh, content: Content) -> Self {
        // Copy the fields that both descriptors have in common.
        let descriptor = Mqmd {
            version: 2,
            encoding: mq_wire::Encoding::NATIVE,
            ccsid: Coding::NATIVE.ccsid,
            format: Self::transmission_format(),
            correl_id: header.msg_desc.msg_id.into(),
            ..header.msg_desc.clone()
        };
        Self::from_content(origin, descriptor, content)
    }

    /// MQFMT_XMIT_Q_HEADER: the format of a message that starts with an MQXQH.
    pub fn transmission_format() -> FormatName {
        Chars::truncated("MQXMIT")
    }

    /// Returns where the message came from.
    pub fn origin(&self) -> &Origin {
        &self.origin
    }

    /// Returns the message's descriptor on the transmission queue. The application's descriptor is
    /// [`Mqxqh::msg_desc`].
    pub fn descriptor(&self) -> &Mqmd {
        &self.descriptor
    }

    /// Returns the descriptor for modification. Its `encoding` and `ccsid` determine how the header is read.
    pub fn descriptor_mut(&mut self) -> &mut Mqmd {
        Arc::make_mut(&mut self.descriptor)
    }

    /// Returns the header's byte order and code page: those that the descriptor announces, unless the
    /// header's own bytes contradict them.
    pub fn coding(&self) -> Coding {
        Coding::detect(self.descriptor.encoding, self.descriptor.ccsid, self.header_bytes())
    }

    /// Returns all bytes, starting with the MQXQH.
    pub fn bytes(&self) -> &[u8] {
        self.content.contiguous()
    }

    /// Returns all bytes for modification. The first change copies them, so that the chain keeps the original
    /// message.
    pub fn bytes_mut(&mut self) -> &mut BytesMut {
        self.content.contiguous_mut()
    }

    /// Returns the length of [`Self::bytes`].
    pub(crate) fn byte_count(&self) -> usize {
        let (header, payload) = self.content.parts();
        header.len() + payload.len()
    }

    /// Returns the start of [`Self::bytes`], up to the length of an MQXQH.
    pub(crate) fn header_bytes(&self) -> &[u8] {
        self.content.parts().0
    }

    /// Returns the start of the bytes for a change to the MQXQH, without copying the payload.
    pub(crate) fn header_bytes_mut(&mut self) -> &mut [u8] {
        self.content.header_mut()
    }

    /// Returns whether the bytes start with the MQXQH identifier and are long enough for the header.
    pub fn has_xqh(&self) -> bool {
        let header = self.header_bytes();
        header.len() == Mqxqh::LENGTH
            && (header.starts_with(&Mqxqh::ID) || Reader::new(header, self.coding()).at_struc_id(Mqxqh::ID))
    }

    /// Decodes the transmission queue header.
    pub fn xqh(&self) -> Result<Mqxqh, DecodeError> {
        Mqxqh::decode(&mut Reader::new(self.header_bytes(), self.coding()))
    }

    /// Decodes only the names in the transmission queue header.
    #[doc(hidden)]
    pub fn destination(&self) -> Result<(QName, QMgrName), DecodeError> {
        let mut reader = Reader::new(self.header_bytes(), self.coding());
        reader.clone().take("MQXQH", "MsgDesc", Mqxqh::LENGTH)?;
        reader.struc_id("MQXQH", Mqxqh::ID)?;
        reader.field::<i32>("MQXQH", "Version")?;
        Ok((reader.field("MQXQH", "RemoteQName")?, reader.field("MQXQH", "RemoteQMgrName")?))
    }

    /// Returns a mutable view of the transmission queue header. Changed fields are written back when the view
    /// is dropped, and the bytes of other fields are preserved exactly.
    pub fn xqh_mut(&mut self) -> Result<XqhMut<'_>, DecodeError> {
        let original = self.xqh()?;
        Ok(XqhMut { header: original.clone(), original, message: self })
    }

    /// Returns the bytes after the MQXQH: any MQMDE and MQRFH2 headers, and the application's data. Most exits
    /// need [`Self::data`] instead.
    pub fn payload(&self) -> Result<&[u8], DecodeError> {
        if !self.has_xqh() {
            self.xqh()?;
        }
        Ok(self.content.parts().1)
    }

    /// Returns the payload as the application put it, and its format. On a transmission queue, an MQMDE
    /// precedes the data of a message that is in a group or allows segmentation. A device's put never gets
    /// one.
    pub(crate) fn payload_after_mqmde(&self) -> Result<(DataDescription, &[u8]), DecodeError> {
        let (description, payload) = (DataDescription::from_md(&self.xqh()?.msg_desc), self.payload()?);
        if description.format != FormatName::MD_EXTENSION || self.origin.direction() != Direction::FromMq {
            return Ok((description, payload));
        }
        let mut reader =
            Reader::new(payload, Coding::detect(description.encoding, description.ccsid, payload));
        // The gateway refuses a message with a malformed MQMDE after the exits.
        let Ok(Mqmde { format, encoding, ccsid, .. }) = Mqmde::decode(&mut reader) else {
            return Ok((description, payload));
        };
        let ccsid = if ccsid == mq_wire::Ccsid::INHERIT { description.ccsid } else { ccsid };
        Ok((DataDescription { format, encoding, ccsid }, reader.rest()))
    }

    /// Returns the group and segment fields of the message, if it has any.
    pub fn extension(&self) -> Option<Mqmde> {
        let md = self.xqh().ok()?.msg_desc;
        if md.format != FormatName::MD_EXTENSION || self.origin.direction() != Direction::FromMq {
            // A device's put has them in the outer descriptor.
            return self.descriptor.msg_flags.is_partial().then(|| Mqmde::from_md(&self.descriptor));
        }
        let payload = self.payload().ok()?;
        Mqmde::decode(&mut Reader::new(payload, Coding::detect(md.encoding, md.ccsid, payload))).ok()
    }

    /// Returns a mutable view of the bytes after the MQXQH. Replacing them destroys any headers among them, which
    /// [`Self::set_data`] keeps.
    pub fn payload_mut(&mut self) -> Result<PayloadMut<'_>, DecodeError> {
        self.payload()?;
        Ok(PayloadMut { bytes: self.bytes_mut() })
    }

    /// Returns the payload's byte order and code page, as declared by the application's descriptor.
    pub fn payload_coding(&self) -> Result<Coding, DecodeError> {
        self.xqh().map(|header| Coding::new(header.msg_desc.encoding, header.msg_desc.ccsid))
    }

    /// Splits the message into its descriptor and bytes.
    pub fn into_parts(self) -> (Mqmd, Bytes) {
        (Arc::unwrap_or_clone(self.descriptor), self.content.into_bytes())
    }

    /// Returns the bytes after the MQXQH. Unless an exit has modified them, they are a slice of the original
    /// bytes.
    #[doc(hidden)]
    pub fn into_payload(self) -> Bytes {
        self.content.into_payload()
    }

    /// Freezes modified bytes, so that clones are cheap again.
    pub(crate) fn freeze(&mut self) {
        self.content.freeze();
    }

    /// Returns whether this message differs from `other` in more than its address.
    pub(crate) fn is_changed_from(&self, other: &Self) -> bool {
        let (header, payload) = self.content.parts();
        let (other_header, other_payload) = other.content.parts();
        header.get(Mqxqh::MSG_DESC_OFFSET..) != other_header.get(Mqxqh::MSG_DESC_OFFSET..)
            || self.descriptor.expiry != other.descriptor.expiry
            || self.changed_properties() != other.changed_properties()
            || !std::ptr::eq(payload, other_payload) && payload != other_payload
    }
}

/// A mutable view of a message's transmission queue header. Structure identifiers and versions cannot be
/// changed.
#[derive(Debug)]
pub struct XqhMut<'a> {
    message: &'a mut ExitMessage,
    original: Mqxqh,
    header: Mqxqh,
}

impl XqhMut<'_> {
    /// Writes the changes back, as dropping the view does.
    pub fn write_back(self) {}

    /// Discards the changes.
    pub fn discard(mut self) {
        self.header.clone_from(&self.original);
    }
}

impl Deref for XqhMut<'_> {
    type Target = Mqxqh;
    fn deref(&self) -> &Mqxqh {
        &self.header
    }
}

impl DerefMut for XqhMut<'_> {
    fn deref_mut(&mut self) -> &mut Mqxqh {
        &mut self.header
    }
}

impl Drop for XqhMut<'_> {
    fn drop(&mut self) {
        if self.header == self.original {
            return;
        }
        let coding = self.message.coding();
        let (before, after) = (encoded(&self.original, coding), encoded(&self.header, coding));
        let bytes = self.message.header_bytes_mut();
        // Copy only the changed fields, to preserve characters that the built-in EBCDIC tables cannot
        // represent.
        for range in changeable_fields() {
            if before[range.clone()] != after[range.clone()] {
                bytes[range.clone()].copy_from_slice(&after[range]);
            }
        }
    }
}

fn encoded(header: &Mqxqh, coding: Coding) -> BytesMut {
    let mut out = BytesMut::with_capacity(Mqxqh::LENGTH);
    header.encode(&mut Writer::new(&mut out, coding));
    out
}

/// Returns the byte ranges of the two names and of the embedded descriptor's version 1 fields.
fn changeable_fields() -> impl Iterator<Item = std::ops::Range<usize>> {
    let byte_range =
        |base: usize| move |field: &FieldInfo| base + field.offset..base + field.offset + field.length;
    let names = Mqxqh::FIELDS.iter().filter(|field| field.version == 1 && field.name != "msg_desc");
    let descriptor = Mqmd::FIELDS.iter().filter(|field| field.version == 1);
    names.map(byte_range(0)).chain(descriptor.map(byte_range(Mqxqh::MSG_DESC_OFFSET)))
}

/// A mutable view of the bytes after the MQXQH, which can be edited in place, replaced, truncated or
/// extended.
#[derive(Debug)]
pub struct PayloadMut<'a> {
    bytes: &'a mut BytesMut,
}

impl PayloadMut<'_> {
    /// Replaces the payload.
    pub fn replace(&mut self, payload: &[u8]) {
        self.bytes.truncate(Mqxqh::LENGTH);
        self.bytes.extend_from_slice(payload);
    }

    /// Truncates the payload to `length` bytes.
    pub fn truncate(&mut self, length: usize) {
        self.bytes.truncate(Mqxqh::LENGTH.saturating_add(length));
    }

    /// Appends bytes to the payload.
    pub fn append(&mut self, more: &[u8]) {
        self.bytes.extend_from_slice(more);
    }
}

impl Deref for PayloadMut<'_> {
    type Target = [u8];
    fn deref(&self) -> &[u8] {
        &self.bytes[Mqxqh::LENGTH..]
    }
}

impl DerefMut for PayloadMut<'_> {
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.bytes[Mqxqh::LENGTH..]
    }
}

#[cfg(test)]
mod tests {
    use mq_wire::{ByteOrder, Ccsid, Encoding, QMgrName, QName};

    use super::*;
    use crate::Direction;

    const EBCDIC: Ccsid = Ccsid(500);

    fn message(encoding: Encoding, ccsid: Ccsid) -> ExitMessage {
        let header = Mqxqh {
            remote_q_name: QName::new("INBOX").unwrap(),
            remote_q_mgr_name: QMgrName::new("DEV1").unwrap(),
            msg_desc: Mqmd { priority: 5, ccsid: Ccsid::UTF_8, ..Mqmd::default() },
            ..Mqxqh::default()
        };
        let mut bytes = encoded(&header, Coding::new(encoding, ccsid));
        bytes.extend_from_slice(b"data");
        let format = ExitMessage::transmission_format();
        let descriptor = Mqmd { encoding, ccsid, format, ..Mqmd::default() };
        ExitMessage::new(Origin::new("XMITQ", Direction::FromMq), descriptor, bytes.freeze())
    }

    #[test]
    fn views_handle_all_byte_orders_and_code_pages() {
        for (encoding, ccsid) in [
            (Encoding::BIG, Ccsid::LATIN_1),
            (Encoding::LITTLE, Ccsid::UTF_8),
            (Encoding::BIG, EBCDIC),
            (Encoding::LITTLE, EBCDIC),
        ] {
            let mut message = message(encoding, ccsid);
            let before = message.clone();
            let mut header = message.xqh_mut().unwrap();
            assert_eq!(header.remote_q_name.to_string(), "INBOX");
            assert_eq!(header.msg_desc.priority, 5);
            header.remote_q_name = QName::new("OUTBOX").unwrap();
            header.msg_desc.priority = 7;
            header.write_back();
            let after = message.xqh().unwrap();
            assert_eq!((after.remote_q_name.to_string().as_str(), after.msg_desc.priority), ("OUTBOX", 7));
            assert_eq!(message.payload().unwrap(), b"data");
            assert_eq!(message.payload_coding().unwrap().ccsid, Ccsid::UTF_8);
            assert_eq!(before.xqh().unwrap().remote_q_name.to_string(), "INBOX", "the clone is unchanged");
        }
    }

    #[test]
    fn unchanged_fields_keep_their_bytes() {
        let mut message = message(Encoding::BIG, EBCDIC);
        // Put a byte that the EBCDIC tables do not map into the embedded descriptor's UserIdentifier.
        let user_identifier = Mqxqh::MSG_DESC_OFFSET + 196;
        message.bytes_mut()[user_identifier] = 0xB7;
        let before = message.bytes().to_vec();
        message.xqh_mut().unwrap().msg_desc.priority = 7;
        message.xqh_mut().unwrap().discard();
        let changed: Vec<usize> =
            (0..before.len()).filter(|at| before[*at] != message.bytes()[*at]).collect();
        let priority = Mqxqh::MSG_DESC_OFFSET + 40;
        assert_eq!(changed, [priority + 3]);
        let mut header = message.xqh_mut().unwrap();
        header.msg_desc.priority = 1;
        header.discard();
        assert_eq!(message.xqh().unwrap().msg_desc.priority, 7);
    }

    #[test]
    fn invalid_header_fails_without_panic() {
        let valid = message(Encoding::BIG, Ccsid::LATIN_1);
        for length in 0..Mqxqh::LENGTH {
            let bytes = Bytes::copy_from_slice(&valid.bytes()[..length]);
            let mut short = ExitMessage::new(valid.origin().clone(), valid.descriptor().clone(), bytes);
            assert!(short.xqh().is_err() && short.payload().is_err() && !short.has_xqh());
            assert!(short.xqh_mut().is_err() && short.payload_mut().is_err());
        }
        let mut broken = valid.clone();
        broken.bytes_mut()[Mqxqh::MSG_DESC_OFFSET] = b'?';
        assert_eq!(broken.xqh().unwrap_err().structure, "MQMD");
        let mut other = valid;
        other.bytes_mut()[0] = b'?';
        assert!(other.payload().is_err());
    }

    #[test]
    fn payload_is_edited_replaced_and_truncated() {
        let mut message = message(Encoding::BIG, Ccsid::LATIN_1);
        let mut payload = message.payload_mut().unwrap();
        payload.make_ascii_uppercase();
        payload.append(b"!");
        assert_eq!(&*payload, b"DATA!");
        payload.truncate(2);
        assert_eq!(message.payload().unwrap(), b"DA");
        message.payload_mut().unwrap().replace(b"other");
        assert_eq!(message.payload().unwrap(), b"other");
        assert!(message.has_xqh());
    }

    #[test]
    fn header_changes_do_not_copy_the_payload() {
        let whole = message(Encoding::LITTLE, Ccsid::LATIN_1);
        let split = ExitMessage::wrap_shared(whole.origin().clone(), &whole.xqh().unwrap(), "data".into());
        for original in [&whole, &split] {
            assert_eq!(original.bytes(), whole.bytes());
            let (mut changed, mut expected) = (original.clone(), whole.bytes().to_vec());
            for priority in [6, 7] {
                changed.xqh_mut().unwrap().msg_desc.priority = priority.into();
                expected[Mqxqh::MSG_DESC_OFFSET + 40] = priority;
                assert_eq!((changed.bytes(), changed.byte_count()), (&expected[..], expected.len()));
                assert!(std::ptr::eq(&*changed.clone().into_payload(), original.payload().unwrap()));
            }
            changed.payload_mut().unwrap().append(b"!");
            expected.push(b'!');
            assert_eq!(changed.clone().into_payload(), "data!");
            assert_eq!(changed.into_parts().1, expected);
            assert_eq!(original.bytes(), whole.bytes());
        }
    }

    #[test]
    fn wrapped_message_round_trips() {
        let header = Mqxqh { remote_q_name: QName::new("Q").unwrap(), ..Mqxqh::default() };
        let message = ExitMessage::wrap(Origin::new("DEV1", Direction::FromDevice), &header, b"x");
        assert_eq!(message.xqh().unwrap(), header);
        assert_eq!(message.coding().order, ByteOrder::Little);
        let (descriptor, bytes) = message.into_parts();
        assert_eq!((descriptor.format.text().as_str(), bytes.len()), ("MQXMIT", 429));
    }
}
