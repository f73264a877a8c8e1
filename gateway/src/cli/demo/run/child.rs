//! Runs the demo's service as a child process that can be killed and restarted.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::Context;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};

use crate::cli::http::ServiceArgs;
use crate::schema::{HealthReport, Operation};

/// The maximum time from starting the service until it prints `ready`.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum time from SIGTERM until the service exits.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(20);

const LISTENERS: [&str; 5] = ["mq", "devices", "mqtt", "http", "admin"];

/// A running service.
#[derive(Debug)]
pub(super) struct Service {
    child: Child,
    directory: PathBuf,
    /// The address of the MQ listener.
    pub(super) mq: String,
    /// The address of the native device listener.
    pub(super) devices: String,
    pub(super) mqtt: String,
    pub(super) http: String,
    pub(super) admin: String,
}

impl Service {
    /// Starts a service on free ports.
    pub(super) async fn start(directory: &Path) -> anyhow::Result<Self> {
        Self::spawn(directory.to_owned(), LISTENERS.map(|_| "127.0.0.1:0".to_owned())).await
    }

    /// Kills the service with SIGKILL and returns its process id.
    pub(super) fn kill(&mut self) -> anyhow::Result<u32> {
        let pid = self.child.id().context("the service exited unexpectedly")?;
        self.child.start_kill().context("cannot kill the service")?;
        Ok(pid)
    }

    /// Restarts a killed service with the same ports and data directory.
    pub(super) async fn restart(mut self) -> anyhow::Result<Self> {
        self.child.wait().await.context("cannot wait for the service")?;
        Self::spawn(self.directory, [self.mq, self.devices, self.mqtt, self.http, self.admin]).await
    }

    /// Returns the options with which an MQ application connects to the service.
    pub(super) fn connect_options(&self) -> anyhow::Result<mq_client::ConnectOptions> {
        let host_port = self.mq.replace(':', "(") + ")";
        Ok(mq_client::ConnectOptions::parse(&format!("DEV.APP.SVRCONN/TCP/{host_port}"))?)
    }

    /// Sends a GET request to the admin API and parses the response.
    pub(super) async fn get<T: serde::de::DeserializeOwned>(&self, route: String) -> anyhow::Result<T> {
        let service = ServiceArgs::with_address(self.admin.clone(), &data(&self.directory));
        Ok(serde_json::from_str(&crate::system::blocking(move || service.get_json(&route)).await??)?)
    }

    pub(super) async fn operate(&self, operation: Operation) -> anyhow::Result<()> {
        let service = ServiceArgs::with_address(self.admin.clone(), &self.data());
        crate::system::blocking(move || service.post_operation(&operation)).await?.map(drop)
    }

    pub(super) async fn wait_for_dead_letters(&self, count: u64) -> anyhow::Result<()> {
        let wait = async {
            while self.get::<HealthReport>("/health".to_owned()).await?.dead_letters < count {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            Ok(())
        };
        tokio::time::timeout(STARTUP_TIMEOUT, wait).await.context("the dead letters did not arrive")?
    }

    pub(super) fn data(&self) -> PathBuf {
        data(&self.directory)
    }

    /// Shuts the service down gracefully.
    pub(super) async fn stop(mut self) -> anyhow::Result<()> {
        // Use rustix, because sending SIGTERM directly would require unsafe code.
        if let Some(pid) = self.child.id().and_then(|id| rustix::process::Pid::from_raw(id.cast_signed())) {
            rustix::process::kill_process(pid, rustix::process::Signal::TERM)?;
        }
        let exit_status = tokio::time::timeout(SHUTDOWN_TIMEOUT, self.child.wait())
            .await
            .context("the service did not stop in time")??;
        anyhow::ensure!(exit_status.success(), "the service exited with {exit_status}; see its log");
        Ok(())
    }

    async fn spawn(directory: PathBuf, addresses: [String; 5]) -> anyhow::Result<Self> {
        let program = std::env::current_exe().context("cannot determine the path of this executable")?;
        let log = File::options().create(true).append(true).open(directory.join("service.log"))?;
        let mut child = Command::new(program)
            .arg("run")
            .arg("--data")
            .arg(data(&directory))
            .args(LISTENERS.iter().zip(addresses).map(|(name, address)| format!("--listen-{name}={address}")))
            // Avoid picking up a configuration file from the user's working directory.
            .current_dir(&directory)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(log)
            .kill_on_drop(true)
            .spawn()
            .context("cannot start the service")?;
        let out = child.stdout.take().context("cannot read the service's standard output")?;
        let mut line = String::new();
        let mut out = BufReader::new(out);
        tokio::time::timeout(STARTUP_TIMEOUT, out.read_line(&mut line))
            .await
            .context("the service did not become ready in time")??;
        let address = |name: &str| {
            let value = line.split_whitespace().find_map(|word| word.strip_prefix(name)?.strip_prefix('='));
            value.map(str::to_owned)
        };
        match LISTENERS.map(address) {
            [Some(mq), Some(devices), Some(mqtt), Some(http), Some(admin)] => {
                Ok(Self { child, directory, mq, devices, mqtt, http, admin })
            }
            _ => {
                let log = std::fs::read_to_string(directory.join("service.log")).unwrap_or_default();
                anyhow::bail!("the service did not start: {}", log.lines().last().unwrap_or("no output"))
            }
        }
    }
}

fn data(directory: &Path) -> PathBuf {
    directory.join("data")
}
