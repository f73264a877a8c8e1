//! The command-line interface: argument parsing, dispatch and error reporting.

mod admin;
mod certificates;
mod check;
mod conventions;
mod demo;
mod destructive;
mod groups;
mod ha;
mod http;
mod init;
mod links;
mod location;
mod manual;
mod mq;
mod operators;
mod owner;
mod password;
mod preflight;
mod response;
mod run;
mod slips;
mod store;
mod table;
mod users;

#[cfg(test)]
mod tests;

use std::ffi::OsString;
use std::io;
use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use mqe_exits::Registry;
use user_input::CappedErrors;

use mq::unsupported::UnsupportedCommand;

use crate::settings::Problems;
use crate::{program, telemetry};

/// The program's name in its messages.
const PROGRAM: &str = "mqe-gateway";

/// The parsed command line.
#[derive(Debug, Parser)]
#[command(
    name = PROGRAM,
    version = program::version(),
    propagate_version = true,
    about = "Reliable messaging between business applications and a fleet of devices that are mostly offline",
    after_help = "Example:\n  mqe-gateway run\n  echo hello | mqe-gateway send DEV00042 ORDERS\n  mqe-gateway devices show DEV00042"
)]
struct Cli {
    #[command(subcommand)]
    command: Command,
    /// Whether nothing is left undone if the reader of the output stops early.
    #[arg(skip)]
    only_prints: bool,
}

/// The commands and subcommands that only print. `amqsget` leaves the messages that it cannot print.
const PRINTING_COMMANDS: &str = "list show status query trace browse tap stat route explain-trigger delivery dmpmqcfg \
    dspmqaut dmpmqaut amqsget amqsbcg mqrc dspmq completions";

