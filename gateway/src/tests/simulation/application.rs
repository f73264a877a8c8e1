//! The simulated MQ applications: a sender of messages for devices, and a reader of devices' puts, reports
//! and dead letters.
//!
//! Each unit of work includes a marker message. After an interrupted commit, the marker shows the outcome, so
//! the history records only what was committed.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mq_client::{ClientError, ConnectOptions, Connection, GetResult};
use mq_wire::{
    Ccsid, Coding, CorrelId, DataDescription, Feedback, FormatName, GetOptions, GroupId, MatchOptions,
    MessageFlags, Mqdlh, Mqgmo, Mqmd, Mqod, Mqpmo, MsgId, MsgType, OpenOptions, Persistence, Properties,
    PropertyValue, PutOptions, Reader, ReportOptions,
};

use super::context::{chance, random_below, random_duration};
use super::feature::Feature;
use super::history::{Event, ReportKind};
use super::net;
use super::operator::DEAD_LETTER_QUEUE;
use super::run::Run;
use super::scenario::{MISSPELT_NAME, REMOVED_DEVICE, TILLS, device_name};
use super::workload::{Message, Route, find_tag};
use super::world::EPOCH;

/// The property that some messages carry. Its value is the number of the message, or of the one that it duplicates.
pub(super) const PROPERTY: &str = "number";

/// The CorrelId of a control message.
const CANCELLATION: CorrelId = CorrelId([b'X'; 24]);
const SUMMARY: Feedback = Feedback(70_001);
const PAUSED: Feedback = Feedback(70_003);
const RECONNECT_MS_MAX: u64 = 2_000;
const READ_INTERVAL_MS_MAX: u64 = 2_000;
const UNIT_MESSAGES_MAX: u64 = 12;
const BUFFER_BYTES: u32 = 2 << 20;

/// Events, each with the number of its message if it has one.
type Events = Vec<(Option<usize>, Event)>;

/// An application, with the state that survives its crashes.
#[derive(Debug)]
pub(super) struct Application {
    run: Arc<Run>,
    host: &'static str,
    units: Cell<usize>,
    /// The events of the last unit of work, while its outcome is unknown.
    in_doubt: RefCell<Option<Events>>,
}

/// A connection, and its handle on the queue of markers.
struct Session {
    connection: Connection,
    markers: i32,
}

impl Application {
    pub(super) fn new(run: &Arc<Run>, host: &'static str) -> Rc<Self> {
        Rc::new(Self { run: Arc::clone(run), host, units: Cell::new(0), in_doubt: RefCell::new(None) })
    }

    pub(super) fn is_in_doubt(&self) -> bool {
        self.in_doubt.borrow().is_some()
    }

    pub(super) async fn send(self: Rc<Self>) {
        while self.run.awaits_group() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        while let Err(error) = self.send_units().await {
            tracing::debug!(%error, "the sender reconnects");
            tokio::time::sleep(random_duration(RECONNECT_MS_MAX)).await;
        }
    }

    pub(super) async fn read(self: Rc<Self>) {
        while let Err(error) = self.read_units().await {
            tracing::debug!(%error, "the reader reconnects");
            tokio::time::sleep(random_duration(RECONNECT_MS_MAX)).await;
        }
    }

