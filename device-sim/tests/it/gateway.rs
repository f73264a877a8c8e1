//! A minimal test gateway: the server side of the device protocol from `mqe`, its device queues (`Area`), an
//! in-memory store, and a listener on the loopback interface.

use std::collections::HashMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use mq_wire::QName;
use mqe::area::{Area, AreaEffect, AreaSettings, Onboarding, PutCheck};
use mqe::frame::{Frame, Limits, MessageHead, PutOutcome};
use mqe::gateway_end::{DeviceConnection, DeviceEvent};
use mqe::{ConnId, DeviceMessage, DeviceName, Now, RequestId, StoreIdentity};
use store::mem::MemStore;
use store::{Batch, Commit, Store};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;

/// A test gateway that runs until it is dropped.
#[derive(Debug)]
pub(crate) struct Gateway {
    pub(crate) address: SocketAddr,
    core: Arc<Mutex<Core>>,
    task: tokio::task::JoinHandle<()>,
}

#[derive(Debug)]
struct Core {
    area: Area,
    store: MemStore,
    links: HashMap<ConnId, mpsc::UnboundedSender<Outgoing>>,
    next_conn: u64,
    /// The payloads that devices put, in order.
    accepted_puts: Vec<Bytes>,
    /// The payloads that devices rejected permanently.
    dead_letters: Vec<Bytes>,
}

/// A closure that runs as one iteration of the gateway's event loop. Its last argument collects the payloads
/// that devices put.
type TurnFn<'a> = Box<dyn FnOnce(&mut Area, &mut Batch, &mut Vec<AreaEffect>, &mut Vec<Bytes>) + 'a>;

#[derive(Debug)]
enum Outgoing {
    Frame(RequestId, Frame),
    Message(RequestId, MessageHead, Bytes, Bytes),
    Close,
}

impl Gateway {
    pub(crate) async fn start() -> Self {
        let (mut store, recovered) = MemStore::new(None);
        let mut batch = store.begin();
        let onboarding = Onboarding { patterns: vec!["DEV*".to_owned()], devices_max: 100 };
        let limits = Limits { heartbeat_ms: 1_000, ..Limits::default() };
        let settings = AreaSettings {
            onboarding,
            limits,
            ..AreaSettings::new("GATE1".parse().unwrap(), StoreIdentity([1; 16]))
        };
        let area = Area::new(settings, &recovered, now(), &mut batch).unwrap();
        store.submit(batch);
        let links = HashMap::new();
        let core =
            Core { area, store, links, next_conn: 1, accepted_puts: Vec::new(), dead_letters: Vec::new() };
        let core = Arc::new(Mutex::new(core));
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        let shared = Arc::clone(&core);
        let task = tokio::spawn(async move {
            let mut connections = tokio::task::JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                connections.spawn(serve(Arc::clone(&shared), stream));
            }
        });
        Self { address, core, task }
    }

    /// Queues a message for a device.
    pub(crate) fn enqueue(&self, device: DeviceName, payload: &str) {
        let queue = QName::new("Q").unwrap();
        let mut message = DeviceMessage::new(queue, payload.to_owned().into());
        message.descriptor.persistence = mq_wire::Persistence::PERSISTENT;
        let mut core = self.core.lock().unwrap();
        core.run_turn(|area, batch, out, _| {
            let unit = batch.new_unit();
            area.accept(now(), &device, &message, unit, batch).unwrap();
            let mut commit = Commit { unit: Some(unit), ..Commit::default() };
            area.seal_unit(now(), unit, &mut commit);
            batch.commit(commit);
            area.on_commit(now(), unit, batch, out);
        });
    }

    /// Returns the payloads that devices put, in order.
    pub(crate) fn accepted_puts(&self) -> Vec<String> {
        texts(&self.core.lock().unwrap().accepted_puts)
    }

    /// Returns the payloads that devices rejected permanently.
    pub(crate) fn dead_letters(&self) -> Vec<String> {
        texts(&self.core.lock().unwrap().dead_letters)
    }
}

impl Drop for Gateway {
    fn drop(&mut self) {
        self.task.abort();
    }
}

fn texts(payloads: &[Bytes]) -> Vec<String> {
    payloads.iter().map(|payload| String::from_utf8(payload.to_vec()).unwrap()).collect()
}

fn now() -> Now {
    Now { wall_ms: 1_000_000, instant: Instant::now() }
}

impl Core {
    /// Runs one iteration of the gateway's event loop. Its writes are durable when it ends, so all of its
    /// output can be sent immediately.
    fn run_turn(&mut self, body: impl FnOnce(&mut Area, &mut Batch, &mut Vec<AreaEffect>, &mut Vec<Bytes>)) {
        self.run_boxed_turn(Box::new(body));
    }