#[derive(Debug, Subcommand)]
enum Command {
    /// Run the gateway and its embedded queue manager
    Run(run::RunArgs),
    /// Run a demo that kills the gateway mid-delivery and verifies that no message is lost
    Demo(demo::DemoArgs),
    /// Write an annotated configuration file and an example MQSC script
    Init(init::InitArgs),
    /// Show, renew or create TLS certificates
    Certificates(certificates::CertificatesArgs),
    /// The same as `certificates create`
    #[command(hide = true)]
    GenCerts(certificates::create::CreateArgs),
    /// Validate the configuration and MQSC scripts without applying them
    Check(check::CheckArgs),
    /// Apply configuration changes to the running service
    Reload(admin::reload::ReloadArgs),
    /// Show the state of the running service and any problems
    Status(admin::status::StatusArgs),
    /// Send a GET request to the admin API and print the JSON response
    Query(admin::query::QueryArgs),
    /// Accept a system clock jump so that message expiry uses the new time
    #[command(subcommand)]
    Clock(admin::accept_clock::ClockCommand),
    /// The same as `clock accept`
    #[command(hide = true)]
    AcceptClock(admin::accept_clock::AcceptClockArgs),
    /// List, enrol, pause, move and remove devices
    Devices(admin::devices::DevicesArgs),
    /// List, show or remove the messages waiting for a device
    #[command(subcommand)]
    Messages(admin::messages::MessagesCommand),
    /// Show the history of a message or device, or follow new events
    Trace(admin::trace::TraceArgs),
    /// Send a message to a device or group
    Send(admin::send::SendArgs),
    /// List, show, retry, redirect or discard undeliverable messages
    DeadLetters(admin::dead_letters::DeadLettersArgs),
    /// List, test, start, stop and pause transmission queue sources and their outboxes
    Sources(admin::sources::SourcesArgs),
    /// Resolve an in-doubt batch on a message channel
    Channels(admin::channels::ChannelsArgs),
    /// List groups of devices, and add or remove their members
    Groups(admin::groups::GroupsArgs),
    /// Show what became of a message at each device, or cancel it
    #[command(subcommand)]
    Deliveries(admin::delivery::DeliveriesCommand),
    /// The same as `deliveries list` or `deliveries show`
    #[command(hide = true)]
    Delivery(admin::delivery::DeliveryArgs),
    /// The same as `deliveries cancel`
    #[command(hide = true)]
    Cancel(admin::delivery::CancelArgs),
    /// List, release, redirect or purge messages parked for unknown devices
    Park(admin::park::ParkArgs),
    /// List, reload or sample the receive exits
    Exits(admin::exits::ExitsArgs),
    /// Show how a message would be routed, without sending it
    Route(admin::route::RouteArgs),
    /// List and browse the queues of the embedded queue manager
    #[command(subcommand)]
    Queues(admin::queues::QueuesCommand),
    /// The same as `queues explain-trigger`
    #[command(hide = true)]
    ExplainTrigger(admin::explain_trigger::ExplainTriggerArgs),
    /// Manage queue manager users and their groups
    Users(users::UsersArgs),
    /// Manage named tokens for the admin API
    Operators(operators::OperatorsArgs),
    /// Check, inspect, back up, restore or salvage the message store
    Store(store::StoreArgs),
    /// Back up the store; short for `store backup`
    Backup(store::backup::BackupArgs),
    /// Restore a backup; short for `store restore`
    Restore(store::restore::RestoreArgs),
    /// Show, switch, import or export a gateway that is mirrored into PostgreSQL
    Ha(ha::HaArgs),
    /// List, add or drain the members of a sharded gateway
    Members(admin::members::MembersArgs),
    /// Run MQSC commands to define, alter, display and delete objects
    Runmqsc(mq::runmqsc::RunmqscArgs),
    /// Export a queue manager's object definitions as MQSC
    Dmpmqcfg(mq::dmpmqcfg::DmpmqcfgArgs),
    /// Grant or revoke authority on an object
    Setmqaut(mq::authority::SetArgs),
    /// Show the authority that a user or group has on an object
    Dspmqaut(mq::authority::DisplayArgs),
    /// List authority records
    Dmpmqaut(mq::authority::DumpArgs),
    /// Put each line of standard input as a message
    #[command(alias = "amqsputc")]
    Amqsput(mq::amqsput::PutArgs),
    /// Get messages from a queue and print one per line
    #[command(alias = "amqsgetc")]
    Amqsget(mq::amqsget::GetArgs),
    /// Browse messages and show their descriptors, headers and data
    #[command(alias = "amqsbcgc")]
    Amqsbcg(mq::amqsbcg::BrowseArgs),
    /// Run a trigger monitor, which starts programs in response to trigger messages
    #[command(alias = "runmqtmc")]
    Runmqtrm(mq::runmqtrm::RunmqtrmArgs),
    /// Run a dead-letter handler, which retries, forwards or discards messages by rule
    Runmqdlq(mq::runmqdlq::RunmqdlqArgs),
    /// Put the dead letters of any queue manager again; `dead-letters retry` also reports the outcome
    ReDrive(mq::re_drive::ReDriveArgs),
    /// Explain an MQ reason code
    Mqrc(mq::mqrc::MqrcArgs),
    /// List the queue managers in the data directory and their status
    Dspmq(mq::dspmq::DspmqArgs),
    /// Create symbolic links so that the MQ tools run under their IBM MQ names
    InstallLinks(links::LinksArgs),
    /// Print a shell completion script
    Completions(manual::CompletionsArgs),
    /// Generate man pages
    Man(manual::ManArgs),
    #[command(hide = true, about = "Not needed with mqe-gateway; prints the equivalent")]
    Crtmqm(mq::unsupported::UnsupportedArgs),
    #[command(hide = true, about = "Not needed with mqe-gateway; prints the equivalent")]
    Strmqm(mq::unsupported::UnsupportedArgs),
    #[command(hide = true, about = "Not needed with mqe-gateway; prints the equivalent")]
    Endmqm(mq::unsupported::UnsupportedArgs),
    #[command(hide = true, about = "Not needed with mqe-gateway; prints the equivalent")]
    Runmqchi(mq::unsupported::UnsupportedArgs),
    #[command(hide = true, about = "Not needed with mqe-gateway; prints the equivalent")]
    Runmqlsr(mq::unsupported::UnsupportedArgs),
    #[command(hide = true, about = "Not needed with mqe-gateway; prints the equivalent")]
    Dltmqm(mq::unsupported::UnsupportedArgs),
}

