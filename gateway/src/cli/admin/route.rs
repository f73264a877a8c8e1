//! `route`: explains how a message would be routed, without sending it.

use std::io::{self, Write};

use clap::Args;
use mqe_exits::Registry;

use crate::cli::mq::runmqsc::Target;
use crate::cli::response::ReportArgs;
use crate::schema::RouteReport;
use crate::service::Offline;

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  mqe-gateway route 'ORDERS%DEV00042' GATE1")]
pub(in crate::cli) struct RouteArgs {
    /// Queue name, as an application would specify it
    #[arg(value_name = "QUEUE")]
    queue: String,
    /// Queue manager name [default: the embedded queue manager]
    #[arg(value_name = "QMGR", default_value = "", hide_default_value = true)]
    q_mgr: String,
    #[command(flatten)]
    output: ReportArgs,
}

pub(in crate::cli) fn run(args: &RouteArgs, registry: &Registry) -> anyhow::Result<()> {
    let target = Target::open(&args.output.service, Offline::open_read_only)?;
    let report = target.route(registry, &args.queue, &args.q_mgr);
    target.close()?;
    let report = report?;
    let mut out = io::stdout().lock();
    if args.output.json {
        return Ok(writeln!(out, "{}", serde_json::to_string(&report)?)?);
    }
    let RouteReport { steps, ends } = report;
    for (number, step) in steps.iter().enumerate() {
        writeln!(out, "{}. {}", number + 1, user_input::escape(step))?;
    }
    Ok(writeln!(out, "=> {}", user_input::escape(&ends))?)
}
