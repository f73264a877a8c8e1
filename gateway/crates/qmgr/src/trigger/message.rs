//! Builds a trigger message from the attributes of the queue and its process.

use bytes::{Bytes, BytesMut};
use mq_wire::{
    ApplType, Ccsid, Chars, Coding, FormatName, Mqmd, Mqtm, MsgId, MsgType, Persistence, QMgrName, QName,
    Reader, Writer,
};
use mqsc::{Attribute, ObjectKind};

use super::condition::{Process, TriggerContext};
use crate::clock::put_date_time;
use crate::message::headers::Headers;
use crate::mqi::verb::Now;
use crate::object::Definition;

/// Encodes the trigger message's MQTM from the current attributes.
pub(super) fn body(context: &TriggerContext<'_>, ccsid: Ccsid) -> Bytes {
    let queue = &context.object.definition;
    let mut tm = Mqtm {
        q_name: queue.queue_name(),
        process_name: context.object.attrs.trigger.process.object().0,
        trigger_data: text(queue, Attribute::TRIGDATA),
        appl_type: ApplType::UNKNOWN,
        ..Mqtm::default()
    };
    if let Process::Found(process) = context.process() {
        let appl_type = process.attributes.number(ObjectKind::Process, Attribute::APPLTYPE);
        tm.appl_type = appl_type.map_or(ApplType::UNKNOWN, ApplType);
        tm.appl_id = text(process, Attribute::APPLICID);
        tm.env_data = text(process, Attribute::ENVRDATA);
        tm.user_data = text(process, Attribute::USERDATA);
    }
    let mut out = BytesMut::with_capacity(Mqtm::length(1));
    tm.encode(&mut Writer::new(&mut out, Coding { ccsid, ..Coding::NATIVE }));
    out.freeze()
}

/// Returns `true` if the message is a dead letter that contains a trigger message for `queue` itself. A
/// trigger monitor puts one when it cannot start the program of the dead-letter queue, and triggering on it
/// would loop forever.
pub(crate) fn is_dead_lettered_trigger_for(queue: QName, md: &Mqmd, data: &[u8]) -> bool {
    if md.format != FormatName::DEAD_LETTER_HEADER {
        return false;
    }
    let headers = Headers::parse(md, data);
    let coding = |trigger| Coding::detect(headers.encoding, headers.ccsid, trigger);
    let trigger = data.get(headers.length..).filter(|_| headers.format == FormatName::TRIGGER);
    let trigger = trigger.and_then(|trigger| Mqtm::decode(&mut Reader::new(trigger, coding(trigger))).ok());
    trigger.is_some_and(|trigger| trigger.q_name == queue)
}

fn text<const N: usize>(definition: &Definition, attribute: Attribute) -> Chars<N> {
    Chars::truncated(definition.attributes.text(attribute).unwrap_or_default())
}

/// Returns the trigger message's descriptor, which uses the initiation queue's default priority.
pub(super) fn descriptor(now: Now, q_mgr: QMgrName, ccsid: Ccsid, msg_id: MsgId) -> Mqmd {
    let (put_date, put_time) = put_date_time(now.wall_ms);
    Mqmd {
        msg_type: MsgType::DATAGRAM,
        ccsid,
        format: FormatName::TRIGGER,
        priority: -1,
        persistence: Persistence::NOT_PERSISTENT,
        msg_id,
        reply_to_q_mgr: q_mgr,
        put_appl_type: ApplType::QMGR,
        put_appl_name: Chars::truncated(&q_mgr.0.text()),
        put_date,
        put_time,
        ..Mqmd::default()
    }
}
