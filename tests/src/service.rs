//! Runs the gateway as a child process with its own data directory. It can be killed and restarted at the
//! same addresses.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use mq_client::ConnectOptions;
use serde_json::Value;
use tempfile::TempDir;

use crate::process::{Process, ProcessOutput};
use crate::wait;

/// The timeout for startup, including recovery. It is generous because a debug build on a busy host is slow.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout for a graceful stop: the grace period of ten seconds, plus a margin.
pub const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// A gateway process under test.
#[derive(Debug)]
pub struct Service {
    /// Declared before `folder` so that it is dropped first. On failure it prints the log, which is in that
    /// folder.
    process: Option<Process>,
    program: PathBuf,
    folder: TempDir,
    data: PathBuf,
    args: Vec<String>,
    shell: Option<String>,
    mq: SocketAddr,
    devices: SocketAddr,
    admin: SocketAddr,
    /// The MQTT and HTTP listeners.
    protocols: Option<[SocketAddr; 2]>,
    /// The names of the queue manager and the gateway.
    names: (&'static str, &'static str),
    starts: u32,
}

impl Service {
    /// Starts a gateway with default settings in a new temporary folder.
    #[track_caller]
    pub fn start(program: &str) -> Self {
        let mut service = Self::prepare(program);
        service.restart();
        service
    }

    /// Creates a service without starting it, so that arguments and files can be added first.
    pub fn prepare(program: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        Self {
            program: program.into(),
            data: folder.path().join("data"),
            folder,
            args: Vec::new(),
            shell: None,
            mq: free_address(),
            devices: free_address(),
            admin: free_address(),
            protocols: None,
            process: None,
            names: ("QM1", "GATE1"),
            starts: 0,
        }
    }

    /// Sets the queue manager and gateway names to expect. They must match the configuration.
    #[must_use]
    pub fn with_names(mut self, queue_manager: &'static str, gateway: &'static str) -> Self {
        self.names = (queue_manager, gateway);
        self
    }

    /// Adds listeners for MQTT and HTTP devices.
    #[must_use]
    pub fn with_protocols(mut self) -> Self {
        let [mqtt, http] = *self.protocols.insert([free_address(), free_address()]);
        self.with_args(&["--listen-mqtt", &mqtt.to_string(), "--listen-http", &http.to_string()])
    }

    /// Adds arguments for every later start.
    #[must_use]
    pub fn with_args(mut self, args: &[&str]) -> Self {
        self.args.extend(args.iter().map(|arg| (*arg).to_owned()));
        self
    }

    /// Runs `code` in bash before every later start, in the service's own process. Use it to set limits,
    /// redirections and variables.
    #[must_use]
    pub fn with_shell_setup(mut self, code: &str) -> Self {
        self.shell = Some(format!("{code}\nexec \"$0\" \"$@\""));
        self
    }

    /// Uses `data` as the data directory, instead of one inside the service's folder.
    #[must_use]
    pub fn with_data(mut self, data: impl Into<PathBuf>) -> Self {
        self.data = data.into();
        self
    }

    /// Writes a configuration file that every later start uses.
    #[must_use]
    pub fn with_config(self, text: &str) -> Self {
        let file = self.config_file();
        std::fs::write(&file, text).unwrap();
        self.with_args(&["--config", &file.display().to_string()])
    }

    /// Starts or restarts the service with the same data and addresses, and waits for its `ready` line.
    #[track_caller]
    pub fn restart(&mut self) {
        assert!(self.process.is_none(), "the service is running");
        let mut process = self.spawn();
        self.starts += 1;
        let line = process.line(START_TIMEOUT);
        let Some(line) = line else {
            panic!("the service exited before it was ready:\n{}", process.wait(STOP_TIMEOUT).stderr);
        };
        let (queue_manager, gateway) = self.names;
        let expected = format!(
            "ready queue-manager={queue_manager} gateway={gateway} mq={} devices={} admin={}{} ",
            self.mq,
            self.devices,
            self.admin,
            self.protocols.map(|[mqtt, http]| format!(" mqtt={mqtt} http={http}")).unwrap_or_default(),
        );
        // Any further listeners come before the data directory.
        let data = format!(" data={}", self.data().display());
        assert!(line.starts_with(&expected) && line.ends_with(&data), "{line}");
        self.process = Some(process);
    }

