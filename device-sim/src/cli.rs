//! The command line of `device-sim`: argument definitions and dispatch. The submodules implement the
//! commands.

mod fleet;
mod json;
mod output;
mod progress;
mod pull;
mod push;
mod scenario;
mod security;
mod simulation;
mod stderr;
mod token;

use std::io::IsTerminal;
use std::net::ToSocketAddrs;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::anyhow;
use clap::{Args, CommandFactory, FromArgMatches, Parser, Subcommand};
use mqe::DeviceId;
use tracing_subscriber::EnvFilter;

use self::stderr::note;
use crate::device::{DeviceOptions, MemoryDisk, StateLocation};

const WITHOUT_STATE: &str = "Without --state the device keeps nothing after it exits, like a device that lost its store. The gateway \
assigns a new incarnation on each run, unconfirmed messages are redelivered (\"possibly delivered to \
both\"), and unsent puts are lost. With --state DIR, each message is printed once and each line is put \
once, however often the link or the gateway fails.";

/// Simulate devices for mqe-gateway: a single device, or a fleet whose deliveries are verified.
#[derive(Debug, Parser)]
#[command(name = "device-sim", version = mqe_version::VERSION, about, arg_required_else_help = true)]
pub(crate) struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Receive a device's messages and print each as a line of JSON.
    #[command(
        after_long_help = WITHOUT_STATE,
        after_help = "Example: device-sim pull --gateway 127.0.0.1:7414 --device DEV00001 --state dev1 --wait 5"
    )]
    Pull(pull::PullArgs),
    /// Put each line of standard input, or a file, as a device, and report what was confirmed.
    #[command(
        after_long_help = WITHOUT_STATE,
        after_help = "Example: echo hello | device-sim push --device DEV00001 --state dev1 --to DEV.QUEUE.1"
    )]
    Push(push::PushArgs),
    /// Simulate many devices and the MQ application, and verify that each message is delivered exactly once.
    #[command(
        after_help = "Example: device-sim fleet --devices 2000 --messages 20 --faults cut=0.1 --direction both --report fleet.json"
    )]
    Fleet(Box<fleet::FleetArgs>),
    /// Run a scenario file, verify its deliveries and check its thresholds.
    #[command(after_help = "Example: device-sim run retail-day.toml --html day.html

Exit status: 0 passed, 1 not exact or not finished, 2 invalid arguments or scenario, 3 a threshold was not met")]
    Run(Box<scenario::RunArgs>),
    /// Combine the reports of a scenario's shards, and check its thresholds.
    #[command(after_help = "Example: device-sim merge 1.json 2.json --html day.html")]
    Merge(scenario::MergeArgs),
    /// Print a shell completion script.
    #[command(after_help = "Example: source <(device-sim completions bash)")]
    Completions {
        /// Shell to generate completions for
        shell: clap_complete::Shell,
    },
    /// Write man pages.
    #[command(after_help = "Example: device-sim man ~/.local/share/man/man1")]
    Man {
        /// Directory for the man pages; created if missing
        #[arg(value_name = "DIR")]
        directory: PathBuf,
    },
}

/// The device and its gateway.
#[derive(Debug, Clone, Args)]
struct DeviceArgs {
    /// Address of the gateway's device listener, or of several nodes separated by commas
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:7414", value_parser = parse_addresses)]
    gateway: String,
    /// The device's id
    #[arg(long, value_name = "DEVICE")]
    device: DeviceId,
    /// Directory for the device's state; without it, the device behaves as if it had lost its store (see
    /// --help)
    #[arg(long, value_name = "DIR")]
    state: Option<PathBuf>,
    /// File with the device's token, or with NAME TOKEN lines as written by `mqe-gateway devices enrol`;
    /// without it, the token is read from MQE_DEVICE_TOKEN. KEY:TOKEN enrols the device with the gateway's
    /// enrolment key
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Exit after this long without activity; until then the device reconnects automatically
    #[arg(long, value_name = "SECONDS", default_value = "15", value_parser = parse_seconds)]
    wait: Duration,
    #[command(flatten)]
    tls: mqe_tls::TlsArgs,
}

impl DeviceArgs {
    /// Returns how long to wait for the gateway. `--wait 0` must still leave time to connect.
    fn gateway_timeout(&self) -> Duration {
        if self.wait.is_zero() { Duration::from_secs(5) } else { self.wait }
    }

