//! Event messages in PCF on the SYSTEM.ADMIN.*.EVENT queues (IBM MQ reference, "Event message descriptions").
//!
//! Events are raised with [`QueueManager::raise_event`]. They are buffered until the step ends, and put in
//! the same batch as the step's other writes. As in MQ, an event is lost if its queue refuses it.

mod calls;
mod commands;

use mq_wire::pcf::{CommandId, Header, Message, Parameter, ParameterId};
use mq_wire::{ApplType, ChannelName, Chars, Coding, Encoding, FormatName, Mqmd, QMgrName, QName, Reason};
use mqsc::{Attribute, Keyword};
use store::Batch;

pub(crate) use self::calls::CallTarget;
use crate::clock::put_date_time;
use crate::manager::QueueManager;
use crate::message::generated::GeneratedMessage;
use crate::mqi::verb::{Effect, Now, Rights};

/// An event, statistics or accounting message to put when the step ends.
#[derive(Debug)]
pub(crate) struct PendingEvent {
    /// The name of the destination queue.
    pub(crate) queue: &'static str,
    pub(crate) format: FormatName,
    pub(crate) message: Message,
}

/// An event to report to administrators.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// The queue manager attribute that enables the event.
    enabled_by: Attribute,
    reason: Reason,
    /// The PCF parameters that follow the queue manager's name.
    parameters: Vec<Parameter>,
}

/// A reason qualifier (MQRQ), which refines an event's reason code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs, reason = "the variant names are self-explanatory")]
pub enum Qualifier {
    ConnectNotAuthorized = 1,
    OpenNotAuthorized = 2,
    CloseNotAuthorized = 3,
    CommandNotAuthorized = 4,
    QueueManagerStopping = 5,
    QueueManagerQuiescing = 6,
    ChannelStoppedOk = 7,
    ChannelStoppedError = 8,
    ChannelStoppedRetry = 9,
    ChannelStoppedDisabled = 10,
}

impl Event {
    /// Creates an event that the queue manager attribute `enabled_by` enables.
    pub(crate) fn new(enabled_by: Attribute, reason: Reason) -> Self {
        Self { enabled_by, reason, parameters: Vec::new() }
    }

    /// Creates a channel event. CHADEV enables the two auto-definition events. CHLEV enables all others, such
    /// as [`Reason::CHANNEL_STARTED`].
    pub fn of_channel(reason: Reason, channel: ChannelName) -> Self {
        let switch = match reason {
            Reason::CHANNEL_AUTO_DEF_OK | Reason::CHANNEL_AUTO_DEF_ERROR => Attribute::CHADEV,
            _ => Attribute::CHLEV,
        };
        Self::new(switch, reason).chars(ParameterId::CACH_CHANNEL_NAME, channel.0)
    }

    /// Adds a reason qualifier.
    #[must_use]
    pub fn qualified(mut self, qualifier: Qualifier) -> Self {
        self.parameters.insert(0, Parameter::int(ParameterId::IACF_REASON_QUALIFIER, qualifier as i32));
        self
    }

    /// Adds an integer parameter.
    #[must_use]
    pub fn int(mut self, id: ParameterId, value: i32) -> Self {
        self.parameters.push(Parameter::int(id, value));
        self
    }

    /// Adds a text parameter.
    #[must_use]
    pub fn text(mut self, id: ParameterId, text: &str) -> Self {
        self.parameters.push(Parameter::text(id, text));
        self
    }

    /// Adds several parameters.
    #[must_use]
    pub(crate) fn with_parameters(mut self, parameters: Vec<Parameter>) -> Self {
        self.parameters.extend(parameters);
        self
    }

    /// Adds a name or another fixed-length field. It keeps its trailing blanks, because monitoring tools
    /// receive them from MQ too.
    #[must_use]
    pub fn chars<const N: usize>(self, id: ParameterId, value: Chars<N>) -> Self {
        self.text(id, &format!("{value:N$}"))
    }

