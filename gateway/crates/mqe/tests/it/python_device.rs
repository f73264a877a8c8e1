//! Checks that `device-protocol.md` is sufficient to implement a device. The Python device in
//! `examples/device.py` gets and puts messages over a connection that drops at CONFIRM, and each message
//! arrives exactly once.

#![expect(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "test helpers may panic")]

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use bytes::Bytes;
use mq_wire::{QMgrName, QName};
use mqe::area::{Area, AreaEffect, AreaSettings, Counter, Onboarding, PutCheck};
use mqe::frame::{Frame, Limits, PutOutcome};
use mqe::gateway_end::{DeviceConnection, DeviceEvent};
use mqe::{ConnId, DeviceMessage, DeviceName, Now, StoreIdentity};
use store::mem::MemStore;
use store::{Batch, Commit, Recovered, Store};

struct Gateway {
    store: MemStore,
    area: Area,
    started: Instant,
    puts: Vec<Bytes>,
    conns: u64,
    /// Whether to drop the connection when CONFIRM arrives, before processing it.
    disconnect_at_confirm: bool,
}

impl Gateway {
    fn new() -> Self {
        let (mut store, _) = MemStore::new(None);
        let started = Instant::now();
        let mut settings = AreaSettings::new(QMgrName::new("GATE1").unwrap(), StoreIdentity([5; 16]));
        settings.onboarding = Onboarding { patterns: vec!["DEV*".to_owned()], devices_max: 10 };
        let mut batch = store.begin();
        let now = Now { wall_ms: 1, instant: started };
        let area = Area::new(settings, &Recovered::default(), now, &mut batch).unwrap();
        store.submit(batch);
        Self { store, area, started, puts: Vec::new(), conns: 0, disconnect_at_confirm: false }
    }

    fn turn(&mut self, f: impl FnOnce(&mut Area, Now, &mut Batch, &mut Vec<AreaEffect>)) -> Vec<AreaEffect> {
        let instant = Instant::now();
        let now = Now { wall_ms: 1 + instant.duration_since(self.started).as_millis() as u64, instant };
        let mut batch = self.store.begin();
        let mut out = Vec::new();
        f(&mut self.area, now, &mut batch, &mut out);
        self.store.submit(batch);
        out
    }

    fn enqueue(&mut self, device: DeviceName, text: &str) {
        let message =
            DeviceMessage::new(QName::new("ORDERS").unwrap(), Bytes::copy_from_slice(text.as_bytes()));
        self.turn(|area, now, batch, out| {
            let unit = batch.new_unit();
            area.accept(now, &device, &message, unit, batch).unwrap();
            let mut commit = Commit { unit: Some(unit), ..Commit::default() };
            area.seal_unit(now, unit, &mut commit);
            batch.commit(commit);
            area.on_commit(now, unit, batch, out);
        });
    }