    async fn send_units(&self) -> Result<(), ClientError> {
        let mut session = self.connect("SENDER.UNITS").await?;
        let messages = self.run.scenario.messages.iter();
        let unsent = messages.filter(|message| {
            !matches!(message.route, Route::FromDevice { .. }) && !self.run.is_sent(message.number)
        });
        while let Some(first) = unsent.clone().next() {
            self.run.sleep_until_due(first).await;
            let unit = unsent.clone().take_while(|message| message.due <= first.due.max(self.run.now()));
            let mut events = Events::new();
            let unit = Vec::from_iter(unit.take(1 + random_below(UNIT_MESSAGES_MAX) as usize));
            // The unit's messages are interleaved: only the put that completes each one is in its turn.
            let mut last_puts = Vec::new();
            for message in &unit {
                let mut puts = self.puts_of(message);
                last_puts.extend(puts.pop());
                for (od, md, data) in puts {
                    if md.offset == 0 {
                        self.run.record(message.number, Event::FirstSegmentStarted);
                    }
                    session.connection.put1(od, md, syncpoint_options(), data).await?;
                }
            }
            for (message, (od, md, data)) in unit.into_iter().zip(last_puts) {
                self.run.record(message.number, Event::SendStarted);
                session.connection.put1(od, md, syncpoint_options(), data).await?;
                events.push((Some(message.number), Event::Accepted));
                if let Some(number) = message.cancels {
                    self.run.record(number, Event::CancelRequested);
                    let od = Mqod {
                        object_q_mgr_name: "GATE1".parse().unwrap(),
                        ..queue_descriptor("SYSTEM.MQE.CANCEL")
                    };
                    let md = Mqmd {
                        ccsid: Ccsid::UTF_8,
                        persistence: Persistence::PERSISTENT,
                        correl_id: CANCELLATION,
                        ..Mqmd::default()
                    };
                    session
                        .connection
                        .put1(od, md, syncpoint_options(), MsgId(id(b'M', number)).to_string().into())
                        .await?;
                }
            }
            self.finish_unit(&mut session, events).await?;
        }
        session.connection.disconnect().await
    }

    /// Returns the put of a message, or those of its segments, which are out of order and have a repeat.
    fn puts_of(&self, message: &Message) -> Vec<(Mqod, Mqmd, Bytes)> {
        let (od, md, data) = to_mq(message);
        // A transmission queue could lose single segments of the others, which the model has no outcome for.
        let is_lasting = message.expiry.is_none() && !message.is_non_persistent;
        if !self.run.scenario.has(Feature::Segments) || !message.number.is_multiple_of(3) || !is_lasting {
            return vec![(od, md, data)];
        }

        // The history follows the segment with the tag, so that one completes the message. For a version it is also the first,
        // whose put time counts.
        let headers = data.len() - message.data().len();
        let filler = data.len() - message.filler_bytes;
        let (first_cut, order) = if headers == 0 || message.key.is_some() || message.is_setting() {
            (filler - 1, [1, 2, 2, 0])
        } else {
            (headers, [0, 2, 0, 1])
        };
        let cuts = [0, first_cut, filler + message.filler_bytes / 2, data.len()];
        let segment = |index: usize| {
            let mut md = Mqmd {
                group_id: GroupId(id(b'G', message.number)),
                offset: cuts[index] as i32,
                ..md.clone()
            };
            md.msg_flags |= if index == 2 { MessageFlags::LAST_SEGMENT } else { MessageFlags::SEGMENT };
            if index > 0 {
                md.format = FormatName::STRING;
                md.msg_id = MsgId::NONE;
            }
            (od.clone(), md, data.slice(cuts[index]..cuts[index + 1]))
        };
        order.map(segment).into()
    }

