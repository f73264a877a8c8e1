//! A child process of a test. Its standard output is read line by line, its standard error goes to a log
//! file, and it is killed on drop.

use std::fs::{File, OpenOptions};
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal};
use tempfile::TempDir;

use crate::wait;

/// The number of log lines shown when a test fails.
const LINES_SHOWN: usize = 80;

/// A running child process.
#[derive(Debug)]
pub struct Process {
    name: String,
    child: Child,
    lines: Receiver<String>,
    log: PathBuf,
    stdout: String,
    exit_status: Option<ExitStatus>,
}

/// Returns the CPU time used so far by a process and its descendants. See proc(5): fields 14 to 17 of `stat`,
/// in hundredths of a second.
pub fn processor_time(process: u32) -> Duration {
    let children = std::fs::read_to_string(format!("/proc/{process}/task/{process}/children"));
    let children = children.unwrap_or_default();
    let running = children.split_whitespace().map(|child| processor_time(child.parse().unwrap()));
    stat_time(process, 4) + running.sum::<Duration>()
}

/// Returns the CPU time used so far by this process, without its children.
pub fn own_processor_time() -> Duration {
    stat_time(std::process::id(), 2)
}

fn stat_time(process: u32, fields: usize) -> Duration {
    let stat = std::fs::read_to_string(format!("/proc/{process}/stat")).unwrap_or_default();
    let times = stat.rsplit(") ").next().unwrap_or_default().split(' ').skip(11).take(fields);
    times.map(|ticks| Duration::from_millis(10 * ticks.parse::<u64>().unwrap())).sum()
}

/// Creates a temporary directory that is removed on drop.
pub fn folder() -> TempDir {
    tempfile::tempdir().unwrap()
}

/// The result of a process that has exited.
#[derive(Debug)]
pub struct ProcessOutput {
    /// The exit status.
    pub status: ExitStatus,
    /// The standard output.
    pub stdout: String,
    /// The standard error.
    pub stderr: String,
}

impl ProcessOutput {
    /// Panics with the process's output unless it exited successfully.
    #[track_caller]
    pub fn assert_success(self) -> Self {
        assert!(self.status.success(), "{}\n{}\n{}", self.status, self.stdout, self.stderr);
        self
    }
}

impl Process {
    /// Starts the command. Its standard error is appended to `NAME.log` in `folder`.
    #[track_caller]
    pub fn start(name: &str, mut command: Command, folder: &Path) -> Self {
        let log = folder.join(format!("{name}.log"));
        let stderr = OpenOptions::new().create(true).append(true).open(&log).unwrap();
        // Do not let the test's own environment affect the program under test.
        for variable in ["MQE_DATA", "MQSERVER", "MQE_ADMIN_TOKEN"] {
            command.env_remove(variable);
        }
        command.stdout(Stdio::piped()).stderr(Stdio::from(stderr));
        let mut child = command.spawn().unwrap_or_else(|error| panic!("cannot start {command:?}: {error}"));
        let output = child.stdout.take().expect("stdout is piped");
        let (sender, lines) = channel();
        std::thread::spawn(move || {
            for line in BufReader::new(output).lines().map_while(Result::ok) {
                if sender.send(line).is_err() {
                    return;
                }
            }
        });
        Self { name: name.to_owned(), child, lines, log, stdout: String::new(), exit_status: None }
    }

    /// Starts the command from a thread that never exits, so that a parent-death signal is sent only when the
    /// test process exits.
    #[track_caller]
    pub fn start_on_parked_thread(name: &str, command: Command, folder: &Path) -> Self {
        let (name, folder, (sender, started)) = (name.to_owned(), folder.to_owned(), channel());
        std::thread::spawn(move || {
            sender.send(Self::start(&name, command, &folder)).unwrap();
            loop {
                std::thread::park();
            }
        });
        started.recv().unwrap()
    }

    /// Runs the command to completion.
    #[track_caller]
    pub fn run(name: &str, command: Command, folder: &Path, within: Duration) -> ProcessOutput {
        Self::start(name, command, folder).wait(within)
    }

    /// Returns the process id.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Waits for the next line of standard output. Returns `None` at the end of the output.
    #[track_caller]
    pub fn line(&mut self, within: Duration) -> Option<String> {
        match self.lines.recv_timeout(within) {
            Ok(line) => {
                self.stdout.push_str(&line);
                self.stdout.push('\n');
                Some(line)
            }
            Err(RecvTimeoutError::Disconnected) => None,
            Err(RecvTimeoutError::Timeout) => {
                panic!("{} printed nothing for {within:?}; its log ends with\n{}", self.name, self.log_tail())
            }
        }
    }