    fn serve(&mut self, mut socket: TcpStream) {
        self.conns += 1;
        let conn = ConnId(self.conns);
        let mut endpoint = DeviceConnection::new(Instant::now(), Limits::default(), Duration::from_secs(10));
        socket.set_read_timeout(Some(Duration::from_millis(20))).unwrap();
        let mut buffer = [0; 4096];
        loop {
            let mut effects = Vec::new();
            match socket.read(&mut buffer) {
                Ok(0) => break,
                Ok(count) => endpoint.handle_bytes(Instant::now(), &buffer[..count]),
                Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => break,
                Err(_) => effects.extend(self.turn(Area::handle_timeout)),
            }
            while let Some(event) = endpoint.poll_event() {
                let DeviceEvent::Request { request, frame } = event else { panic!("{event:?}") };
                if self.disconnect_at_confirm && matches!(frame, Frame::Confirm(_)) {
                    socket.shutdown(Shutdown::Both).unwrap();
                    self.area.closed(conn);
                    return;
                }
                let mut puts = std::mem::take(&mut self.puts);
                effects.extend(self.turn(|area, now, batch, out| match frame {
                    Frame::Hello(hello) => area.hello(conn, request, &hello, batch, out),
                    Frame::Resume { stored, refused } => {
                        area.resume(conn, request, &stored, &refused, batch, out);
                    }
                    Frame::Get { messages, bytes, wait_ms } => {
                        area.get(now, conn, request, messages, bytes, wait_ms, batch, out);
                    }
                    Frame::Confirm(uids) => area.confirm(now, conn, request, &uids, batch, out),
                    Frame::Put(put) => {
                        if let PutCheck::New(_) = area.put_arrived(conn, request, put.sequence, out) {
                            DeviceMessage::from_envelope(&put.envelope, put.payload.clone()).unwrap();
                            let mut commit = Commit::default();
                            area.put_in_unit(conn, put.sequence, &mut commit).unwrap();
                            batch.commit(commit);
                            puts.push(put.payload);
                            area.put_answer(conn, request, put.sequence, PutOutcome::Taken, batch, out);
                        }
                    }
                    other => panic!("{other:?}"),
                }));
                self.puts = puts;
            }
            for effect in effects {
                match effect {
                    AreaEffect::Frame { request, frame, .. } => endpoint.send(request, &frame),
                    AreaEffect::Message { request, head, id, place: location, .. } => {
                        let record = self.store.body(id, location).read().unwrap();
                        endpoint.send_message(request, head, record.envelope, record.body);
                    }
                    other => panic!("{other:?}"),
                }
            }
            while let Some(bytes) = endpoint.poll_output() {
                socket.write_all(&bytes).unwrap();
            }
        }
        self.area.closed(conn);
    }
}

/// Runs the Python device once, and returns the lines that it printed.
fn run_device(
    gateway: &mut Gateway,
    listener: &TcpListener,
    state: &Path,
    extra_args: &[&str],
) -> Vec<String> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("examples/device.py");
    let port = listener.local_addr().unwrap().port().to_string();
    let child = Command::new("python3")
        .arg(script)
        .args(["127.0.0.1", &port, "DEV00001"])
        .arg(state)
        .args(extra_args)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("python3 must be on the PATH");
    let (socket, _) = listener.accept().unwrap();
    gateway.serve(socket);
    let output = child.wait_with_output().unwrap();
    String::from_utf8(output.stdout).unwrap().lines().map(str::to_owned).collect()
}

#[suite::tools]
#[test]
fn python_device_gets_and_puts_exactly_once() {
    let name = DeviceName::new("DEV00001").unwrap();
    let directory = tempfile::tempdir().unwrap();
    let state = directory.path().join("state");
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut gateway = Gateway::new();
    gateway.enqueue(name, "first");
    gateway.enqueue(name, "second");

    // The confirm is lost with the connection.
    gateway.disconnect_at_confirm = true;
    let lines = run_device(&mut gateway, &listener, &state, &["REPLIES", "hello"]);
    assert_eq!(lines.len(), 3, "{lines:?}");
    assert!(lines[0].contains("taken") && lines[1].contains("first") && lines[2].contains("second"));
    assert_eq!(gateway.area.device(&name).unwrap().in_doubt, 2);

    // The device reconnects with the uids that it recorded, so nothing is printed or put a second time.
    gateway.disconnect_at_confirm = false;
    gateway.enqueue(name, "third");
    let lines = run_device(&mut gateway, &listener, &state, &[]);
    assert_eq!(lines.len(), 1, "{lines:?}");
    assert!(lines[0].contains("third") && lines[0].contains("ORDERS"));
    assert_eq!(gateway.puts, ["hello"]);
    let view = gateway.area.device(&name).unwrap();
    assert_eq!((view.waiting, view.in_doubt), (0, 0));
    assert_eq!(view.counters.get(Counter::Delivered), 3);
    assert_eq!(view.counters.get(Counter::PutTaken), 1);
}
