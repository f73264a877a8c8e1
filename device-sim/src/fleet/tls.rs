//! The TLS options of a fleet's devices and MQ applications.

use std::path::PathBuf;

use anyhow::Context;
use mq_client::TlsOptions;
use mqe::DeviceName;
use mqe_tls::{Connector, Files};

/// The TLS options for [`Fleet::open_with`](super::Fleet::open_with). The default uses no TLS.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct FleetTls {
    /// The TLS files with which devices connect. If `None`, they connect without TLS.
    pub devices: Option<Files>,
    /// A directory with `NAME.pem` and `NAME.key` for each device, which replace the certificate in
    /// `devices`.
    pub device_certificates: Option<PathBuf>,
    /// The options with which the applications connect.
    pub mq: Option<TlsOptions>,
}

impl FleetTls {
    /// Loads a device's connector. Each device has its own, so that it resumes only its own sessions.
    pub(super) fn connector_for(&self, device: DeviceName) -> anyhow::Result<Option<Connector>> {
        let Some(mut files) = self.devices.clone() else { return Ok(None) };
        if let Some(directory) = &self.device_certificates {
            files = files.with_identity(
                directory.join(format!("{device}.pem")),
                directory.join(format!("{device}.key")),
            );
        }
        Connector::new(files).map(Some).with_context(|| format!("device {device}"))
    }
}
