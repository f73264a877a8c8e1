//! The slow steps between the core's response and the reply to the client: waits for durability, then reads
//! the message's records within the memory budget for bodies.
//!
//! The message is then prepared in this order: properties that the client is not to receive are removed, the
//! data is converted, a descriptor extension is added for version 1 callers, and the data is truncated to the
//! client's buffer length.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use mq_channel::Reply;
use mq_wire::{
    Ccsid, Coding, CompCode, ConvertOptions, DataDescription, EbcdicNewline, Encoding, FormatName,
    GatewayHeader, GetOptions, Mqgmo, Mqmd, Mqmde, Reason, Writer,
};
use qmgr::{Context, GetResult};
use store::{Id, Position};

use super::convert::{self, ReplyContext};
use crate::core::{
    BodyBudget, CoreHandle, EVERY_RECORD_SIGNAL, MemoryPermit, MessageRecords, MqReply,
    has_only_optional_record,
};
use crate::system;

/// The result of completing a response.
#[expect(clippy::large_enum_variant, reason = "rarely moved, and boxing would allocate on every call")]
#[derive(Debug)]
pub(super) enum DeliveryResult {
    /// The reply is ready to send.
    Reply {
        reply: Reply,
        /// The handle that retrieved the message, and the message's context.
        context: Option<(i32, Box<Context>)>,
        /// The memory permit, held until the bytes are written to the socket.
        permit: Option<MemoryPermit>,
    },
    /// The message does not have the requested id, so the core must continue the search after it.
    Mismatched(Box<qmgr::IdMismatch>),
    /// The message cannot be read.
    Damaged {
        /// The ids of the message and all of its segments.
        ids: Vec<Id>,
        /// Whether the get removed the message from its queue.
        removed: bool,
        /// A description of the damage.
        description: String,
    },
    /// The journal failed.
    NotDurable,
}

impl DeliveryResult {
    /// Wraps a reply that has no context or permit.
    pub(super) fn plain(reply: Reply) -> Self {
        Self::Reply { reply, context: None, permit: None }
    }
}

/// Turns the core's response into the reply for the client.
pub(super) async fn deliver(
    core: Arc<CoreHandle>,
    bodies: BodyBudget,
    after_durable: Option<Position>,
    reply: MqReply,
    q_mgr_ccsid: Ccsid,
    reply_context: &ReplyContext,
) -> DeliveryResult {
    if core.wait_durable(after_durable).await.is_err() {
        return DeliveryResult::NotDurable;
    }
    match reply {
        MqReply::Plain(reply) => {
            if let ReplyContext::Connect { fail_delay, .. } = reply_context
                && matches!(reply, qmgr::Reply::Plain { reason: Reason::NOT_AUTHORIZED, .. })
            {
                tokio::time::sleep(*fail_delay).await;
            }
            DeliveryResult::plain(convert::to_channel_reply(reply, reply_context))
        }
        MqReply::Message(got, records) => {
            deliver_message(&bodies, got, records, q_mgr_ccsid, reply_context).await
        }
    }
}

async fn deliver_message(
    bodies: &BodyBudget,
    got: Box<GetResult>,
    records: MessageRecords,
    q_mgr_ccsid: Ccsid,
    reply_context: &ReplyContext,
) -> DeliveryResult {
    let ReplyContext::Get { request, conversion } = reply_context else {
        // Only a get can return a message.
        return DeliveryResult::plain(Reply::failed(Reason::UNEXPECTED_ERROR));
    };
    let needed = bytes_needed(&got, conversion.is_some());
    let bytes = records.bytes_up_to(needed, got.body_length as usize + got.skip as usize);
    // Conversion briefly holds two copies of the data.
    let permit = bodies.acquire(if conversion.is_some() { 2 * bytes } else { bytes }).await;
    let record = match records.read_up_to(needed).await {
        Ok(record) => record,
        Err(error) => return damaged(&got, &error),
    };
    let Some(md) = convert::descriptor(&got, &record) else {
        return damaged(&got, &"cannot read the message descriptor");
    };
    if got.check.as_ref().is_some_and(|check| !check.matches(&md)) {
        // The hash matched but the id does not, so the core continues the search after this message.
        let record = (record.envelope, record.body);
        let request = (**request).clone();
        return DeliveryResult::Mismatched(Box::new(qmgr::IdMismatch { got: *got, record, request }));
    }
    // A message that was browsed or left on its queue saves no context (MQOO_SAVE_ALL_CONTEXT).
    let context = got.taken.then(|| (got.handle, Box::new(Context::from_descriptor(&md))));
    let conversion = conversion.map(|(encoding, ccsid)| ConvertOptions {
        encoding,
        ccsid,
        q_mgr_ccsid,
        buffer_length: request.buffer_length as usize,
        accept_truncated: got.reason == Reason::TRUNCATED_MSG_ACCEPTED,
        newline: EbcdicNewline::default(),
    });
    let (body, buffer_length) = (record.body, request.buffer_length);
    if body.len() <= INLINE_CONVERT_BYTES_MAX || (conversion.is_none() && got.skip == 0) {
        return DeliveryResult::Reply {
            reply: reply(&got, md, body, conversion, buffer_length),
            context,
            permit,
        };
    }
    let read = got.clone();
    let result = system::blocking(move || reply(&read, md, body, conversion, buffer_length)).await;
    match result {
        Ok(reply) => DeliveryResult::Reply { reply, context, permit },
        Err(panicked) => damaged(&got, &panicked),
    }
}

