//! A test harness that connects a gateway to devices: their state machines, byte-level links between them,
//! simulated disks on both sides, and a simulated clock.
//!
//! Nothing runs in the background, so each step is an explicit call. `run_until_idle` takes every fault-free step
//! until no work is left.

mod mq;
mod policy;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use mq_wire::{Persistence, QMgrName, QName, Reason};
use store::{Batch, Commit, OwnerId, Position, Summary, UnitId};

use super::disk::Disk;
use super::ledger::Ledger;
use crate::area::{
    Area, AreaEffect, AreaSettings, DeviceView, EnqueueError, EnqueueOutcome, OffloadRequest, Onboarding,
    PutCheck, TrackingRules,
};
use crate::device_end::{
    Action, CloseReason, Device, DeviceRecord, DeviceSettings, DeviceState, PersistToken, Records,
};
use crate::frame::{ErrorCode, Frame, Put, PutOutcome};
use crate::gateway_end::{DeviceConnection, DeviceEvent};
use crate::{ConnId, DeviceMessage, DeviceName, Now, RequestId, Sequence, StoreIdentity, Uid};

pub(super) const IDENTITY: StoreIdentity = StoreIdentity([7; 16]);

/// The decision that a device makes on each message it receives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Decision {
    Store,
    Reject,
    Release,
    /// Postpones the decision until the test chooses another.
    Hold,
}

/// How the harness, acting as the gateway's core, handles a put.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PutMode {
    Accept,
    Refuse,
    Busy,
    /// Leaves the put waiting in the exits.
    Hold,
    /// Adds the put to the outbox. The response is sent when the entry has completed.
    Outbox,
}

#[derive(Debug)]
pub(super) struct Link {
    pub(super) device: usize,
    pub(super) endpoint: DeviceConnection,
    pending_effects: VecDeque<(Option<Position>, AreaEffect)>,
    pub(super) to_gateway: VecDeque<u8>,
    pub(super) to_device: VecDeque<u8>,
    /// Whether the connection is still open at the gateway.
    pub(super) open_at_gateway: bool,
    /// Whether the connection is still open at the device.
    pub(super) open_at_device: bool,
}

#[derive(Debug)]
enum DiskOp {
    Persist(PersistToken, Vec<DeviceRecord>),
    Store(Uid, DeviceRecord),
}

#[derive(Debug)]
pub(super) struct DeviceSide {
    pub(super) endpoint: Device,
    pub(super) settings: DeviceSettings,
    pub(super) file: BytesMut,
    disk: VecDeque<DiskOp>,
    pub(super) conn: Option<ConnId>,
    pub(super) decision: Decision,
    pub(super) undecided: Vec<(Uid, Bytes, Bytes)>,
    pub(super) close_reasons: Vec<CloseReason>,
    pub(super) put_outcomes: Vec<(Sequence, PutOutcome)>,
}

#[derive(Debug)]
pub(super) struct Pair {
    pub(super) time: Instant,
    pub(super) wall_ms: u64,
    pub(super) settings: AreaSettings,
    pub(super) tracking: Option<TrackingRules>,
    pub(super) disk: Disk,
    pub(super) area: Area,
    pub(super) links: BTreeMap<ConnId, Link>,
    pub(super) devices: Vec<DeviceSide>,
    pub(super) put_mode: PutMode,
    pub(super) puts_in_exits: VecDeque<(ConnId, RequestId, Put)>,
    pub(super) pending_reports: VecDeque<AreaEffect>,
    pub(super) ledger: Ledger,
    pub(super) offload_work: VecDeque<OffloadRequest>,
    /// If offloading is enabled, the summary of each offloaded queue, and the position from which it survives
    /// a crash.
    pub(super) offloaded: Option<BTreeMap<OwnerId, (Summary, Position)>>,
    /// The evicted entries, by device number and part.
    pub(super) evicted: BTreeMap<(u32, u32), Bytes>,
    /// If set, evictions fail and evicted entries cannot be read.
    pub(super) index_broken: bool,
    pub(super) evictions: usize,
    /// Whether a restarted device sends its first GET immediately after RESUME, without waiting for RESUMED.
    pub(super) early_get: bool,
    /// The prepared units, each with its message's number and whether it will commit.
    pub(super) prepared: BTreeMap<UnitId, (u32, bool)>,
    /// The position and number of each offered message that is not durable yet.
    pub(super) unsynced: Vec<(Position, u32)>,
    next_conn: u64,
    next_mq_key: u64,
}