    async fn read_units(&self) -> Result<(), ClientError> {
        let mut session = self.connect("READER.UNITS").await?;
        let mut handles = Vec::new();
        for queue in ["SALES", "EVENTS", "REPORTS", DEAD_LETTER_QUEUE] {
            // The operator competes for the dead letters.
            let input = if queue == DEAD_LETTER_QUEUE {
                OpenOptions::INPUT_SHARED
            } else {
                OpenOptions::INPUT_EXCLUSIVE
            };
            handles.push(session.connection.open(queue_descriptor(queue), input).await?.handle);
        }
        let gmo = Mqgmo { options: GetOptions::SYNCPOINT, ..Mqgmo::default() };
        loop {
            let mut events = Events::new();
            // The operator needs time to find the dead letters.
            let leaves_letters = self.run.scenario.has(Feature::LetterRetries)
                && !self.run.faults_have_stopped()
                && chance(80);
            for handle in &handles[..handles.len() - usize::from(leaves_letters)] {
                for _ in 0..2 * UNIT_MESSAGES_MAX {
                    let md = Mqmd { version: 2, ..Mqmd::default() };
                    let Some(message) =
                        session.connection.get(*handle, md, gmo.clone(), BUFFER_BYTES).await?
                    else {
                        break;
                    };
                    if let Some(event) = presence_event(&message.data) {
                        events.push((None, event));
                        continue;
                    }
                    // The cancellation of a message without a record becomes a dead letter.
                    if message.md.correl_id == CANCELLATION {
                        continue;
                    }
                    let reporter = message.md.reply_to_q_mgr.to_string();
                    let (number, event) = self.interpret(message);
                    if event == Event::Report(ReportKind::Delivery) {
                        let device = (0..=REMOVED_DEVICE).find(|device| device_name(*device) == reporter);
                        events.push((Some(number), Event::ReportedDelivered { device }));
                    }
                    events.push((Some(number), event));
                }
            }
            if !events.is_empty() {
                self.finish_unit(&mut session, events).await?;
            }
            tokio::time::sleep(random_duration(READ_INTERVAL_MS_MAX)).await;
        }
    }

    /// Connects and resolves the last unit of work. The exclusive open fails until the previous connection
    /// has closed.
    async fn connect(&self, markers: &str) -> Result<Session, ClientError> {
        let options = ConnectOptions::parse(&format!("DEV.ADMIN.SVRCONN/TCP/{}(1414)", self.host)).unwrap();
        let mut connection =
            net::connect(&ConnectOptions { connect_timeout: Duration::from_secs(5), ..options }).await?;
        let options = OpenOptions::INPUT_EXCLUSIVE | OpenOptions::BROWSE | OpenOptions::OUTPUT;
        let markers = connection.open(queue_descriptor(markers), options).await?.handle;
        if self.is_in_doubt() {
            let (options, match_options) = (GetOptions::BROWSE_FIRST, MatchOptions::CORREL_ID);
            let gmo = Mqgmo { version: 2, options, match_options, ..Mqgmo::default() };
            let is_committed = connection.get(markers, self.marker(), gmo, 100).await?.is_some();
            self.resolve(is_committed);
        }
        Ok(Session { connection, markers })
    }

    /// Commits the unit of work, or sometimes backs it out.
    async fn finish_unit(&self, session: &mut Session, events: Events) -> Result<(), ClientError> {
        if chance(10) {
            return session.connection.back().await;
        }
        self.units.set(self.units.get() + 1);
        session.connection.put(session.markers, self.marker(), syncpoint_options(), Bytes::new()).await?;
        self.in_doubt.replace(Some(events));
        session.connection.commit().await?;
        self.resolve(true);
        Ok(())
    }

    fn marker(&self) -> Mqmd {
        Mqmd {
            correl_id: CorrelId(id(b'U', self.units.get())),
            persistence: Persistence::PERSISTENT,
            ..Mqmd::default()
        }
    }

    fn resolve(&self, is_committed: bool) {
        for (number, event) in self.in_doubt.take().filter(|_| is_committed).unwrap_or_default() {
            match number {
                Some(number) => self.run.record(number, event),
                None => self.run.record_global(event),
            }
        }
    }

