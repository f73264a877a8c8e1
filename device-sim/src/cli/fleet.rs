//! `device-sim fleet`: runs a fleet simulation, shows its progress and prints the report.

use std::io::{IsTerminal, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::time::{Duration, SystemTime};

use anyhow::Context;
use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use mq_client::ConnectOptions;
use mq_wire::{QMgrName, QName};
use serde::Serialize;

use super::security::SecurityArgs;
use super::stderr::{self, note};
use super::{parse_addresses, parse_seconds};
use crate::fleet::{
    Direction, Faults, Fleet, FleetOptions, FleetProtocols, Latency, MessageDirection, Pattern, Progress,
    Protocol, Report, Tokens,
};

/// The refresh interval of the progress bar.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// The default for `--timeout` when a list of addresses is given.
const LIST_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Debug, Args)]
pub(super) struct FleetArgs {
    /// Address of the gateway's device listener, or of several nodes separated by commas
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:7414", value_parser = parse_addresses)]
    gateway: String,
    /// The devices' protocol
    #[arg(long, value_enum, default_value_t)]
    protocol: Protocol,
    /// Address of the gateway's MQTT listener, or of several nodes
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:1883", value_parser = parse_addresses)]
    mqtt: String,
    /// Address of the gateway's HTTP listener for devices, or of several nodes
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:8080", value_parser = parse_addresses)]
    http: String,
    /// QoS of the MQTT devices: 1, 2, or 1,2 for both in turn. At QoS 1, repeats are counted and allowed
    #[arg(long, value_name = "LEVELS", default_value = "2", value_delimiter = ',', value_parser = clap::value_parser!(u8).range(1..=2))]
    qos: Vec<u8>,
    /// The queue manager, as CHANNEL/TCP/host(port), with further host(port) after commas
    #[arg(long, value_name = "WHERE", default_value = "DEV.APP.SVRCONN/TCP/127.0.0.1(1414)", value_parser = parse_mq_addresses)]
    mq: MqAddresses,
    /// Give up a connection that is silent for this long, and try the next address [default: 15 if a list is
    /// given]
    #[arg(long, value_name = "SECS", value_parser = timeout)]
    timeout: Option<Duration>,
    /// The gateway's queue manager name, through which MQ addresses devices
    #[arg(long, value_name = "GATE", default_value = "GATE1")]
    via: QMgrName,
    /// Number of devices
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    devices: u32,
    /// Queues per device
    #[arg(long, value_name = "Q", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    queues: u32,
    /// Messages per queue and direction
    #[arg(long, value_name = "M", default_value_t = 10)]
    messages: u32,
    /// Minimum message size in bytes; the label takes about 90
    #[arg(long, value_name = "BYTES", default_value_t = 256)]
    size: usize,
    /// Fraction of devices that are online from the start; the rest connect after all messages are put
    #[arg(long, value_name = "FRACTION", default_value_t = 0.5)]
    online: f64,
    /// Maximum number of devices connected at a time; by default all, up to the open file limit
    #[arg(long, value_name = "MAX")]
    connections: Option<usize>,
    /// When devices connect: storm (all at once), steady=PER_SECOND, or duty=ON/OFF (seconds online and
    /// offline, alternating)
    #[arg(long, value_name = "PATTERN", default_value = "storm")]
    connect: Pattern,
    /// Connect no device until this many messages have been put
    #[arg(long, value_name = "N", default_value_t = 0)]
    connect_after: u64,
    /// When messages are put, in each direction: storm (as fast as possible), steady=PER_SECOND, or
    /// duty=ON/OFF (bursts, in seconds)
    #[arg(long, value_name = "PATTERN", default_value = "storm")]
    arrivals: Pattern,
    /// Short for --arrivals steady=R; 0 means as fast as possible
    #[arg(long, value_name = "R", conflicts_with = "arrivals", value_parser = parse_rate)]
    rate: Option<Pattern>,
    /// Seed for all random choices; by default one is generated and printed
    #[arg(long, value_name = "S")]
    seed: Option<u64>,
    /// Faults to inject, such as cut=0.1,crash=0.01 or all=0.05 (--help lists them)
    ///
    ///   cut=F        this fraction of connections is closed at a random byte
    ///   stall=F      ... stalls at a random byte, for up to 3 s
    ///   slow=F       ... is read at 10 KiB/s
    ///   reconfirm=F  ... repeats every confirm, immediately and later; with MQTT and HTTP it is cut
    ///   crash=F      a device crashes after this fraction of its messages
    ///   wipe=F       this fraction of devices loses its store, once
    ///   all=F        each of the above
    ///   kill=N       the simulator is killed N times, and resumes from --state
    #[arg(long, value_name = "SPEC", default_value = "", hide_default_value = true, verbatim_doc_comment)]
    faults: Faults,
    /// Direction of the messages
    #[arg(long, value_enum, default_value_t = Direction::Down)]
    direction: Direction,
    /// MQ puts requests, and devices reply to each; round trips are timed
    #[arg(long, conflicts_with = "direction")]
    request_reply: bool,
    /// File with the devices' tokens: NAME TOKEN lines, as written by `mqe-gateway devices enrol`
    #[arg(long, value_name = "FILE", value_parser = tokens)]
    token_file: Option<Tokens>,
    /// Write a chart of stored and delivered messages, connections and latency over time to this file
    #[arg(long, value_name = "FILE.svg", value_parser = parse_output_path)]
    chart: Option<PathBuf>,
    /// Write the report to this file as JSON
    #[arg(long, value_name = "FILE", value_parser = parse_output_path)]
    report: Option<PathBuf>,
    /// Number of MQ connections that put, and of those that get
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    mq_connections: u32,
    /// Messages per unit of work
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=5_000))]
    unit: u32,
    /// Queue for the state messages of the putting applications
    #[arg(long, value_name = "Q", default_value = "DEV.QUEUE.2")]
    state_queue: QName,
    /// Queue for the state message of the getting application
    #[arg(long, value_name = "Q", default_value = "DEV.QUEUE.3")]
    get_state_queue: QName,
    /// Queue that devices put to
    #[arg(long, value_name = "Q", default_value = "DEV.QUEUE.1")]
    reply_queue: QName,
    /// Prefix of the numbered device names
    #[arg(long, value_name = "TEXT", default_value = "DEV")]
    device_prefix: String,
    /// Prefix of the numbered queue names
    #[arg(long, value_name = "TEXT", default_value = "FLEET.Q")]
    queue_prefix: String,
    /// Directory for the devices' stores and the run's journal, so that the same command resumes after a
    /// kill; by default state is kept in memory
    #[arg(long, value_name = "DIR")]
    state: Option<PathBuf>,
    /// Exit after this long without progress
    #[arg(long, value_name = "SECS", default_value = "60", value_parser = parse_seconds)]
    give_up: Duration,
    /// Secretly lose, duplicate and swap one message each; passes if the ledger reports exactly these
    #[arg(long)]
    self_test: bool,
    /// Print the report as JSON instead of a table
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    security: SecurityArgs,
}

