//! IBM MQ commands that are not needed with this gateway. Each prints what to do instead.

use std::ffi::OsString;

use clap::Args;

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  mqe-gateway run\n\n\
         This command ignores its arguments and prints the mqe-gateway equivalent.")]
pub(in crate::cli) struct UnsupportedArgs {
    /// Arguments of the IBM MQ command; ignored
    #[arg(value_name = "ARGUMENT", trailing_var_arg = true, allow_hyphen_values = true, hide = true)]
    _arguments: Vec<OsString>,
}

/// An IBM MQ command that this gateway does not implement.
#[derive(Debug, Clone, Copy)]
pub(in crate::cli) enum UnsupportedCommand {
    Crtmqm,
    Strmqm,
    Endmqm,
    Runmqchi,
    Runmqlsr,
    Dltmqm,
}

impl UnsupportedCommand {
    fn advice(self) -> &'static str {
        match self {
            Self::Crtmqm => {
                "crtmqm is not needed: mqe-gateway run --data DIR creates the queue manager on first \
                 start; mqe-gateway init DIR writes a configuration in which to set its name and objects"
            }
            Self::Strmqm => {
                "strmqm is not needed: mqe-gateway run --data DIR starts the queue manager in the \
                 foreground, as service managers expect"
            }
            Self::Endmqm => {
                "endmqm is not needed: send SIGTERM to the mqe-gateway run process (kill PID, or stop \
                 the service); it finishes in-flight work first, and a second SIGTERM stops it \
                 immediately"
            }
            Self::Runmqlsr => {
                "runmqlsr is not needed: the service listens at --listen-mq ADDR; for another port, use \
                 DEFINE LISTENER and START LISTENER in mqe-gateway runmqsc"
            }
            Self::Dltmqm => "dltmqm is not needed: stop the service and delete its data directory",
            Self::Runmqchi => {
                "runmqchi is not needed: channel initiators run in the service; SCHINIT controls whether \
                 one starts automatically, and START CHINIT INITQ(NAME) in mqe-gateway runmqsc starts \
                 another"
            }
        }
    }
}

pub(in crate::cli) fn run(command: UnsupportedCommand) -> anyhow::Result<()> {
    anyhow::bail!(command.advice())
}
