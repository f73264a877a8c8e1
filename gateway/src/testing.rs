//! Runs a whole gateway inside a test's process, and acts as its MQ applications and devices.
//!
//! ```no_run
//! # async fn example() -> Result<(), mqe_gateway::testing::TestError> {
//! use mqe_gateway::testing::Message;
//!
//! let mut gateway = mqe_gateway::Gateway::builder().start_for_test("").await?;
//! gateway.put("ORDERS%DEV00042", "GATE1", Message::new("milk").with_property("shop", "7")).await?;
//! assert_eq!(gateway.device_receive("DEV00042").await?.property("shop"), Some("7"));
//! gateway.device_put("DEV00042", "DEV.QUEUE.1", Message::new("done")).await?;
//! assert_eq!(gateway.get("DEV.QUEUE.1").await?.data, "done");
//! # Ok(())
//! # }
//! ```

mod message;
#[cfg(test)]
mod tests;

use std::collections::btree_map::{BTreeMap, Entry};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use device_sim::device::{Device, DeviceError, DeviceId, DeviceOptions, NewPut, PutOutcome, StateLocation};
use mq_client::{ClientError, ConnectOptions, Connection};
use mq_wire::{
    GetOptions, Mqgmo, Mqmd, Mqod, Mqpmo, NameError, OpenOptions, PropertyNameError, PutOptions, QMgrName,
    Reason,
};
use mqe_exits::Registry;
use tempfile::TempDir;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use crate::schema::ListenerReport;
use crate::service::{Invocation, embedded};
use crate::settings::{Config, Overrides, Problems};

pub use message::Message;

const ANY_PORT: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// A gateway started by [`GatewayBuilder::start_for_test`](crate::GatewayBuilder::start_for_test). Dropping it
/// blocks until the gateway has stopped, and deletes its data.
///
/// Its methods connect without TLS or credentials, and use the channel `DEV.APP.SVRCONN`, as the default
/// configuration allows. Other clients can connect to [`Self::address`].
#[derive(Debug)]
#[non_exhaustive]
pub struct TestGateway {
    /// How long a method waits for a message, or for the outcome of a device's put. Initially 30 seconds.
    pub timeout: Duration,
    listeners: Vec<ListenerReport>,
    devices: BTreeMap<String, Device>,
    stop: CancellationToken,
    /// The gateway has its own runtime, so that it can stop while `drop` blocks the test's.
    thread: Option<JoinHandle<anyhow::Result<()>>>,
    reloads: mpsc::Sender<embedded::ReloadRequest>,
    registry: Arc<Registry>,
    /// Holds the configuration, the gateway's data and the devices' state.
    directory: TempDir,
}

