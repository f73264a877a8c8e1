//! `explain-trigger`: what the next message on a queue would start, and why it would not.

use std::fmt::Write as _;
use std::io::{self, Write as _};

use anyhow::Context;
use clap::Args;

use crate::cli::http::{ServiceArgs, path_part};
use crate::cli::table::{table, time};
use crate::report::TriggerReport;

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  mqe-gateway explain-trigger ORDERS")]
pub(in crate::cli) struct ExplainTriggerArgs {
    /// Queue name, as an application would specify it
    #[arg(value_name = "QUEUE")]
    queue: String,
    #[command(flatten)]
    service: ServiceArgs,
    /// Print the report as JSON
    #[arg(long)]
    json: bool,
}

pub(in crate::cli) fn run(args: &ExplainTriggerArgs) -> anyhow::Result<()> {
    let text = args.service.get_json(&format!("/trigger?queue={}", path_part(&args.queue)))?;
    let mut out = io::stdout().lock();
    if args.json {
        return Ok(writeln!(out, "{text}")?);
    }
    let report: TriggerReport = serde_json::from_str(&text).context("cannot parse the service's response")?;
    Ok(write!(out, "{}", describe(&report))?)
}

/// The report for people: first what matters, then all conditions, then what happened lately.
fn describe(report: &TriggerReport) -> String {
    let TriggerReport { queue, triggers, depth, conditions, past } = report;
    let mut out = String::new();
    let ends =
        if *triggers { "will generate a trigger message" } else { "will not generate a trigger message" };
    // A String takes everything that is written to it.
    let _ = writeln!(out, "{queue}, {depth} messages: the next one {ends}.");
    for condition in conditions.iter().filter(|condition| !condition.holds) {
        let _ =
            writeln!(out, "  C{}: {}\n      Fix: {}", condition.number, condition.found, condition.advice);
    }
    let rows: Vec<_> = conditions
        .iter()
        .map(|condition| {
            let holds = if condition.holds { "yes" } else { "NO" };
            vec![
                format!("C{}", condition.number),
                condition.condition.clone(),
                holds.to_owned(),
                condition.found.clone(),
            ]
        })
        .collect();
    let _ = write!(out, "\n{}", table(&["", "CONDITION", "MET", "FOUND"], &rows));
    if past.is_empty() {
        out.push_str("\nNo trigger events since the service started, or triggering was off.\n");
        return out;
    }
    let at = |ms| time(ms).map_or_else(String::new, |at| at.strftime("%Y-%m-%d %H:%M:%S").to_string());
    let rows: Vec<_> = past
        .iter()
        .map(|past| vec![at(past.last_ms), past.times.to_string(), past.cause.clone(), past.outcome.clone()])
        .collect();
    let _ = write!(out, "\n{}", table(&["LAST (UTC)", "TIMES", "EVENT", "OUTCOME"], &rows));
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::{TriggerConditionReport, TriggerPastReport};

    #[test]
    fn what_is_missing_comes_first() {
        let condition = |number, condition: &str, holds, found: &str, advice: &str| TriggerConditionReport {
            number,
            condition: condition.to_owned(),
            holds,
            found: found.to_owned(),
            advice: advice.to_owned(),
        };
        let report = TriggerReport {
            queue: "Q".to_owned(),
            triggers: false,
            depth: 2,
            conditions: vec![
                condition(1, "the queue is a local one", true, "Q is a local queue", ""),
                condition(6, "the process exists", false, "there is no process P", "DEFINE PROCESS(P)"),
            ],
            past: vec![TriggerPastReport {
                since_ms: 1_700_000_000_000,
                last_ms: 1_700_000_000_000,
                times: 2,
                cause: "a message was put".to_owned(),
                outcome: "nothing: the process exists did not hold".to_owned(),
            }],
        };
        let expected = "\
Q, 2 messages: the next one will not generate a trigger message.
  C6: there is no process P
      Fix: DEFINE PROCESS(P)

    CONDITION                 MET  FOUND
C1  the queue is a local one  yes  Q is a local queue
C6  the process exists        NO   there is no process P

LAST (UTC)           TIMES  EVENT              OUTCOME
2023-11-14 22:13:20      2  a message was put  nothing: the process exists did not hold
";
        assert_eq!(describe(&report), expected);
    }
}
