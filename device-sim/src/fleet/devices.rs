//! Runs the devices of a fleet. They follow their online schedules, and then share the available connections
//! until each has received and put all of its messages. Finally, each connects once more to check that no message
//! is delivered again.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::Context;
use mqe::DeviceId;
use mqe_device::{Connector, DeviceError, DeviceOptions, DeviceStore, Received, Route, StateError};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{self, Instant};

use super::application::Application;
use super::client::{Client, Network};
use super::disk::Disk;
use super::leftovers;
use super::link::Link;
use super::online::Window;
use super::pattern::Pattern;
use super::payload::MessageDirection;
use super::plan::Flow;
use super::protocols::DeviceProtocol;
use super::shared::{Shared, lock};

/// The time that a GET waits at the gateway.
const GET_WAIT: Duration = Duration::from_secs(30);
/// The idle time after which a device yields its connection, if there are fewer connections than devices.
const IDLE_TIMEOUT: Duration = Duration::from_millis(500);
/// The maximum delay between a message and the crash that it triggers.
const CRASH_WITHIN_US: u64 = 20_000;
/// The number of unconfirmed puts at which a device stops putting.
const OPEN_PUTS_MAX: usize = 64;
/// The maximum number of puts per batch.
const PUT_BATCH: u64 = 16;
/// The maximum number of devices that run their final check at once, so that it does not become a second
/// connection storm.
const FINAL_CHECKS_MAX: usize = 1_000;
/// The same for the devices that are offline at the end of a scenario, and connect to collect what is left.
const CATCHING_UP_MAX: usize = 100;
/// The time for which a device stays beyond its window to finish an exchange.
const LINGER: Duration = Duration::from_secs(2);

/// Runs all devices to completion.
pub(super) async fn run(shared: Arc<Shared>) -> anyhow::Result<()> {
    let options = &shared.options;
    while shared.progress.put.load(Ordering::Relaxed) < options.devices_after {
        time::sleep(Duration::from_millis(10)).await;
    }
    let slots = Arc::new(Slots {
        connections: Semaphore::new(options.connections),
        catching_up: Semaphore::new(CATCHING_UP_MAX),
    });
    let mut devices = JoinSet::new();
    for number in shared.plan.devices() {
        let (mut device, slots) =
            (Box::new(SimulatedDevice::new(Arc::clone(&shared), number)?), Arc::clone(&slots));
        devices.spawn(async move {
            match device.shared.plan.duration() {
                Some(duration) => device.follow_scenario(&slots, duration).await?,
                None => device.follow_pattern(&slots).await?,
            }
            Ok(device)
        });
    }
    let finished = join(devices, &shared.progress.devices_done).await?;
    // Nothing is in transit now, so any message that still arrives is a duplicate.
    slots.connections.forget_permits(options.connections.saturating_sub(FINAL_CHECKS_MAX));
    let mut final_checks = JoinSet::new();
    for mut device in finished {
        let slots = Arc::clone(&slots);
        final_checks.spawn(async move { device.connect(&slots, &Phase::FinalCheck).await.map(|_| device) });
    }
    join(final_checks, &shared.progress.looked_again).await?;
    shared.devices_done.send_replace(true);
    Ok(())
}

struct Slots {
    connections: Semaphore,
    catching_up: Semaphore,
}

async fn join<T: 'static>(mut tasks: JoinSet<anyhow::Result<T>>, done: &AtomicU64) -> anyhow::Result<Vec<T>> {
    let mut finished = Vec::new();
    while let Some(result) = tasks.join_next().await {
        finished.push(result.context("a device's task failed")??);
        done.fetch_add(1, Ordering::Relaxed);
    }
    Ok(finished)
}

/// A simulated device. This state is preserved across the device's crashes and reconnects.
struct SimulatedDevice {
    shared: Arc<Shared>,
    number: u32,
    id: DeviceId,
    protocol: DeviceProtocol,
    connector: Option<Connector>,
    disk: Disk,
    random: StdRng,
    application: Application,
    is_connected: bool,
    /// The time when the device started to connect.
    connecting_since: Instant,
    /// The number of messages received and put after which the device loses its store.
    wipe_threshold: Option<u64>,
    /// The time when the device was switched off, in microseconds since the start of the run.
    offline_since_us: Option<u64>,
    /// Whether the gateway had acknowledged everything when the device was last connected.
    is_settled: bool,
}

