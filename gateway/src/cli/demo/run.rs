//! Runs the demo: an MQ application and a fleet of devices exchange messages through a service that is killed
//! midway. The application's sequence numbers then verify that no message was lost, duplicated or reordered.
//!
//! The service runs as a separate process so that it can be killed with SIGKILL. `device-sim`'s fleet
//! simulates the application and the devices in this process, over real sockets. The fleet's ledger is
//! independent of the gateway.

mod child;
mod offline_device;
mod serve;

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
use crate::schema::{RouteReport, StatusReport, human};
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
const DISCONNECT_FRACTION: f64 = 0.15;
/// The timeout for the fleet to reach an expected state, such as having both puts and confirms in flight so
/// that the service can be killed.
const WAIT_TIMEOUT: Duration = Duration::from_secs(20);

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
    let narrate = |line: String| {
        if !options.json {
            println!("{line}");
        }
    };
    let DemoOptions { devices, messages, size, json } = options;
    let directory = tempfile::tempdir().context("cannot create a temporary directory")?;
    let total = u64::from(devices) * u64::from(messages);

    narrate(format!("Starting queue manager QM1 and gateway {GATEWAY} in {}.", directory.path().display()));
    let mut service = Service::start(directory.path()).await?;
    narrate(format!("  MQ clients connect to {}.", service.mq));
    let Service { devices: native, mqtt, http, .. } = &service;
    narrate(format!(
        "  Devices speak the native protocol at {native}, MQTT at {mqtt} and HTTP at {http}, a third each."
    ));

    let (queue, device) = ("ORDERS", "DEV00042");
    let route: RouteReport = service.get(format!("/route?queue={queue}%25{device}&q_mgr={GATEWAY}")).await?;
    narrate(
        "The Queue%QMgr exit (destination-rewrite) rewrites the destination in each message's MQXQH:"
            .to_owned(),
    );
    narrate(format!("  before: queue {queue}%{device} at queue manager {GATEWAY}"));
    narrate(format!("  after:  {}", route.ends));

    narrate(format!(
        "{} stays offline until the end. Its {} put first.",
        offline_device::NAME,
        human::count_with(offline_device::MESSAGES, "message is", "messages are")
    ));
    let entries = offline_device::put_messages(&service).await?;
    narrate(format!("  Its queue has left memory, and sled holds {}.", human::count(entries, "entry")));

    narrate(format!(
        "An MQ application connects as a client and puts messages for {}, all of them offline:",
        human::count(devices, "device")
    ));
    narrate(format!(
        "  to queue ORDERS%DEVnnnnn at queue manager {GATEWAY}, persistent, in units of work of {UNIT_MESSAGES}."
    ));
    let (progress, counts) = (Arc::<Progress>::default(), Arc::<Counts>::default());
    let mut protocols = FleetProtocols::default();
    (protocols.protocol, protocols.mqtt, protocols.http) = (Protocol::Mixed, mqtt.clone(), http.clone());
    let simulation = fleet_options(&service, options, &progress, &counts)?;
    let simulation = fleet::Fleet::open_with_protocols(simulation, FleetTls::default(), protocols).await?;
    let fleet =
        Fleet { task: tokio::spawn(async move { simulation.run_to_completion().await }), progress, counts };

    let waiting = fleet.wait_until(|| fleet.progress.put.load(Ordering::Relaxed) >= total * 2 / 5);
    waiting.await.context("the application is making no progress")?;
    let status: StatusReport = service.get("/status".to_owned()).await?;
    narrate(format!(
        "  {} now waiting for {}; {} connected.",
        human::count_with(status.area.messages, "message is", "messages are"),
        human::count(status.area.devices, "device"),
        human::count_with(status.device_connections, "device is", "devices are")
    ));

    narrate(
        "The first devices connect while the application keeps putting. They pull, store and confirm \
         messages."
            .to_owned(),
    );
    let in_flight = fleet.wait_for_in_flight().await?;
    let killed_pid = service.kill()?;
    let InFlight { puts, confirms } = in_flight;
    narrate(format!("Killing the service (process {killed_pid}) with SIGKILL. In flight at that moment:"));
    narrate(format!(
        "  {} put and not committed, {} stored by devices and not yet confirmed.",
        human::count(puts, "message"),
        human::count(confirms, "message")
    ));

    let started_at = clock::instant();
    service = service.restart().await?;
    let elapsed_ms = clock::instant().duration_since(started_at).as_millis();
    narrate(format!("The service restarted on the same data directory and was ready after {elapsed_ms} ms."));
    narrate(
        "The application reads its state message to find the last committed unit of work, and resumes \
         from there."
            .to_owned(),
    );
    narrate(format!(
        "All devices now connect, one in {:.0} over an unreliable link. Each replies to every message on \
         an MQ queue.",
        1.0 / DISCONNECT_FRACTION
    ));

    let report = fleet.task.await.context("the fleet failed")??;
    let entries_read = offline_device::drain(&service).await?;
    narrate(format!(
        "{} connects at last. The gateway reads its {} from sled and delivers them.",
        offline_device::NAME,
        human::count(entries_read, "entry")
    ));
    let final_status: StatusReport = service.get("/status".to_owned()).await?;
    service.stop().await?;
    let remaining = final_status.area.messages;
    let verified = report.exact && remaining == 0 && in_flight.puts > 0 && in_flight.confirms > 0;
    if json {
        let output =
            serde_json::json!({ "exact": verified, "in_flight_at_kill": in_flight, "report": report });
        println!("{}", serde_json::to_string_pretty(&output)?);
    } else {
        println!("\n{report}\n\n{}", verification_summary(&report, remaining, size));
    }
    Ok(verified)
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
        faults: Faults { cut: DISCONNECT_FRACTION, ..Faults::default() },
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
fn verification_summary(report: &Report, remaining: u64, size: usize) -> String {
    let (down, up) = (&report.down.account, &report.up.account);
    let lost = down.lost.count + up.lost.count;
    let duplicated = down.duplicated.count + up.duplicated.count;
    let reordered = down.reordered.count + up.reordered.count;
    format!(
        "Verified {} of {size} bytes by sequence number and checksum: {lost} lost, {duplicated} \
         duplicated, {reordered} out of order; {remaining} left in the gateway.",
        human::count(down.delivered + up.delivered, "message")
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
    async fn wait_until(&self, mut reached: impl FnMut() -> bool) -> anyhow::Result<()> {
        let wait = async {
            while !reached() {
                anyhow::ensure!(!self.task.is_finished(), "the fleet ended early");
                // Yield instead of sleeping, because the condition may hold for less than one timer tick.
                tokio::task::yield_now().await;
            }
            Ok(())
        };
        tokio::time::timeout(WAIT_TIMEOUT, wait).await.context("the demo timed out")?
    }

    /// Waits until puts and confirms are in flight at the same time, and returns their counts.
    async fn wait_for_in_flight(&self) -> anyhow::Result<InFlight> {
        let sample = || {
            let confirmed = self.counts.confirmed.load(Ordering::Relaxed);
            let stored = self.counts.stored.load(Ordering::Relaxed);
            let puts = self.progress.in_unit.load(Ordering::Relaxed);
            InFlight { puts, confirms: stored.saturating_sub(confirmed) }
        };
        let mut last_sample = sample();
        let both_in_flight = || {
            last_sample = sample();
            last_sample.puts > 0 && last_sample.confirms > 0
        };
        self.wait_until(both_in_flight)
            .await
            .context("puts and confirms were never in flight at the same time")?;
        Ok(last_sample)
    }
}