#[derive(Debug, Clone)]
struct MqAddresses {
    first: ConnectOptions,
    others: Vec<ConnectOptions>,
}

/// The report as JSON.
#[derive(Serialize)]
struct JsonReport<'a> {
    #[serde(flatten)]
    report: &'a Report,
    connect_latency: &'a Latency,
}

pub(super) async fn run(mut args: Box<FleetArgs>) -> anyhow::Result<ExitCode> {
    let (file, chart, is_json) = (args.report.clone(), args.chart.clone(), args.json);
    let tls = args.security.apply(&mut args.mq.first)?;
    let (mqtt, http, qos) = (args.mqtt.clone(), args.http.clone(), args.qos.clone());
    let other_mq = std::mem::take(&mut args.mq.others);
    let has_list =
        !other_mq.is_empty() || [&args.gateway, &mqtt, &http].iter().any(|list| list.contains(','));
    let timeout = args.timeout.or(has_list.then_some(LIST_TIMEOUT));
    let protocols = FleetProtocols { protocol: args.protocol, mqtt, http, qos, other_mq, timeout };
    let fleet = Fleet::open_with_protocols(options(*args), tls, protocols).await?;
    let seed = fleet.options().seed;
    // Print the seed first, so that even a run that hangs can be reproduced.
    match fleet.restarts() {
        0 => note!("seed={seed}"),
        _ => note!("seed={seed}, resuming the unfinished run: {}", describe(&fleet.options().progress)),
    }
    if let Some(descriptors) = &fleet.descriptors {
        note!("{descriptors}");
    }
    let progress_bar = std::io::stderr().is_terminal().then(|| show_progress(fleet.options()));
    let outcome = tokio::select! {
        outcome = fleet.run_to_completion() => outcome,
        error = inject_kill(&fleet), if fleet.restarts() < fleet.options().faults.kill => {
            Err(error).context("cannot restart the simulator")
        }
    };
    if let Some((running, progress_bar)) = progress_bar {
        drop(running);
        let _ = tokio::time::timeout(stderr::FLUSH_TIME_MAX, progress_bar).await;
    }
    let report = outcome.with_context(|| format!("the fleet run did not finish (seed={seed})"))?;
    let connect_latency = &fleet.connect_latency();
    let text = serde_json::to_string_pretty(&JsonReport { report: &report, connect_latency })?;
    let Latency { count, p50_ms, p99_ms, max_ms, .. } = connect_latency;
    let connects = format!("{count} connects: p50 {p50_ms:.1} ms, p99 {p99_ms:.1} ms, max {max_ms:.1} ms");
    // The files are written even if standard output is closed.
    let printed = match is_json {
        true => writeln!(std::io::stdout(), "{text}"),
        false => writeln!(std::io::stdout(), "{connects}\n{report}"),
    };
    let write = |file: PathBuf, text: String| {
        std::fs::write(&file, text).with_context(|| format!("cannot write {}", file.display()))
    };
    if let Some(file) = file {
        write(file, text + "\n")?;
    }
    if let Some(file) = chart {
        write(file, report.chart()?)?;
    }
    printed.context("cannot print the report")?;
    fleet.close(&report);
    Ok(exit_status(&report))
}