impl Cli {
    /// Parses `args` as the program's command line, or as that of an MQ tool if the program was invoked under
    /// the tool's name.
    fn parse_args(args: Vec<OsString>) -> Result<Self, clap::Error> {
        if let Some(command) = args.get(1..).and_then(admin::messages::parse_without_verb)
            && links::invoked_as(&Cli::command(), Some(&args[0])).is_none()
        {
            return Ok(Self { command: Command::Messages(command), only_prints: true });
        }
        let named = match program::CUSTOM.get() {
            Some(custom) => definition().display_name(&custom.name),
            None => definition(),
        };
        let (command, args) = links::command_line(named, args);
        let args = Vec::from_iter(mq::authority::escape_revocations(args));
        let matches =
            user_input::args::parse(command, args.clone()).map_err(|error| slips::add_hint(error, &args))?;
        let cli = Self::from_arg_matches(&matches).map_err(|error| error.format(&mut definition()))?;
        let subcommands = std::iter::successors(matches.subcommand(), |(_, matches)| matches.subcommand());
        let only_prints = subcommands.last().is_some_and(|(name, matches)| {
            let is_dry_run = matches!(matches.try_get_one::<bool>("dry_run"), Ok(Some(true)));
            is_dry_run || PRINTING_COMMANDS.split(' ').any(|printing| printing == name)
        });
        Ok(Self { only_prints, ..cli })
    }
}

/// Returns the definition of the command line, with the commands grouped in its help.
pub(crate) fn definition() -> clap::Command {
    groups::with_grouped_help(conventions::apply(Cli::command()))
}

/// Parses the process arguments, runs the command and returns its exit status.
///
/// `registry` holds the exits that the configuration can refer to.
pub fn main(registry: Registry) -> ExitCode {
    let status = dispatch(registry);
    telemetry::flush();
    status
}

fn dispatch(registry: Registry) -> ExitCode {
    let cli = match Cli::parse_args(std::env::args_os().collect()) {
        Ok(cli) => cli,
        Err(error) => {
            // Ignore a failure to print the error, because it cannot be reported anywhere.
            let _ = error.print();
            return ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(2));
        }
    };
    let result = match cli.command {
        // The following commands return their own exit codes, not just success or failure.
        Command::Runmqsc(args) => return mq::runmqsc::run(args),
        Command::Runmqtrm(args) => return mq::runmqtrm::run(&args),
        Command::Runmqdlq(args) => return mq::runmqdlq::run(&args),
        Command::Run(args) => run::run(&args, registry),
        Command::Demo(args) => demo::run(&args),
        Command::Init(args) => init::run(&args),
        Command::Certificates(args) => certificates::run(&args),
        Command::GenCerts(args) => certificates::create::run(&args),
        Command::Check(args) => check::run(&args, &registry),
        Command::Reload(args) => admin::reload::run(&args),
        Command::Status(args) => admin::status::run(&args),
        Command::Query(args) => admin::query::run(&args),
        Command::Clock(admin::accept_clock::ClockCommand::Accept(args)) | Command::AcceptClock(args) => {
            admin::accept_clock::run(&args)
        }
        Command::Members(args) => admin::members::run(args),
        Command::Devices(args) => admin::devices::run(&args),
        Command::Messages(args) => admin::messages::run(&args),
        Command::Trace(args) => admin::trace::run(&args),
        Command::Send(args) => admin::send::run(&args),
        Command::DeadLetters(args) => admin::dead_letters::run(&args),
        Command::Sources(args) => admin::sources::run(&args),
        Command::Channels(args) => admin::channels::run(&args),
        Command::Groups(args) => admin::groups::run(&args),
        Command::Deliveries(command) => admin::delivery::run(&command),
        Command::Delivery(args) => admin::delivery::show(&args),
        Command::Cancel(args) => admin::delivery::cancel(&args),
        Command::Park(args) => admin::park::run(&args),
        Command::Exits(args) => admin::exits::run(&args),
        Command::Route(args) => admin::route::run(&args, &registry),
        Command::Queues(command) => admin::queues::run(&command),
        Command::ExplainTrigger(args) => admin::explain_trigger::run(&args),
        Command::Users(args) => users::run(&args),
        Command::Operators(args) => operators::run(&args),
        Command::Store(args) => store::run(&args),
        Command::Backup(args) => store::backup::run(&args),
        Command::Restore(args) => store::restore::run(&args),
        Command::Ha(args) => ha::run(&args),
        Command::Dmpmqcfg(args) => mq::dmpmqcfg::run(&args),
        Command::Setmqaut(args) => mq::authority::set(&args),
        Command::Dspmqaut(args) => mq::authority::display(&args),
        Command::Dmpmqaut(args) => mq::authority::dump(&args),
        Command::Runmqlsr(_) => mq::unsupported::run(UnsupportedCommand::Runmqlsr),
        Command::Dltmqm(_) => mq::unsupported::run(UnsupportedCommand::Dltmqm),
        Command::Amqsput(args) => mq::amqsput::run(&args),
        Command::Amqsget(args) => mq::amqsget::run(&args),
        Command::Amqsbcg(args) => mq::amqsbcg::run(&args),
        Command::ReDrive(args) => mq::re_drive::run(&args),
        Command::Mqrc(args) => mq::mqrc::run(&args),
        Command::Dspmq(args) => mq::dspmq::run(&args),
        Command::InstallLinks(args) => links::run(&args, &Cli::command()),
        Command::Completions(args) => manual::completions(&args, Cli::command()),
        Command::Man(args) => manual::write_man_pages(&args, definition()),
        Command::Crtmqm(_) => mq::unsupported::run(UnsupportedCommand::Crtmqm),
        Command::Strmqm(_) => mq::unsupported::run(UnsupportedCommand::Strmqm),
        Command::Endmqm(_) => mq::unsupported::run(UnsupportedCommand::Endmqm),
        Command::Runmqchi(_) => mq::unsupported::run(UnsupportedCommand::Runmqchi),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) if cli.only_prints && is_closed_output(&error) => ExitCode::SUCCESS,
        Err(error) if is_closed_output(&error) => {
            report(&error.context(
                "the output was closed before the command had finished, so its work may be incomplete",
            ));
            ExitCode::FAILURE
        }
        Err(error) => {
            report(&error);
            ExitCode::FAILURE
        }
    }
}

