//! Runs the devices of a fleet. They share the available connections until each has received and put all of
//! its messages. Finally, each connects once more to check that no message is delivered again.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::Context;
use mqe::{DeviceId, DeviceName};
use mqe_device::{Connector, DeviceError, DeviceOptions, DeviceStore, Received, Route, StateError};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{self, Instant};

use super::application::Application;
use super::client::Client;
use super::disk::Disk;
use super::pattern::Pattern;
use super::payload::MessageDirection;
use super::protocols::DeviceProtocol;
use super::shared::Shared;

/// The time that a GET waits at the gateway.
const GET_WAIT: Duration = Duration::from_secs(30);
/// The idle time after which a device yields its connection, if there are fewer connections than devices.
const IDLE_TIMEOUT: Duration = Duration::from_millis(500);
/// The maximum delay between a message and the crash that it triggers.
const CRASH_WITHIN_US: u64 = 20_000;
/// The number of unconfirmed puts at which a device stops putting.
const OPEN_PUTS_MAX: usize = 64;
/// The number of puts per batch, unless the arrival pattern is steady.
const PUT_BATCH: u64 = 16;
/// The maximum number of devices that run their final check at once, so that it does not become a second
/// connection storm.
const FINAL_CHECKS_MAX: usize = 1_000;

/// Runs all devices to completion.
pub(super) async fn run(shared: Arc<Shared>) -> anyhow::Result<()> {
    let options = &shared.options;
    while shared.progress.put.load(Ordering::Relaxed) < options.devices_after {
        time::sleep(Duration::from_millis(10)).await;
    }
    let connection_slots = Arc::new(Semaphore::new(options.connections));
    let mut devices = JoinSet::new();
    for number in 1..=options.devices {
        let (mut device, connection_slots) =
            (SimulatedDevice::new(Arc::clone(&shared), number)?, Arc::clone(&connection_slots));
        devices.spawn(async move {
            device.wait_for_power_on().await;
            device.run_phase(&connection_slots, Phase::Transfer).await
        });
    }
    let finished = join(devices, &shared.progress.devices_done).await?;
    // Nothing is in transit now, so any message that still arrives is a duplicate.
    let connection_slots = Arc::new(Semaphore::new(options.connections.min(FINAL_CHECKS_MAX)));
    let mut final_checks = JoinSet::new();
    for device in finished {
        let connection_slots = Arc::clone(&connection_slots);
        final_checks.spawn(async move { device.run_phase(&connection_slots, Phase::FinalCheck).await });
    }
    join(final_checks, &shared.progress.looked_again).await?;
    shared.devices_done.send_replace(true);
    Ok(())
}

async fn join(
    mut tasks: JoinSet<anyhow::Result<SimulatedDevice>>,
    done: &AtomicU64,
) -> anyhow::Result<Vec<SimulatedDevice>> {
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
    name: DeviceName,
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
    /// The time when the device's next puts are due.
    next_put_time: Option<Instant>,
}

/// The purpose of a device's connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// Receive and put all of the device's messages.
    Transfer,
    /// Check for duplicates, until a GET returns nothing.
    FinalCheck,
}

/// The reason why a device went offline.
enum StopReason {
    Done,
    /// The device is switched off, or yields its connection to others, for at least this time.
    Offline(Duration),
    Crash,
}

impl SimulatedDevice {
    fn new(shared: Arc<Shared>, number: u32) -> anyhow::Result<Self> {
        let options = &shared.options;
        let name = options.device_name(number)?;
        let mut random =
            StdRng::seed_from_u64(options.seed ^ u64::from(number).wrapping_mul(0x9E37_79B9_7F4A_7C15));
        let was_wiped = shared.run_state().device(number).puts_before_wipe.is_some();
        let messages = options.messages_per_device(MessageDirection::Down)
            + options.messages_per_device(MessageDirection::Up);
        let wipe_at =
            random.random_bool(options.faults.wipe).then(|| random.random_range(0..messages.max(1)));
        let wipe_at = wipe_at.filter(|_| !was_wiped);
        let mut application = Application::new(Arc::clone(&shared), number);
        application.ids = wipe_at.map(|_| HashMap::new());
        let disk = shared.disk(name, was_wiped);
        Ok(Self {
            id: options.device_id(number)?,
            protocol: shared.protocols.protocol_for(number),
            connector: shared.tls.connector_for(name)?,
            shared,
            name,
            disk,
            random,
            application,
            is_connected: false,
            connecting_since: Instant::now(),
            wipe_threshold: wipe_at,
            next_put_time: None,
        })
    }