    /// Starts or restarts the service without waiting, and leaves its output unread.
    #[track_caller]
    pub fn launch(&mut self) {
        assert!(self.process.is_none(), "the service is running");
        self.process = Some(self.spawn());
        self.starts += 1;
    }

    /// Returns `true` if the service was started and has not exited.
    pub fn is_running(&mut self) -> bool {
        self.process.as_mut().is_some_and(Process::is_running)
    }

    /// Returns the path of the gateway binary.
    pub fn program(&self) -> &Path {
        &self.program
    }

    /// Sets the program for the next start, and for the commands.
    pub fn set_program(&mut self, program: &str) {
        self.program = program.into();
    }

    /// Returns the path of the file that [`Self::with_config`] writes.
    pub fn config_file(&self) -> PathBuf {
        self.folder().join("under-test.toml")
    }

    /// Starts a process without waiting, and returns it. Use this for starts that are expected to fail.
    pub fn spawn(&self) -> Process {
        Process::start("gateway", self.command(), self.folder())
    }

    /// Builds the command that starts the service.
    pub fn command(&self) -> Command {
        let mut command = Command::new(if self.shell.is_some() { Path::new("bash") } else { &self.program });
        if let Some(code) = &self.shell {
            command.arg("-c").arg(code).arg(&self.program);
        }
        command.current_dir(self.folder()).arg("run").arg("--data").arg(self.data());
        for (option, address) in
            [("--listen-mq", self.mq), ("--listen-devices", self.devices), ("--listen-admin", self.admin)]
        {
            command.arg(option).arg(address.to_string());
        }
        command.args(&self.args);
        command
    }

    /// Kills the service with SIGKILL.
    #[track_caller]
    pub fn kill(&mut self) {
        let mut process = self.process.take().expect("the service is running");
        assert!(process.is_running(), "the service had already exited");
        process.kill();
    }

    /// Sends SIGTERM and waits for the service to exit.
    #[track_caller]
    pub fn stop(&mut self) -> ProcessOutput {
        let process = self.process.take().expect("the service is running");
        process.terminate();
        process.wait(STOP_TIMEOUT)
    }

    /// Waits for the service to exit without being signalled.
    #[track_caller]
    pub fn wait_for_exit(&mut self) -> ProcessOutput {
        self.process.take().expect("the service was started").wait(STOP_TIMEOUT)
    }

    /// Returns the running process.
    pub fn process(&mut self) -> &mut Process {
        self.process.as_mut().expect("the service is running")
    }

    /// Returns the temporary folder, which holds the data directory, the log and the test's own files.
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Returns the data directory.
    pub fn data(&self) -> PathBuf {
        self.data.clone()
    }

    /// Returns the address of the MQ listener.
    pub fn mq(&self) -> SocketAddr {
        self.mq
    }

    /// Returns the address of the device listener.
    pub fn devices(&self) -> SocketAddr {
        self.devices
    }

    /// Returns the address of the MQTT listener.
    pub fn mqtt(&self) -> SocketAddr {
        self.protocols.expect("with_protocols was called")[0]
    }

    /// Returns the address of the HTTP device listener.
    pub fn http(&self) -> SocketAddr {
        self.protocols.expect("with_protocols was called")[1]
    }

    /// Returns the address of the admin listener.
    pub fn admin(&self) -> SocketAddr {
        self.admin
    }

    /// Returns the MQ listener in `MQSERVER` format.
    pub fn server(&self, channel: &str) -> String {
        format!("{channel}/TCP/127.0.0.1({})", self.mq.port())
    }

    /// Returns the options for connecting an MQ client through `channel`.
    pub fn connect_options(&self, channel: &str) -> ConnectOptions {
        ConnectOptions::parse(&self.server(channel)).unwrap()
    }

    /// Returns the names of the queue manager and the gateway.
    pub fn names(&self) -> (&'static str, &'static str) {
        self.names
    }

    /// Runs an MQSC command that must succeed, and returns the text that runmqsc would print.
    #[track_caller]
    pub fn mqsc(&self, command: &str) -> String {
        let (text, failed) = self.try_mqsc(command);
        assert!(!failed, "{command}: {text}");
        text
    }

