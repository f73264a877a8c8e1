//! Combines the reports of a scenario's shards. Counts and histograms are added, so the merged percentiles are
//! those of all messages.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use hdrhistogram::Histogram;
use serde_json::Value;

use super::kinds::KindResults;
use super::ledger::MessageIdList;
use super::plan::Shard;
use super::report::latency;
use super::results::{DirectionPoint, DirectionResults, Point, Results};
use super::run_state::histogram;
use super::thresholds::{Threshold, ThresholdError};

#[derive(Debug, thiserror::Error)]
pub(crate) enum MergeError {
    #[error(transparent)]
    Read(#[from] user_input::ReadError),
    #[error(
        "{0} is not the report of a shard ({1}); pass the files of `device-sim run --shard I/N --report FILE`"
    )]
    NotAShard(PathBuf, String),
    #[error(
        "{0} and {1} are not from one run; all shards need the same scenario, --speed, --scale and N, and must run at the same time"
    )]
    DifferentRuns(PathBuf, PathBuf),
    #[error("shard {number}/{count} is {problem}; pass the report of each shard once")]
    Incomplete { number: u32, count: u32, problem: &'static str },
    #[error("a report has an invalid threshold: {0}")]
    Threshold(#[from] ThresholdError),
}

/// Merges the reports, and judges the result by their thresholds and the `extra` ones.
pub(crate) fn merge(paths: &[PathBuf], extra: Vec<Threshold>) -> Result<Results, MergeError> {
    let shards = paths.iter().map(|path| read(path)).collect::<Result<Vec<_>, _>>()?;
    let Some((Shard { count, .. }, first)) = shards.iter().min_by_key(|(_, it)| it.started_unix_us) else {
        return Err(MergeError::Incomplete { number: 1, count: 1, problem: "missing" });
    };
    let offset = |shard: &Results| (shard.started_unix_us - first.started_unix_us) as f64 / 1e6;
    let identity =
        |(shard, it): &(Shard, Results)| (shard.count, it.scenario.as_ref().map(|it| it.fingerprint.clone()));
    for (path, shard) in paths.iter().zip(&shards) {
        let (one, other) = (&shards[0].1, &shard.1);
        let overlaps =
            offset(one) <= offset(other) + other.seconds && offset(other) <= offset(one) + one.seconds;
        if identity(shard) != identity(&shards[0]) || !overlaps {
            return Err(MergeError::DifferentRuns(paths[0].clone(), path.clone()));
        }
    }
    for number in 1..=*count {
        let problem = match shards.iter().filter(|(shard, _)| shard.number == number).count() {
            0 => "missing",
            1 => continue,
            _ => "given more than once",
        };
        return Err(MergeError::Incomplete { number, count: *count, problem });
    }
    let Results { scenario, devices_only, seed, run, versions, mut options, started_unix_us, .. } =
        first.clone();
    options.as_object_mut().map(|options| options.remove("shard"));
    let mut merged = Results {
        scenario,
        devices_only,
        seed,
        run,
        versions,
        options,
        started_unix_us,
        ..Results::default()
    };
    let (mut histograms, mut thresholds) = ([(); 5].map(|()| histogram()), Vec::new());
    for (Shard { number, .. }, shard) in &shards {
        let attributed = |text: &String| format!("shard {number}: {text}");
        merged.gave_up = merged.gave_up.or(shard.gave_up.as_ref().map(attributed));
        merged.warnings.extend(shard.warnings.iter().map(attributed));
        merged.interrupted |= shard.interrupted;
        merged.seconds = merged.seconds.max(offset(shard) + shard.seconds);
        merged.add(shard);
        add_histograms(&mut histograms, &shard.histograms);
        for result in &shard.thresholds {
            if !thresholds.contains(&&result.threshold) {
                thresholds.push(&result.threshold);
            }
        }
    }
    merge_rates(
        &mut merged.down,
        shards.iter().map(|(_, it)| (&it.down, it.timeline.last().map_or(0, |last| last.down.due))),
    );
    merge_rates(
        &mut merged.up,
        shards.iter().map(|(_, it)| (&it.up, it.timeline.last().map_or(0, |last| last.up.due))),
    );
    merged.latencies().into_iter().zip(&histograms).for_each(|(summary, times)| *summary = latency(times));
    merged.kinds = (0..).map_while(|index| merge_kind(&shards, index)).collect();
    merged.timeline =
        merge_timelines(&Vec::from_iter(shards.iter().map(|(_, it)| (offset(it), &it.timeline[..]))));
    let thresholds = thresholds.iter().map(|text| text.parse()).chain(extra.into_iter().map(Ok));
    merged.judge(&thresholds.collect::<Result<Vec<_>, _>>()?);
    Ok(merged)
}

/// Adds the statistics of one kind of device. Returns `None` unless every shard has them.
fn merge_kind(shards: &[(Shard, Results)], index: usize) -> Option<KindResults> {
    let mut merged = KindResults::default();
    let mut histograms = [histogram(), histogram()];
    for (_, shard) in shards {
        let kind = shard.kinds.get(index)?;
        merged.name.clone_from(&kind.name);
        merged.add(kind);
        add_histograms(&mut histograms, &kind.histograms);
    }
    [merged.put_to_delivery, merged.latency] = histograms.each_ref().map(latency);
    Some(merged)
}

fn add_histograms(sums: &mut [Histogram<u64>], shard: &[BTreeMap<u64, u64>]) {
    for (sum, counts) in sums.iter_mut().zip(shard) {
        counts.iter().for_each(|(value, count)| sum.saturating_record_n(*value, *count));
    }
}

fn read(path: &Path) -> Result<(Shard, Results), MergeError> {
    let invalid =
        |problem: String| MergeError::NotAShard(path.to_owned(), problem.chars().take(200).collect());
    let text = user_input::read(path, user_input::Kind::REPORT)?;
    let (found, results): (Value, Results) = serde_json::from_str(&text)
        .and_then(|found| Ok((found, serde_json::from_str(&text)?)))
        .map_err(|error| invalid(error.to_string()))?;
    let is_whole = |shard: &Shard| (1..=shard.count).contains(&shard.number) && results.histograms.len() == 5;
    let shard = results
        .shard
        .filter(is_whole)
        .ok_or_else(|| invalid("it has no shard number with histograms".to_owned()))?;
    // A missing field must not pass for a count of zero.
    match missing_field(&serde_json::json!(results), &found) {
        Some(name) => Err(invalid(format!("it has no field {name}"))),
        None => Ok((shard, results)),
    }
}

fn missing_field(expected: &Value, found: &Value) -> Option<String> {
    let mut fields = expected.as_object()?.iter();
    fields.find_map(|(name, value)| {
        found.get(name).map_or_else(|| Some(name.clone()), |found| missing_field(value, found))
    })
}

/// Sets the rates from each shard's results and its number of due messages. A rate covers the longest of the shards'
/// periods, because one shard may have stopped early or finished late.
fn merge_rates<'a>(
    merged: &mut DirectionResults,
    shards: impl Iterator<Item = (&'a DirectionResults, u64)> + Clone,
) {
    let overall = |count_and_rate: fn(&DirectionResults, u64) -> (u64, Option<f64>)| {
        let periods = shards
            .clone()
            .map(|(results, due)| count_and_rate(results, due))
            .filter_map(|(count, rate)| Some((count as f64, count as f64 / rate?.max(1e-9))));
        periods.reduce(|a, b| (a.0 + b.0, a.1.max(b.1))).map(|(count, seconds)| count / seconds.max(1e-6))
    };
    merged.requested_per_second = overall(|it, due| (due, it.requested_per_second));
    merged.put_per_second = overall(|it, _| (it.account.sent, it.put_per_second));
    merged.messages_per_second =
        overall(|it, _| (it.account.delivered, Some(it.messages_per_second))).unwrap_or(0.0);
}

/// Adds timelines that start at different offsets. Counts are interpolated. Percentiles of intervals cannot be added,
/// so the worst shard's is taken.
fn merge_timelines(timelines: &[(f64, &[Point])]) -> Vec<Point> {
    let mut merged: Vec<Point> = Vec::new();
    let mut by_start = timelines.to_vec();
    by_start.sort_by(|a, b| a.0.total_cmp(&b.0));
    for seconds in
        by_start.iter().flat_map(|(offset, points)| points.iter().map(move |point| point.seconds + offset))
    {
        if merged.last().is_none_or(|last| seconds > last.seconds) {
            merged.push(Point { seconds, ..Point::default() });
        }
    }
    for (offset, points) in timelines {
        let mut used = 0;
        for sum in &mut merged {
            let reached = points.partition_point(|point| point.seconds + offset <= sum.seconds).max(used);
            let Some(before) = points[..reached].last() else { continue };
            let after = points.get(reached).unwrap_or(before);
            let share = ((sum.seconds - offset - before.seconds)
                / (after.seconds - before.seconds).max(1e-9))
            .clamp(0.0, 1.0);
            let between = |a: u64, b: u64| (a as f64 + (b as f64 - a as f64) * share).round() as u64;
            if reached < points.len() || reached > used {
                sum.connected.add(&between(before.connected, after.connected));
            }
            for (sum, a, b) in
                [(&mut sum.down, &before.down, &after.down), (&mut sum.up, &before.up, &after.up)]
            {
                sum.due.add(&between(a.due, b.due));
                sum.put.add(&between(a.put, b.put));
                sum.stored.add(&between(a.stored, b.stored));
                sum.delivered.add(&between(a.delivered, b.delivered));
            }
            for point in &points[std::mem::replace(&mut used, reached)..reached] {
                keep_worst_latency(&mut sum.down, &point.down);
                keep_worst_latency(&mut sum.up, &point.up);
            }
        }
    }
    merged
}

fn keep_worst_latency(sum: &mut DirectionPoint, point: &DirectionPoint) {
    let pairs = [
        (&mut sum.p50_ms, point.p50_ms),
        (&mut sum.p99_ms, point.p99_ms),
        (&mut sum.put_to_delivery_p99_ms, point.put_to_delivery_p99_ms),
    ];
    pairs.into_iter().filter(|(worst, value)| *value > **worst).for_each(|(worst, value)| *worst = value);
}

/// A figure whose total over the shards is a sum.
trait Additive {
    fn add(&mut self, other: &Self);
}

impl Additive for u64 {
    fn add(&mut self, other: &Self) {
        *self = self.saturating_add(*other);
    }
}

impl Additive for Vec<String> {
    fn add(&mut self, other: &Self) {
        self.extend_from_slice(other);
    }
}

impl Additive for BTreeMap<String, u64> {
    fn add(&mut self, other: &Self) {
        other.iter().for_each(|(name, count)| self.entry(name.clone()).or_default().add(count));
    }
}

macro_rules! additive {
    ($type:ty: $($field:ident)+) => {
        impl Additive for $type {
            fn add(&mut self, other: &Self) {
                $(Additive::add(&mut self.$field, &other.$field);)+
            }
        }
    };
}

additive!(MessageIdList: count ids);
additive!(super::DeliverySummary: sent delivered lost duplicated reordered phantom delivered_to_both gone_with_store);
additive!(DirectionResults: expected stored confirmed expired expired_unexpectedly rejected account replaced
    dead_lettered refused waiting);
additive!(KindResults: devices received missing received_bytes connections);
additive!(Results: down up damaged foreign unnumbered results astray hardships devices);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merges_histograms_and_findings_of_all_shards() {
        let folder = tempfile::tempdir().unwrap();
        let write = |number, latency_us, messages, lost| {
            let (shard, histograms) =
                (Some(Shard { number, count: 2 }), vec![BTreeMap::from([(latency_us, messages)]); 5]);
            let mut results = Results { shard, histograms, ..Results::default() };
            let histograms = results.histograms[..2].to_vec();
            results.kinds = vec![KindResults { received: messages, histograms, ..KindResults::default() }];
            results.up.account.lost.count = lost;
            (results.up.account.delivered, results.up.messages_per_second) = (messages, 19.0);
            results.timeline = vec![Point { connected: 3, ..Point::default() }];
            let path = folder.path().join(format!("{number}-{lost}"));
            std::fs::write(&path, serde_json::to_string(&results).unwrap()).unwrap();
            path
        };
        let (fast, slow) = (write(1, 1_000, 95, 0), write(2, 2_000, 5, 0));
        let merged = merge(&[slow, fast.clone()], vec!["connected > 6".parse().unwrap()]).unwrap();
        assert_eq!(merged.up.messages_per_second, 20.0);
        let latency = &merged.down.latency;
        assert_eq!((latency.count, latency.p90_ms, latency.p99_ms), (100, 1.0, 2.0));
        let kind = &merged.kinds[0];
        assert_eq!((kind.received, kind.latency.p90_ms, kind.put_to_delivery.max_ms), (100, 1.0, 2.0));
        assert_eq!((merged.peak_connected(), merged.exact, merged.passed), (6, true, false));
        assert!(!merge(&[fast.clone(), write(2, 1, 1, 1)], Vec::new()).unwrap().exact);
        for (copies, expected) in [(1, "shard 2/2 is missing"), (2, "shard 1/2 is given more than once")] {
            assert!(
                merge(&vec![fast.clone(); copies], Vec::new()).unwrap_err().to_string().starts_with(expected)
            );
        }
    }
}
