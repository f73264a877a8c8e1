//! Puts the messages that the queue manager generates: reports, trigger messages, event messages, and their
//! dead letters. They use normal name resolution, and keep the descriptor that they are given.

use bytes::{Bytes, BytesMut};
use mq_wire::{
    ApplName, ApplType, Chars, Coding, Encoding, FormatName, Mqdlh, Mqmd, Mqmde, Mqod, OpenOptions,
    PutOptions, QMgrName, QName, Reason, Writer,
};
use store::{Batch, UnitId};

use crate::UndeliverableMessage;
use crate::clock::put_date_time;
use crate::manager::QueueManager;
use crate::message::context::{ContextSource, Sender};
use crate::message::envelope::{is_extended, without_extension};
use crate::mqi::put::Message;
use crate::mqi::verb::{Now, Properties, Rights};
use crate::queue::held::HeldMessage;

/// The number of header bytes by which a generated message may exceed the queue manager's MAXMSGL.
const HEADER_ALLOWANCE: u32 = 4_000;

/// A generated message and its destination.
pub(crate) struct GeneratedMessage {
    pub(crate) queue: QName,
    pub(crate) q_mgr: QMgrName,
    pub(crate) md: Mqmd,
    pub(crate) body: Bytes,
}

impl QueueManager {
    /// Puts a generated message with its descriptor unchanged, using normal name resolution. The message is
    /// written in `unit`, if given, and added to `held`. It stays hidden until the caller makes it visible or
    /// holds it for a unit.
    pub(crate) fn put_generated(
        &mut self,
        now: Now,
        GeneratedMessage { queue, q_mgr, md, body }: GeneratedMessage,
        rights: Rights,
        unit: Option<UnitId>,
        batch: &mut Batch,
        held: &mut Vec<HeldMessage>,
    ) -> Result<(), Reason> {
        let od = Mqod { object_name: queue.into(), object_q_mgr_name: q_mgr, ..Mqod::default() };
        let route = self.route(&od, OpenOptions::OUTPUT, rights)?;
        self.check_not_model(&route)?;
        let sender = Sender {
            user: md.user_identifier,
            appl_name: md.put_appl_name,
            appl_type: md.put_appl_type,
            context: ContextSource::SetAll,
            vouches_for_header: false,
        };
        let message = Message {
            properties: Properties::from_message(&md, &body),
            md,
            body,
            file: None,
            options: PutOptions::empty(),
            put_group_state: None,
            header_allowance: HEADER_ALLOWANCE,
            skip_descriptor_checks: true,
            check_headers: false,
        };
        let prepared = self.prepare(now, &sender, &route, message, batch.start())?;
        held.extend(self.write(now, &route, prepared, unit, batch)?);
        Ok(())
    }

    /// Puts an undeliverable message to the dead-letter queue, prefixed with an MQDLH.
    pub(crate) fn dead_letter(
        &mut self,
        now: Now,
        letter: UndeliverableMessage,
        unit: Option<UnitId>,
        batch: &mut Batch,
        held: &mut Vec<HeldMessage>,
    ) -> Result<(), Reason> {
        let name = Chars::truncated(&self.settings.name.0.text());
        self.dead_letter_as(now, ApplType::QMGR, name, letter, unit, batch, held)
    }

    /// Like [`Self::dead_letter`], but names another application, such as a channel agent, in the MQDLH.
    #[expect(clippy::too_many_arguments, reason = "like `dead_letter`, plus the putting application")]
    pub(crate) fn dead_letter_as(
        &mut self,
        now: Now,
        put_appl_type: ApplType,
        put_appl_name: ApplName,
        UndeliverableMessage { reason, queue, q_mgr, md, body }: UndeliverableMessage,
        unit: Option<UnitId>,
        batch: &mut Batch,
        held: &mut Vec<HeldMessage>,
    ) -> Result<(), Reason> {
        let dead_letter_queue = self.dead_letter_queue().ok_or(Reason::UNKNOWN_OBJECT_NAME)?;
        let (put_date, put_time) = put_date_time(now.wall_ms);
        let extended = is_extended(&md);
        let header = Mqdlh {
            reason,
            dest_q_name: queue,
            dest_q_mgr_name: q_mgr,
            encoding: if extended { Encoding::NATIVE } else { md.encoding },
            ccsid: if extended { self.ccsid() } else { md.ccsid },
            format: if extended { FormatName::MD_EXTENSION } else { md.format },
            put_appl_type,
            put_appl_name,
            put_date,
            put_time,
            ..Mqdlh::default()
        };
        let mut out = BytesMut::with_capacity(Mqdlh::length(1) + body.len());
        let mut writer = Writer::new(&mut out, Coding::new(Encoding::NATIVE, self.ccsid()));
        header.encode(&mut writer);
        if extended {
            Mqmde::from_md(&md).encode(&mut writer);
        }
        writer.raw(&body);
        let md = Mqmd {
            format: FormatName::DEAD_LETTER_HEADER,
            encoding: Encoding::NATIVE,
            ccsid: self.ccsid(),
            ..without_extension(md)
        };
        let letter =
            GeneratedMessage { queue: dead_letter_queue, q_mgr: QMgrName::BLANK, md, body: out.freeze() };
        self.put_generated(now, letter, Rights::Admin, unit, batch, held)
    }
}
