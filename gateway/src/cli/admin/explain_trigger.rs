//! `queues explain-trigger`: explains whether the next message on a queue would fire its trigger, and if not, why.

use clap::Args;

use crate::cli::http::percent_encode;
use crate::cli::response::ReportArgs;
use crate::cli::table::{date_time, table_from_items};
use crate::schema::{TriggerReport, human};

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  mqe-gateway queues explain-trigger ORDERS")]
pub(in crate::cli) struct ExplainTriggerArgs {
    /// Queue name, as an application would specify it
    #[arg(value_name = "QUEUE")]
    queue: String,
    #[command(flatten)]
    output: ReportArgs,
}

pub(in crate::cli) fn run(args: &ExplainTriggerArgs) -> anyhow::Result<()> {
    args.output.print(&format!("/trigger?queue={}", percent_encode(&args.queue)), |report| describe(&report))
}

/// Formats the report as text: first the verdict and unmet conditions, then all conditions, then recent
/// trigger events.
fn describe(report: &TriggerReport) -> String {
    let TriggerReport { queue, triggers, depth, conditions, past } = report;
    let verdict =
        if *triggers { "will generate a trigger message" } else { "will not generate a trigger message" };
    let mut out = format!("{queue}, {}: the next one {verdict}.\n", human::count(depth, "message"));
    for unmet in conditions.iter().filter(|condition| !condition.holds) {
        out += &format!("  C{}: {}\n      Fix: {}\n", unmet.number, unmet.found, unmet.advice);
    }
    out.push('\n');
    out += &table_from_items(&["", "CONDITION", "MET", "FOUND"], conditions, |row| {
        let met = if row.holds { "yes" } else { "NO" };
        vec![format!("C{}", row.number), row.condition.clone(), met.to_owned(), row.found.clone()]
    });
    if past.is_empty() {
        out.push_str("\nNo trigger events since the service started, or triggering was off.\n");
        return out;
    }
    out.push('\n');
    out += &table_from_items(&["LAST (UTC)", "TIMES", "EVENT", "OUTCOME"], past, |past| {
        vec![date_time(past.last_ms), past.times.to_string(), past.cause.clone(), past.outcome.clone()]
    });
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::{TriggerConditionReport, TriggerPastReport};

    #[test]
    fn unmet_conditions_are_listed_first() {
        let condition = |number, condition: &str, met, found: &str, advice: &str| TriggerConditionReport {
            number,
            condition: condition.to_owned(),
            holds: met,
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