pub(super) fn device_name(device: usize) -> DeviceName {
    DeviceName::new(&format!("DEV{device:05}")).unwrap()
}

pub(super) fn message(number: u32, priority: u8) -> DeviceMessage {
    let payload = Bytes::from(format!("{number}"));
    let mut message = DeviceMessage::new(QName::new("ORDERS").unwrap(), payload);
    message.descriptor.priority = i32::from(priority);
    message.descriptor.persistence = Persistence::PERSISTENT;
    message
}

pub(super) fn message_number(payload: &[u8]) -> u32 {
    std::str::from_utf8(payload).unwrap().parse().unwrap()
}

impl Pair {
    pub(super) fn new() -> Self {
        Self::with(|_| {})
    }

    pub(super) fn with(change: impl FnOnce(&mut AreaSettings)) -> Self {
        let mut settings = AreaSettings::new(QMgrName::new("GATE1").unwrap(), IDENTITY);
        settings.onboarding = Onboarding { patterns: vec!["DEV*".to_owned()], devices_max: 100 };
        change(&mut settings);
        // The only read of the real clock, because an `Instant` cannot be created any other way.
        let time = Instant::now();
        let mut disk = Disk::default();
        let mut batch = disk.begin();
        let now = Now { wall_ms: 1_000_000, instant: time };
        let area = Area::new(settings.clone(), &disk.recovered(), now, &mut batch).unwrap();
        disk.submit(&batch);
        let mut pair = Self {
            time,
            wall_ms: now.wall_ms,
            settings,
            tracking: None,
            disk,
            area,
            links: BTreeMap::new(),
            devices: Vec::new(),
            put_mode: PutMode::Accept,
            puts_in_exits: VecDeque::new(),
            pending_reports: VecDeque::new(),
            ledger: Ledger::default(),
            offload_work: VecDeque::new(),
            offloaded: None,
            evicted: BTreeMap::new(),
            index_broken: false,
            early_get: false,
            evictions: 0,
            prepared: BTreeMap::new(),
            unsynced: Vec::new(),
            next_conn: 0,
            next_mq_key: 0,
        };
        pair.sync_all();
        pair.add_device(0);
        pair
    }

    /// Adds a device with an empty store, and returns its index. `number` selects its name, so two devices
    /// can share one.
    pub(super) fn add_device(&mut self, number: usize) -> usize {
        let mut settings = DeviceSettings::new(device_name(number));
        settings.window_messages = 4;
        settings.confirm_batch = 2;
        let endpoint = Device::new(self.time, settings.clone(), DeviceState::default());
        self.devices.push(DeviceSide {
            endpoint,
            settings,
            file: BytesMut::new(),
            disk: VecDeque::new(),
            conn: None,
            decision: Decision::Store,
            undecided: Vec::new(),
            close_reasons: Vec::new(),
            put_outcomes: Vec::new(),
        });
        self.devices.len() - 1
    }

    pub(super) fn now(&self) -> Now {
        Now { wall_ms: self.wall_ms, instant: self.time }
    }

    pub(super) fn advance(&mut self, time: Duration) {
        self.time += time;
        self.wall_ms += time.as_millis() as u64;
    }

    // --- gateway ---

    /// Runs `f` as one iteration of the core's loop, then submits its batch and handles its effects.
    pub(super) fn turn<T>(
        &mut self,
        f: impl FnOnce(&mut Area, Now, &mut Batch, &mut Vec<AreaEffect>) -> T,
    ) -> T {
        let now = self.now();
        let mut batch = self.disk.begin();
        let mut out = Vec::new();
        let value = f(&mut self.area, now, &mut batch, &mut out);
        self.disk.submit(&batch);
        for effect in out {
            let (conn, needs) = match &effect {
                AreaEffect::Frame { conn, needs, .. } => (*conn, *needs),
                AreaEffect::Message { conn, needs, .. } => (*conn, Some(*needs)),
                AreaEffect::Close { conn, .. } => (*conn, None),
                AreaEffect::DeadLetter { .. } | AreaEffect::Owes { .. } => {
                    self.pending_reports.push_back(effect);
                    continue;
                }
            };
            if let Some(link) = self.links.get_mut(&conn) {
                link.pending_effects.push_back((needs, effect));
            }
        }
        self.send_durable_frames();
        value
    }

