//! `dmpmqcfg`: exports a queue manager's objects as MQSC commands that recreate them.

use std::io::{self, BufWriter, IsTerminal, Write};

use anyhow::Context;
use clap::{Args, ValueEnum};

use super::authority::Record;
use super::runmqsc::TargetArgs;
use crate::service::Offline;

#[derive(Debug, Args)]
#[command(
    after_help = "Example:\n  mqe-gateway dmpmqcfg > objects.mqsc\n  mqe-gateway dmpmqcfg -t queue -n 'SHOP.*' -o \
         1line\n\n\
         Passwords are omitted. Running the output through runmqsc recreates the objects."
)]
pub(in crate::cli) struct DmpmqcfgArgs {
    /// Export all attributes; this is always done
    #[arg(short = 'a')]
    _all_attributes: bool,
    /// Suppress warnings; there are none
    #[arg(short = 'z')]
    _silent: bool,
    /// What to export
    #[arg(short = 'x', value_name = "WHAT", default_value = "all")]
    export: Export,
    /// Output format: several lines per command, one, two, or authority records as setmqaut commands
    #[arg(short = 'o', value_name = "FORM", default_value = "mqsc")]
    form: Form,
    /// Export only objects of this type: qmgr, queue, channel, clntconn, process, namelist, listener,
    /// service, authinfo, topic, sub, comminfo, chlauth, authrec
    #[arg(short = 't', value_name = "TYPE", default_value = "all")]
    kind: String,
    /// Export only objects with this name; a trailing * is a wildcard
    #[arg(short = 'n', value_name = "NAME", default_value = "*")]
    name: String,
    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Form {
    Mqsc,
    #[value(name = "1line")]
    OneLine,
    #[value(name = "2line")]
    TwoLines,
    Setmqaut,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Export {
    All,
    Object,
    Authrec,
    Chlauth,
    Sub,
    Policy,
}

impl Export {
    /// Returns `true` if `command` belongs in this export. `Policy` matches nothing, because policies are not
    /// stored.
    fn includes(self, command: &str) -> bool {
        let starts =
            [("SET AUTHREC", Self::Authrec), ("SET CHLAUTH", Self::Chlauth), ("DEFINE SUB(", Self::Sub)];
        let category = starts.into_iter().find(|(start, _)| command.starts_with(start));
        self == Self::All || self == category.map_or(Self::Object, |(_, export)| export)
    }
}

pub(in crate::cli) fn run(args: &DmpmqcfgArgs) -> anyhow::Result<()> {
    let (mut target, name) = args.target.open("dmpmqcfg", Offline::open_read_only)?;
    let mut text = target.definitions(&args.kind, &args.name)?;
    let export = if args.form == Form::Setmqaut { Export::Authrec } else { args.export };
    let mut out = BufWriter::new(io::stdout().lock());
    if export == Export::Authrec {
        // When exporting authority records, `-t` selects the records for objects of that type.
        let object_type = super::authority::object_type(&args.kind).ok();
        let mut records = Record::parse_all(&target.definitions("authrec", &args.name)?);
        records.retain(|record| object_type.is_none_or(|filter| filter == record.object_type));
        let show = |record: &Record| {
            if args.form == Form::Setmqaut { record.setmqaut(&name) } else { record.mqsc.clone() }
        };
        text = records.iter().map(|record| show(record) + "\n").collect();
    }
    target.close()?;
    if io::stdout().is_terminal() {
        text = user_input::escape_lines(&text).into_owned();
    }
    if args.form == Form::Setmqaut {
        return Ok(out.write_all(text.as_bytes()).and_then(|()| out.flush())?);
    }
    writeln!(out, "* Objects of queue manager {name}, written by mqe-gateway {}", env!("CARGO_PKG_VERSION"))?;
    let (mut is_first, mut is_included) = (true, true);
    for line in text.lines() {
        is_included = if is_first { export.includes(line) } else { is_included };
        let continued = line.strip_suffix('+');
        match (args.form, continued) {
            _ if !is_included => {}
            (Form::Mqsc, _) => writeln!(out, "{line}")?,
            (Form::TwoLines, Some(_)) if is_first => writeln!(out, "{line}")?,
            (_, Some(continued)) => write!(out, "{}", continued.trim_start())?,
            (_, None) => writeln!(out, "{}", line.trim_start())?,
        }
        is_first = continued.is_none();
    }
    out.flush().context("cannot export the definitions")
}
