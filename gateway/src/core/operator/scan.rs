//! Reports that scan all devices. They run in steps, so that a hundred thousand devices do not delay other
//! commands.

use std::collections::VecDeque;

use clap::ValueEnum;
use mqe::DeviceName;
use mqe::area::{Counter, StuckSearch};
use tokio::sync::oneshot;

use super::listing::{DeviceListBuilder, FirstKeys, sort_key};
use crate::core::event_loop::Core;
use crate::core::turn::reply;
use crate::schema::{
    AreaReport, AttentionCause, DeviceOrder, DeviceState, ProblemKind, Remedy, Scope, StatusReport, human,
};

/// The maximum number of devices visited in one step.
const STEP_DEVICES_MAX: usize = 1_000;
/// The maximum number of attempts to sum over all devices. A scan restarts if counters are transferred while
/// it runs.
const ATTEMPTS_MAX: u32 = 10;
/// The number of devices in need of attention that the status lists.
const ATTENTION_DEVICES_MAX: usize = 10;

/// A scan in progress.
#[derive(Debug)]
pub(in crate::core) struct DeviceScan {
    /// The last device visited.
    cursor: Option<DeviceName>,
    kind: ScanKind,
}

#[derive(Debug)]
enum ScanKind {
    Status { totals: Box<ScanTotals>, responder: oneshot::Sender<StatusReport> },
    Devices { list: Box<DeviceListBuilder>, responder: oneshot::Sender<Box<DeviceListBuilder>> },
}

#[derive(Debug, Default)]
struct ScanTotals {
    /// The statistics that are plain sums or maximums.
    area: AreaReport,
    backlog: store::Histogram,
    /// The sum of each counter, in the order of [`Counter::ALL`].
    counters: Vec<u64>,
    /// The number of devices in each [`DeviceState`].
    states: Vec<u64>,
    attention: FirstKeys,
    /// The devices that need attention, by the first of [`DeviceState::CAUSES`] that applies.
    causes: [FirstKeys; DeviceState::CAUSES.len()],
    scope: Scope,
    stuck: StuckSearch,
    /// The value of [`mqe::area::Area::counter_moves`] when the scan began.
    counter_moves_at_start: u64,
    /// The number of this attempt, starting at 1.
    attempt: u32,
}

impl ScanTotals {
    fn begin(attempt: u32, scope: Scope) -> Box<Self> {
        Box::new(Self {
            counters: vec![0; Counter::ALL.len()],
            states: vec![0; DeviceState::value_variants().len()],
            attention: FirstKeys::new(ATTENTION_DEVICES_MAX, false),
            causes: std::array::from_fn(|_| FirstKeys::new(AttentionCause::EXAMPLES_MAX, false)),
            scope,
            attempt,
            ..Self::default()
        })
    }
}

impl DeviceScan {
    pub(in crate::core) fn status(responder: oneshot::Sender<StatusReport>) -> Self {
        Self::status_within(Scope::default(), responder)
    }

    pub(in crate::core) fn status_within(scope: Scope, responder: oneshot::Sender<StatusReport>) -> Self {
        Self { cursor: None, kind: ScanKind::Status { totals: ScanTotals::begin(1, scope), responder } }
    }

    pub(in crate::core) fn devices(
        list: Box<DeviceListBuilder>,
        responder: oneshot::Sender<Box<DeviceListBuilder>>,
    ) -> Self {
        Self { cursor: list.start_after(), kind: ScanKind::Devices { list, responder } }
    }

    fn has_receiver(&self) -> bool {
        match &self.kind {
            ScanKind::Status { responder, .. } => !responder.is_closed(),
            ScanKind::Devices { responder, .. } => !responder.is_closed(),
        }
    }
}

/// The scans in progress, in request order.
pub(in crate::core) type DeviceScans = VecDeque<DeviceScan>;

impl Core {
    /// Queues a scan. If no other is in progress, runs its first step, which completes a small scan.
    pub(in crate::core) fn begin_device_scan(&mut self, scan: DeviceScan) {
        self.device_scans.push_back(scan);
        if self.device_scans.len() == 1 {
            self.step_device_scan();
        }
    }

    /// Runs one step of the oldest scan.
    pub(in crate::core) fn step_device_scan(&mut self) {
        // Drop abandoned scans, because any client can request metrics and disconnect.
        self.device_scans.retain(DeviceScan::has_receiver);
        let Some(scan) = self.device_scans.pop_front() else { return };
        if let Some(rest) = self.scan_devices(scan) {
            self.device_scans.push_front(rest);
        }
    }