    /// Identifies a retrieved message, and checks its content.
    fn interpret(&self, GetResult { md, mut data, .. }: GetResult) -> (usize, Event) {
        let header = (md.format == FormatName::DEAD_LETTER_HEADER).then(|| {
            let header = Mqdlh::decode(&mut Reader::new(&data, Coding::detect(md.encoding, md.ccsid, &data)));
            data = data.slice(Mqdlh::length(1)..);
            header.unwrap()
        });
        if md.msg_type == MsgType::REPORT {
            return self.interpret_report(&md, &data);
        }
        // A result has the MsgId of its message as the CorrelId.
        if let [b'M', high, low, ..] = md.correl_id.0 {
            return (u16::from_be_bytes([high, low]).into(), Event::ResultLetter);
        }
        let (number, data) = find_tag(&data).expect("every message has a tag");
        let message = &self.run.scenario.messages[number];
        let Some(header) = header else {
            self.run.require(message, data == message.changed_data(), "the application got other data");
            return (number, Event::Retrieved);
        };
        self.run.require(message, is_complete_data(message, data), "the dead letter has other data");
        let destination = format!("{} {}", header.dest_q_name, header.dest_q_mgr_name);
        let named = (0..=REMOVED_DEVICE).find(|device| destination.contains(&device_name(*device)));
        // A dead letter has the address that the application used, even if an exit has redirected the
        // message.
        let recipients = message.recipients();
        let device = if recipients.len() == 1 { Some(recipients.start) } else { named };
        (number, Event::DeadLetter { device, reason: header.reason })
    }

    /// Records the tills that the summary of a version lists, and checks that it lists each once.
    fn check_summary(&self, message: &Message, data: &[u8]) {
        let summary: serde_json::Value = serde_json::from_slice(data).unwrap();
        for device in TILLS.filter(|_| message.route == Route::ToTills) {
            let missing = summary["missing"].as_array().into_iter().flatten();
            let states =
                Vec::from_iter(missing.filter(|it| it["name"] == device_name(device)).map(|it| &it["state"]));
            let counted =
                states.iter().filter(|state| **state != "dead_lettered" && **state != "moved").count();
            self.run.require(message, counted <= 1, "its summary lists a device twice");
            if !states.is_empty() {
                self.run.record(message.number, Event::ListedAsMissing { device });
            }
        }
    }

    fn interpret_report(&self, md: &Mqmd, data: &[u8]) -> (usize, Event) {
        use ReportOptions as R;
        let number = usize::from(u16::from_be_bytes([md.correl_id.0[1], md.correl_id.0[2]]));
        let message = &self.run.scenario.messages[number];
        let (kind, with_data, with_full_data) = match md.feedback {
            SUMMARY => {
                self.check_summary(message, data);
                return (number, Event::Summary);
            }
            PAUSED => return (number, Event::PauseReport),
            Feedback::COA => (ReportKind::Arrival, R::COA_WITH_DATA, R::COA_WITH_FULL_DATA),
            Feedback::COD => (ReportKind::Delivery, R::COD_WITH_DATA, R::COD_WITH_FULL_DATA),
            Feedback::EXPIRATION => {
                (ReportKind::Expiration, R::EXPIRATION_WITH_DATA, R::EXPIRATION_WITH_FULL_DATA)
            }
            _ => (ReportKind::Exception, R::EXCEPTION_WITH_DATA, R::EXCEPTION_WITH_FULL_DATA),
        };
        let has = |option| message.report.contains(option);
        let correl_id = id(if has(R::PASS_CORREL_ID) { b'C' } else { b'M' }, number);
        let has_ids = md.correl_id.0 == correl_id && (md.msg_id.0 == id(b'M', number)) == has(R::PASS_MSG_ID);
        self.run.require(message, has_ids, "a report has the wrong MsgId or CorrelId");
        let has_data = match find_tag(data) {
            Some((_, data)) if has(with_full_data) => is_complete_data(message, data),
            Some((_, data)) => {
                has(with_data)
                    && data.len() >= message.data().len().min(100)
                    && message.changed_data().starts_with(data)
            }
            None => !has(with_data),
        };
        self.run.require(message, has_data, "a report has the wrong data");
        (number, Event::Report(kind))
    }
}

fn presence_event(data: &[u8]) -> Option<Event> {
    let json: serde_json::Value = serde_json::from_slice(data).ok()?;
    let text = |key: &str| json[key].as_str().map(str::to_owned);
    Some(Event::Presence {
        device: text("device")?,
        event: text("event")?,
        sequence: json["sequence"].as_u64()?,
    })
}