    /// Offers a message from MQ to a device in its own unit, without syncing.
    pub(super) fn offer(
        &mut self,
        device: DeviceName,
        message: &DeviceMessage,
    ) -> Result<EnqueueOutcome, EnqueueError> {
        let (accepted, position) = self.turn(|area, now, batch, out| {
            let unit = batch.new_unit();
            let accepted = area.accept(now, &device, message, unit, batch)?;
            let mut commit = Commit { unit: Some(unit), ..Commit::default() };
            area.seal_unit(now, unit, &mut commit);
            batch.commit(commit);
            area.on_commit(now, unit, batch, out);
            Ok((accepted, batch.position()))
        })?;
        if let EnqueueOutcome::Stored(uid) = accepted {
            let number = message_number(&message.payload);
            self.ledger.offered(number, uid, message.priority(), device);
            self.unsynced.push((position, number));
        }
        Ok(accepted)
    }

    /// Offers a message to device 0 and makes it durable.
    pub(super) fn enqueue(&mut self, number: u32, priority: u8) -> Uid {
        let accepted = self.offer(device_name(0), &message(number, priority)).unwrap();
        self.sync_all();
        match accepted {
            EnqueueOutcome::Stored(uid) => uid,
            EnqueueOutcome::Expired => panic!("expired"),
        }
    }

    pub(super) fn sync(&mut self) -> bool {
        let synced = self.disk.sync();
        let durable = self.disk.durable();
        self.unsynced.retain(|(position, _)| *position > durable);
        self.send_durable_frames();
        synced
    }

    pub(super) fn sync_all(&mut self) {
        while self.sync() {}
    }

    pub(super) fn crash_gateway(&mut self) {
        for link in self.links.values_mut() {
            link.open_at_gateway = false;
            link.to_gateway.clear();
            link.pending_effects.clear();
        }
        self.puts_in_exits.clear();
        self.pending_reports.clear();
        self.offload_work.clear();
        self.evicted.clear();
        let mut recovered = self.disk.crash();
        let summaries = self.take_summaries(&mut recovered);
        self.prepared.clear();
        for prepared in &recovered.prepared {
            let note = std::str::from_utf8(&prepared.note).unwrap();
            let (number, will_commit) = note.split_once(' ').unwrap();
            let decision = (number.parse().unwrap(), will_commit.parse().unwrap());
            self.prepared.insert(prepared.unit, decision);
        }
        // The unsynced messages were lost before they were acknowledged.
        for (_, number) in self.unsynced.drain(..) {
            self.ledger.remove_unsynced(number);
        }
        let now = self.now();
        let mut batch = self.disk.begin();
        self.area = Area::new(self.settings.clone(), &recovered, now, &mut batch).unwrap();
        self.tracking.iter().for_each(|rules| self.area.set_tracking_rules(rules.clone()));
        summaries.into_iter().for_each(|summaries| self.area.start_offloading(summaries).unwrap());
        self.disk.submit(&batch);
        // Recovery's writes must be durable before any request is served (store.md#start-and-recovery).
        self.sync_all();
        self.remove_closed_links();
    }

    /// Delivers up to `bytes` of a link's data to the gateway, which then processes it.
    pub(super) fn transmit_to_gateway(&mut self, conn: ConnId, bytes: usize) {
        let now = self.now();
        let Some(link) = self.links.get_mut(&conn).filter(|link| link.open_at_gateway) else { return };
        let count = bytes.min(link.to_gateway.len());
        let data: Vec<u8> = link.to_gateway.drain(..count).collect();
        link.endpoint.handle_bytes(now.instant, &data);
        while let Some(event) = self.links.get_mut(&conn).and_then(|link| link.endpoint.poll_event()) {
            match event {
                DeviceEvent::Request { request, frame } => self.handle_request(conn, request, frame),
                DeviceEvent::Ended(_) => {
                    // Send the connection's final output before closing it.
                    self.send_durable_frames();
                    self.close_at_gateway(conn);
                }
            }
        }
        self.send_durable_frames();
    }