/// The purpose of a device's connection.
#[derive(Debug, Clone, PartialEq)]
enum Phase {
    /// Stay for one window of a scenario. A window that reaches the end lasts until the device is done.
    Window(Window),
    /// Receive and put all of the device's messages, as `fleet` does.
    Transfer,
    /// The same after the end of a scenario.
    CatchUp,
    /// Check for duplicates, until a GET returns nothing.
    FinalCheck,
}

/// The reason why a device went offline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StopReason {
    Done,
    /// The device is switched off, or yields its connection to others.
    Offline,
    /// The device crashed or lost its store, and starts again at once.
    Restart,
}

impl SimulatedDevice {
    fn new(shared: Arc<Shared>, number: u32) -> anyhow::Result<Self> {
        let (plan, id) = (&shared.plan, shared.plan.device_id(number)?);
        let mut random = StdRng::seed_from_u64(device_seed(&shared, number));
        let was_wiped = shared.run_state().device(number).puts_before_wipe.is_some();
        let weight = |flow: &Flow| flow.count_for(number) * (1 + u64::from(flow.delivery.reply.is_some()));
        let messages: u64 = plan.flows.iter().flatten().map(weight).sum();
        let wipe_at =
            random.random_bool(shared.options.faults.wipe).then(|| random.random_range(0..messages.max(1)));
        let wipe_at = wipe_at.filter(|_| !was_wiped);
        let mut application = Application::new(Arc::clone(&shared), number);
        application.ids = wipe_at.map(|_| HashMap::new());
        Ok(Self {
            id,
            protocol: plan.protocol(number),
            connector: shared.tls.connector_for(id.name())?,
            disk: shared.disk(id.name(), was_wiped),
            shared,
            number,
            random,
            application,
            is_connected: false,
            connecting_since: Instant::now(),
            wipe_threshold: wipe_at,
            offline_since_us: Some(0),
            is_settled: true,
        })
    }

    /// Connects as the options of `fleet` say, until the device is done.
    async fn follow_pattern(&mut self, slots: &Slots) -> anyhow::Result<()> {
        let shared = Arc::clone(&self.shared);
        if !self.random.random_bool(shared.options.online) {
            wait_for_puts(&shared).await;
        }
        let first = match shared.options.connect {
            // Each device starts at a random phase of the duty cycle.
            Pattern::Duty { on, off } => Instant::now() + (on + off).mul_f64(self.random.random()),
            Pattern::Storm | Pattern::Steady(_) => shared.reserve_connect_time(),
        };
        self.switch_on(first).await;
        while self.connect(slots, &Phase::Transfer).await? == StopReason::Offline {
            if let Pattern::Duty { off, .. } = shared.options.connect {
                self.offline_since_us = Some(shared.elapsed_us());
                self.switch_on(Instant::now() + off).await;
            }
        }
        Ok(())
    }

    /// Connects in each window of the device's schedule, and afterwards until it is done.
    async fn follow_scenario(&mut self, slots: &Slots, duration: f64) -> anyhow::Result<()> {
        let shared = Arc::clone(&self.shared);
        let (online, seed) = (&shared.plan.kind(self.number).online, device_seed(&shared, self.number));
        while let Some(window) =
            online.next_window(seed, shared.elapsed().as_secs_f64()).filter(|it| it.period.start < duration)
        {
            self.switch_on(shared.instant(window.period.start)).await;
            let stop_reason = self.connect(slots, &Phase::Window(window)).await?;
            self.offline_since_us = Some(shared.elapsed_us());
            if stop_reason == StopReason::Done {
                return Ok(());
            }
        }
        time::sleep_until(shared.instant(duration)).await;
        wait_for_puts(&shared).await;
        let mut is_done = self.is_settled && self.has_all_messages(false);
        while !is_done {
            let _permit = slots.catching_up.acquire().await?;
            self.switch_on(Instant::now()).await;
            is_done = self.connect(slots, &Phase::CatchUp).await? == StopReason::Done;
            self.offline_since_us = Some(shared.elapsed_us());
        }
        Ok(())
    }

