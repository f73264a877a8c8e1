//! Measures a message of 100 MB: what storing it writes, its downloads against nginx, and their effect on another device.

use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use integration_tests::ha::{Node, Role};
use integration_tests::mq::Mq;
use integration_tests::postgres::{self, Cluster};
use integration_tests::process::{self, Process};
use integration_tests::service::{Service, free_address};
use integration_tests::swarm::{self, MinimalDevice, Payload};
use integration_tests::{tools, wait};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::runtime::{Builder, Runtime};

use crate::space::{all_bytes, settle};
use crate::table::{Measure, Sample, Side, Table};
use crate::{program, register, scaled};

const BODY_BYTES: usize = 100_000_000;
const FLEET: usize = 1_500;
const DOWNLOADS: usize = 200;
/// The number of a device outside the group, and the confirms of it that a round can time.
const PROBE: usize = 1_000_000;
const PROBE_BACKLOG: usize = 10_000;
const ROUND_TIME: Duration = Duration::from_secs(2);
const TIMEOUT: Duration = Duration::from_secs(120);

/// A server, and the path that each device requests from it.
type Target = (SocketAddr, fn(usize) -> String);

fn config(bytes_per_second: u64) -> String {
    format!(
        "[devices]\nnewest_only = ['UPDATES']\n[[class]]\nname = 'shops'\npattern = 'DEV0*'\n\
         message_bytes_max = 104857600\nbytes_per_second_max = {bytes_per_second}\n"
    )
}

pub(crate) async fn run(table: &mut Table) {
    let body = Payload::Binary(scaled(BODY_BYTES)).generate();
    let mut service = Service::prepare(&program()).with_protocols().with_config(&config(0));
    service.restart();
    prepare(&service).await;
    let file = service.folder().join("update");
    std::fs::write(&file, &body).unwrap();

    let mut sides = [("`send`", true), ("a local source", false)].map(|(name, state)| Side { name, state });
    let store = async |is_sent: &mut bool| {
        let before = settle(|| all_bytes(&mut service));
        match is_sent {
            true => command(&service, &["send", "/shops", "UPDATES", "--file", "update"]),
            false => put(&service, &body).join().unwrap(),
        }
        vec![(settle(|| all_bytes(&mut service)) - before) / body.len() as f64]
    };
    let title = format!("Written for {} MB to {} devices", body.len() / 1_000_000, scaled(FLEET));
    table.once(&[Measure(&title, "times the body")], &mut sides, store).await;

    if let Some(rate) = against_nginx(table, &mut service, &file).await {
        std::fs::write(service.config_file(), config((rate / 2.0) as u64 / scaled(DOWNLOADS) as u64))
            .unwrap();
        command(&service, &["reload"]);
        let address = service.http();
        let download = |_: &Service| {
            let downloads = Downloads::start(address, next_message);
            // The rates allow a burst at the start.
            wait::pause(ROUND_TIME);
            std::thread::spawn(move || {
                wait::pause(ROUND_TIME);
                drop(downloads);
            })
        };
        confirms(table, &service, "during downloads at half that rate", download).await;
    }
    drop(service);

    let cluster = Cluster::start_in(2, postgres::private_folder());
    cluster.set(0, "wal_keep_size", "1GB");
    let config = format!("{}[ha]\nlease_ms = 10000", config(0));
    let mut node = Node::new(Service::prepare(&program()), &cluster, "a", &config);
    node.start();
    node.wait_until(Role::Active);
    prepare(&node).await;
    confirms(table, &node, "while it is stored and mirrored", |service| put(service, &body)).await;
}

async fn prepare(service: &Service) {
    service.mqsc("ALTER QMGR MAXMSGL(104857600)");
    service.mqsc("ALTER CHANNEL(DEV.APP.SVRCONN) CHLTYPE(SVRCONN) MAXMSGL(104857600)");
    register(service, &Vec::from_iter(0..scaled(FLEET))).await;
}

