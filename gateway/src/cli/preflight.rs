//! `sources test`: checks a source against its queue manager, without the service.
//!
//! `connect` checks connectivity and login, `objects` checks queues, permissions and limits, `calls` makes each
//! kind of call that the service makes, and `trace` records the protocol segments. No application message is
//! read, and nothing is left behind.

mod calls;
mod connect;
mod lengths;
mod objects;
mod trace;

use std::fmt::Display;
use std::io::{self, Write};
use std::path::PathBuf;

use anyhow::Context;
use clap::Args;
use serde::Serialize;

use self::trace::Trace;
use super::init::ibm_mq::Script;
use super::location::LocationArgs;
use crate::remote::RemoteSettings;
use crate::settings::{Config, SourceSection};

#[derive(Debug, Args)]
#[command(
    after_help = "Example:\n  mqe-gateway sources test hq --config mqe-gateway.toml --trace hq.trace\n\n\
                        The service need not run. No application message is read, and nothing is left behind."
)]
pub(super) struct TestArgs {
    /// Source name
    #[arg(value_name = "NAME")]
    name: String,
    #[command(flatten)]
    location: LocationArgs,
    /// Write the protocol exchange to this new file, without credentials, for a bug report
    #[arg(long, value_name = "FILE")]
    trace: Option<PathBuf>,
    /// Print each check as a line of JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Outcome {
    Ok,
    /// The source can run, but something is limited or could not be checked.
    Warning,
    Failed,
}

/// Runs the checks of one source and prints each as it completes.
struct Preflight<'a> {
    config: &'a Config,
    source: &'a SourceSection,
    settings: &'a RemoteSettings,
    script: Script<'a>,
    trace: Option<Trace>,
    json: bool,
    outcomes: Vec<Outcome>,
}

pub(super) fn run(args: &TestArgs) -> anyhow::Result<()> {
    let config = &args.location.config()?;
    let names: Vec<String> = config.sources.iter().map(|source| config.source_name(source)).collect();
    let Some(index) = names.iter().position(|name| *name == args.name) else {
        let known = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
        anyhow::bail!("the configuration has no [[source]] named {}; its sources: {known}", args.name);
    };
    let source = &config.sources[index];
    let settings = &RemoteSettings::from_config(config, source)?;
    let trace = args.trace.as_deref().map(Trace::create).transpose()?;
    let script = Script::new(config, source);
    let mut preflight =
        Preflight { config, source, settings, script, trace, json: args.json, outcomes: Vec::new() };
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(preflight.check_addresses());
    preflight.trace.as_ref().map(Trace::finish).transpose().context("cannot write the trace")?;
    let count = |outcome| preflight.outcomes.iter().filter(|found| **found == outcome).count();
    let (failed, warnings) = (count(Outcome::Failed), count(Outcome::Warning));
    anyhow::ensure!(
        failed == 0,
        "source {} is not ready: {failed} failed, {warnings} with warnings",
        args.name
    );
    eprintln!("source {} is ready: {} passed, {warnings} with warnings", args.name, count(Outcome::Ok));
    Ok(())
}

impl Preflight<'_> {
    /// Checks each address of the source. An unreachable address may be a standby, so it is a failure only if
    /// none is reachable.
    async fn check_addresses(&mut self) {
        let (settings, mut any_reachable) = (self.settings, false);
        for (index, endpoint) in settings.endpoints.iter().enumerate() {
            let is_last_chance = !any_reachable && index + 1 == settings.endpoints.len();
            let if_unreachable = if is_last_chance { Outcome::Failed } else { Outcome::Warning };
            let Some(socket) = self.connect_tcp(endpoint, if_unreachable).await else { continue };
            any_reachable = true;
            if let Some(link) = self.log_in(endpoint, socket).await {
                self.check_objects(endpoint, link).await;
            }
        }
    }

    fn report_ok(&mut self, check: impl Display, detail: impl Display) {
        self.report(Outcome::Ok, check, detail, "");
    }

    /// Records and prints the result of a check. `fix` is MQSC, with any advice written as MQSC comments.
    fn report(&mut self, outcome: Outcome, check: impl Display, detail: impl Display, fix: &str) {
        self.outcomes.push(outcome);
        // Replace control characters, because the detail may quote text from the peer.
        let (check, detail) = (check.to_string(), detail.to_string().replace(char::is_control, "?"));
        let label = match outcome {
            Outcome::Ok => "ok",
            Outcome::Warning => "warning",
            Outcome::Failed => "FAILED",
        };
        let mut text = format!("{label:8} {check}: {detail}\n");
        // Print the fix unindented so that it can be pasted, because an MQSC comment must start in the first
        // column.
        if !fix.is_empty() {
            text += &format!("\n{}\n\n", fix.trim_end());
        }
        self.trace.iter().for_each(|trace| trace.note(&text));
        if self.json {
            let fix: Vec<&str> = fix.lines().collect();
            text = serde_json::json!({ "outcome": outcome, "check": check, "detail": detail, "fix": fix })
                .to_string()
                + "\n";
        }
        // Ignore write errors, because the exit status still reports the result.
        let _ = io::stdout().write_all(user_input::escape_lines(&text).as_bytes());
    }
}
