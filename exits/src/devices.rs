//! The information about devices that the gateway provides to exits.

use std::collections::BTreeMap;
use std::fmt::Debug;

use async_trait::async_trait;

use crate::ExitError;

/// A device's class and groups. See [`ExitContext::device_info`](crate::ExitContext::device_info).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeviceInfo {
    /// Whether the device is registered at this gateway. If not, the other fields follow from its name alone.
    pub is_known: bool,
    /// The name of the device's class, if it has one.
    pub class: Option<String>,
    /// The names of the device's groups, sorted, without its class and the built-in `all`.
    pub groups: Vec<String>,
}

/// Looks up devices by their MQ names.
#[doc(hidden)]
#[async_trait]
pub trait DeviceDirectory: Debug + Send + Sync + 'static {
    /// Returns the class of a device, or the class that an address names.
    fn class_of(&self, device: &str) -> Option<&str>;

    async fn device_info(&self, device: &str) -> Result<DeviceInfo, ExitError>;
}

/// The directory of an exit that runs outside a gateway's chain.
#[derive(Debug)]
pub(crate) struct NoDevices;

#[async_trait]
impl DeviceDirectory for NoDevices {
    fn class_of(&self, _: &str) -> Option<&str> {
        None
    }

    async fn device_info(&self, _: &str) -> Result<DeviceInfo, ExitError> {
        Err(ExitError::failed("only an exit in an [[exit]] section can look up devices"))
    }
}

/// A fixed directory for tests.
#[async_trait]
impl DeviceDirectory for BTreeMap<String, DeviceInfo> {
    fn class_of(&self, device: &str) -> Option<&str> {
        self.get(device)?.class.as_deref()
    }

    async fn device_info(&self, device: &str) -> Result<DeviceInfo, ExitError> {
        Ok(self.get(device).cloned().unwrap_or_default())
    }
}