    fn handle_request(&mut self, conn: ConnId, request: RequestId, frame: Frame) {
        match frame {
            Frame::Put(put) => {
                let check = self.turn(|area, now, _, out| {
                    let check = area.put_arrived(conn, request, put.sequence, out);
                    if check == PutCheck::Waits {
                        area.put_waits(now, conn, request, put.sequence);
                    }
                    check
                });
                if let PutCheck::New(_) = check {
                    self.puts_in_exits.push_back((conn, request, put));
                    if self.put_mode != PutMode::Hold {
                        self.finish_next_put();
                    }
                }
            }
            frame => self.turn(|area, now, batch, out| match frame {
                Frame::Hello(hello) => {
                    if area.login(now, (conn, request), &hello, Default::default(), batch, out) {
                        area.hello(conn, request, &hello, batch, out);
                    }
                }
                Frame::Resume { stored, refused } => {
                    area.resume(conn, request, &stored, &refused, batch, out);
                }
                Frame::Get { messages, bytes, wait_ms } => {
                    area.get(now, conn, request, messages, bytes, wait_ms, batch, out);
                }
                Frame::Confirm(uids) => area.confirm(now, conn, request, &uids, batch, out),
                Frame::Reject { uid, reason } => area.reject(conn, request, uid, reason, batch, out),
                Frame::Release(uid) => area.release(now, conn, request, uid, batch, out),
                Frame::Defer { uid, delay_ms } => area.defer(now, conn, request, (uid, delay_ms), batch, out),
                other => panic!("not a request: {other:?}"),
            }),
        }
    }

    pub(super) fn close_at_gateway(&mut self, conn: ConnId) {
        if let Some(link) = self.links.get_mut(&conn).filter(|link| link.open_at_gateway) {
            link.open_at_gateway = false;
            link.to_gateway.clear();
            link.pending_effects.clear();
            self.turn(|area, _, _, _| area.closed(conn));
        }
        self.remove_closed_links();
    }

    pub(super) fn gateway_timeout(&mut self) {
        if self.area.poll_timeout().is_some_and(|at| at <= self.time) {
            self.turn(Area::handle_timeout);
        }
        self.offload();
    }

    pub(super) fn view(&self) -> DeviceView {
        self.area.device(&device_name(0)).unwrap()
    }

    /// Sends the frames whose position is durable, in the order in which they were produced.
    fn send_durable_frames(&mut self) {
        let durable = self.disk.durable();
        for link in self.links.values_mut() {
            while let Some((needs, _)) = link.pending_effects.front()
                && needs.is_none_or(|needs| needs <= durable)
            {
                let Some((_, effect)) = link.pending_effects.pop_front() else { break };
                match effect {
                    AreaEffect::Frame { request, frame, .. } => link.endpoint.send(request, &frame),
                    AreaEffect::Message { request, head, id, .. } => {
                        let (envelope, body) = self.disk.body(id);
                        link.endpoint.send_message(request, head, envelope, body);
                    }
                    AreaEffect::Close { .. } => link.endpoint.close(),
                    AreaEffect::DeadLetter { .. } | AreaEffect::Owes { .. } => {}
                }
            }
            while let Some(bytes) = link.endpoint.poll_output() {
                if link.open_at_device && link.open_at_gateway {
                    link.to_device.extend(bytes);
                }
            }
        }
        let closed: Vec<ConnId> = self
            .links
            .iter()
            .filter(|(_, link)| {
                link.endpoint.is_ended() && link.open_at_gateway && link.pending_effects.is_empty()
            })
            .map(|(conn, _)| *conn)
            .collect();
        for conn in closed {
            if let Some(link) = self.links.get_mut(&conn) {
                link.open_at_gateway = false;
                link.to_gateway.clear();
            }
            self.area.closed(conn);
        }
    }

