//! Runs `device-sim` against a service, for the tests and the benchmark of the simulator.

use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use serde_json::Value;

use crate::process::Process;
use crate::service::Service;
use crate::wait;

/// The time limit for a run, or for a step of it.
pub const TIMEOUT: Duration = Duration::from_secs(900);

/// Gives each process its own log file.
static STARTS: AtomicU32 = AtomicU32::new(0);

/// A process of `device-sim fleet` or `run`.
#[derive(Debug)]
pub struct Simulator(pub Process);

impl Simulator {
    /// Runs a command line in the folder of a service that has all protocols.
    pub fn start(program: &str, service: &Service, line: &str) -> Self {
        let (native, mqtt, http, mq) =
            (service.devices(), service.mqtt(), service.http(), service.server("DEV.APP.SVRCONN"));
        let mut command = Command::new(program);
        command.args(
            format!("{line} --json --gateway {native} --mqtt {mqtt} --http {http} --mq {mq}")
                .split_whitespace(),
        );
        command.current_dir(service.folder());
        let name = format!("simulator-{}", STARTS.fetch_add(1, Ordering::Relaxed));
        Self(Process::start(&name, command, service.folder()))
    }

    /// Writes a scenario, and runs it.
    pub fn run(program: &str, service: &Service, scenario: &str, flags: &str) -> Self {
        std::fs::write(service.folder().join("scenario.toml"), scenario).unwrap();
        Self::start(program, service, &format!("run scenario.toml {flags}"))
    }

    /// Waits until the check for leftovers is over.
    pub fn wait_until_started(&mut self) {
        self.wait_until("the run starts", |process| process.log().contains("seed="));
    }

    /// Waits for a condition, and panics if the simulator exits first.
    pub fn wait_until(&mut self, description: &str, mut condition: impl FnMut(&Process) -> bool) {
        wait::until(description, TIMEOUT, || {
            let (was_running, holds) = (self.0.is_running(), condition(&self.0));
            assert!(was_running || holds, "the simulator exited early:\n{}", self.0.log());
            holds.then_some(())
        });
    }

    /// Waits for the exit, checks its status, and returns the report.
    #[track_caller]
    pub fn report(self, status: i32) -> Value {
        let finished = self.0.wait(TIMEOUT);
        let summary = finished.stdout.split("\"timeline\"").next().unwrap_or_default();
        assert_eq!(finished.status.code(), Some(status), "{}\n{summary}", finished.stderr);
        serde_json::from_str(&finished.stdout).expect(&finished.stderr)
    }
}
