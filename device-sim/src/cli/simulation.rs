//! The options and the course of a simulation, which `fleet` and `run` share.

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::{Duration, SystemTime};

use anyhow::Context;
use clap::Args;
use mq_client::ConnectOptions;
use mq_wire::{QMgrName, QName};
use tokio::signal::unix::{SignalKind, signal};

use super::output::OutputArgs;
use super::security::SecurityArgs;
use super::stderr::{self, note};
use super::{format_error, parse_addresses, parse_seconds, progress};
use crate::fleet::{Ending, Faults, Fleet, FleetOptions, FleetProtocols, Plan, Tokens};

/// The default for `--timeout` when a list of addresses is given.
const LIST_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Debug, Args)]
pub(super) struct SimulationArgs {
    /// Address of the gateway's device listener, or of several nodes separated by commas
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:7414", value_parser = parse_addresses)]
    gateway: String,
    /// Address of the gateway's MQTT listener, or of several nodes
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:1883", value_parser = parse_addresses)]
    mqtt: String,
    /// Address of the gateway's HTTP listener for devices, or of several nodes
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:8080", value_parser = parse_addresses)]
    http: String,
    /// The queue manager, as CHANNEL/TCP/host(port), with further host(port) after commas
    #[arg(long, value_name = "WHERE", default_value = "DEV.APP.SVRCONN/TCP/127.0.0.1(1414)", value_parser = parse_mq_addresses)]
    mq: MqAddresses,
    /// Give up a connection that is silent for this long, and try the next address [default: 15 if a list is
    /// given]
    #[arg(long, value_name = "SECONDS", value_parser = timeout)]
    timeout: Option<Duration>,
    /// The gateway's queue manager name, through which MQ addresses devices
    #[arg(long, value_name = "GATE", default_value = "GATE1")]
    via: QMgrName,
    /// Maximum number of devices connected at a time; by default all, up to the open file limit
    #[arg(long, value_name = "MAX")]
    connections: Option<usize>,
    /// Seed for all random choices; by default one is generated and printed
    #[arg(long, value_name = "SEED")]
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
    /// File with the devices' tokens: NAME TOKEN lines, as written by `mqe-gateway devices enrol`
    #[arg(long, value_name = "FILE", value_parser = tokens)]
    token_file: Option<Tokens>,
    /// Number of MQ connections that put, and of those that get
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    mq_connections: u32,
    /// Maximum number of messages per unit of work
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=5_000))]
    unit: u32,
    /// Queue for the state messages of the putting applications
    #[arg(long, value_name = "QUEUE", default_value = "DEV.QUEUE.2")]
    state_queue: QName,
    /// Queue for the state message of the getting application
    #[arg(long, value_name = "QUEUE", default_value = "DEV.QUEUE.3")]
    get_state_queue: QName,
    /// Queue for the devices' puts, and for reports of undelivered messages
    #[arg(long, value_name = "QUEUE", default_value = "DEV.QUEUE.1")]
    reply_queue: QName,
    /// Directory for the devices' stores and the run's journal, so that the same command resumes after a
    /// kill; by default state is kept in memory
    #[arg(long, value_name = "DIR")]
    state: Option<PathBuf>,
    /// Exit after this long without progress
    #[arg(long, value_name = "SECONDS", default_value = "60", value_parser = parse_seconds)]
    give_up: Duration,
    /// Consume messages that are not from this run, instead of stopping; never use it with the names of real devices
    #[arg(long)]
    take_leftovers: bool,
    #[command(flatten)]
    pub(super) output: OutputArgs,
    #[command(flatten)]
    security: SecurityArgs,
}

#[derive(Debug, Clone)]
struct MqAddresses {
    first: ConnectOptions,
    others: Vec<ConnectOptions>,
}