/// Returns `true` if `data` is the message's complete data, before or after the exits.
fn is_complete_data(message: &Message, data: &[u8]) -> bool {
    data == message.data() || data == message.changed_data()
}

pub(super) fn to_mq(message: &Message) -> (Mqod, Mqmd, Bytes) {
    let address = match message.route {
        Route::ToDevice(_) if message.is_misspelt => MISSPELT_NAME.to_owned(),
        Route::ToDevice(device) => device_name(device),
        Route::ToGroup => "/north".to_owned(),
        Route::ToTills => "/tills".to_owned(),
        Route::ToCrowd => "/crowd".to_owned(),
        _ => "/shops".to_owned(),
    };
    let od = Mqod {
        object_q_mgr_name: "GATE1".parse().unwrap(),
        ..queue_descriptor(&format!("{}%{address}", if message.is_setting() { "SETTINGS" } else { "ORDERS" }))
    };
    let mut md = Mqmd {
        version: 2,
        report: message.report,
        expiry: message.expiry.map_or(-1, |expiry| (expiry.as_millis() / 100) as i32),
        format: FormatName::STRING,
        ccsid: Ccsid::UTF_8,
        priority: message.priority,
        persistence: if message.is_non_persistent {
            Persistence::NOT_PERSISTENT
        } else {
            Persistence::PERSISTENT
        },
        msg_id: MsgId(id(b'M', message.number)),
        correl_id: CorrelId(id(b'C', message.number)),
        reply_to_q: if message.has_unknown_reply_queue { "UNKNOWN" } else { "REPORTS" }.parse().unwrap(),
        ..Mqmd::default()
    };
    if message.is_grouped {
        (md.group_id, md.msg_flags) = (GroupId(id(b'G', message.number)), MessageFlags::LAST_MSG_IN_GROUP);
    }
    let mut data = message.data();
    let values = [
        (PROPERTY, message.property().map(PropertyValue::Int32)),
        // Clients differ in the folder that they use.
        (["mqe_replace", "own.mqe_replace"][message.number % 2], message.key.map(PropertyValue::Int32)),
        ("mqe_summary", message.wants_summary.then_some(PropertyValue::Boolean(true))),
        ("mqe_retain", message.is_retained.then_some(PropertyValue::Boolean(true))),
        (
            "mqe_not_before",
            message.not_before.map(|at| PropertyValue::Int64((EPOCH + at).as_millis() as i64 + 1)),
        ),
        ("mqe_result", message.result_seconds.map(|_| PropertyValue::Boolean(true))),
        ("mqe_result_timeout", message.result_seconds.map(PropertyValue::Int32)),
        ("mqe_waves", message.has_waves.then(|| "shops,50%,100%".to_owned().into())),
        ("mqe_wave_timeout", message.has_waves.then_some(PropertyValue::Int32(6))),
    ];
    let mut properties = Properties::default();
    for (name, value) in values {
        value.into_iter().for_each(|value| properties.set(name, value).unwrap());
    }
    if !properties.is_empty() {
        let description = DataDescription { format: md.format, encoding: md.encoding, ccsid: md.ccsid };
        (DataDescription { format: md.format, encoding: md.encoding, ccsid: md.ccsid }, data) =
            mq_wire::prepend_properties(&properties, description, &data);
    }
    (od, md, data)
}

/// Returns an identifier that consists of a letter and a number.
pub(super) fn id(letter: u8, number: usize) -> [u8; 24] {
    let mut id = [letter; 24];
    id[1..3].copy_from_slice(&(number as u16).to_be_bytes());
    id
}

fn queue_descriptor(queue: &str) -> Mqod {
    Mqod { object_name: queue.parse().unwrap(), ..Mqod::default() }
}

fn syncpoint_options() -> Mqpmo {
    Mqpmo { options: PutOptions::SYNCPOINT, ..Mqpmo::default() }
}