    // --- devices ---

    pub(super) fn connect(&mut self, device: usize) -> ConnId {
        self.close_at_device(device);
        self.next_conn += 1;
        let conn = ConnId(self.next_conn);
        let endpoint = DeviceConnection::new(self.time, self.settings.limits, Duration::from_secs(10));
        self.links.insert(
            conn,
            Link {
                device,
                endpoint,
                pending_effects: VecDeque::new(),
                to_gateway: VecDeque::new(),
                to_device: VecDeque::new(),
                open_at_gateway: true,
                open_at_device: true,
            },
        );
        self.devices[device].conn = Some(conn);
        self.devices[device].endpoint.connected(self.time);
        self.run_device(device);
        conn
    }

    /// Closes the device's end of its connection. Data that it already sent may still reach the gateway.
    pub(super) fn close_at_device(&mut self, device: usize) {
        if let Some(conn) = self.devices[device].conn.take() {
            self.devices[device].endpoint.disconnected();
            if let Some(link) = self.links.get_mut(&conn) {
                link.open_at_device = false;
                link.to_device.clear();
            }
        }
        self.run_device(device);
        self.remove_closed_links();
    }

    /// Delivers up to `bytes` of a link's data to the device, which then processes it.
    pub(super) fn transmit_to_device(&mut self, conn: ConnId, bytes: usize) {
        let Some(link) = self.links.get_mut(&conn).filter(|link| link.open_at_device) else { return };
        let device = link.device;
        let count = bytes.min(link.to_device.len());
        let data: Vec<u8> = link.to_device.drain(..count).collect();
        let closed = link.to_device.is_empty() && !link.open_at_gateway;
        self.devices[device].endpoint.handle_bytes(self.time, &data);
        self.run_device(device);
        if closed && self.devices[device].conn == Some(conn) {
            self.close_at_device(device);
        }
    }

    /// Completes the oldest pending write on the device's disk. Returns `false` if there is none.
    pub(super) fn device_sync(&mut self, device: usize) -> bool {
        let side = &mut self.devices[device];
        let Some(op) = side.disk.pop_front() else { return false };
        match op {
            DiskOp::Persist(token, records) => {
                records.iter().for_each(|record| record.encode(&mut side.file));
                side.endpoint.persisted(self.time, token);
            }
            DiskOp::Store(uid, record) => {
                record.encode(&mut side.file);
                if let DeviceRecord::Noted { payload, .. } = &record {
                    self.ledger.arrived(message_number(payload), device);
                }
                side.endpoint.stored(self.time, uid);
            }
        }
        self.run_device(device);
        true
    }

    pub(super) fn crash_device(&mut self, device: usize) {
        self.close_at_device(device);
        let side = &mut self.devices[device];
        side.disk.clear();
        side.undecided.clear();
        let mut state = DeviceState::default();
        Records::new(&side.file).for_each(|record| state.apply(&record));
        let restarted = Device::new(self.time, side.settings.clone(), state);
        side.endpoint = if self.early_get { restarted.with_early_get() } else { restarted };
    }

    pub(super) fn lose_device_store(&mut self, device: usize) {
        self.devices[device].file.clear();
        self.crash_device(device);
    }

    pub(super) fn device_timeout(&mut self, device: usize) {
        if self.devices[device].endpoint.poll_timeout().is_some_and(|at| at <= self.time) {
            self.devices[device].endpoint.handle_timeout(self.time);
            self.run_device(device);
        }
    }

    pub(super) fn put(&mut self, device: usize, number: u32) -> Sequence {
        let queue = QName::new("REPLIES").unwrap();
        let put = message(number, 0);
        let sequence = self.devices[device].endpoint.put(self.time, queue, QMgrName::BLANK, &put);
        self.run_device(device);
        sequence
    }