/// The maximum length converted inline. Longer data is converted on the blocking pool, because other sockets
/// share this thread.
const INLINE_CONVERT_BYTES_MAX: usize = 1 << 20;

/// Returns how much of the data must be read. Conversion and property removal need all of it. So does a
/// removed message that may turn out to have another id, because the core must then store it again.
fn bytes_needed(got: &GetResult, converts: bool) -> usize {
    let may_mismatch = got.taken && got.check.is_some();
    if converts || got.skip > 0 || may_mismatch { usize::MAX } else { got.deliver_length as usize }
}

fn damaged(got: &GetResult, description: &dyn std::fmt::Display) -> DeliveryResult {
    let ids = std::iter::once(got.id).chain(got.parts.iter().map(|part| part.id)).collect();
    DeliveryResult::Damaged {
        ids,
        removed: got.taken,
        description: format!("message {}: {description}", got.id),
    }
}

/// Builds the reply to a get, with the message in the requested form.
fn reply(
    got: &GetResult,
    mut md: Mqmd,
    body: Bytes,
    conversion: Option<ConvertOptions>,
    buffer_length: u32,
) -> Reply {
    let (mut described, mut data) = (DataDescription::from_md(&md), body);
    if got.skip > 0 {
        (described, data) = mq_wire::without_properties(described, &data);
    }
    let mut omitted = 0;
    if let Some(header) = GatewayHeader::find(described, &data).filter(|header| !is_requested(header, got)) {
        omitted = header.length().saturating_sub(got.skip);
        data = header.remove();
    }
    let mut reason = got.reason;
    if let Some(conversion) = &conversion {
        let converted = mq_wire::convert_message(described, &data, conversion);
        (described, data) = (converted.described, converted.data);
        // Truncation takes precedence over a conversion warning.
        if reason == Reason::NONE {
            reason = converted.warning;
        }
    }
    if got.extension_length > 0 {
        data = with_mqmde(&md, described, &data);
        described = DataDescription {
            format: FormatName::MD_EXTENSION,
            encoding: Encoding::NATIVE,
            ccsid: Coding::NATIVE.ccsid,
        };
    }
    described.apply_to(&mut md);
    let cc = if reason == Reason::NONE { got.cc } else { CompCode::WARNING };
    // A message with several records may have been read only in part.
    let is_as_stored = conversion.is_none() && got.skip == 0;
    let data_length = u32::try_from(data.len()).unwrap_or(u32::MAX);
    let total_length = if is_as_stored { got.body_length - omitted } else { data_length };
    // The queue manager may have counted the omitted header, and a truncated get must report the buffer size that it requires.
    let total_length = total_length + if got.deliver_length < got.body_length { omitted } else { 0 };
    let data = data.slice(..data.len().min(buffer_length as usize));
    let returned_length = i32::try_from(data.len()).unwrap_or(i32::MAX);
    Reply::Get { cc, reason, md, gmo: Mqgmo { returned_length, ..got.gmo.clone() }, total_length, data }
}

/// Returns whether a get receives the gateway's header in a dead letter. Other handlers expect the data after the MQDLH.
fn is_requested(header: &GatewayHeader<'_>, got: &GetResult) -> bool {
    let gmo = &got.gmo;
    let asks_for_properties =
        gmo.options.contains(GetOptions::PROPERTIES_FORCE_MQRFH2) || gmo.msg_handle != 0;
    got.skip == 0
        && asks_for_properties
        && (gmo.signal_2 == EVERY_RECORD_SIGNAL || !has_only_optional_record(header))
}