    /// Visits the next devices. Returns the scan if it is not finished.
    fn scan_devices(&self, mut scan: DeviceScan) -> Option<DeviceScan> {
        if let (None, ScanKind::Status { totals, .. }) = (scan.cursor, &mut scan.kind) {
            if !totals.scope.is_limited() && !self.stores.area.search_stuck(&mut totals.stuck) {
                return Some(scan);
            }
            totals.counter_moves_at_start = self.stores.area.counter_moves();
        }
        let (mut visited, now_ms) = (0, crate::clock::now().wall_ms);
        let group = match &scan.kind {
            ScanKind::Devices { list, .. } => list.group.and_then(|address| self.stores.area.group(&address)),
            ScanKind::Status { .. } => None,
        };
        let scope = self.scope_view(match &scan.kind {
            ScanKind::Devices { list, .. } => &list.scope,
            ScanKind::Status { totals, .. } => &totals.scope,
        });
        for view in self.stores.area.devices(scan.cursor.as_ref()).take(STEP_DEVICES_MAX) {
            visited += 1;
            scan.cursor = Some(view.name);
            match &mut scan.kind {
                _ if !scope.contains(self, &view.name) => {}
                ScanKind::Status { totals, .. } => {
                    let (area, messages) = (&mut totals.area, (view.waiting + view.in_doubt) as u64);
                    area.devices += 1;
                    area.messages += messages;
                    area.in_doubt += view.in_doubt as u64;
                    area.bytes += view.bytes;
                    area.devices_with_messages += u64::from(messages > 0);

                    let age_s = view.oldest_ms.map_or(0, |at_ms| now_ms.saturating_sub(at_ms) / 1_000);
                    area.oldest_age_s = area.oldest_age_s.max(age_s);
                    totals.backlog.add(messages);
                    let states = self.device_states(&view, now_ms);
                    states.iter().for_each(|state| totals.states[state as usize] += 1);
                    if states.contains(DeviceState::Attention) {
                        let key = sort_key(&view, DeviceOrder::Waiting);
                        totals.attention.offer(key);
                        if let Some(cause) =
                            DeviceState::CAUSES.iter().position(|cause| states.contains(*cause))
                        {
                            totals.causes[cause].offer(key);
                        }
                    }
                    for (sum, counter) in totals.counters.iter_mut().zip(Counter::ALL) {
                        *sum += view.counters.get(*counter);
                    }
                }
                ScanKind::Devices { list, .. } => list.offer(self, &view, group.as_ref()),
            }
        }

        let is_complete = matches!(&scan.kind, ScanKind::Devices { list, .. } if list.is_complete());
        if visited == STEP_DEVICES_MAX && !is_complete {
            return Some(scan);
        }
        match scan.kind {
            // Restart, because a counter that drops or briefly counts twice permanently distorts the rates
            // derived from it.
            ScanKind::Status { totals, responder }
                if totals.counter_moves_at_start != self.stores.area.counter_moves()
                    && totals.attempt < ATTEMPTS_MAX =>
            {
                let kind = ScanKind::Status {
                    totals: ScanTotals::begin(totals.attempt + 1, totals.scope),
                    responder,
                };
                return Some(DeviceScan { cursor: None, kind });
            }
            ScanKind::Status { totals, responder } => reply(responder, self.finish_status(*totals, now_ms)),
            ScanKind::Devices { mut list, responder } => {
                list.finish(self);
                reply(responder, list);
            }
        }
        None
    }

    fn finish_status(&self, mut totals: ScanTotals, now_ms: u64) -> StatusReport {
        totals.area.attention =
            totals.attention.snapshots(self, now_ms).into_iter().map(Into::into).collect();
        for (keys, cause) in
            totals.causes.iter_mut().zip(DeviceState::CAUSES).filter(|(keys, _)| keys.offered() > 0)
        {
            let examples = keys.snapshots(self, now_ms).iter().map(|device| device.id.to_string()).collect();
            totals.area.causes.push(AttentionCause {
                state: cause.name(),
                devices: keys.offered(),
                examples,
            });
        }

        // A member has only the groups of its own devices.
        let unknown = totals
            .scope
            .groups()
            .iter()
            .filter(|it| self.placement.has_whole_fleet() && self.stores.area.group(it).is_none());
        let unknown = Vec::from_iter(
            unknown.map(|it| format!("your role is for the group {}, which does not exist", it.group_name())),
        );
        let mut report = if totals.scope.is_limited() {
            StatusReport {
                queue_manager: self.stores.queue_manager.name().to_string(),
                device_connections: totals.states[DeviceState::Connected as usize],
                limited_to: totals.scope.names(),
                area: totals.into(),
                ..StatusReport::default()
            }
        } else {
            // Include the outcomes of messages for unknown devices.
            let unknown = self.stores.area.unknown_counters();
            for (sum, counter) in totals.counters.iter_mut().zip(Counter::ALL) {
                *sum += unknown.get(*counter);
            }
            let stuck = std::mem::take(&mut totals.stuck).into_found();
            self.status(self.with_area_stats(totals.into()), stuck)
        };

        let not_receiving =
            report.area.causes.iter().find(|cause| cause.state == DeviceState::NotReceiving.name());
        let problem = not_receiving.map(|cause| {
            let devices = human::count_with(
                cause.devices,
                "device connects but receives",
                "devices connect but receive",
            );
            Remedy::ListNotReceiving.advise(format!("{devices} nothing: {}", cause.names()), "; see ", "")
        });
        report.add_problems(ProblemKind::NotReceiving, problem);
        report.add_problems(ProblemKind::Other, unknown);
        report
    }
}

impl From<ScanTotals> for AreaReport {
    fn from(totals: ScanTotals) -> Self {
        let ScanTotals { area, counters, backlog, states, .. } = totals;
        let states = DeviceState::value_variants().iter().map(|state| state.name()).zip(states).collect();
        // With no devices and no counts for parked messages, the counters are omitted.
        let is_empty = area.devices == 0 && counters.iter().all(|sum| *sum == 0);
        let counters = Counter::ALL.iter().map(|counter| counter.name().to_owned()).zip(counters);
        let counters = if is_empty { Default::default() } else { counters.collect() };
        Self { ends: counters, states, backlog: (&backlog).into(), ..area }
    }
}