    /// Performs the actions that the device's state machine requests, and queues its output on the link.
    pub(super) fn run_device(&mut self, device: usize) {
        while let Some(action) = self.devices[device].endpoint.poll_action() {
            let side = &mut self.devices[device];
            match action {
                Action::Persist { token, records } => side.disk.push_back(DiskOp::Persist(token, records)),
                Action::Deliver { head, envelope, payload } => {
                    side.undecided.push((head.uid, envelope, payload));
                }
                Action::PutDecided { sequence, outcome } => side.put_outcomes.push((sequence, outcome)),
                Action::Empty => {}
                Action::Ended { why: reason, .. } => {
                    side.close_reasons.push(reason);
                    self.close_at_device(device);
                }
            }
            self.apply_decision(device);
        }
        let side = &mut self.devices[device];
        let mut bytes = Vec::new();
        while let Some(chunk) = side.endpoint.poll_output() {
            bytes.extend_from_slice(&chunk);
        }
        if let Some(link) = side.conn.and_then(|conn| self.links.get_mut(&conn))
            && link.open_at_gateway
        {
            link.to_gateway.extend(bytes);
        }
    }

    pub(super) fn apply_decision(&mut self, device: usize) {
        let time = self.time;
        let side = &mut self.devices[device];
        if side.decision == Decision::Hold {
            return;
        }
        for (uid, envelope, payload) in std::mem::take(&mut side.undecided) {
            match side.decision {
                Decision::Store => {
                    let record = DeviceRecord::Noted { uid, envelope, payload };
                    side.disk.push_back(DiskOp::Store(uid, record));
                }
                Decision::Reject => side.endpoint.reject(time, uid, Reason::UNKNOWN_OBJECT_NAME),
                Decision::Release => side.endpoint.release(time, uid),
                Decision::Hold => {}
            }
        }
    }

    // --- both ---

    /// Takes every fault-free step until no work is left.
    pub(super) fn run_until_idle(&mut self) {
        for _ in 0..100_000 {
            let mut progressed = self.sync() | self.offload_step();
            let conns: Vec<ConnId> = self.links.keys().copied().collect();
            for conn in conns {
                progressed |= self.step_link(conn);
            }
            for device in 0..self.devices.len() {
                progressed |= self.device_sync(device);
            }
            if self.put_mode != PutMode::Hold && !self.puts_in_exits.is_empty() {
                self.finish_next_put();
                progressed = true;
            }
            if !self.pending_reports.is_empty() {
                self.send_pending_report();
                progressed = true;
            }
            if !progressed {
                return self.area.recount().unwrap();
            }
        }
        panic!("the pair does not settle");
    }

    fn step_link(&mut self, conn: ConnId) -> bool {
        let Some(link) = self.links.get(&conn) else { return false };
        let (up, down) = (link.to_gateway.len(), link.to_device.len());
        let (at_gateway, at_device) = (link.open_at_gateway, link.open_at_device);
        if up > 0 && at_gateway {
            self.transmit_to_gateway(conn, up);
        }
        if at_device && (down > 0 || !at_gateway) {
            self.transmit_to_device(conn, down);
        }
        if !at_device && at_gateway && up == 0 {
            self.close_at_gateway(conn);
            return true;
        }
        (up > 0 && at_gateway) || (at_device && (down > 0 || !at_gateway))
    }

    /// Removes the links that both sides have closed.
    fn remove_closed_links(&mut self) {
        self.links.retain(|_, link| link.open_at_gateway || link.open_at_device);
    }

    /// Returns the numbers of the messages that the device has stored, in order of arrival.
    pub(super) fn received(&self, device: usize) -> Vec<u32> {
        let mut seen = Vec::new();
        for record in Records::new(&self.devices[device].file) {
            if let DeviceRecord::Noted { payload, .. } = record {
                seen.push(message_number(&payload));
            }
        }
        seen
    }

    /// Returns the error code with which the gateway closed the device's last connection, if it sent one.
    pub(super) fn close_code(&self, device: usize) -> Option<ErrorCode> {
        match self.devices[device].close_reasons.last()? {
            CloseReason::Gateway { code, .. } => Some(*code),
            _ => None,
        }
    }

    /// Returns the uids that the gateway considers in doubt for device 0.
    pub(super) fn in_doubt(&self) -> BTreeSet<Uid> {
        use crate::area::MessageState;
        let messages = self.area.messages(&device_name(0)).unwrap();
        messages.filter(|view| view.state != MessageState::Waiting).map(|view| view.uid).collect()
    }
}
