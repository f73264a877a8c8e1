//! Renders results as one HTML page that needs no other file and no script.

use minijinja::value::Serde;
use minijinja::{AutoEscape, Environment};
use serde_json::json;

use super::results::Results;
use super::table::{count_text, time_text};

impl Results {
    pub(crate) fn html(&self) -> anyhow::Result<String> {
        let (mut facts, mut events) = (Vec::new(), Vec::new());
        if let Some(scenario) = &self.scenario {
            facts.extend(scenario.kinds.iter().map(|(name, count)| format!("{} {name}", count_text(*count))));
            if scenario.speed != 1.0 {
                facts.push(format!(
                    "{} at {} times real speed",
                    time_text(scenario.seconds * scenario.speed * 1e3),
                    scenario.speed
                ));
            }
            let time = |seconds| scenario.clock(seconds).unwrap_or(format!("{seconds:.1} s"));
            for event in &scenario.events {
                let until =
                    event.until_seconds.map(|until| format!(" to {}", time(until))).unwrap_or_default();
                events.push((time(event.seconds) + &until, &event.text));
            }
        }
        facts.extend(self.shard.map(|shard| format!("shard {} of {}", shard.number, shard.count)));
        facts.push(format!("ran for {}", time_text(self.seconds * 1e3)));
        facts.push(format!("up to {} connected", count_text(self.peak_connected())));
        let started = jiff::Timestamp::from_second((self.started_unix_us / 1_000_000).cast_signed())?;
        let context = json!({
            "title": self.title(),
            "facts": facts,
            "started": started.to_string(),
            "verdict": self.verdict(),
            "findings": self.findings(),
            "messages": self.message_rows(),
            "latencies": self.latency_rows(),
            "kinds": self.kind_tables(),
            "faults": self.fault_rows(),
            "figures": self.figures()?,
            "events": events,
            "results": self,
        });
        let mut environment = Environment::new();
        environment.set_auto_escape_callback(|_| AutoEscape::Html);
        Ok(environment.render_str(include_str!("report.html"), Serde(context))?)
    }
}