    /// Runs an MQSC command. Returns the text that runmqsc would print, and whether the command failed.
    #[track_caller]
    pub fn try_mqsc(&self, command: &str) -> (String, bool) {
        let body = serde_json::json!({ "command": command }).to_string();
        let (status, response) = self.admin_request("POST", "/mqsc", &body).unwrap();
        assert_eq!(status, 200, "{command}: {response}");
        let response: Value = serde_json::from_str(&response).unwrap();
        (response["text"].as_str().unwrap_or_default().to_owned(), response["failed"] == true)
    }

    /// Returns the number of times that the service was started.
    pub fn starts(&self) -> u32 {
        self.starts
    }

    /// Returns the combined log of all starts.
    pub fn log(&self) -> String {
        self.process.iter().for_each(Process::wait_for_log_writer);
        let log = std::fs::read(self.folder().join("gateway.log")).unwrap_or_default();
        String::from_utf8_lossy(&log).into_owned()
    }

    /// Waits until the log contains `text`.
    #[track_caller]
    pub fn wait_until_logged(&self, text: &str) {
        wait::until(&format!("{text:?} in the log"), START_TIMEOUT, || {
            self.log().contains(text).then_some(())
        });
    }

    /// Returns the problems that `status` lists, one per line.
    #[track_caller]
    pub fn problems(&self) -> String {
        let status = self.status();
        status["problems"].as_array().unwrap().iter().filter_map(Value::as_str).collect::<Vec<_>>().join("\n")
    }

    /// Waits until `status` lists a problem that contains `text`.
    #[track_caller]
    pub fn wait_until_problem(&self, text: &str) {
        wait::until(&format!("the problem {text:?}"), START_TIMEOUT, || {
            self.problems().contains(text).then_some(())
        });
    }

