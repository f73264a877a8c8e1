//! Runs the demo: an MQ application and a fleet of devices exchange messages through a service that is killed
//! midway. The application's sequence numbers then verify that no message was lost, duplicated or reordered.
//!
//! The service runs as a separate process so that it can be killed with SIGKILL. `device-sim`'s fleet
//! simulates the application and the devices in this process, over real sockets. The fleet's ledger is
//! independent of the gateway.

mod child;
mod serve;
mod offline_device;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::Context;
use device_sim::device::Counts;
use device_sim::fleet::{
    self, Direction, Faults, FleetOptions, FleetProtocols, FleetTls, Progress, Protocol, Report,
};
use mq_wire::QMgrName;
use tokio::task::JoinHandle;

use crate::clock;
use crate::report::{RouteReport, StatusReport};
use child::Service;
pub(super) use serve::serve;

/// The parameters of a demo run.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DemoOptions {
    /// The number of devices.
    pub(crate) devices: u32,
    /// The number of messages to and from each device.
    pub(crate) messages: u32,
    /// The message size in bytes.
    pub(crate) size: usize,
    /// Whether to print the report as JSON instead of describing each step.
    pub(crate) json: bool,
}

/// The default gateway name.
const GATEWAY: &str = "GATE1";
/// The number of messages in each of the application's units of work.
const UNIT_MESSAGES: u32 = 20;
/// The period over which the application spreads its puts, so that progress is visible.
const PUT_SECONDS: f64 = 2.0;
/// The fraction of device connections that are dropped at an arbitrary byte.
const CUT: f64 = 0.15;
/// The timeout for the fleet to reach an expected state, such as having both puts and confirms in flight so
/// that the service can be killed.
const MOMENT_WITHIN: Duration = Duration::from_secs(20);

/// The work that was in flight when the service was killed.
#[derive(Debug, Clone, Copy, serde::Serialize)]
struct InFlight {
    /// Messages put in a unit of work that was not committed.
    puts: u64,
    /// Messages that devices had stored, but whose confirmation was not yet acknowledged.
    confirms: u64,
}

/// Runs the demo. Returns `false` if verification failed.
pub(crate) async fn run(options: DemoOptions) -> anyhow::Result<bool> {
    let say = |line: String| {
        if !options.json {
            println!("{line}");
        }
    };
    let DemoOptions { devices, messages, size, json } = options;
    let directory = tempfile::tempdir().context("cannot create a temporary directory")?;
    let total = u64::from(devices) * u64::from(messages);

    say(format!("Starting queue manager QM1 and gateway {GATEWAY} in {}.", directory.path().display()));
    let mut service = Service::start(directory.path()).await?;
    say(format!("  MQ clients connect to {}.", service.mq));
    let Service { devices: native, mqtt, http, .. } = &service;
    say(format!(
        "  Devices speak the native protocol at {native}, MQTT at {mqtt} and HTTP at {http}, a third each."
    ));

    let (queue, device) = ("ORDERS", "DEV00042");
    let route: RouteReport = service.get(format!("/route?queue={queue}%25{device}&q_mgr={GATEWAY}")).await?;
    say("The Queue%QMgr exit (destination-rewrite) rewrites the destination in each message's MQXQH:"
        .to_owned());
    say(format!("  before: queue {queue}%{device} at queue manager {GATEWAY}"));
    say(format!("  after:  {}", route.ends));

    say(format!(
        "{} stays offline until the end. Its {} messages are put first.",
        offline_device::NAME,
        offline_device::MESSAGES
    ));
    let entries = offline_device::fill(&service).await?;
    say(format!("  Its queue has left memory, and sled holds {entries} entries."));

    say(format!(
        "An MQ application connects as a client and puts messages for {devices} devices, all of them offline:"
    ));
    say(format!(
        "  to queue ORDERS%DEVnnnnn at queue manager {GATEWAY}, persistent, in units of work of {UNIT_MESSAGES}."
    ));
    let (progress, counts) = (Arc::<Progress>::default(), Arc::<Counts>::default());
    let mut protocols = FleetProtocols::default();
    (protocols.protocol, protocols.mqtt, protocols.http) = (Protocol::Mixed, mqtt.clone(), http.clone());
    let played = fleet_options(&service, options, &progress, &counts)?;
    let played = fleet::Fleet::open_with_protocols(played, FleetTls::default(), protocols).await?;
    let fleet = Fleet { task: tokio::spawn(async move { played.play().await }), progress, counts };

    let waiting = fleet.until(|| fleet.progress.put.load(Ordering::Relaxed) >= total * 2 / 5);
    waiting.await.context("the application is making no progress")?;
    let status: StatusReport = service.get("/status".to_owned()).await?;
    say(format!(
        "  {} messages are now waiting for {} devices; {} devices are connected.",
        status.area.messages, status.area.devices, status.device_connections
    ));

    say("The first devices connect while the application keeps putting. They pull, store and confirm \
         messages."
        .to_owned());
    let in_flight = fleet.in_flight().await?;
    let killed = service.kill()?;
    let InFlight { puts, confirms } = in_flight;
    say(format!("Killing the service (process {killed}) with SIGKILL. In flight at that moment:"));
    say(format!(
        "  {puts} messages put and not committed, {confirms} messages stored by devices and not yet confirmed."
    ));

    let began = clock::now().instant;
    service = service.restart().await?;
    let took = clock::now().instant.duration_since(began).as_millis();
    say(format!("The service restarted on the same data directory and was ready after {took} ms."));
    say("The application reads its state message to find the last committed unit of work, and resumes \
         from there."
        .to_owned());
    say(format!(
        "All devices now connect, one in {:.0} over an unreliable link. Each replies to every message on \
         an MQ queue.",
        1.0 / CUT
    ));

    let report = fleet.task.await.context("the fleet failed")??;
    let read = offline_device::drain(&service).await?;
    say(format!(
        "{} connects at last. The gateway reads its {read} entries from sled and delivers them.",
        offline_device::NAME
    ));
    let end: StatusReport = service.get("/status".to_owned()).await?;
    service.stop().await?;
    let left = end.area.messages;
    let proved = report.exact && left == 0 && in_flight.puts > 0 && in_flight.confirms > 0;
    if json {
        let whole = serde_json::json!({ "exact": proved, "in_flight_at_kill": in_flight, "report": report });
        println!("{}", serde_json::to_string_pretty(&whole)?);
    } else {
        println!("\n{report}\n\n{}", proof(&report, left, size));
    }
    Ok(proved)
}

