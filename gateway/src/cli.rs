//! The command line: what can be said, and how a command ends. Each command has a file of its own in `cli/`.

mod admin;
mod check;
mod demo;
mod http;
mod init;
mod links;
mod manual;
mod mq;
mod password;
mod place;
mod run;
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

use mq::instead::Instead;

use crate::config::Problems;
use crate::telemetry;

/// The program's name in its messages.
const PROGRAM: &str = "mqe-gateway";

/// What the command line says.
#[derive(Debug, Parser)]
#[command(
    name = PROGRAM,
    version,
    propagate_version = true,
    about = "MQ to MQ Everyplace gateway with an embedded queue manager",
    after_help = "Example:\n  mqe-gateway run\n  echo hello | mqe-gateway amqsput 'ORDERS%DEV00042' GATE1"
)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run the service: queue manager, gateway, device listener
    Run(run::RunArgs),
    /// Run the main job in a temporary directory, with a kill in the middle, and prove that nothing was lost
    Demo(demo::DemoArgs),
    /// Write an annotated configuration and an example MQSC script
    Init(init::InitArgs),
    /// Say all that is wrong with the configuration and the scripts; change nothing
    Check(check::CheckArgs),
    /// Apply the changed configuration file to the running service: devices, classes, limits, rights, exits
    Reload(admin::reload::ReloadArgs),
    /// Show queue manager, listeners, devices and store of the running service, and what is wrong
    Status(admin::status::StatusArgs),
    /// Print the JSON of any GET route of the admin API
    Query(admin::query::QueryArgs),
    /// Confirm that a jump of the system clock was a correction, so that expiry follows it now
    AcceptClock(admin::accept_clock::AcceptClockArgs),
    /// Enrol, watch, pause, move and remove the devices of the running service
    Devices(admin::devices::DevicesArgs),
    /// Show the messages that wait for a device, print one, remove one
    Messages(admin::messages::MessagesArgs),
    /// Say what happened to a message for a device
    Trace(admin::trace::TraceArgs),
    /// Show, start, stop and pause the listeners on transmission queues and their outboxes
    Sources(admin::sources::SourcesArgs),
    /// Resolve a batch of a message channel that is in doubt, when the channel cannot do it itself
    Channels(admin::channels::ChannelsArgs),
    /// Show, release and purge messages that are parked for devices that are not known
    Park(admin::park::ParkArgs),
    /// Show the exits, and start them anew
    Exits(admin::exits::ExitsArgs),
    /// Say where a message would go, and why
    Route(admin::route::RouteArgs),
    /// Say what the next message on a queue would start, and why it would not
    ExplainTrigger(admin::explain_trigger::ExplainTriggerArgs),
    /// Show, make, change and remove the users of the queue manager
    Users(users::UsersArgs),
    /// Check, measure, back up, restore and salvage the store
    Store(store::StoreArgs),
    /// Do commands of MQSC: define, alter, display and delete objects, and all that administrators do
    Runmqsc(mq::runmqsc::RunmqscArgs),
    /// Write the objects of a queue manager as MQSC that makes them again
    Dmpmqcfg(mq::dmpmqcfg::DmpmqcfgArgs),
    /// Put each line of standard input as a message
    Amqsput(mq::amqsput::PutArgs),
    /// Get messages and print each as a line
    Amqsget(mq::amqsget::GetArgs),
    /// Show messages and leave them: descriptor and headers field by field, data in hex and text
    Amqsbcg(mq::amqsbcg::BrowseArgs),
    /// Start the programs that trigger messages name: the trigger monitor
    Runmqtrm(mq::runmqtrm::RunmqtrmArgs),
    /// Try dead letters again, forward or discard them, as a rules table says: the dead-letter handler
    Runmqdlq(mq::runmqdlq::RunmqdlqArgs),
    /// Put dead letters once more where they should have gone
    ReDrive(mq::re_drive::ReDriveArgs),
    /// Say what a reason code means and what to do
    Mqrc(mq::mqrc::MqrcArgs),
    /// Show the queue managers below the data directory, and whether they run
    Dspmq(mq::dspmq::DspmqArgs),
    /// Make links by which the commands that IBM MQ has too can be called as there
    InstallLinks(links::LinksArgs),
    /// Print completions for a shell
    Completions(manual::CompletionsArgs),
    /// Write manual pages
    Man(manual::ManArgs),
    #[command(hide = true, about = "Not needed here: say what to do instead")]
    Crtmqm(mq::instead::InsteadArgs),
    #[command(hide = true, about = "Not needed here: say what to do instead")]
    Strmqm(mq::instead::InsteadArgs),
    #[command(hide = true, about = "Not needed here: say what to do instead")]
    Endmqm(mq::instead::InsteadArgs),
    #[command(hide = true, about = "Not needed here: say what to do instead")]
    Runmqchi(mq::instead::InsteadArgs),
}

