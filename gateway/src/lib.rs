//! A store-and-forward gateway between IBM MQ applications and devices that are mostly offline.
//!
//! This crate is the `mqe-gateway` program as a library. To build a gateway with your own exits, register
//! them with [`Gateway::builder`] in your `main.rs`:
//!
//! ```no_run
//! # use std::sync::Arc;
//! # struct Mine;
//! # #[async_trait::async_trait]
//! # impl mqe_exits::ReceiveExit for Mine {
//! #     async fn receive(
//! #         &self,
//! #         _: &mut mqe_exits::ExitContext,
//! #         _: &mut mqe_exits::ExitMessage,
//! #     ) -> Result<mqe_exits::ExitResponse, mqe_exits::ExitError> {
//! #         Ok(mqe_exits::ExitResponse::Ok)
//! #     }
//! # }
//! fn main() -> std::process::ExitCode {
//!     mqe_gateway::Gateway::builder().exit("mine", |_| Ok(Arc::new(Mine))).run_from_args()
//! }
//! ```
//!
//! See `docs/internals/architecture.md` for a map of the code.
//!
//! This crate, `mqe-exits`, `mqe-device`, `mq-client` and `device-sim` are supported API, with the `mq-wire`
//! types that they use. The other crates of the workspace are internal.

pub mod admin;
pub mod audit;
pub mod cli;
pub mod config;
pub mod report;
pub mod telemetry;
pub mod testing;
#[cfg(test)]
mod tests;

mod channels;
mod clock;
mod command_line;
mod core;
mod dead_letters;
mod device;
mod erased;
mod ha;
mod message_dump;
mod mq;
mod net;
mod outbox;
mod program;
mod refusal;
mod released;
mod remote;
mod rights;
mod schema;
mod service;
#[allow(unreachable_pub, reason = "`config` exports a part of it")]
mod settings;
mod sharding;
mod source;
mod standby;
mod supervisor;
mod system;
mod users;

use std::process::ExitCode;
use std::sync::Arc;

use mqe_exits::channel::ChannelExitConstructor;
use mqe_exits::{ExitConfig, ExitError, ReceiveExit, Registry, UndeliveredRule};

/// The standard gateway's allocator. Unlike the system's, it returns memory after startup has read a large
/// store. A custom gateway declares it as its `#[global_allocator]`.
pub use tikv_jemallocator::Jemalloc as Allocator;

/// The entry point for programs that run the gateway with their own exits.
#[derive(Debug)]
pub struct Gateway;

impl Gateway {
    /// Returns a builder with the shipped exits already registered.
    pub fn builder() -> GatewayBuilder {
        GatewayBuilder { registry: Registry::with_shipped(), program: None }
    }
}

/// Registers custom exits and rules, then runs the gateway. Created by [`Gateway::builder`].
#[derive(Debug)]
pub struct GatewayBuilder {
    registry: Registry,
    program: Option<program::CustomProgram>,
}

impl GatewayBuilder {
    /// Sets the program's own name and version, for `--version`, the log, `status`, the metrics and its
    /// package. They are usually `env!("CARGO_PKG_NAME")` and `env!("CARGO_PKG_VERSION")`.
    #[must_use]
    pub fn program(mut self, name: &str, version: &str) -> Self {
        self.program = Some(program::CustomProgram { name: name.to_owned(), version: version.to_owned() });
        self
    }

    /// Registers a receive exit, which the configuration selects with `[[exit]] kind = "..."`.
    #[must_use]
    pub fn exit(
        mut self,
        kind: &str,
        constructor: impl Fn(&ExitConfig) -> Result<Arc<dyn ReceiveExit>, ExitError> + Send + Sync + 'static,
    ) -> Self {
        self.registry.register(kind, constructor);
        self
    }

    /// Like [`Self::exit`], for a constructor that reads an options table or registers metrics.
    #[must_use]
    pub fn exit_with<E: ReceiveExit>(
        mut self,
        kind: &str,
        constructor: impl Fn(&mqe_exits::ExitSetup) -> Result<E, ExitError> + Send + Sync + 'static,
    ) -> Self {
        self.registry.register_with(kind, constructor);
        self
    }

    /// Registers a security, send and receive, retry or auto-definition exit, which channel definitions
    /// select in MQSC.
    ///
    /// A channel's MSGEXIT refers to exits registered with [`Self::exit`] instead.
    #[must_use]
    pub fn channel_exit(mut self, kind: &str, constructor: ChannelExitConstructor) -> Self {
        self.registry.register_channel_exit(kind, constructor);
        self
    }

    /// Registers a rule for undelivered messages, which the configuration selects with `[gateway] undelivered
    /// = "..."`.
    #[must_use]
    pub fn rule(
        mut self,
        kind: &str,
        constructor: impl Fn(&str) -> Result<Arc<dyn UndeliveredRule>, ExitError> + Send + Sync + 'static,
    ) -> Self {
        self.registry.register_rule(kind, constructor);
        self
    }

    /// Starts a gateway inside this process, with `config` as the text of its configuration file. Several can
    /// run at once; see [`testing`].
    ///
    /// The file and the data are in a temporary directory, so name other files by absolute paths. Each
    /// configured listener gets a free loopback port. `[log]` and `[ha]` are ignored.
    pub async fn start_for_test(self, config: &str) -> Result<testing::TestGateway, testing::TestError> {
        testing::TestGateway::start(self.registry, config).await
    }

    /// Parses the process arguments, runs the command and returns its exit status.
    pub fn run_from_args(self) -> ExitCode {
        if let Some(custom) = self.program {
            program::CUSTOM.get_or_init(|| custom);
        }
        cli::main(self.registry)
    }
}