    /// Waits until `at`, when the time offline ends even if the simulator is late.
    async fn switch_on(&mut self, at: Instant) {
        time::sleep_until(at).await;
        let now_us = self.shared.elapsed().saturating_sub(at.elapsed()).as_micros() as u64;
        if let Some(since_us) = self.offline_since_us.take() {
            lock(&self.shared.device(self.number).offline).add(since_us..now_us);
        }
    }

    /// Takes a connection slot, and runs the device until it is done or goes offline.
    async fn connect(&mut self, slots: &Slots, phase: &Phase) -> anyhow::Result<StopReason> {
        if slots.connections.available_permits() == 0 && matches!(phase, Phase::Window(_) | Phase::Transfer) {
            self.shared.bottlenecks.connection_waits.fetch_add(1, Ordering::Relaxed);
        }
        let _permit = slots.connections.acquire().await?;
        if self.offline_since_us.is_some() {
            self.switch_on(Instant::now()).await;
        }
        loop {
            // Box the future to keep waiting tasks small, because most of a large fleet is offline.
            let stop_reason = Box::pin(self.run_until_power_off(phase)).await;
            match stop_reason.with_context(|| format!("device {}", self.id.name()))? {
                StopReason::Restart => {}
                stop_reason => return Ok(stop_reason),
            }
        }
    }

    /// Returns whether the device has nothing more to receive or put. If `ends_waiting` is set, it gives up on the
    /// messages of the user's application.
    fn has_all_messages(&self, ends_waiting: bool) -> bool {
        let application = &self.application;
        application.next_put().is_none()
            && (ends_waiting && self.shared.plan.external.is_some()
                || application.resolved_count() >= application.expected)
    }

    /// Runs the device from opening its store until it loses power.
    async fn run_until_power_off(&mut self, phase: &Phase) -> anyhow::Result<StopReason> {
        let mut store = self.disk.open()?;
        self.application.recover(store.content())?;
        store.filter = leftovers::filter(&self.shared, self.number, self.id);
        let processed = self.application.resolved_count() + self.application.put;
        store.fails_after = self
            .wipe_threshold
            .filter(|_| *phase != Phase::FinalCheck)
            .map(|at| at.saturating_sub(processed));
        let stored_count = store.content().unused().len();
        self.connecting_since = Instant::now();
        let link = self.shared.plan.kind(self.number).link.filter(|_| matches!(phase, Phase::Window(_)));
        let link = link.map(|shape| {
            let seed = if shape.cut_after.is_some() { self.random.random() } else { 0 };
            Link::new(shape, seed, Arc::clone(&self.shared.link_counts))
        });
        let network = Network {
            tls: self.connector.clone(),
            link: link.clone(),
            http: matches!(self.protocol, DeviceProtocol::Mqtt(_)).then(|| self.route(DeviceProtocol::Http)),
            traffic: self.shared.traffic(self.number),
        };
        let mut device =
            Client::open(self.protocol, self.id, self.options(phase), store, network, &self.shared)?;
        let stop_reason = self.exchange_messages(&mut device, stored_count, phase, link).await;
        self.application.record_outcomes(&mut device)?;
        device.crash().await;
        // An attempt that the gateway left unanswered for a whole window must not vanish from the figures.
        if !self.is_connected && matches!(phase, Phase::Window(window) if !window.is_cut) {
            self.record_connect_time();
        }
        self.set_connected(false, phase);
        match stop_reason {
            Err(error) if error.downcast_ref() == Some(&DeviceError::State(StateError::Failed)) => {
                self.application.handle_store_loss(self.disk.open()?.content())?;
                (self.disk, self.wipe_threshold) = (self.shared.disk(self.id.name(), true), None);
                Ok(StopReason::Restart)
            }
            stop_reason => stop_reason,
        }
    }