    /// Waits until the device is due to connect for the first time.
    async fn wait_for_power_on(&mut self) {
        let shared = &self.shared;
        if !self.random.random_bool(shared.options.online) {
            // The wait cannot fail, because the sender lives as long as `shared`.
            let _ = shared.puts_done.subscribe().wait_for(|all_put| *all_put).await;
        }
        let at = match shared.options.connect {
            // Each device starts at a random phase of the duty cycle.
            Pattern::Duty { on, off } => Instant::now() + (on + off).mul_f64(self.random.random()),
            Pattern::Storm | Pattern::Steady(_) => shared.reserve_connect_time(),
        };
        time::sleep_until(at).await;
        self.application.powered_on_us = shared.elapsed_us();
    }

    async fn run_phase(mut self, connection_slots: &Semaphore, phase: Phase) -> anyhow::Result<Self> {
        loop {
            let permit = connection_slots.acquire().await.context("the fleet has stopped")?;
            // Box the future to keep waiting tasks small, because most of a large fleet is waiting for a
            // connection.
            let stop_reason = Box::pin(self.run_until_power_off(phase)).await;
            drop(permit);
            match stop_reason.with_context(|| format!("device {}", self.name))? {
                StopReason::Done => return Ok(self),
                StopReason::Offline(time) => time::sleep(time).await,
                StopReason::Crash => {
                    self.shared.fault_counts.crashes.fetch_add(1, Ordering::Relaxed);
                }
            }
        }
    }

    /// Runs the device from opening its store until it loses power.
    async fn run_until_power_off(&mut self, phase: Phase) -> anyhow::Result<StopReason> {
        let mut store = self.disk.open()?;
        self.application.recover(store.content())?;
        let processed = self.application.received_count() + self.application.put;
        store.fails_after =
            self.wipe_threshold.filter(|_| phase == Phase::Transfer).map(|at| at.saturating_sub(processed));
        let stored_count = store.content().unused().len();
        self.connecting_since = Instant::now();
        let mut device = Client::open(
            self.protocol,
            self.id,
            self.options(phase),
            store,
            self.connector.clone(),
            self.shared.protocols.timeout,
        )?;
        let stop_reason = self.exchange_messages(&mut device, stored_count, phase).await;
        device.crash().await;
        self.set_connected(false);
        match stop_reason {
            Err(error) if error.downcast_ref() == Some(&DeviceError::State(StateError::Failed)) => {
                self.application.handle_store_loss(self.disk.open()?.content())?;
                (self.disk, self.wipe_threshold) = (self.shared.disk(self.name, true), None);
                Ok(StopReason::Offline(Duration::ZERO))
            }
            stop_reason => stop_reason,
        }
    }