    fn options(&self) -> anyhow::Result<DeviceOptions> {
        let location = match &self.state {
            Some(directory) => StateLocation::Directory(directory.clone()),
            None => StateLocation::Memory(MemoryDisk::default()),
        };
        let token = token::read(self.device.name(), self.token_file.as_deref())?;
        Ok(DeviceOptions {
            place: location,
            token,
            ..DeviceOptions::new(self.gateway.clone(), self.device.name())
        })
    }
}

/// Parses the process's arguments, runs the command and returns its exit status. Writes to standard output
/// and standard error.
pub(crate) fn main() -> ExitCode {
    let cli = match user_input::args::parse(Cli::command(), std::env::args_os())
        .and_then(|matches| Cli::from_arg_matches(&matches))
    {
        Ok(cli) => cli,
        Err(error) => {
            let is_error = error.use_stderr();
            let _ = error.print();
            return if is_error { ExitCode::from(2) } else { ExitCode::SUCCESS };
        }
    };
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new("warn"));
    let log = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(|| stderr::LogWriter)
        .with_ansi(std::io::stderr().is_terminal());
    // A program that embeds this function may already have installed a subscriber.
    let _ = log.try_init();
    let status = run(cli.command);
    stderr::flush();
    status
}

fn run(command: Command) -> ExitCode {
    let runtime = match tokio::runtime::Builder::new_multi_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            note!("device-sim: cannot start: {error}");
            return ExitCode::FAILURE;
        }
    };
    let outcome = runtime.block_on(async {
        match command {
            Command::Pull(args) => pull::run(args).await,
            Command::Push(args) => push::run(args).await,
            Command::Fleet(args) => fleet::run(args).await,
            Command::Run(args) => scenario::run(args).await,
            Command::Merge(args) => scenario::merge(args),
            Command::Completions { shell } => {
                let mut script = Vec::new();
                clap_complete::generate(shell, &mut Cli::command(), "device-sim", &mut script);
                std::io::Write::write_all(&mut std::io::stdout(), &script)?;
                Ok(ExitCode::SUCCESS)
            }
            Command::Man { directory } => {
                std::fs::create_dir_all(&directory)?;
                clap_mangen::generate_to(Cli::command(), directory)?;
                Ok(ExitCode::SUCCESS)
            }
        }
    });
    // A pending read of standard input must not delay the exit.
    runtime.shutdown_background();
    match outcome {
        Ok(status) => status,
        Err(error) => {
            note!("device-sim: {}", format_error(&error));
            ExitCode::FAILURE
        }
    }
}

/// Formats an error with its causes, omitting those whose text is already included.
fn format_error(error: &anyhow::Error) -> String {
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

/// Parses `host:port`, or a comma-separated list of them. Only one host has to resolve, because the name of a
/// failed node may not.
fn parse_addresses(text: &str) -> anyhow::Result<String> {
    let addresses =
        text.split(',').map(|entry| host_and_port(entry.trim())).collect::<Result<Vec<_>, _>>()?;
    let resolved = addresses.iter().map(|address| address.to_socket_addrs().map(drop));
    resolved.reduce(Result::or).transpose().map_err(|error| anyhow!("{text:?}: {error}"))?;
    Ok(addresses.join(","))
}

fn host_and_port(text: &str) -> anyhow::Result<String> {
    let invalid = || anyhow!("{text:?} is not host:port, as in 127.0.0.1:7414");
    let (host, port) =
        user_input::value::host_and_port(text).filter(|(host, _)| !host.is_empty()).ok_or_else(invalid)?;
    let port =
        port.and_then(|port| port.parse::<u16>().ok()).filter(|port| *port != 0).ok_or_else(invalid)?;
    // Reject other URL schemes, because they would imply another protocol or TLS.
    if text.contains("://") && !text.starts_with("tcp://") {
        return Err(invalid());
    }
    Ok(if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") })
}

/// Parses a number of seconds, or a duration with a unit.
fn parse_seconds(text: &str) -> anyhow::Result<Duration> {
    let number = text.parse().ok().and_then(|number| Duration::try_from_secs_f64(number).ok());
    number
        .or_else(|| user_input::value::duration(text, Duration::from_secs(1)))
        .ok_or_else(|| anyhow!("{text:?} is not a number of seconds, or a duration such as 5m"))
}

#[cfg(test)]
mod tests;