impl SimulationArgs {
    pub(super) fn options(&self) -> (FleetOptions, FleetProtocols) {
        let defaults = FleetOptions::new(self.gateway.clone(), self.mq.first.clone(), self.via);
        let options = FleetOptions {
            connections: self.connections.unwrap_or(defaults.connections),
            tokens: self.token_file.clone().unwrap_or_default(),
            seed: self.seed.unwrap_or_else(seed_from_clock),
            faults: self.faults,
            mq_connections: self.mq_connections,
            unit_messages: self.unit,
            put_state_queue: self.state_queue,
            get_state_queue: self.get_state_queue,
            reply_queue: self.reply_queue,
            state: self.state.clone(),
            give_up: self.give_up,
            ..defaults
        };
        let (mqtt, http, other_mq) = (self.mqtt.clone(), self.http.clone(), self.mq.others.clone());
        let has_list =
            !other_mq.is_empty() || [&self.gateway, &mqtt, &http].iter().any(|list| list.contains(','));
        let timeout = self.timeout.or(has_list.then_some(LIST_TIMEOUT));
        (options, FleetProtocols { mqtt, http, other_mq, timeout, ..FleetProtocols::default() })
    }

    pub(super) async fn run(
        self,
        mut options: FleetOptions,
        protocols: FleetProtocols,
        mut plan: Plan,
    ) -> anyhow::Result<ExitCode> {
        plan.thresholds.extend_from_slice(&self.output.threshold);
        plan.takes_leftovers = self.take_leftovers;
        let tls = self.security.apply(&mut options.mq)?;
        let fleet = Fleet::prepare(options, tls, protocols, plan).await?;
        let (mut interrupt, mut terminate) =
            (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
        let seed = fleet.options().seed;
        // Print the seed first, so that even a run that hangs can be reproduced.
        match fleet.restarts() {
            0 => note!("seed={seed}"),
            _ => note!("seed={seed}, resuming the unfinished run at {}", fleet.monitor().line()),
        }
        if let Some(descriptors) = &fleet.descriptors {
            note!("{descriptors}");
        }
        let by_signal = |name: &str, status: u8| {
            (Ok(Ending::Interrupted(format!("received {name}"))), Some(status.into()))
        };
        let run = async {
            tokio::select! {
                ending = fleet.drive() => (ending, None),
                _ = interrupt.recv() => by_signal("SIGINT", 130),
                _ = terminate.recv() => by_signal("SIGTERM", 143),
                error = inject_kill(&fleet), if fleet.restarts() < fleet.options().faults.kill => {
                    (Err(error).context("cannot restart the simulator"), None)
                }
            }
        };
        let (ending, signal_status) = progress::show(fleet.monitor(), run).await;
        let ending = match ending {
            // A failure must not take with it what has been measured.
            Err(error) if fleet.options().progress.total() > 0 => Ending::Interrupted(format_error(&error)),
            ending => ending.with_context(|| format!("the run did not finish (seed={seed})"))?,
        };
        let status = self.output.publish(&fleet.results(&ending)?)?;
        if matches!(ending, Ending::Completed) {
            fleet.finish();
        }
        Ok(signal_status.unwrap_or(status))
    }
}

/// Injects the `kill` fault when enough progress has been made. Like SIGKILL, `exec` stops all threads at an
/// arbitrary point and closes all sockets, but the parent can keep waiting for the same process.
async fn inject_kill(fleet: &Fleet) -> std::io::Error {
    let fraction = f64::from(fleet.restarts() + 1) / (f64::from(fleet.options().faults.kill) + 1.0);
    while fleet.monitor().fraction_done() < fraction {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    stderr::flush();
    match std::env::current_exe() {
        Ok(program) => Command::new(program).args(std::env::args_os().skip(1)).exec(),
        Err(error) => error,
    }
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

fn tokens(file: &str) -> anyhow::Result<Tokens> {
    let path = user_input::value::path(Path::new(file)).map_err(anyhow::Error::msg)?;
    Tokens::parse(file, &user_input::read(&path, user_input::Kind::LIST)?)
}
