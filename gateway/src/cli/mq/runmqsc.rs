//! `runmqsc`: runs MQSC commands from a terminal or a file, with the command echo, AMQ message numbers and
//! closing summary that existing scripts expect.

mod command_server;
mod input;

use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use clap::Args;
use mq_wire::QMgrName;
use mqe_exits::Registry;
use mqsc::{Session, Step};
use user_input::escape_lines;

use command_server::CommandServer;
use input::Input;

use super::connect::{ADMIN_CHANNEL, ConnectArgs};
use crate::cli::http::{ServiceArgs, percent_encode};
use crate::cli::response;
use crate::schema::definition_filter;
use crate::schema::{MqscAnswer, MqscRequest, RouteReport, RouteRequest};
use crate::service::Offline;
use crate::settings::Config;

/// The exit status when no commands could be run.
const EXIT_COULD_NOT_RUN: u8 = 20;
/// The default timeout, in seconds, for a response from the command server.
const WAIT_SECONDS: u32 = 30;

#[derive(Debug, Args)]
#[command(
    after_help = "Example:\n  mqe-gateway runmqsc < objects.mqsc\n  echo 'DISPLAY QLOCAL(*) CURDEPTH' | \
         mqe-gateway runmqsc -e\n  mqe-gateway runmqsc -v -f objects.mqsc\n  mqe-gateway runmqsc \
         --connect 'DEV.ADMIN.SVRCONN/TCP/mq.example.com(1414)' < objects.mqsc\n\n\
         Exit status: 0 all commands succeeded, 10 a command was invalid or failed, 20 no commands could \
         be run."
)]
pub(in crate::cli) struct RunmqscArgs {
    /// Expected queue manager name; the command fails if it differs [default: any]
    #[arg(value_name = "QMGR")]
    qmgr: Option<QMgrName>,
    /// Do not echo the commands
    #[arg(short = 'e')]
    no_echo: bool,
    /// Print only a JSON object per command, with its outcome (done, failed, syntax-error), AMQ number and
    /// text
    #[arg(long)]
    json: bool,
    /// Check the syntax of the commands without running them
    #[arg(short = 'v')]
    verify: bool,
    /// Connect as an MQ client (see --connect or MQSERVER) and use the command server
    #[arg(short = 'c')]
    client: bool,
    /// Connect as an MQ client and wait this many seconds for each response [default: 30]
    #[arg(short = 'w', value_name = "SECONDS", value_parser = clap::value_parser!(u32).range(1..=999_999))]
    wait: Option<u32>,
    /// Connect to this queue manager and route the commands through it to QMGR
    #[arg(short = 'm', value_name = "QMGR", requires = "qmgr")]
    via: Option<QMgrName>,
    #[command(flatten)]
    connect: ConnectArgs,
    /// Read the commands from this file instead of standard input
    #[arg(short = 'f', value_name = "FILE")]
    file: Option<PathBuf>,
    #[command(flatten)]
    service: ServiceArgs,
}

/// The queue manager on which commands are run.
pub(in crate::cli) enum Target {
    /// No queue manager: commands are only checked for syntax.
    Verify,
    /// The running service, reached through its admin listener.
    Running(Box<ServiceArgs>),
    /// A command server, reached over an MQ channel.
    CommandServer(Box<CommandServer>),
    /// The queue manager of a stopped service, opened directly from its data directory.
    Stopped(Box<Offline>),
}

pub(in crate::cli) fn run(args: RunmqscArgs) -> ExitCode {
    match run_session(args) {
        Ok(status) => ExitCode::from(status),
        Err(error) => {
            crate::cli::report(&error);
            ExitCode::from(EXIT_COULD_NOT_RUN)
        }
    }
}

fn run_session(args: RunmqscArgs) -> anyhow::Result<u8> {
    let mut input = Input::open(args.file.as_deref())?;
    let is_client =
        args.client || args.wait.is_some() || args.via.is_some() || args.connect.has_explicit_options();
    let mut target = match args.verify {
        true => Target::Verify,
        false if is_client => Target::CommandServer(Box::new(args.command_server()?)),
        false => Target::open(&args.service, Offline::open)?,
    };
    let name = target.queue_manager(args.qmgr)?;
    let mut session = Session::new(input.name(), !args.no_echo && !args.json);
    let execute = if args.json { run_steps_as_json } else { run_steps };
    let mut out = io::stdout();
    if !args.json {
        out.write_all(Session::banner(&name).as_bytes())?;
    }
    let mut is_yaml = matches!(input, Input::Terminal(_)).then_some(false);
    while !session.has_ended() {
        let Some(line) = input.read_line(session.is_open())? else { break };
        is_yaml = is_yaml.or_else(|| crate::service::objects::scripts::is_yaml_start(&line));
        if is_yaml == Some(true) {
            target.close()?;
            anyhow::bail!("{} is YAML, not MQSC; move the script to its own file", input.name());
        }
        let steps = session.line(&line);
        execute(&mut session, &mut target, steps, &mut out)?;
        if session.is_not_mqsc() {
            target.close()?;
            anyhow::bail!(
                "{} does not look like MQSC: stopped after 100 syntax errors and no valid command",
                input.name()
            );
        }
    }
    let steps = session.finish();
    execute(&mut session, &mut target, steps, &mut out)?;
    if !args.json {
        out.write_all(session.trailer().as_bytes())?;
    }
    out.flush()?;
    target.close()?;
    Ok(session.exit_status())
}