    async fn exchange_messages(
        &mut self,
        device: &mut Client,
        stored_count: usize,
        phase: &Phase,
        link: Option<Link>,
    ) -> anyhow::Result<StopReason> {
        // Consume all messages left in the store as one batch, because the run's state clears its list of
        // allowed duplicates all at once.
        let mut messages = Vec::new();
        while messages.len() < stored_count {
            messages.push(device.next().await?);
        }
        Box::pin(self.application.consume(device, messages)).await?;

        let shared = Arc::clone(&self.shared);
        let options = &shared.options;
        let duration = shared.plan.duration().unwrap_or(0.0);
        let yields_when_idle = *phase == Phase::CatchUp
            || *phase == Phase::Transfer && options.connections < shared.plan.devices().len();
        let crashes_in_downloads = options.faults.crash > 0.0 && shared.may_have_long_messages;
        // The device leaves at `off_at` if it has finished its exchange, and `linger` later in any case.
        let (mut off_at, linger) = match phase {
            Phase::Window(Window { period, is_cut }) if period.end < duration => {
                (Some(shared.instant(period.end)), if *is_cut { Duration::ZERO } else { LINGER })
            }
            _ => (None, Duration::ZERO),
        };
        let (end, mut watch, mut crash_at) = (shared.instant(duration), device.watch(), None);
        loop {
            let (status, now) = (watch.borrow_and_update().clone(), Instant::now());
            self.set_connected(status.ready, phase);
            self.is_settled = status.settled;
            self.application.record_outcomes(device)?;
            if let Some(error) = status.error {
                return Err(error.into());
            }
            if let Some(last_error) = status.trouble {
                shared.record_error(format!("device {}: {last_error}", self.id.name()));
            }
            if let (true, Phase::Transfer, Pattern::Duty { on, .. }) = (status.ready, phase, options.connect)
            {
                off_at = off_at.or(Some(now + on));
            }
            let put_at = self.next_put_time(now);
            let leave_at = off_at.map(|off| link.as_ref().map_or(off, |link| off.max(link.quiet_at())));
            // Check the inbox after reading the status, so that every message that arrived before the status
            // is visible.
            let first = device.try_next().map(Box::new);
            if first.is_none() && status.settled {
                let is_done = match phase {
                    Phase::FinalCheck => status.empty > 0,
                    _ => (now >= end || shared.plan.external.is_some()) && self.has_all_messages(now >= end),
                };
                if is_done {
                    return Ok(StopReason::Done);
                }
                if status.ready
                    && leave_at.is_some_and(|at| at <= now)
                    && (put_at.is_none() || put_at > off_at)
                {
                    return Ok(StopReason::Offline);
                }
            }
            if crash_at.is_some_and(|at| at <= now) {
                shared.fault_counts.crashes.fetch_add(1, Ordering::Relaxed);
                return Ok(StopReason::Restart);
            }
            let cut_at = off_at.map(|off| off + linger);
            if cut_at.is_some_and(|at| at <= now) {
                return Ok(StopReason::Offline);
            }
            let wake_at = [crash_at, leave_at, cut_at, put_at, Some(end)]
                .into_iter()
                .flatten()
                .filter(|at| *at > now)
                .min();
            let may_put = put_at.is_some_and(|at| at <= now) && status.open_puts < OPEN_PUTS_MAX;
            let may_yield = yields_when_idle && status.ready && status.settled;
            let transferred = tokio::select! {
                biased;
                messages = next_batch(device, first) => {
                    let messages = messages?;
                    let count = messages.len() as u64;
                    Box::pin(self.application.consume(device, messages)).await?;
                    count
                }
                reserved = shared.queue_capacity.reserve(PUT_BATCH), if may_put => {
                    let count = Box::pin(self.application.put(device, reserved)).await?;
                    shared.queue_capacity.release((reserved - count) as usize);
                    count
                }
                _ = watch.changed() => 0,
                () = sleep_until(wake_at) => 0,
                () = shared.device(self.number).outcome_reported.notified() => 0,
                () = time::sleep(IDLE_TIMEOUT), if may_yield || crashes_in_downloads => {
                    let is_downloading = device.is_downloading();
                    if may_yield && !is_downloading {
                        return Ok(StopReason::Offline);
                    }
                    // Each such period of a download can trigger a crash, like a message.
                    u64::from(is_downloading)
                }
            };
            if crash_at.is_none() && (0..transferred).any(|_| self.random.random_bool(options.faults.crash)) {
                crash_at = Some(
                    Instant::now() + Duration::from_micros(self.random.random_range(0..CRASH_WITHIN_US)),
                );
            }
        }
    }

