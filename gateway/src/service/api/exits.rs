//! The routes for exits: their statistics, and samples of their calls.

use std::time::Duration;

use mqe::area::matches;
use mqe_exits::{Direction, ExitActivity, ExitMessage, Histogram, Metric};
use serde_json::json;

use super::backend::Backend;
use super::exit_calls::{Detail, describe_call};
use super::routes::Context;
use crate::admin::ApiBuilder;
use crate::admin::params::NoParams;
use crate::schema::{ExitCall, ExitHistogram, ExitMetric, ExitReport, Problem, TapRequest};
use crate::{clock, system};

/// How long a tap waits for its first sample.
const TAP_WAIT: Duration = Duration::from_secs(5);
/// How long a tap lasts after its first sample. This limits a client that taps repeatedly to `limit` calls a second.
const TAP_PERIOD: Duration = Duration::from_secs(1);
const TAP_LIMIT_MAX: usize = 100;

pub(super) fn routes(api: &mut ApiBuilder<Backend>) {
    api.get("/exits", "exits", "List the exits", list);
    api.post("/exits/tap", "tap-exits", "Sample live messages before and after each exit", 4_096, tap);
}

pub(super) fn reports(backend: &Backend) -> Vec<ExitReport> {
    let usage = backend.core.exit_state().usage();
    let histogram = |histogram: &Histogram| ExitHistogram {
        bounds: histogram.buckets().filter_map(|(bound, _)| bound).collect(),
        counts: histogram.buckets().map(|(_, count)| count).collect(),
        sum: histogram.sum(),
    };
    let metric = |metric: Metric| ExitMetric {
        value: metric.histogram.is_none().then(|| metric.counter.get()),
        histogram: metric.histogram.as_ref().map(histogram),
        help: metric.help,
    };
    let report = |activity: ExitActivity| {
        let ExitActivity { status, retries, discarded, emitted, device_wait_reason, .. } = activity;
        let state = usage.get(&status.name).copied().unwrap_or_default();
        let discarded = discarded + backend.core.exit_state().late_discards(&status.name);
        ExitReport {
            name: status.name,
            calls: status.calls,
            refused: status.refused,
            failures: status.errors + status.panics + status.timeouts,
            late: status.timeouts,
            mean_us: (status.total.as_micros() as u64).checked_div(status.calls).unwrap_or_default(),
            max_us: status.max.as_micros() as u64,
            retries,
            discarded,
            emitted,
            waiting_devices: activity.waiting_devices as u64,
            device_wait_reason,
            problem: activity.problem,
            state_keys: state.keys,
            state_bytes: state.bytes,
            state_bytes_max: activity.state_bytes_max,
            call_seconds: histogram(&activity.call_seconds),
            metrics: activity.metrics.into_iter().map(|(name, it)| (name, metric(it))).collect(),
        }
    };
    backend.chain.activity().into_iter().map(report).collect()
}

/// Returns an exit's problems for `status`. A source that waits for it reports that itself.
pub(super) fn problems(exit: &ExitReport) -> impl Iterator<Item = String> {
    let ExitReport { name, waiting_devices: count, state_bytes, state_bytes_max, .. } = exit;
    let waiting = exit.device_wait_reason.as_ref().map(|why| {
        format!("the puts of {count} {} are waiting: {why}", if *count == 1 { "device" } else { "devices" })
    });
    let reported = exit.problem.as_ref().map(|why| format!("exit {name}: {why}"));
    let is_nearly_full = *state_bytes > state_bytes_max / 10 * 9;
    let nearly_full = is_nearly_full.then(|| {
        format!("exit {name}: its state has {state_bytes} bytes, and messages wait when it reaches state_bytes_max ({state_bytes_max})")
    });
    [waiting, reported, nearly_full].into_iter().flatten()
}

async fn list(context: Context, _: NoParams, _: NoParams) -> Result<Vec<ExitReport>, Problem> {
    Ok(reports(&context.backend))
}

async fn tap(context: Context, request: TapRequest) -> Result<Vec<ExitCall>, Problem> {
    let ids = |calls: &Vec<ExitCall>| {
        json!(std::collections::BTreeSet::from_iter(calls.iter().map(|call| &call.before.message_id)))
    };
    let details = json!(request);
    context.audited_content("tap-exits", details, sample(&context.backend, request), "message_ids", ids).await
}

async fn sample(backend: &Backend, request: TapRequest) -> Result<Vec<ExitCall>, Problem> {
    let TapRequest { exit, direction, queue, device, limit } = request;
    let (chain, limit) = (&backend.chain, limit.unwrap_or(10));
    if !(1..=TAP_LIMIT_MAX).contains(&limit) {
        return Err(Problem::malformed(format!("the limit must be from 1 to {TAP_LIMIT_MAX}")));
    }
    let names = Vec::from_iter(chain.status().exits.into_iter().map(|exit| exit.name));
    if let Some(unknown) = exit.as_ref().filter(|exit| !names.contains(exit)) {
        return Err(Problem::not_found(format!(
            "there is no exit {unknown:?}; the exits are {}",
            names.join(", ")
        )));
    }
    // A device's MQ name has `_` in place of the `-` and `:` in its id.
    let device = device.map(|pattern| pattern.replace(['-', ':'], "_"));
    let filter = move |message: &ExitMessage| {
        let (origin, (to_queue, to_device)) = (message.origin(), message.destination().unwrap_or_default());
        let allows =
            |pattern: &Option<String>, name| pattern.as_ref().is_none_or(|it| matches(it.as_bytes(), name));
        let is_sender =
            origin.direction() == Direction::FromDevice && allows(&device, origin.source().as_bytes());
        direction.is_none_or(|direction| direction == origin.direction().into())
            && allows(&queue, to_queue.trimmed())
            && (is_sender || allows(&device, to_device.trimmed()))
    };
    let mut tap = chain.tap(exit.as_deref(), limit, filter);
    let (mut calls, mut deadline) = (Vec::new(), clock::instant() + TAP_WAIT);
    loop {
        let sample = tokio::select! {
            biased;
            Some(sample) = tap.next() => sample,
            () = clock::sleep_until(Some(deadline)) => break,
            () = backend.mq_server.quiesce.cancelled() => break,
        };
        if calls.is_empty() {
            deadline = clock::instant() + TAP_PERIOD;
        }
        // Describing a large message takes time, and releases its memory.
        let call = system::blocking(move || describe_call(&sample, Detail::Content)).await;
        calls.push(call.map_err(Problem::unavailable)?);
    }
    calls.sort_by_key(|call| call.message_number);
    Ok(calls)
}