fn command(service: &Service, args: &[&str]) {
    let mut command = Command::new(service.program());
    command.args(args).arg("--data").arg(service.data()).current_dir(service.folder());
    Process::run(args[0], command, service.folder(), TIMEOUT).assert_success();
}

/// Puts the body for the class in a thread, which ends when the message has left the transmission queue.
fn put(service: &Service, body: &Bytes) -> std::thread::JoinHandle<()> {
    let options = service.connect_options("DEV.APP.SVRCONN");
    let body = body.clone();
    std::thread::spawn(move || {
        let mut app = Mq::connect(&options).unwrap();
        app.put_md("UPDATES%/shops", "GATE1", Payload::Binary(0).descriptor(), body).unwrap();
        // The report of a message behind it shows that.
        let report = mq_wire::ReportOptions::COA;
        let md = mq_wire::Mqmd {
            report,
            reply_to_q: "DEV.QUEUE.1".parse().unwrap(),
            ..Payload::Binary(0).descriptor()
        };
        app.put_md("ORDERS%OTHER", "GATE1", md, "").unwrap();
        let reports = app.open("DEV.QUEUE.1", "", mq_wire::OpenOptions::INPUT_SHARED).unwrap();
        app.get_one(reports, TIMEOUT);
    })
}

fn next_message(device: usize) -> String {
    format!("/v1/devices/{}/messages/next", swarm::device_name(device))
}

/// Compares the rates, and returns the gateway's in bytes per second.
async fn against_nginx(table: &mut Table, service: &mut Service, file: &Path) -> Option<f64> {
    let folder = process::folder();
    let address = free_address();
    let nginx = start_nginx(address, file, folder.path())?;
    let targets: [(_, Target); 3] = [
        ("mqe-gateway", (service.http(), next_message)),
        ("nginx with sendfile", (address, |_| "/update".to_owned())),
        ("nginx without it", (address, |_| "/copied/update".to_owned())),
    ];
    let mut sides = targets.map(|(name, state)| Side { name, state });
    // Memory that storing the message has left with the allocator would hide what the downloads add.
    service.kill();
    service.restart();
    let at_rest = service.resident_kib();
    let round = async |&mut (server, path): &mut Target| {
        let downloads = Downloads::start(server, path);
        let started = Instant::now();
        let before = downloads.bytes.load(Ordering::Relaxed);
        let mut peak = at_rest;
        while started.elapsed() < ROUND_TIME {
            wait::pause(ROUND_TIME / 20);
            peak = peak.max(service.resident_kib());
        }
        let rate =
            (downloads.bytes.load(Ordering::Relaxed) - before) as f64 / started.elapsed().as_secs_f64();
        let memory = (server != address).then_some((peak - at_rest) as f64 / 1024.0);
        Vec::from_iter([rate / 1e6].into_iter().chain(memory).map(Sample::from))
    };
    let title = format!("{} downloads at once", scaled(DOWNLOADS));
    table.rotate(&[Measure(&title, "MB/s"), Measure("Memory that they add", "MiB")], &mut sides, round).await;
    nginx.terminate();
    nginx.wait(TIMEOUT);
    Some(table.rows[table.rows.len() - 2].sides[0].state.median * 1e6)
}

fn start_nginx(address: SocketAddr, file: &Path, folder: &Path) -> Option<Process> {
    // Only root can change the workers' user, who could then not read the file.
    let user = if rustix::process::getuid().is_root() { "user root;" } else { "" };
    let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|kind| format!("{kind}_temp_path tmp;"))
        .concat();
    let root = file.parent()?.display();
    let config = format!(
        "{user} daemon off; pid nginx.pid; error_log stderr; worker_processes auto; events {{}}\n\
         http {{ access_log off; sendfile on; tcp_nopush on; {temporary}\n\
         server {{ listen {address} reuseport; root {root};\n\
         location /copied/ {{ alias {root}/; sendfile off; output_buffers 1 256k; }} }} }}"
    );
    std::fs::write(folder.join("nginx.conf"), config).unwrap();
    let mut command = Command::new(tools::optional_peer("nginx")?);
    command.arg("-p").arg(folder).args(["-e", "stderr", "-c", "nginx.conf"]);
    let nginx = Process::start("nginx", command, folder);
    wait::until("nginx", TIMEOUT, || TcpStream::connect(address).ok());
    Some(nginx)
}

