//! The options of a device.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mqe::DeviceName;

use super::memory::MemoryDisk;
use super::status::Counts;

/// The options for opening a device.
#[derive(Clone)]
pub struct DeviceOptions {
    /// The gateway's address, or those of its nodes.
    pub route: Route,
    /// The device's name.
    pub name: DeviceName,
    /// The token that authenticates the device.
    pub token: Bytes,
    /// A human-readable description of the device.
    pub product: String,
    /// The location of the device's state.
    pub place: StateLocation,
    /// Whether the device receives messages, and whether the library or the application accepts them.
    pub intake: ReceiveMode,
    /// The number of messages requested at a time.
    pub window_messages: u32,
    /// The number of bytes requested at a time.
    pub window_bytes: u32,
    /// The time that a GET waits at the gateway. With zero, the device requests messages until none are left,
    /// and then stops requesting on that connection.
    pub get_wait: Duration,
    /// With [`ReceiveMode::Store`]: the total number of messages to accept while the device is open. Further
    /// messages are released.
    pub take_max: Option<u64>,
    /// With [`ReceiveMode::Store`]: stop requesting messages while this many are not yet marked as used.
    pub unused_max: usize,
    /// The time limit for connecting and the handshake.
    pub connect_timeout: Duration,
    /// The initial delay before reconnecting. It doubles after each failure.
    pub pause_first: Duration,
    /// The maximum delay before reconnecting.
    pub pause_max: Duration,
    /// The counters to update. A fleet shares one set among its devices.
    pub counts: Arc<Counts>,
}

/// Omits the token.
impl fmt::Debug for DeviceOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DeviceOptions")
            .field("route", &self.route)
            .field("name", &self.name)
            .field("product", &self.product)
            .field("place", &self.place)
            .field("intake", &self.intake)
            .finish_non_exhaustive()
    }
}

impl DeviceOptions {
    /// Returns the default options: state is kept in memory, and all messages are stored and confirmed.
    pub fn new(gateway: impl Into<String>, name: DeviceName) -> Self {
        Self {
            route: Route::To(gateway.into()),
            name,
            token: Bytes::new(),
            product: format!("mqe-device {}", env!("CARGO_PKG_VERSION")),
            place: StateLocation::Memory(MemoryDisk::default()),
            intake: ReceiveMode::Store,
            window_messages: 64,
            window_bytes: 256 * 1024,
            get_wait: Duration::from_secs(30),
            take_max: None,
            unused_max: 256,
            connect_timeout: Duration::from_secs(15),
            pause_first: Duration::from_millis(50),
            pause_max: Duration::from_secs(1),
            counts: Arc::default(),
        }
    }
}

/// The addresses that a device connects to.
#[derive(Clone)]
pub enum Route {
    /// A fixed address, as `host:port`, or the addresses of a gateway's nodes, separated by commas. The
    /// device stays with the node that serves it, and tries the next after a refusal, a failed connection or
    /// a timeout.
    To(String),
    /// A function that returns the address or list for each connection, given its number from 0.
    Each(Arc<dyn Fn(u64) -> String + Send + Sync>),
}

impl Route {
    pub(super) fn address(&self, connection: u64) -> String {
        match self {
            Self::To(address) => address.clone(),
            Self::Each(choose) => choose(connection),
        }
    }
}

impl fmt::Debug for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::To(address) => f.write_str(address),
            Self::Each(_) => f.write_str("chosen for each connection"),
        }
    }
}

/// The location of a device's state.
#[derive(Debug, Clone)]
pub enum StateLocation {
    /// In memory. The state is lost when the last clone of the disk is dropped.
    Memory(MemoryDisk),
    /// In a dedicated directory.
    Directory(PathBuf),
}

/// The mode in which a device receives messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReceiveMode {
    /// Request, store and confirm messages automatically.
    Store,
    /// Request messages, and let the application accept, reject or release each one while the connection
    /// lasts. No more are requested until the whole window is decided. Undecided messages are redelivered if
    /// the connection breaks.
    Ask,
    /// Do not request messages.
    Off,
}
