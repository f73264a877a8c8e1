//! `dmpmqcfg`: the objects of a queue manager as commands of MQSC that make them again.

use std::io::{self, Write};

use anyhow::Context;
use clap::{Args, ValueEnum};
use mq_wire::QMgrName;

use super::connect::ConnectArgs;
use super::runmqsc::Target;
use crate::cli::http::ServiceArgs;
use crate::service::Offline;

#[derive(Debug, Args)]
#[command(
    after_help = "Example:\n  mqe-gateway dmpmqcfg > objects.mqsc\n  mqe-gateway dmpmqcfg -t queue -n 'SHOP.*' -o \
         1line\n\n\
         Passwords are omitted. Running the output through runmqsc recreates the objects."
)]
pub(in crate::cli) struct DmpmqcfgArgs {
    /// Expected queue manager name; the command fails if it differs [default: any]
    #[arg(short = 'm', value_name = "QMGR")]
    qmgr: Option<QMgrName>,
    /// Output format: several lines per command, or one
    #[arg(short = 'o', value_name = "FORM", default_value = "mqsc")]
    form: Form,
    /// Export only objects of this type: qmgr, queue, channel, clntconn, process, namelist, listener,
    /// service, authinfo, topic, sub, comminfo, chlauth, authrec
    #[arg(short = 't', value_name = "TYPE", default_value = "all")]
    kind: String,
    /// Export only objects with this name; a trailing * is a wildcard
    #[arg(short = 'n', value_name = "NAME", default_value = "*")]
    name: String,
    /// Connect as an MQ client (see --connect or MQSERVER) and use the command server
    #[arg(short = 'c')]
    client: bool,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    service: ServiceArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Form {
    Mqsc,
    #[value(name = "1line")]
    OneLine,
}

pub(in crate::cli) fn run(args: &DmpmqcfgArgs) -> anyhow::Result<()> {
    let mut target = match args.client || args.connect.is_given() {
        true => Target::connect(&args.connect, &args.service.tls, "dmpmqcfg")?,
        false => Target::open(&args.service, Offline::open_unchanged)?,
    };
    let name = target.queue_manager(args.qmgr)?;
    let text = target.definitions(&args.kind, &args.name)?;
    target.close()?;
    let mut out = io::stdout().lock();
    writeln!(out, "* Objects of queue manager {name}, written by mqe-gateway {}", env!("CARGO_PKG_VERSION"))?;
    match args.form {
        Form::Mqsc => out.write_all(text.as_bytes())?,
        Form::OneLine => {
            for line in text.lines() {
                match line.strip_suffix('+') {
                    Some(begun) => write!(out, "{}", begun.trim_start())?,
                    None => writeln!(out, "{}", line.trim_start())?,
                }
            }
        }
    }
    out.flush().context("cannot export the definitions")
}