    fn next_put_time(&self, now: Instant) -> Option<Instant> {
        let ((due, flow), shared) = (self.application.next_put()?, &self.shared);
        Some(match shared.plan.flows(MessageDirection::Up)[flow].schedule.is_paced() {
            true => shared.instant(due),
            false => now + shared.options.arrivals.idle_time(shared.elapsed()),
        })
    }

    fn options(&mut self, phase: &Phase) -> DeviceOptions {
        let route = self.route(self.protocol);
        let (fleet, timeout) = (&self.shared.options, self.shared.protocols.timeout);
        let defaults = DeviceOptions::new(fleet.gateway.clone(), self.id.name());
        // Keep HTTP polls no longer than the timeout, because a long poll would hide an unresponsive gateway.
        let get_wait =
            timeout.filter(|_| self.protocol == DeviceProtocol::Http).unwrap_or(GET_WAIT).min(GET_WAIT);
        DeviceOptions {
            connect_timeout: timeout.unwrap_or(defaults.connect_timeout),
            route,
            token: fleet.tokens.get(self.id.name()).unwrap_or_default(),
            get_wait: if *phase == Phase::FinalCheck { Duration::ZERO } else { get_wait },
            counts: Arc::clone(&fleet.counts),
            ..defaults
        }
    }

    /// Returns a route that sends a fraction of the connections through the fault-injection proxy.
    fn route(&mut self, protocol: DeviceProtocol) -> Route {
        let (Shared { protocols, options, proxies, .. }, listener) =
            (&*self.shared, protocol.listener_index());
        let gateway = protocols.listeners(&options.gateway)[listener].to_owned();
        let Some(proxy) = proxies.get(listener) else { return Route::To(gateway) };
        let (faulty, fraction) =
            (proxy.address().to_string(), self.shared.options.faults.faulty_link_fraction().min(1.0));
        let seed = self.random.random::<u64>();
        Route::Each(Arc::new(move |connection| {
            let mut random = StdRng::seed_from_u64(seed ^ connection);
            if random.random_bool(fraction) { faulty.clone() } else { gateway.clone() }
        }))
    }

    fn set_connected(&mut self, is_connected: bool, phase: &Phase) {
        let connected = &self.shared.progress.connected;
        match (std::mem::replace(&mut self.is_connected, is_connected), is_connected) {
            (false, true) => connected.fetch_add(1, Ordering::Relaxed),
            (true, false) => connected.fetch_sub(1, Ordering::Relaxed),
            _ => return,
        };
        if !is_connected {
            self.connecting_since = Instant::now();
        } else if matches!(phase, Phase::Window(_) | Phase::Transfer) {
            self.record_connect_time();
        }
    }

    fn record_connect_time(&self) {
        self.shared.connect_times().saturating_record(self.connecting_since.elapsed().as_micros() as u64);
    }
}

fn device_seed(shared: &Shared, number: u32) -> u64 {
    shared.options.seed ^ u64::from(number).wrapping_mul(0x9E37_79B9_7F4A_7C15)
}

async fn wait_for_puts(shared: &Shared) {
    // The wait cannot fail, because the sender lives as long as `shared`.
    let _ = shared.puts_done.subscribe().wait_for(|all_put| *all_put).await;
}

/// Waits for a message, and returns it with all others that are available.
async fn next_batch(device: &mut Client, first: Option<Box<Received>>) -> Result<Vec<Received>, DeviceError> {
    let first = match first {
        Some(first) => *first,
        None => device.next().await?,
    };
    Ok([first].into_iter().chain(std::iter::from_fn(|| device.try_next())).collect())
}

async fn sleep_until(time: Option<Instant>) {
    match time {
        Some(time) => time::sleep_until(time).await,
        None => std::future::pending().await,
    }
}