/// Clients that download until this is dropped. Each breaks off before the last byte and starts again, so that the message stays.
struct Downloads {
    runtime: Option<Runtime>,
    bytes: Arc<AtomicU64>,
}

impl Downloads {
    /// Returns once each has the head of its response.
    fn start(address: SocketAddr, path: fn(usize) -> String) -> Self {
        let runtime = Builder::new_multi_thread().enable_all().build().unwrap();
        let (bytes, responses) = <(Arc<AtomicU64>, Arc<AtomicU64>)>::default();
        for device in 0..scaled(DOWNLOADS) {
            let (bytes, responses) = (Arc::clone(&bytes), Arc::clone(&responses));
            runtime.spawn(async move {
                loop {
                    download(address, &path(device), &responses, &bytes).await;
                }
            });
        }
        let have_started = || (responses.load(Ordering::Relaxed) >= scaled(DOWNLOADS) as u64).then_some(());
        wait::until("the responses", TIMEOUT, have_started);
        Self { runtime: Some(runtime), bytes }
    }
}

impl Drop for Downloads {
    fn drop(&mut self) {
        let runtime = self.runtime.take();
        std::thread::spawn(move || drop(runtime)).join().unwrap();
    }
}

async fn download(address: SocketAddr, path: &str, responses: &AtomicU64, bytes: &AtomicU64) {
    let mut stream = BufReader::new(tokio::net::TcpStream::connect(address).await.unwrap());
    let mut left = scaled(BODY_BYTES) - 1;
    let request = format!("GET {path} HTTP/1.1\r\nHost: server\r\nRange: bytes=0-{}\r\n\r\n", left - 1);
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut head = String::new();
    while stream.read_line(&mut head).await.unwrap() > 2 {}
    assert!(head.starts_with("HTTP/1.1 206"), "{head}");
    responses.fetch_add(1, Ordering::Relaxed);
    let mut buffer = vec![0; 128 << 10];
    while left > 0 {
        let length = stream.read(&mut buffer).await.unwrap();
        assert!(length > 0, "the server closed the connection");
        bytes.fetch_add(length as u64, Ordering::Relaxed);
        left -= length;
    }
}

/// Times one device's confirms until the thread that `start_work` returns has ended, and at rest.
async fn confirms(
    table: &mut Table,
    service: &Service,
    name: &'static str,
    start_work: impl Fn(&Service) -> std::thread::JoinHandle<()>,
) {
    let mut probe = MinimalDevice::create_many(service, &[PROBE], 1).remove(0);
    let mut sides = [(name, true), ("at rest", false)].map(|(name, state)| Side { name, state });
    let mut backlog = 0;
    let round = async |is_busy: &mut bool| {
        swarm::put_backlog(service, &[PROBE], PROBE_BACKLOG - backlog, 64).await;
        wait::pause(ROUND_TIME / 2);
        probe.time_confirm().await;
        let worker =
            if *is_busy { start_work(service) } else { std::thread::spawn(|| wait::pause(ROUND_TIME)) };
        let mut times = Vec::new();
        while !worker.is_finished() && times.len() < PROBE_BACKLOG - 1 {
            times.push(probe.time_confirm().await);
        }
        worker.join().unwrap();
        backlog = PROBE_BACKLOG - 1 - times.len();
        times.sort_unstable();
        Vec::from(
            [times[times.len() * 99 / 100], times[times.len() - 1]]
                .map(|time| (time.as_secs_f64() * 1e6).into()),
        )
    };
    table
        .rotate(
            &[Measure("p99 of another device's confirms", "µs"), Measure("The longest", "µs")],
            &mut sides,
            round,
        )
        .await;
}