fn run_steps(
    session: &mut Session,
    target: &mut Target,
    steps: Vec<Step>,
    out: &mut io::Stdout,
) -> anyhow::Result<()> {
    for step in steps {
        match step {
            Step::Print(text) => out.write_all(escape_lines(&text).as_bytes())?,
            Step::Do { text, .. } => {
                let failed = target.run(&text, out)?;
                session.record_result(failed);
            }
        }
    }
    Ok(out.flush()?)
}

fn run_steps_as_json(
    session: &mut Session,
    target: &mut Target,
    steps: Vec<Step>,
    out: &mut io::Stdout,
) -> anyhow::Result<()> {
    for step in steps {
        let (command, outcome, text) = match step {
            // Echo is off in JSON mode, so the session prints only syntax errors.
            Step::Print(text) => (None, "syntax-error", text),
            Step::Do { command, text } => {
                let mut reply = Vec::new();
                let failed = target.run(&text, &mut reply)?;
                session.record_result(failed);
                let outcome = if failed { "failed" } else { "done" };
                (Some(command.to_string()), outcome, String::from_utf8_lossy(&reply).into_owned())
            }
        };
        let message = text.get(..7).filter(|number| number.starts_with("AMQ"));
        let line =
            serde_json::json!({ "command": command, "outcome": outcome, "message": message, "text": text });
        writeln!(out, "{line}")?;
    }
    Ok(())
}

impl RunmqscArgs {
    fn command_server(&self) -> anyhow::Result<CommandServer> {
        let qmgr = self.qmgr.unwrap_or(QMgrName::BLANK);
        let (connected, commands) = match self.via {
            Some(via) => (via, qmgr),
            None => (qmgr, QMgrName::BLANK),
        };
        let destination = self.connect.destination(&self.service, "runmqsc", ADMIN_CHANNEL, connected)?;
        let wait = Duration::from_secs(self.wait.unwrap_or(WAIT_SECONDS).into());
        CommandServer::connect(&destination, commands, wait)
    }
}

/// The options that select the queue manager for `dmpmqcfg` and the authority commands.
#[derive(Debug, Args)]
pub(in crate::cli) struct TargetArgs {
    /// Expected queue manager name; the command fails if it differs [default: any]
    #[arg(short = 'm', value_name = "QMGR")]
    qmgr: Option<QMgrName>,
    /// Connect as an MQ client and use the command server: see --connect or MQSERVER, or give a DEFINE
    /// CHANNEL command for a CLNTCONN
    #[arg(short = 'c', value_name = "CHANNEL", num_args = 0..=1, default_missing_value = "default")]
    client: Option<String>,
    /// Connect as an MQ client and route the commands to this remote queue manager
    #[arg(short = 'r', value_name = "QMGR")]
    remote: Option<QMgrName>,
    /// Seconds to wait for each response of a command server
    #[arg(short = 'w', value_name = "SECONDS", default_value_t = WAIT_SECONDS)]
    wait: u32,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    service: ServiceArgs,
}

impl TargetArgs {
    /// Returns the target and its queue manager's name. `offline` opens the store of a stopped service.
    pub(in crate::cli) fn open(
        &self,
        tool: &str,
        offline: fn(Config) -> anyhow::Result<Offline>,
    ) -> anyhow::Result<(Target, String)> {
        let mut target =
            if self.client.is_some() || self.remote.is_some() || self.connect.has_explicit_options() {
                let definition =
                    self.client.as_deref().filter(|client| !client.eq_ignore_ascii_case("default"));
                let connect = definition
                    .map_or_else(|| Ok(self.connect.clone()), |text| self.connect.with_channel(text))?;
                let via = self.remote.and(self.qmgr).unwrap_or(QMgrName::BLANK);
                let destination = connect.destination(&self.service, tool, ADMIN_CHANNEL, via)?;
                let (remote, wait) =
                    (self.remote.unwrap_or(QMgrName::BLANK), Duration::from_secs(self.wait.into()));
                Target::CommandServer(Box::new(CommandServer::connect(&destination, remote, wait)?))
            } else {
                Target::open(&self.service, offline)?
            };
        let name = target.queue_manager(self.remote.or(self.qmgr))?;
        Ok((target, name))
    }
}