/// Returns `true` if the program acts as the IBM MQ command `name` when it is invoked under that name.
pub(crate) fn is_tool(name: &str) -> bool {
    links::invoked_as(&Cli::command(), Some(name.as_ref())).is_some()
}

/// The error of a command that has already printed its own diagnostics.
#[derive(Debug, thiserror::Error)]
#[error("failed")]
struct AlreadyReported;

/// Returns whether the reader has closed the output pipe early, as `head` does.
fn is_closed_output(error: &anyhow::Error) -> bool {
    let io = error.chain().find_map(|cause| cause.downcast_ref::<io::Error>());
    let is_connection = error.chain().any(<dyn std::error::Error>::is::<mq_client::ClientError>);
    !is_connection && io.is_some_and(|io| io.kind() == io::ErrorKind::BrokenPipe)
}

fn report(error: &anyhow::Error) {
    if let Some(Problems(problems)) = error.downcast_ref() {
        for problem in problems {
            telemetry::print_error(format_args!("{PROGRAM}: {problem}"));
        }
    } else if let Some(errors) = error.downcast_ref::<CappedErrors>() {
        let context = error.chain().take_while(|cause| !cause.is::<CappedErrors>()).map(ToString::to_string);
        for line in context.chain(errors.lines()) {
            telemetry::print_error(format_args!("{PROGRAM}: {line}"));
        }
    } else if error.downcast_ref::<AlreadyReported>().is_none() {
        telemetry::print_error(format_args!("{PROGRAM}: {}", join_lines(&format_chain(error))));
    }
}

/// Formats an error and its causes, omitting any cause that the preceding text already contains.
fn format_chain(error: &anyhow::Error) -> String {
    let mut text = String::new();
    for cause in error.chain().map(ToString::to_string) {
        if text.is_empty() {
            text = cause;
        } else if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text
}

/// Joins the lines of `text`, because an error is printed as one line but third-party messages may have
/// several.
fn join_lines(text: &str) -> String {
    text.split('\n').map(str::trim).filter(|line| !line.is_empty()).collect::<Vec<_>>().join("; ")
}

/// Runs `future` on a single-threaded runtime, for commands that connect to one queue manager.
fn block_on<T>(future: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(future);
    // Do not wait for blocking threads, because one may still be reading from the terminal.
    runtime.shutdown_background();
    result
}