/// Prepends an MQMDE, which carries the fields that a version 1 descriptor lacks.
fn with_mqmde(md: &Mqmd, described: DataDescription, data: &[u8]) -> Bytes {
    let extension = Mqmde {
        encoding: described.encoding,
        ccsid: described.ccsid,
        format: described.format,
        ..Mqmde::from_md(md)
    };
    let mut out = BytesMut::with_capacity(Mqmde::length(2) + data.len());
    extension.encode(&mut Writer::new(&mut out, Coding::NATIVE));
    out.extend_from_slice(data);
    out.freeze()
}

#[cfg(test)]
mod tests {
    use mq_wire::GetOptions;
    use store::{BodyRef, Location, ReadRecord, Record, StoreError};

    use super::*;
    use crate::core::tests::read_first::{get_segmented, get_three_segments};

    /// A record reader that always fails.
    #[derive(Debug)]
    struct FailingReader;

    impl ReadRecord for FailingReader {
        fn read(&self, _: Id, _: Location) -> Result<Record, StoreError> {
            Err(StoreError::Io { action: "read", path: "a record".to_owned(), error: "bad".to_owned() })
        }

        fn is_cached(&self, _: Location) -> bool {
            true
        }
    }

    async fn deliver_segments(
        options: GetOptions,
        buffer_bytes: u32,
        conversion: Option<(Encoding, Ccsid)>,
        bad_from: usize,
    ) -> DeliveryResult {
        let (core, request, got, mut records) = get_three_segments(options, buffer_bytes);
        for (record, _) in records.rest.iter_mut().skip(bad_from) {
            *record = BodyRef::new(record.id(), Location::default(), Arc::new(FailingReader));
        }
        let reply_context = ReplyContext::Get { request: Box::new(request), conversion };
        let reply = MqReply::Message(got, records);
        deliver(Arc::new(core), BodyBudget::new(1 << 20), None, reply, Ccsid::UTF_8, &reply_context).await
    }

    #[tokio::test]
    async fn partial_read_reports_full_length() {
        for buffer_bytes in [0, 2, 5, 12, 50] {
            let bad_from = if buffer_bytes <= 7 { 1 } else { 2 };
            match deliver_segments(GetOptions::BROWSE_FIRST, buffer_bytes, None, bad_from).await {
                DeliveryResult::Reply { reply: Reply::Get { total_length, data, .. }, .. } => {
                    let text = "onetwo!three";
                    assert_eq!(
                        (total_length, &data[..]),
                        (12, &text.as_bytes()[..text.len().min(buffer_bytes as usize)])
                    );
                }
                other => panic!("{other:?}"),
            }
        }
        // A message that needs conversion is read completely.
        let conversion = Some((Encoding::NATIVE, Ccsid::UTF_8));
        let damaged = deliver_segments(GetOptions::BROWSE_FIRST, 2, conversion, 1).await;
        assert!(matches!(damaged, DeliveryResult::Damaged { removed: false, .. }), "{damaged:?}");
    }

    #[tokio::test]
    async fn damaged_message_lists_all_segments() {
        match deliver_segments(GetOptions::SYNCPOINT, 50, None, 1).await {
            DeliveryResult::Damaged { ids, removed, .. } => assert_eq!((ids.len(), removed), (3, true)),
            other => panic!("{other:?}"),
        }
    }

    #[tokio::test]
    async fn converts_short_and_long_text() {
        for length in [10, INLINE_CONVERT_BYTES_MAX + 1] {
            let text = "a".repeat(length);
            let (core, request, got, records) =
                get_segmented(&[&text], GetOptions::BROWSE_FIRST, length as u32);
            let conversion = Some((Encoding::NATIVE, Ccsid(500)));
            let reply_context = ReplyContext::Get { request: Box::new(request), conversion };
            let reply = MqReply::Message(got, records);
            match deliver(Arc::new(core), BodyBudget::new(1 << 23), None, reply, Ccsid::UTF_8, &reply_context)
                .await
            {
                DeliveryResult::Reply {
                    reply: Reply::Get { reason, md, total_length, data, .. }, ..
                } => {
                    assert_eq!((reason, md.ccsid, total_length), (Reason::NONE, Ccsid(500), length as u32));
                    assert!(data.len() == length && data.iter().all(|byte| *byte == 0x81));
                }
                other => panic!("{other:?}"),
            }
        }
    }
}