/// A failure of a [`TestGateway`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TestError {
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] Problems),
    /// The gateway could not start, or failed while it ran.
    #[error("the gateway failed: {0}")]
    Gateway(Box<dyn std::error::Error + Send + Sync>),
    /// The name of a queue or queue manager is invalid.
    #[error(transparent)]
    Name(#[from] NameError),
    /// The id of a device is invalid.
    #[error(transparent)]
    DeviceId(#[from] mqe::InvalidDeviceId),
    /// The name of a property is invalid.
    #[error(transparent)]
    Property(#[from] PropertyNameError),
    /// An MQ call failed.
    #[error(transparent)]
    Mq(#[from] ClientError),
    /// A device failed, or was not admitted.
    #[error(transparent)]
    Device(#[from] DeviceError),
    /// The gateway or an exit refused a device's put.
    #[error("the put was refused: {0}")]
    Refused(Reason),
    /// Nothing arrived within [`TestGateway::timeout`].
    #[error("nothing arrived within the timeout")]
    Timeout,
}

impl TestGateway {
    /// Puts a message as an MQ application, and returns once it is on the queue or transmission queue.
    pub async fn put(&self, queue: &str, queue_manager: &str, message: Message) -> Result<(), TestError> {
        let object_q_mgr_name =
            if queue_manager.is_empty() { QMgrName::BLANK } else { queue_manager.parse()? };
        let od = Mqod { object_name: queue.parse()?, object_q_mgr_name, ..Mqod::default() };
        let pmo = Mqpmo { options: PutOptions::NO_SYNCPOINT, ..Mqpmo::default() };
        let (md, data) = message.into_mq()?;
        let mut connection = self.connect().await?;
        connection.put1(od, md, pmo, data).await?;
        connection.disconnect().await?;
        Ok(())
    }

    /// Waits for the next message on a queue, and removes it.
    pub async fn get(&self, queue: &str) -> Result<Message, TestError> {
        let od = Mqod { object_name: queue.parse()?, ..Mqod::default() };
        let gmo = Mqgmo {
            options: GetOptions::WAIT | GetOptions::NO_SYNCPOINT | GetOptions::PROPERTIES_FORCE_MQRFH2,
            wait_interval: self.timeout.as_millis().try_into().unwrap_or(i32::MAX),
            ..Mqgmo::default()
        };
        let mut connection = self.connect().await?;
        let handle = connection.open(od, OpenOptions::INPUT_SHARED).await?.handle;
        let md = Mqmd { version: 2, ..Mqmd::default() };
        let result = connection.get(handle, md, gmo, connection.max_msg_length()).await?;
        connection.disconnect().await?;
        let result = result.ok_or(TestError::Timeout)?;
        Ok(Message::from_mq(queue.to_owned(), result.md, &result.data))
    }

    /// Waits for a device's next message. A device connects on its first use, and from then on confirms
    /// messages as they arrive.
    pub async fn device_receive(&mut self, device: &str) -> Result<Message, TestError> {
        let (timeout, device) = (self.timeout, self.device(device).await?);
        let received = device.next(timeout).await?.ok_or(TestError::Timeout)?;
        device.used(&[received.uid]).await?;
        Ok(Message::from_device(&received.message))
    }

    /// Puts a message as a device, and waits until the gateway has accepted or refused it.
    pub async fn device_put(&mut self, device: &str, queue: &str, message: Message) -> Result<(), TestError> {
        let (timeout, device, queue) = (self.timeout, self.device(device).await?, queue.parse()?);
        let put = NewPut { queue, queue_manager: QMgrName::BLANK, message: message.into_device(queue)? };
        let sequence = device.put(put).await?;
        match device.flush(timeout).await?.outcomes.into_iter().find(|(other, _)| *other == sequence) {
            Some((_, PutOutcome::Taken)) => Ok(()),
            Some((_, PutOutcome::Refused(reason))) => Err(TestError::Refused(reason)),
            Some((_, PutOutcome::Busy(_))) | None => Err(TestError::Timeout),
        }
    }

    /// Returns the address of the listener `mq`, `devices` or `admin`, or of `mqtt`, `http` or `monitoring` if
    /// it is configured.
    pub fn address(&self, listener: &str) -> Option<SocketAddr> {
        self.listeners.iter().find(|open| open.name == listener)?.address.parse().ok()
    }

    /// Stops the gateway and deletes its data. Unlike dropping it, this reports a failure, and lets the test's
    /// other tasks run meanwhile.
    pub async fn stop(mut self) -> Result<(), TestError> {
        self.join().await
    }

    /// Stops the gateway, and starts it again with the same data and new instances of the exits. The listeners get new
    /// addresses. The devices keep the messages that they have received.
    pub async fn restart(&mut self) -> Result<(), TestError> {
        for device in std::mem::take(&mut self.devices).into_values() {
            device.close(Duration::ZERO).await?;
        }
        self.join().await?;
        self.launch().await
    }

    /// Replaces the configuration and reloads it, as SIGHUP does: the exits are started again even if they have not
    /// changed. Other changes may need a [restart](Self::restart). After an error, the old configuration remains.
    pub async fn reload(&self, config: &str) -> Result<(), TestError> {
        let old = std::fs::read(self.config_file()).map_err(failed)?;
        std::fs::write(self.config_file(), config).map_err(failed)?;
        let reloaded = async {
            self.load_config()?;
            let (responder, response) = oneshot::channel();
            self.reloads.send(responder).await.map_err(|_| failed("it has stopped"))?;
            response.await.map_err(failed)?.map(drop).map_err(|problem| failed(problem.to_string()))
        };
        let outcome = reloaded.await;
        if outcome.is_err() {
            std::fs::write(self.config_file(), old).map_err(failed)?;
        }
        outcome
    }

    pub(crate) async fn start(registry: Registry, config: &str) -> Result<Self, TestError> {
        let mut gateway = Self {
            timeout: Duration::from_secs(30),
            listeners: Vec::new(),
            devices: BTreeMap::new(),
            stop: CancellationToken::new(),
            thread: None,
            reloads: mpsc::channel(1).0,
            registry: Arc::new(registry),
            directory: tempfile::tempdir().map_err(failed)?,
        };
        std::fs::write(gateway.config_file(), config).map_err(failed)?;
        gateway.launch().await?;
        Ok(gateway)
    }

    fn config_file(&self) -> PathBuf {
        self.directory.path().join("mqe-gateway.toml")
    }

    fn overrides(&self) -> Overrides {
        Overrides {
            data: Some(self.directory.path().join("data")),
            listen_mq: Some(ANY_PORT),
            listen_devices: Some(ANY_PORT),
            listen_admin: Some(ANY_PORT),
            ..Overrides::default()
        }
    }

    fn load_config(&self) -> Result<Config, TestError> {
        let mut config =
            Config { ha: Default::default(), ..Config::load(Some(&self.config_file()), &self.overrides())? };
        for listen in [&mut config.mqtt.listen, &mut config.http.listen, &mut config.admin.monitoring_listen]
        {
            *listen = listen.and(Some(ANY_PORT));
        }
        config.listeners.iter_mut().for_each(|listener| listener.listen = Some(ANY_PORT));
        Ok(config)
    }

    async fn launch(&mut self) -> Result<(), TestError> {
        let config = self.load_config()?;
        let invocation = Invocation {
            file: Some(self.config_file()),
            overrides: self.overrides(),
            registry: Arc::clone(&self.registry),
            is_tool: |_| false,
        };
        let (ready, listeners) = oneshot::channel();
        let (reloads, reload_requests) = mpsc::channel(1);
        self.reloads = reloads;
        self.stop = CancellationToken::new();
        let stop = self.stop.clone();
        let run = move || embedded::run(config, invocation, ready, reload_requests, &stop);
        self.thread =
            Some(thread::Builder::new().name("test-gateway".to_owned()).spawn(run).map_err(failed)?);
        match listeners.await {
            Ok(listeners) => self.listeners = listeners,
            // Startup failed, and the thread returns the cause.
            Err(_) => self.join().await?,
        }
        Ok(())
    }

    async fn join(&mut self) -> Result<(), TestError> {
        let Some(thread) = self.begin_stop() else { return Ok(()) };
        match tokio::task::spawn_blocking(|| thread.join()).await {
            Ok(Ok(outcome)) => outcome.map_err(|error| TestError::Gateway(format!("{error:#}").into())),
            _ => Err(TestError::Gateway("its thread panicked".into())),
        }
    }

    fn begin_stop(&mut self) -> Option<JoinHandle<anyhow::Result<()>>> {
        self.devices.clear();
        self.stop.cancel();
        self.thread.take()
    }

    async fn connect(&self) -> Result<Connection, TestError> {
        let address = self.address("mq").unwrap_or(ANY_PORT);
        let options =
            ConnectOptions::new("DEV.APP.SVRCONN".parse()?, address.ip().to_string(), address.port());
        Ok(Connection::connect(&options).await?)
    }

    async fn device(&mut self, name: &str) -> Result<&mut Device, TestError> {
        let address = self.address("devices").unwrap_or(ANY_PORT);
        Ok(match self.devices.entry(name.to_owned()) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let id: DeviceId = name.parse()?;
                let place =
                    StateLocation::Directory(self.directory.path().join("devices").join(hex::encode(name)));
                let options = DeviceOptions { place, ..DeviceOptions::new(address.to_string(), id.name()) };
                entry.insert(Device::open_as(id, options, None).await?)
            }
        })
    }
}

fn failed(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> TestError {
    TestError::Gateway(error.into())
}

impl Drop for TestGateway {
    fn drop(&mut self) {
        drop(self.begin_stop().map(JoinHandle::join));
    }
}