fn fleet_options(
    service: &Service,
    options: DemoOptions,
    progress: &Arc<Progress>,
    counts: &Arc<Counts>,
) -> anyhow::Result<FleetOptions> {
    let DemoOptions { devices, messages, size, .. } = options;
    let total = u64::from(devices) * u64::from(messages);
    let mq = service.connect_options()?;
    let gateway = QMgrName::new(GATEWAY)?;
    Ok(FleetOptions {
        devices,
        messages,
        size,
        queue_prefix: "ORDERS".to_owned(),
        online: 0.5,
        connections: devices as usize,
        arrivals: fleet::Pattern::Steady((total as f64 / PUT_SECONDS).max(50.0)),
        seed: clock::now().wall_ms,
        faults: Faults { cut: CUT, ..Faults::default() },
        direction: Direction::Both,
        request_reply: true,
        mq_connections: 1,
        unit_messages: UNIT_MESSAGES,
        holds_units: true,
        devices_after: total / 2,
        progress: Arc::clone(progress),
        counts: Arc::clone(counts),
        ..FleetOptions::new(service.devices.clone(), mq, gateway)
    })
}

/// Formats the final verification summary.
fn proof(report: &Report, left: u64, size: usize) -> String {
    let (down, up) = (&report.down.account, &report.up.account);
    let lost = down.lost.count + up.lost.count;
    let doubled = down.duplicated.count + up.duplicated.count;
    let reordered = down.reordered.count + up.reordered.count;
    format!(
        "Verified {} messages of {size} bytes by sequence number and checksum: {lost} lost, {doubled} \
         duplicated, {reordered} out of order; {left} left in the gateway.",
        down.delivered + up.delivered
    )
}

/// The running simulation of the application and the devices, with its progress counters.
struct Fleet {
    task: JoinHandle<anyhow::Result<Report>>,
    progress: Arc<Progress>,
    counts: Arc<Counts>,
}

impl Fleet {
    /// Waits until `reached` returns `true`.
    async fn until(&self, mut reached: impl FnMut() -> bool) -> anyhow::Result<()> {
        let wait = async {
            while !reached() {
                anyhow::ensure!(!self.task.is_finished(), "the fleet ended early");
                // Yield instead of sleeping, because the condition may hold for less than one timer tick.
                tokio::task::yield_now().await;
            }
            Ok(())
        };
        tokio::time::timeout(MOMENT_WITHIN, wait).await.context("the demo timed out")?
    }

    /// Waits until puts and confirms are in flight at the same time, and returns their counts.
    async fn in_flight(&self) -> anyhow::Result<InFlight> {
        let look = || {
            let confirmed = self.counts.confirmed.load(Ordering::Relaxed);
            let stored = self.counts.stored.load(Ordering::Relaxed);
            let puts = self.progress.in_unit.load(Ordering::Relaxed);
            InFlight { puts, confirms: stored.saturating_sub(confirmed) }
        };
        let mut seen = look();
        let both = || {
            seen = look();
            seen.puts > 0 && seen.confirms > 0
        };
        self.until(both).await.context("puts and confirms were never in flight at the same time")?;
        Ok(seen)
    }
}