impl Cli {
    /// What was said, to the program or to the command that it was called by.
    fn parse_args(args: Vec<OsString>) -> Result<Self, clap::Error> {
        let (mut command, args) = links::command_line(Self::command(), args);
        let matches = command.try_get_matches_from_mut(args)?;
        Self::from_arg_matches(&matches).map_err(|error| error.format(&mut command))
    }
}

/// The definition of the command line, for the generated reference.
#[cfg(test)]
pub(crate) fn definition() -> clap::Command {
    Cli::command()
}

/// Does what the command line says. `registry` holds the exits that a configuration can name.
pub fn main(registry: Registry) -> ExitCode {
    let status = dispatch(registry);
    telemetry::flush();
    status
}

fn dispatch(registry: Registry) -> ExitCode {
    let cli = match Cli::parse_args(std::env::args_os().collect()) {
        Ok(cli) => cli,
        Err(error) => {
            // Without a terminal to print to there is nobody to tell.
            let _ = error.print();
            return ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(2));
        }
    };
    let result = match cli.command {
        // Its exit status says more than done or not.
        Command::Runmqsc(args) => return mq::runmqsc::run(args),
        Command::Runmqtrm(args) => return mq::runmqtrm::run(&args),
        Command::Runmqdlq(args) => return mq::runmqdlq::run(&args),
        Command::Run(args) => run::run(&args, registry),
        Command::Demo(args) => demo::run(&args),
        Command::Init(args) => init::run(&args),
        Command::Check(args) => check::run(&args, &registry),
        Command::Reload(args) => admin::reload::run(&args),
        Command::Status(args) => admin::status::run(&args),
        Command::Query(args) => admin::query::run(&args),
        Command::AcceptClock(args) => admin::accept_clock::run(&args),
        Command::Devices(args) => admin::devices::run(&args),
        Command::Messages(args) => admin::messages::run(&args),
        Command::Trace(args) => admin::trace::run(&args),
        Command::Sources(args) => admin::sources::run(&args),
        Command::Channels(args) => admin::channels::run(&args),
        Command::Park(args) => admin::park::run(&args),
        Command::Exits(args) => admin::exits::run(&args),
        Command::Route(args) => admin::route::run(&args, &registry),
        Command::ExplainTrigger(args) => admin::explain_trigger::run(&args),
        Command::Users(args) => users::run(&args),
        Command::Store(args) => store::run(&args),
        Command::Dmpmqcfg(args) => mq::dmpmqcfg::run(&args),
        Command::Amqsput(args) => mq::amqsput::run(&args),
        Command::Amqsget(args) => mq::amqsget::run(&args),
        Command::Amqsbcg(args) => mq::amqsbcg::run(&args),
        Command::ReDrive(args) => mq::re_drive::run(&args),
        Command::Mqrc(args) => mq::mqrc::run(&args),
        Command::Dspmq(args) => mq::dspmq::run(&args),
        Command::InstallLinks(args) => links::run(&args, &Cli::command()),
        Command::Completions(args) => manual::completions(&args, Cli::command()),
        Command::Man(args) => manual::pages(&args, Cli::command()),
        Command::Crtmqm(_) => mq::instead::run(Instead::Crtmqm),
        Command::Strmqm(_) => mq::instead::run(Instead::Strmqm),
        Command::Endmqm(_) => mq::instead::run(Instead::Endmqm),
        Command::Runmqchi(_) => mq::instead::run(Instead::Runmqchi),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => report(&error),
    }
}

/// Whether a command of IBM MQ of this name is one of this program too, when it is called by it.
pub(crate) fn is_tool(name: &str) -> bool {
    links::called_by(&Cli::command(), Some(name.as_ref())).is_some()
}

/// A command that has said all there is to say and still failed.
#[derive(Debug, thiserror::Error)]
#[error("failed")]
struct Said;

fn report(error: &anyhow::Error) -> ExitCode {
    let io = error.chain().find_map(|cause| cause.downcast_ref::<io::Error>());
    if io.is_some_and(|io| io.kind() == io::ErrorKind::BrokenPipe) {
        // The reader of our output has seen enough, as `head` does.
        return ExitCode::SUCCESS;
    }
    if let Some(Problems(problems)) = error.downcast_ref() {
        for problem in problems {
            telemetry::print_error(format_args!("{PROGRAM}: {problem}"));
        }
    } else if error.downcast_ref::<Said>().is_none() {
        telemetry::print_error(format_args!("{PROGRAM}: {}", one_line(&chain(error))));
    }
    ExitCode::FAILURE
}

/// An error and its causes; a cause that the text before it has told already is left out.
fn chain(error: &anyhow::Error) -> String {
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

/// Texts of others may have several lines; an error is one.
fn one_line(text: &str) -> String {
    text.split('\n').map(str::trim).filter(|line| !line.is_empty()).collect::<Vec<_>>().join("; ")
}

/// A runtime for a command that talks to one queue manager.
fn block_on<T>(future: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(future);
    // A thread may still wait for a terminal's next line.
    runtime.shutdown_background();
    result
}