    /// Returns the next line of standard output if one is available, without waiting.
    pub fn try_line(&mut self) -> Option<String> {
        let line = self.lines.try_recv().ok()?;
        self.stdout.push_str(&line);
        self.stdout.push('\n');
        Some(line)
    }

    /// Writes a line to standard input, which the command must have set to a pipe.
    pub fn write_line(&mut self, line: &str) {
        let input = self.child.stdin.as_mut().expect("stdin is piped");
        input.write_all(format!("{line}\n").as_bytes()).unwrap();
    }

    /// Returns the peak resident memory, in KiB.
    pub fn peak_kib(&self) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.id())).unwrap();
        let line =
            status.lines().find_map(|line| line.strip_prefix("VmHWM:")).expect("the process is running");
        line.trim_end_matches("kB").trim().parse().unwrap()
    }

    /// Returns `true` if the process has not exited.
    pub fn is_running(&mut self) -> bool {
        if self.exit_status.is_none() {
            self.exit_status = self.child.try_wait().unwrap();
        }
        self.exit_status.is_none()
    }

    /// Waits for the process to exit, and returns its status and output.
    #[track_caller]
    pub fn wait(mut self, within: Duration) -> ProcessOutput {
        let deadline = Instant::now() + within;
        while self.line(deadline.saturating_duration_since(Instant::now())).is_some() {}
        let description = format!("the exit of {}", self.name);
        let status = wait::until(&description, within, || self.child.try_wait().unwrap());
        self.exit_status = Some(status);
        ProcessOutput { status, stdout: std::mem::take(&mut self.stdout), stderr: self.log() }
    }

    /// Requests a graceful shutdown with SIGTERM.
    pub fn terminate(&self) {
        self.signal(Signal::TERM);
    }

    /// Requests a reload with SIGHUP.
    pub fn send_sighup(&self) {
        self.signal(Signal::HUP);
    }

    /// Runs `work` while the process is suspended with SIGSTOP.
    pub fn while_suspended<T>(&self, work: impl FnOnce() -> T) -> T {
        self.freeze();
        let outcome = work();
        self.resume();
        outcome
    }

    /// Suspends the process with SIGSTOP, and waits until it has stopped.
    pub fn freeze(&self) {
        self.signal(Signal::STOP);
        let stat = format!("/proc/{}/stat", self.child.id());
        wait::until("the process to stop", Duration::from_secs(10), || {
            let stat = std::fs::read_to_string(&stat).unwrap();
            stat.rsplit(") ").next().is_some_and(|rest| rest.starts_with('T')).then_some(())
        });
    }

    /// Resumes the process with SIGCONT.
    pub fn resume(&self) {
        self.signal(Signal::CONT);
    }

    /// Sends a terminating signal, and waits for the process to exit.
    pub fn stop_with(&mut self, signal: Signal) {
        if self.is_running() {
            self.signal(signal);
            self.exit_status = self.child.wait().ok();
        }
    }

    /// Sends a signal to the process.
    pub fn signal(&self, signal: Signal) {
        let id =
            i32::try_from(self.child.id()).ok().and_then(Pid::from_raw).expect("the process id is valid");
        rustix::process::kill_process(id, signal).unwrap();
    }

    /// Kills the process with SIGKILL.
    pub fn kill(&mut self) {
        if self.is_running() {
            self.child.kill().unwrap();
            self.exit_status = Some(self.child.wait().unwrap());
        }
    }

    /// Returns everything written to standard error so far.
    pub fn log(&self) -> String {
        self.wait_for_log_writer();
        std::fs::read(&self.log).map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).unwrap_or_default()
    }

    /// Waits until the gateway's log writer thread is idle, which means that it has written all lines logged
    /// so far.
    pub fn wait_for_log_writer(&self) {
        let is_writing = |task: std::fs::DirEntry| {
            let stat = std::fs::read_to_string(task.path().join("stat")).unwrap_or_default();
            stat.contains("(log-writer) R") || stat.contains("(log-writer) D")
        };
        wait::until("the log writer", Duration::from_secs(60), || {
            let tasks = std::fs::read_dir(format!("/proc/{}/task", self.child.id()));
            (!tasks.into_iter().flatten().flatten().any(is_writing)).then_some(())
        });
    }

    /// Opens the log file, for callers that poll it and read only the new part.
    pub fn log_file(&self) -> File {
        File::open(&self.log).unwrap()
    }

    fn log_tail(&self) -> String {
        let log = self.log();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(LINES_SHOWN)..].join("\n")
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            eprintln!("the log of {} ends with\n{}\n", self.name, self.log_tail());
        }
    }
}