    fn run_boxed_turn(&mut self, body: TurnFn<'_>) {
        let mut out = Vec::new();
        let mut batch = self.store.begin();
        body(&mut self.area, &mut batch, &mut out, &mut self.accepted_puts);
        self.store.submit(batch);
        for effect in out {
            match effect {
                AreaEffect::Frame { conn, request, frame, .. } => {
                    self.send(conn, Outgoing::Frame(request, frame));
                }
                AreaEffect::Message { conn, request, head, id, place: location, .. } => {
                    let record = self.store.body(id, location).read().unwrap();
                    self.send(conn, Outgoing::Message(request, head, record.envelope, record.body));
                }
                AreaEffect::Close { conn, .. } => self.send(conn, Outgoing::Close),
                // No message in these tests requests a report.
                AreaEffect::Owes { id, .. } => unreachable!("{id} has a pending report"),
                AreaEffect::DeadLetter { device, uid, place: location, .. } => {
                    let record = self.store.body(uid.id, location).read().unwrap();
                    let mut is_dead_letter = false;
                    self.run_boxed_turn(Box::new(|area, batch, out, _| {
                        let mut commit = Commit::default();
                        is_dead_letter = area.finish_reject(&device, uid, &mut commit, batch, out);
                        batch.commit(commit);
                    }));
                    if is_dead_letter {
                        self.dead_letters.push(record.body);
                    }
                }
            }
        }
    }

    fn send(&self, conn: ConnId, outgoing: Outgoing) {
        if let Some(link) = self.links.get(&conn) {
            let _ = link.send(outgoing);
        }
    }

    fn request(&mut self, conn: ConnId, request: RequestId, frame: Frame) {
        self.run_turn(|area, batch, out, accepted_puts| match frame {
            Frame::Hello(hello) => area.hello(conn, request, &hello, batch, out),
            Frame::Resume { stored, refused } => area.resume(conn, request, &stored, &refused, batch, out),
            Frame::Get { messages, bytes, wait_ms } => {
                area.get(now(), conn, request, messages, bytes, wait_ms, batch, out);
            }
            Frame::Confirm(uids) => area.confirm(now(), conn, request, &uids, batch, out),
            Frame::Reject { uid, reason } => area.reject(conn, request, uid, reason, batch, out),
            Frame::Release(uid) => area.release(now(), conn, request, uid, batch, out),
            Frame::Put(put) => {
                if let PutCheck::New(_) = area.put_arrived(conn, request, put.sequence, out) {
                    let mut commit = Commit::default();
                    if area.put_in_unit(conn, put.sequence, &mut commit).is_ok() {
                        batch.commit(commit);
                        area.put_answer(conn, request, put.sequence, PutOutcome::Taken, batch, out);
                        accepted_puts.push(put.payload);
                    }
                }
            }
            _ => {}
        });
    }

    fn handle_timeout(&mut self) {
        self.run_turn(|area, batch, out, _| area.handle_timeout(now(), batch, out));
    }
}

async fn serve(core: Arc<Mutex<Core>>, stream: TcpStream) {
    let (link, mut outgoing) = mpsc::unbounded_channel();
    let conn = {
        let mut core = core.lock().unwrap();
        let conn = ConnId(core.next_conn);
        core.next_conn += 1;
        core.links.insert(conn, link);
        conn
    };
    let connection = DeviceConnection::new(Instant::now(), Limits::default(), Duration::from_secs(5));
    let _ = run(&core, conn, connection, stream, &mut outgoing).await;
    let mut core = core.lock().unwrap();
    core.links.remove(&conn);
    core.area.closed(conn);
}

async fn run(
    core: &Mutex<Core>,
    conn: ConnId,
    mut connection: DeviceConnection,
    mut stream: TcpStream,
    outgoing: &mut mpsc::UnboundedReceiver<Outgoing>,
) -> std::io::Result<()> {
    let mut buffer = [0; 4096];
    // Long polls time out on these ticks.
    let mut ticks = tokio::time::interval(Duration::from_millis(20));
    loop {
        while let Some(event) = connection.poll_event() {
            match event {
                DeviceEvent::Request { request, frame } => core.lock().unwrap().request(conn, request, frame),
                DeviceEvent::Ended(_) => connection.close(),
            }
        }
        while let Ok(outgoing) = outgoing.try_recv() {
            match outgoing {
                Outgoing::Frame(request, frame) => connection.send(request, &frame),
                Outgoing::Message(request, head, envelope, payload) => {
                    connection.send_message(request, head, envelope, payload);
                }
                Outgoing::Close => connection.close(),
            }
        }
        while let Some(bytes) = connection.poll_output() {
            stream.write_all(&bytes).await?;
        }
        if connection.is_ended() {
            return Ok(());
        }
        tokio::select! {
            read = stream.read(&mut buffer) => match read? {
                0 => return Ok(()),
                length => connection.handle_bytes(Instant::now(), &buffer[..length]),
            },
            more = outgoing.recv() => match more {
                Some(Outgoing::Frame(request, frame)) => connection.send(request, &frame),
                Some(Outgoing::Message(request, head, envelope, payload)) => {
                    connection.send_message(request, head, envelope, payload);
                }
                Some(Outgoing::Close) | None => connection.close(),
            },
            _ = ticks.tick() => core.lock().unwrap().handle_timeout(),
        }
    }
}