    async fn exchange_messages(
        &mut self,
        device: &mut Client,
        stored_count: usize,
        phase: Phase,
    ) -> anyhow::Result<StopReason> {
        // Consume all messages left in the store as one batch, because the run's state clears its list of
        // allowed duplicates all at once.
        let mut messages = Vec::new();
        while messages.len() < stored_count {
            messages.push(device.next().await?);
        }
        self.application.consume(device, messages).await?;

        let shared = Arc::clone(&self.shared);
        let options = &shared.options;
        let is_scarce = options.connections < options.devices as usize && phase == Phase::Transfer;
        let (duty, off) = match options.connect {
            Pattern::Duty { on, off } if phase == Phase::Transfer => (Some(on), off),
            _ => (None, Duration::ZERO),
        };
        let batch_size = if matches!(options.arrivals, Pattern::Steady(_)) { 1 } else { PUT_BATCH };
        let mut watch = device.watch();
        let (mut crash_at, mut off_at) = (None, None);
        loop {
            let status = watch.borrow_and_update().clone();
            self.set_connected(status.ready);
            if let Some(error) = status.error {
                return Err(error.into());
            }
            if let Some(last_error) = status.trouble {
                shared.record_error(format!("device {}: {last_error}", self.name));
            }
            let to_put =
                options.messages_per_device(MessageDirection::Up).saturating_sub(self.application.put);
            let to_put = if options.request_reply { 0 } else { to_put.min(batch_size) };
            let has_all = match phase {
                Phase::Transfer => {
                    to_put == 0
                        && self.application.received_count()
                            >= options.messages_per_device(MessageDirection::Down)
                }
                Phase::FinalCheck => status.empty > 0,
            };
            if status.ready {
                off_at = off_at.or(duty.map(|on| Instant::now() + on));
            }
            let may_put = to_put > 0 && status.open_puts < OPEN_PUTS_MAX;
            if may_put && self.next_put_time.is_none() {
                self.next_put_time = Some(shared.reserve_put_time(MessageDirection::Up, to_put as u32));
            }
            // Check the inbox after reading the status, so that every message that arrived before the status
            // is visible.
            let first = device.try_next();
            if first.is_none() && has_all && status.settled {
                return Ok(StopReason::Done);
            }
            let put_at = self.next_put_time;
            let transferred = tokio::select! {
                biased;
                () = sleep_until(crash_at) => return Ok(StopReason::Crash),
                () = sleep_until(off_at) => return Ok(StopReason::Offline(off)),
                messages = next_batch(device, first) => {
                    let messages = messages?;
                    let count = messages.len() as u64;
                    self.application.consume(device, messages).await?;
                    count
                }
                count = async { sleep_until(put_at).await; shared.queue_capacity.reserve(to_put).await }, if may_put => {
                    self.next_put_time = None;
                    self.application.put(device, count).await?;
                    count
                }
                _ = watch.changed() => 0,
                () = time::sleep(IDLE_TIMEOUT), if is_scarce && status.ready && status.settled => return Ok(StopReason::Offline(off)),
            };
            if crash_at.is_none() && (0..transferred).any(|_| self.random.random_bool(options.faults.crash)) {
                crash_at = Some(
                    Instant::now() + Duration::from_micros(self.random.random_range(0..CRASH_WITHIN_US)),
                );
            }
        }
    }

    fn options(&mut self, phase: Phase) -> DeviceOptions {
        let route = self.route();
        let (fleet, timeout) = (&self.shared.options, self.shared.protocols.timeout);
        let defaults = DeviceOptions::new(fleet.gateway.clone(), self.name);
        // Keep HTTP polls no longer than the timeout, because a long poll would hide an unresponsive gateway.
        let get_wait =
            timeout.filter(|_| self.protocol == DeviceProtocol::Http).unwrap_or(GET_WAIT).min(GET_WAIT);
        DeviceOptions {
            connect_timeout: timeout.unwrap_or(defaults.connect_timeout),
            route,
            token: fleet.tokens.get(self.name).unwrap_or_default(),
            get_wait: if phase == Phase::Transfer { get_wait } else { Duration::ZERO },
            counts: Arc::clone(&fleet.counts),
            ..defaults
        }
    }

    /// Returns a route that sends a fraction of the connections through the fault-injection proxy.
    fn route(&mut self) -> Route {
        let (Shared { protocols, options, proxies, .. }, listener) =
            (&*self.shared, self.protocol.listener_index());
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

    fn set_connected(&mut self, is_connected: bool) {
        let connected = &self.shared.progress.connected;
        match (std::mem::replace(&mut self.is_connected, is_connected), is_connected) {
            (false, true) => connected.fetch_add(1, Ordering::Relaxed),
            (true, false) => connected.fetch_sub(1, Ordering::Relaxed),
            _ => return,
        };
        if is_connected {
            self.shared.connect_times().saturating_record(self.connecting_since.elapsed().as_micros() as u64);
        } else {
            self.connecting_since = Instant::now();
        }
    }
}

/// Waits for a message, and returns it with all others that are available.
async fn next_batch(device: &mut Client, mut first: Option<Received>) -> Result<Vec<Received>, DeviceError> {
    if first.is_none() {
        first = Some(device.next().await?);
    }
    Ok(first.into_iter().chain(std::iter::from_fn(|| device.try_next())).collect())
}

async fn sleep_until(time: Option<Instant>) {
    match time {
        Some(time) => time::sleep_until(time).await,
        None => std::future::pending().await,
    }
}