    /// Returns the value of a metric. `name` includes the labels.
    #[track_caller]
    pub fn metric(&self, name: &str) -> f64 {
        let (_, text) = self.get("/metrics");
        let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok());
        value.unwrap_or_else(|| panic!("no {name} in:\n{text}"))
    }

    /// Sends an authenticated GET to the admin API, and returns the status and body. Panics on an I/O error.
    #[track_caller]
    pub fn get(&self, path: &str) -> (u16, String) {
        self.try_get(path).unwrap_or_else(|error| panic!("{path}: {error}"))
    }

    /// Like `get`, but returns I/O errors.
    pub fn try_get(&self, path: &str) -> std::io::Result<(u16, String)> {
        self.admin_request("GET", path, "")
    }

    fn admin_request(&self, method: &str, path: &str, body: &str) -> std::io::Result<(u16, String)> {
        let token = std::fs::read_to_string(self.data().join("admin.token"))?;
        let mut stream = TcpStream::connect(self.admin)?;
        stream.set_read_timeout(Some(START_TIMEOUT))?;
        let length = body.len();
        let is_unversioned =
            ["/healthz", "/readyz", "/readyz/node", "/metrics", "/openapi.json"].contains(&path);
        let api = if is_unversioned { "" } else { "/v1" };
        write!(
            stream,
            "{method} {api}{path} HTTP/1.0\r\nAuthorization: Bearer {}\r\nContent-Type: application/json\r\n\
             Content-Length: {length}\r\n\r\n{body}",
            token.trim()
        )?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        let status = response.split(' ').nth(1).and_then(|status| status.parse().ok());
        let body = response.split_once("\r\n\r\n").map(|(_, body)| body.to_owned());
        status.zip(body).ok_or_else(|| std::io::Error::other(format!("not an HTTP response: {response:?}")))
    }

    /// Returns the response of `/status`.
    #[track_caller]
    pub fn status(&self) -> Value {
        let (status, body) = self.get("/status");
        assert_eq!(status, 200, "{body}");
        serde_json::from_str(&body).unwrap()
    }

    /// Returns the status of the source of the given kind: `local`, `remote` or `outbox`.
    #[track_caller]
    pub fn source(&self, kind: &str) -> Value {
        let status = self.status();
        let sources = status["sources"].as_array().unwrap();
        sources.iter().find(|source| source["kind"] == kind).unwrap().clone()
    }

    /// Waits until the source of the given kind is in `state`.
    #[track_caller]
    pub fn wait_until_source(&self, kind: &str, state: &str) {
        self.wait_until_source_reason(kind, state, "");
    }

    /// Waits until the source of the given kind is in `state`, with a reason that contains `reason`.
    #[track_caller]
    pub fn wait_until_source_reason(&self, kind: &str, state: &str, reason: &str) {
        wait::until(&format!("{kind} {state} {reason}"), START_TIMEOUT, || {
            let source = self.source(kind);
            let reason_matches = source["reason"].as_str().unwrap_or_default().contains(reason);
            (source["state"] == state && reason_matches).then_some(())
        });
    }

    /// Returns the response of `/devices/NAME`, or `None` if the device is unknown.
    #[track_caller]
    pub fn device(&self, name: &str) -> Option<Value> {
        let (status, body) = self.get(&format!("/devices/{name}"));
        (status == 200).then(|| serde_json::from_str(&body).unwrap())
    }

    /// Returns the depth of a queue. The status omits empty queues, so an unlisted queue has depth 0.
    #[track_caller]
    pub fn depth(&self, queue: &str) -> u64 {
        let status = self.status();
        let queues = status["queues"].as_array().unwrap();
        let found = queues.iter().find(|candidate| candidate["name"] == queue);
        found.and_then(|found| found["depth"].as_u64()).unwrap_or(0)
    }

    /// Waits until the transmission queue is empty, so that every message was transferred to a device's queue
    /// or dead-lettered.
    #[track_caller]
    pub fn wait_until_transferred(&self) {
        // The depth omits the messages that the source is still transferring.
        let is_busy =
            |queue: &Value| queue["name"] == "GATE1" && (queue["depth"] != 0 || queue["uncommitted"] != 0);
        wait::until("an empty transmission queue", START_TIMEOUT, || {
            (!self.status()["queues"].as_array().unwrap().iter().any(is_busy)).then_some(())
        });
    }

    /// Makes the store allocate its bounded buffers, so that later memory growth indicates a leak. These are
    /// the 8 MiB body cache, and the buffers that sled allocates on its first write to the index and to the
    /// history.
    pub fn warm_up_store(&self) {
        let mut app = crate::linked::app(self);
        for _ in 0..600 {
            app.put_one("DEV.QUEUE.3", "", "x".repeat(16 << 10)).unwrap();
        }
        app.put_one("WARM%DEV99999", "GATE1", "for the history").unwrap();
        app.disconnect().unwrap();
        for metric in ["mqe_sled_flushes_total", "mqe_sled_entries", "mqe_history_events"] {
            wait::until(metric, Duration::from_secs(60), || (self.metric(metric) > 0.0).then_some(()));
        }
    }

    /// Returns the resident memory, in KiB.
    pub fn resident_kib(&mut self) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.process().id())).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).expect("the status has VmRSS");
        line.trim().trim_end_matches("kB").trim().parse().unwrap()
    }
}

impl Drop for Service {
    /// Keeps the folder of a failed test for debugging, if `MQE_KEEP` is set.
    fn drop(&mut self) {
        if std::thread::panicking() && std::env::var_os("MQE_KEEP").is_some() {
            self.folder.disable_cleanup(true);
            eprintln!("kept: {}", self.folder().display());
        }
    }
}

/// Returns an unused loopback address with a port below the ephemeral range.
///
/// With an ephemeral port, a client that keeps retrying while the service is down could be assigned the
/// service's own port, and connect to itself.
pub fn free_address() -> SocketAddr {
    const FIRST: u16 = 20_000;
    const COUNT: u16 = 12_000;
    static NEXT: AtomicU16 = AtomicU16::new(0);
    // Test processes that run concurrently start at different ports.
    let offset = u16::try_from(std::process::id().wrapping_mul(97) % u32::from(COUNT)).unwrap_or(0);
    let candidates = std::iter::from_fn(|| Some(NEXT.fetch_add(1, Ordering::Relaxed)));
    let mut free = candidates.take(usize::from(COUNT)).filter_map(|step| {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, FIRST + (offset + step) % COUNT));
        TcpListener::bind(address).ok().map(|_| address)
    });
    free.next().expect("a port is free")
}