impl Target {
    /// Selects the running service if an address was given or the data directory is in use. Otherwise opens
    /// the stopped queue manager with `offline`.
    pub(in crate::cli) fn open(
        service: &ServiceArgs,
        offline: fn(Config) -> anyhow::Result<Offline>,
    ) -> anyhow::Result<Self> {
        if service.has_explicit_address()
            || store::tools::is_in_use(&service.data_directory()?).unwrap_or(false)
        {
            return Ok(Self::Running(Box::new(service.clone())));
        }
        let config = service.location.config()?;
        let directory = config.store.directory.clone();
        anyhow::ensure!(
            store::tools::is_data_directory(&directory),
            "no queue manager found in {}; start the service (`mqe-gateway run`) or specify its \
             directory with --data",
            directory.display()
        );
        crate::cli::owner::adopt_file_owner(&directory, &[]);
        let offline = offline(config).with_context(|| format!("cannot open {}", directory.display()))?;
        Ok(Self::Stopped(Box::new(offline)))
    }

    /// Returns the queue manager's name. Fails if an expected name is given and differs.
    pub(in crate::cli) fn queue_manager(&mut self, expected: Option<QMgrName>) -> anyhow::Result<String> {
        if matches!(self, Self::Verify) {
            return Ok(expected
                .map_or_else(|| "none: the commands are only checked".to_owned(), |name| name.to_string()));
        }
        let mut reply = Vec::new();
        let failed = self.run("DISPLAY QMGR QMNAME", &mut reply)?;
        let reply = String::from_utf8_lossy(&reply);
        anyhow::ensure!(!failed, "{}", reply.trim());
        let name = reply.split_once("QMNAME(").and_then(|(_, rest)| rest.split(')').next());
        let name = name.context("the queue manager did not report its name")?.to_owned();
        if let Some(expected) = expected.filter(|expected| expected.to_string() != name) {
            anyhow::bail!("AMQ8118E: queue manager {expected} not found; this queue manager is {name}");
        }
        Ok(name)
    }

    /// Returns the definitions of the objects that match `kind` and `name`, as MQSC commands.
    pub(in crate::cli) fn definitions(&mut self, kind: &str, name: &str) -> anyhow::Result<String> {
        match self {
            Self::Verify => Ok(String::new()),
            Self::CommandServer(server) => {
                let (kinds, pattern) = definition_filter(kind, name).map_err(anyhow::Error::msg)?;
                server.definitions(kinds, pattern)
            }
            Self::Running(service) => {
                let reply = service.get(&format!(
                    "/definitions?kind={}&name={}",
                    percent_encode(kind),
                    percent_encode(name)
                ))?;
                anyhow::ensure!(reply.status == 200, reply.detail());
                serde_json::from_str(&reply.body).context("the response is not valid text")
            }
            Self::Stopped(offline) => {
                let (kinds, pattern) = definition_filter(kind, name).map_err(anyhow::Error::msg)?;
                offline.definitions(kinds, pattern).map_err(anyhow::Error::msg)
            }
        }
    }

    /// Explains how a message would be routed.
    pub(in crate::cli) fn route(
        &self,
        registry: &Registry,
        request: &RouteRequest,
    ) -> anyhow::Result<RouteReport> {
        let RouteRequest { queue, q_mgr, .. } = request;
        let address_only =
            RouteRequest { queue: queue.clone(), q_mgr: q_mgr.clone(), ..RouteRequest::default() };
        match self {
            // `route` is never called for a syntax-only or command server target.
            Self::Verify | Self::CommandServer(_) => Ok(RouteReport::default()),
            Self::Running(service) if *request != address_only => {
                response::parse(&service.post_json("/route/test", request)?)
            }
            // This route needs only the read-only role.
            Self::Running(service) => {
                let path = format!("/route?queue={}&q_mgr={}", percent_encode(queue), percent_encode(q_mgr));
                response::parse(&service.get_json(&path)?)
            }
            Self::Stopped(offline) => offline.route(registry, request),
        }
    }

    /// Runs one command and writes its runmqsc output to `out`. Returns `true` if the command failed.
    pub(in crate::cli) fn run(&mut self, command: &str, out: &mut dyn Write) -> anyhow::Result<bool> {
        let mut request = MqscRequest::from(command);
        loop {
            let MqscAnswer { text, failed, after } = match self {
                Self::Verify => return Ok(false),
                Self::CommandServer(server) => return server.run(command, out),
                Self::Running(service) => service.mqsc(&request)?,
                Self::Stopped(offline) => offline.mqsc(&request).map_err(anyhow::Error::msg)?,
            };
            out.write_all(escape_lines(&text).as_bytes())?;
            if after.is_none() {
                return Ok(failed);
            }
            request.after = after;
        }
    }

    pub(in crate::cli) fn close(self) -> anyhow::Result<()> {
        match self {
            Self::Stopped(offline) => offline.close(),
            Self::CommandServer(server) => server.close(),
            Self::Verify | Self::Running(_) => Ok(()),
        }
    }
}
