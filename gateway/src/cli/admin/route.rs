//! `route`: explains how a message would be routed, without sending it.

use std::io::{self, Write};
use std::path::PathBuf;

use anyhow::Context;
use base64::prelude::{BASE64_STANDARD, Engine};
use clap::Args;
use mqe_exits::Registry;

use crate::cli::mq::runmqsc::Target;
use crate::cli::response::ReportArgs;
use crate::schema::{MessageDirection, ROUTE_DATA_MIB_MAX, RouteReport, RouteRequest};
use crate::service::Offline;

#[derive(Debug, Args)]
#[command(
    after_help = "Example:\n  mqe-gateway route 'ORDERS%DEV00042' GATE1\n  mqe-gateway route ORDERS GATE1 --file order.xml --property shop=42"
)]
pub(in crate::cli) struct RouteArgs {
    /// Queue name, as an application would specify it
    #[arg(value_name = "QUEUE")]
    queue: String,
    /// Queue manager name [default: the embedded queue manager]
    #[arg(value_name = "QMGR", default_value = "", hide_default_value = true)]
    q_mgr: String,
    /// Read the data of the test message from this file
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Code page of the file [default: 1208, which is UTF-8]
    #[arg(long, value_name = "CCSID", requires = "file")]
    ccsid: Option<u16>,
    /// Set a string message property; can be repeated
    #[arg(long = "property", value_name = "NAME=VALUE")]
    properties: Vec<String>,
    /// Direction of the test message
    #[arg(long, value_enum, default_value_t)]
    direction: MessageDirection,
    /// Source of the message, or with from-device the sending device [default: the first source, or DEV00001]
    #[arg(long, value_name = "NAME")]
    from: Option<String>,
    #[command(flatten)]
    output: ReportArgs,
}

pub(in crate::cli) fn run(args: &RouteArgs, registry: &Registry) -> anyhow::Result<()> {
    let kind = user_input::Kind::MESSAGE.at_most_mib(ROUTE_DATA_MIB_MAX as u64);
    let read = |file: &PathBuf| {
        user_input::read_bytes(file, kind).with_context(|| format!("cannot read {}", file.display()))
    };
    let request = RouteRequest {
        queue: args.queue.clone(),
        q_mgr: args.q_mgr.clone(),
        direction: args.direction,
        from: args.from.clone(),
        data_base64: BASE64_STANDARD.encode(args.file.as_ref().map(read).transpose()?.unwrap_or_default()),
        ccsid: args.ccsid,
        properties: args.properties.clone(),
    };
    let target = Target::open(&args.output.service, Offline::open_read_only)?;
    let report = target.route(registry, &request);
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