/// Injects the `kill` fault when enough progress has been made. Like SIGKILL, `exec` stops all threads at an
/// arbitrary point and closes all sockets, but the parent can keep waiting for the same process.
async fn inject_kill(fleet: &Fleet) -> std::io::Error {
    let options = fleet.options();
    let threshold =
        total_steps(options) / (u64::from(options.faults.kill) + 1) * u64::from(fleet.restarts() + 1);
    while options.progress.total() < threshold {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    stderr::flush();
    match std::env::current_exe() {
        Ok(program) => Command::new(program).args(std::env::args_os().skip(1)).exec(),
        Err(error) => error,
    }
}

/// Returns the value of [`Progress::total`] at the end of a run.
fn total_steps(options: &FleetOptions) -> u64 {
    2 * (options.expected(MessageDirection::Down)
        + options.expected(MessageDirection::Up)
        + u64::from(options.devices))
}

fn exit_status(report: &Report) -> ExitCode {
    if report.exact {
        return ExitCode::SUCCESS;
    }
    note!("device-sim: delivery was not exactly once and in order; seed={}", report.seed);
    ExitCode::FAILURE
}

fn options(args: FleetArgs) -> FleetOptions {
    let defaults = FleetOptions::new(args.gateway, args.mq.first, args.via);
    FleetOptions {
        devices: args.devices,
        queues: args.queues,
        messages: args.messages,
        size: args.size,
        online: args.online,
        connections: args.connections.unwrap_or(defaults.connections),
        arrivals: args.rate.unwrap_or(args.arrivals),
        connect: args.connect,
        devices_after: args.connect_after,
        tokens: args.token_file.unwrap_or_default(),
        seed: args.seed.unwrap_or_else(seed_from_clock),
        request_reply: args.request_reply,
        faults: args.faults,
        direction: if args.request_reply { Direction::Both } else { args.direction },
        mq_connections: args.mq_connections,
        unit_messages: args.unit,
        put_state_queue: args.state_queue,
        get_state_queue: args.get_state_queue,
        reply_queue: args.reply_queue,
        device_prefix: args.device_prefix,
        queue_prefix: args.queue_prefix,
        state: args.state,
        give_up: args.give_up,
        self_test: args.self_test,
        ..defaults
    }
}

/// Shows a progress bar until the returned sender is dropped. The bar has its own thread, because writing to
/// a terminal can block.
fn show_progress(options: &FleetOptions) -> (mpsc::Sender<()>, tokio::task::JoinHandle<()>) {
    let (progress, total) = (Arc::clone(&options.progress), total_steps(options));
    let (running, stopped) = mpsc::channel();
    let progress_bar = tokio::task::spawn_blocking(move || {
        let bar = ProgressBar::new(total);
        if let Ok(style) = ProgressStyle::with_template("{elapsed} [{bar:20}] {percent:>3} % {wide_msg}") {
            bar.set_style(style);
        }
        while stopped.recv_timeout(PROGRESS_INTERVAL) == Err(mpsc::RecvTimeoutError::Timeout) {
            bar.set_position(progress.total().min(total));
            bar.set_message(describe(&progress));
        }
        bar.finish_and_clear();
    });
    (running, progress_bar)
}

fn describe(progress: &Progress) -> String {
    let Progress { put, delivered, answered, read_back, connected, .. } = progress;
    let [put, delivered, answered, read_back, connected] =
        [put, delivered, answered, read_back, connected].map(|counter| counter.load(Ordering::Relaxed));
    format!(
        "put {put}, delivered {delivered}, from devices {answered}, read back {read_back}, connected {connected}"
    )
}

/// Derives a seed from the clock.
fn seed_from_clock() -> u64 {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    now.as_micros() as u64
}

fn parse_mq_addresses(text: &str) -> anyhow::Result<MqAddresses> {
    let mut others = ConnectOptions::parse_list(text)?;
    Ok(MqAddresses { first: others.remove(0), others })
}

fn timeout(text: &str) -> anyhow::Result<Duration> {
    let (limit, range) = (parse_seconds(text)?, Duration::from_secs(1)..=Duration::from_secs(3_600));
    range.contains(&limit).then_some(limit).context("expected 1 to 3600 seconds")
}

fn parse_rate(text: &str) -> anyhow::Result<Pattern> {
    if text.parse() == Ok(0.0) {
        return Ok(Pattern::Storm);
    }
    format!("steady={text}").parse().ok().context("expected a number of messages per second")
}

fn tokens(file: &str) -> anyhow::Result<Tokens> {
    let path = user_input::value::path(Path::new(file)).map_err(anyhow::Error::msg)?;
    Tokens::parse(file, &user_input::read(&path, user_input::Kind::LIST)?)
}

/// Parses the path of an output file. The directory is checked up front, so that a typo does not waste a
/// whole run.
fn parse_output_path(file: &str) -> anyhow::Result<PathBuf> {
    let file = user_input::value::path(Path::new(file)).map_err(anyhow::Error::msg)?;
    match file.parent().filter(|folder| !folder.as_os_str().is_empty() && !folder.is_dir()) {
        Some(folder) => anyhow::bail!("directory {} does not exist", folder.display()),
        None => Ok(file),
    }
}