    /// Returns whether CHLEV(EXCEPTION) includes this event, which excludes routine starts and stops.
    fn is_exception(&self) -> bool {
        let stopped_ok =
            Parameter::int(ParameterId::IACF_REASON_QUALIFIER, Qualifier::ChannelStoppedOk as i32);
        match self.reason {
            Reason::CHANNEL_STARTED => false,
            Reason::CHANNEL_STOPPED => !self.parameters.contains(&stopped_ok),
            _ => true,
        }
    }

    /// Returns the event's queue and PCF command id.
    fn destination(&self) -> (&'static str, CommandId) {
        match self.enabled_by {
            Attribute::PERFMEV => ("SYSTEM.ADMIN.PERFM.EVENT", CommandId::PERFM_EVENT),
            Attribute::CHLEV | Attribute::CHADEV => ("SYSTEM.ADMIN.CHANNEL.EVENT", CommandId::CHANNEL_EVENT),
            Attribute::CMDEV => ("SYSTEM.ADMIN.COMMAND.EVENT", CommandId::COMMAND_EVENT),
            Attribute::CONFIGEV => ("SYSTEM.ADMIN.CONFIG.EVENT", CommandId::CONFIG_EVENT),
            _ => ("SYSTEM.ADMIN.QMGR.EVENT", CommandId::Q_MGR_EVENT),
        }
    }
}

impl QueueManager {
    /// Raises an event, if the queue manager's attributes enable it.
    pub fn raise_event(&mut self, event: Event) {
        let is_enabled = match self.qmgr_definition.attributes.keyword(event.enabled_by) {
            None | Some(Keyword::DISABLED) => false,
            Some(Keyword::EXCEPTION) => event.is_exception(),
            Some(_) => true,
        };
        if is_enabled {
            self.pending_events.push(self.event_message(event));
        }
    }

    fn event_message(&self, event: Event) -> PendingEvent {
        let (queue, command) = event.destination();
        let q_mgr =
            Parameter::text(ParameterId::CA_Q_MGR_NAME, format!("{:48}", self.settings.name.to_string()));
        let parameters = std::iter::once(q_mgr).chain(event.parameters).collect();
        let message = Message { header: Header::event(command, event.reason), parameters };
        PendingEvent { queue, format: FormatName::EVENT, message }
    }

    /// Returns whether `switch` enables any events. Check this before building an expensive one.
    pub(crate) fn is_event_enabled(&self, switch: Attribute) -> bool {
        !matches!(self.qmgr_definition.attributes.keyword(switch), None | Some(Keyword::DISABLED))
    }

    /// Puts the pending monitoring messages. These puts may raise further events, such as a depth event for
    /// an event queue. The loop terminates because each such event fires only once until its opposite occurs.
    pub(crate) fn put_pending_events(&mut self, now: Now, batch: &mut Batch, out: &mut Vec<Effect>) {
        while !self.pending_events.is_empty() {
            for pending in std::mem::take(&mut self.pending_events) {
                let _ = self.put_pending_event(now, &pending, batch, out);
            }
        }
    }

    fn put_pending_event(
        &mut self,
        now: Now,
        pending: &PendingEvent,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> Result<(), Reason> {
        let (q_mgr, ccsid) = (self.settings.name, self.ccsid());
        let body = pending.message.encode(Coding::new(Encoding::NATIVE, ccsid));
        let (put_date, put_time) = put_date_time(now.wall_ms);
        let md = Mqmd {
            version: 2,
            format: pending.format,
            ccsid,
            reply_to_q_mgr: q_mgr,
            put_appl_type: ApplType::QMGR,
            put_appl_name: Chars::truncated(&q_mgr.to_string()),
            put_date,
            put_time,
            ..Mqmd::default()
        };
        let queue = QName(Chars::truncated(pending.queue));
        let (event, mut held) = (GeneratedMessage { queue, q_mgr: QMgrName::BLANK, md, body }, Vec::new());
        self.put_generated(now, event, Rights::Admin, None, batch, &mut held)?;
        let persistent = held.iter().any(|held| held.entry.persistent());
        let position = persistent.then(|| batch.position());
        self.make_visible(now, held, position, batch, out);
        Ok(())
    }
}
