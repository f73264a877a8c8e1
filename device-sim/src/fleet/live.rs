//! Describes a run before it starts and while it is in progress, in lines of less than 80 columns.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::payload::MessageDirection::{Down, Up};
use super::plan::{Plan, Shard};
use super::results::Point;
use super::shared::Shared;
use super::table::{count_text, rate_text, time_text};

const BAR_COLUMNS: usize = 20;
/// The period over which the live rates are averaged.
const RATE_SECONDS: f64 = 2.0;

impl Plan {
    /// Returns what a scenario will do.
    pub(crate) fn outline(&self) -> Vec<String> {
        let Some(scenario) = &self.scenario else { return Vec::new() };
        let mut lines = vec![format!(
            "{}: {} at speed {}",
            scenario.name,
            time_text(scenario.seconds * 1e3),
            scenario.speed
        )];
        for kind in &self.kinds {
            let (prefix, count) = (&kind.prefix, kind.numbers.len());
            lines.push(format!("  {}: {prefix}00001 to {prefix}{count:05}", kind.name));
        }
        let Shard { number, count } = self.shard;
        lines.extend(
            (count > 1).then(|| format!("  devices in shard {number}/{count}: {}", self.devices().len())),
        );
        for (count, name) in
            [(self.scheduled(Down), "to devices"), (self.scheduled(Up), "from devices, without replies")]
        {
            let rate = rate_text(count as f64 / scenario.seconds);
            lines.extend(
                (count > 0).then(|| format!("  messages {name}: {}, on average {rate}/s", count_text(count))),
            );
        }
        lines
    }
}

/// A view of a run for another thread.
#[derive(Debug, Clone)]
pub(crate) struct Monitor(pub(super) Arc<Shared>);

impl Monitor {
    /// Returns the part of a scenario's time that has passed, or the part of a fleet's work that is done.
    pub(crate) fn fraction_done(&self) -> f64 {
        let (shared, options) = (&self.0, &self.0.options);
        let steps = 2 * (options.expected(Down) + options.expected(Up) + u64::from(options.devices));
        let by_time = shared.plan.duration().map(|duration| shared.elapsed().as_secs_f64() / duration);
        by_time.unwrap_or_else(|| shared.steps() as f64 / steps as f64).min(1.0)
    }

    /// Returns the progress in one line, for a log.
    pub(crate) fn line(&self) -> String {
        let Point { seconds, connected, down, up } = self.0.snapshot();
        let (delivered, backlog) = (down.delivered + up.delivered, down.backlog() + up.backlog());
        format!(
            "{seconds:.0} s, {}: connected {connected}, delivered {delivered}, backlog {backlog}",
            self.phase()
        )
    }

    /// Returns the progress as a table, for a terminal.
    pub(crate) fn view(&self) -> Vec<String> {
        let (now, bar) =
            (self.0.snapshot(), "#".repeat((self.fraction_done() * BAR_COLUMNS as f64) as usize));
        let row = |name: &str, cells: [String; 5]| {
            format!("{name:<13}{}", cells.map(|cell| format!("{cell:>13}")).concat())
        };
        let mut lines = vec![
            format!(
                "[{bar:-<BAR_COLUMNS$}] {:.0} s, {}, connected {}",
                now.seconds,
                self.phase(),
                count_text(now.connected)
            ),
            row("", ["requested/s", "delivered/s", "delivered", "backlog", "p99 online"].map(str::to_owned)),
        ];
        let state = self.0.run_state();
        let older = state.timeline.partition_point(|point| point.seconds < now.seconds - RATE_SECONDS);
        let (before, recent) = state.timeline[older.saturating_sub(1)..].split_first().unwrap_or((&now, &[]));
        let rate = |new: u64, old: u64| {
            rate_text(new.saturating_sub(old) as f64 / (now.seconds - before.seconds).max(1e-3))
        };
        for (way, name) in [(Down, "MQ to devices"), (Up, "devices to MQ")] {
            let (new, old) = (now.way(way), before.way(way));
            let p99_ms =
                recent.iter().chain([&now]).filter_map(|point| point.way(way).p99_ms).reduce(f64::max);
            let p99 = p99_ms.map_or("-".to_owned(), time_text);
            lines.push(row(
                name,
                [
                    rate(new.due, old.due),
                    rate(new.delivered, old.delivered),
                    count_text(new.delivered),
                    count_text(new.backlog()),
                    p99,
                ],
            ));
        }
        lines
    }

    fn phase(&self) -> String {
        let (shared, percent) = (&self.0, (self.fraction_done() * 100.0) as u32);
        let clock = shared.plan.scenario.as_ref().and_then(|it| it.clock(shared.elapsed().as_secs_f64()));
        match clock {
            _ if shared.progress.devices_done.load(Ordering::Relaxed)
                == shared.plan.devices().len() as u64 =>
            {
                "final check".to_owned()
            }
            _ if percent == 100 => "catching up".to_owned(),
            Some(clock) => format!("{percent} %, {clock}"),
            None => format!("{percent} %"),
        }
    }
}
