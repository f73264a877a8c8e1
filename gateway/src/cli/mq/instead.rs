//! Commands of IBM MQ that have no place here: what to do instead.

use std::ffi::OsString;

use clap::Args;

#[derive(Debug, Args)]
#[command(
    after_help = "Example:\n  mqe-gateway run\n\nWhatever it is given, it only says what to do instead."
)]
pub(in crate::cli) struct InsteadArgs {
    /// Whatever the command has in IBM MQ
    #[arg(value_name = "ARGUMENT", trailing_var_arg = true, allow_hyphen_values = true, hide = true)]
    _arguments: Vec<OsString>,
}

/// A command of IBM MQ.
#[derive(Debug, Clone, Copy)]
pub(in crate::cli) enum Instead {
    Crtmqm,
    Strmqm,
    Endmqm,
    Runmqchi,
}

impl Instead {
    fn advice(self) -> &'static str {
        match self {
            Self::Crtmqm => {
                "crtmqm is not needed: a queue manager is made by its first start, mqe-gateway run --data DIR; \
                 mqe-gateway init DIR writes a configuration for its name and its objects"
            }
            Self::Strmqm => {
                "strmqm is not needed: mqe-gateway run --data DIR starts the queue manager and stays in the \
                 foreground, as a service manager wants it"
            }
            Self::Endmqm => {
                "endmqm is not needed: send SIGTERM to the process of mqe-gateway run (kill PID, or stop the \
                 service); what is in flight is finished first, a second SIGTERM ends it at once"
            }
            Self::Runmqchi => {
                "runmqchi is not needed: channel initiators run in the service; SCHINIT says whether one starts with it, and \
                 START CHINIT INITQ(NAME) in mqe-gateway runmqsc starts another"
            }
        }
    }
}

pub(in crate::cli) fn run(command: Instead) -> anyhow::Result<()> {
    anyhow::bail!(command.advice())
}
