//! Drives a single device by running `device-sim pull` and `push` as processes, with a persistent device
//! store.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::Value;

use crate::process::{Process, ProcessOutput};

/// The timeout for a device process, generous enough for a heavily loaded host.
const TIMEOUT: Duration = Duration::from_secs(90);

/// A simulated device with a persistent store.
#[derive(Debug, Clone)]
pub struct Device {
    program: PathBuf,
    gateway: String,
    name: String,
    folder: PathBuf,
}

impl Device {
    /// Creates a device that keeps its store and logs in `folder`.
    pub fn new(program: &str, gateway: impl ToString, name: &str, folder: &Path) -> Self {
        Self {
            program: program.into(),
            gateway: gateway.to_string(),
            name: name.to_owned(),
            folder: folder.to_owned(),
        }
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    fn command(&self, verb: &str) -> Command {
        let mut command = Command::new(&self.program);
        command.arg(verb).arg("--gateway").arg(&self.gateway).args(["--device", &self.name]);
        command.arg("--state").arg(self.folder.join(format!("state-{}", self.name)));
        command
    }

    /// Starts `device-sim pull`.
    pub fn start_pull(&self, args: &[&str]) -> Process {
        let mut command = self.command("pull");
        command.args(args);
        Process::start(&format!("pull-{}", self.name), command, &self.folder)
    }

    /// Pulls `count` messages and returns them as printed by `device-sim pull`. Panics if fewer arrive.
    #[track_caller]
    pub fn pull(&self, count: usize) -> Vec<Value> {
        let messages = self.pull_up_to(count, Duration::from_secs(30));
        assert_eq!(messages.len(), count, "messages of {}: {messages:#?}", self.name);
        messages
    }

    /// Pulls messages until `count` have arrived or `wait` has elapsed.
    #[track_caller]
    pub fn pull_up_to(&self, count: usize, wait: Duration) -> Vec<Value> {
        let (count, wait) = (count.to_string(), wait.as_secs().to_string());
        let finished = self.start_pull(&["--max", &count, "--wait", &wait]).wait(TIMEOUT).assert_success();
        parse_lines(&finished)
    }

    /// Starts `device-sim push` with one message for each line.
    pub fn start_push(&self, to: &str, lines: &[String], args: &[&str]) -> Process {
        let input = self.folder.join(format!("input-{}", self.name));
        let text: String = lines.iter().map(|line| format!("{line}\n")).collect();
        std::fs::write(&input, text).unwrap();
        let mut command = self.command("push");
        command.args(["--to", to]).args(args).stdin(Stdio::from(File::open(&input).unwrap()));
        Process::start(&format!("push-{}", self.name), command, &self.folder)
    }

    /// Pushes a message for each line, and waits until all are confirmed.
    #[track_caller]
    pub fn push(&self, to: &str, lines: &[String]) -> ProcessOutput {
        self.start_push(to, lines, &[]).wait(TIMEOUT).assert_success()
    }
}

#[track_caller]
fn parse_lines(finished: &ProcessOutput) -> Vec<Value> {
    let parse = |line: &str| serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {line}"));
    finished.stdout.lines().map(parse).collect()
}
