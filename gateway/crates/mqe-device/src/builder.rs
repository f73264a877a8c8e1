//! Opens a device with the options that [`DeviceOptions`] does not have.

use crate::{
    Connector, Device, DeviceError, DeviceId, DeviceOptions, DeviceStore, DownloadOptions, FileStore,
    ForwardProxy, StateError, StateLocation, Transport,
};

/// Opens a [`Device`] with further options. [`Device::builder`] creates it.
#[derive(Debug, Clone)]
#[non_exhaustive]
#[must_use]
pub struct DeviceBuilder {
    id: DeviceId,
    options: DeviceOptions,
    tls: Option<Connector>,
    proxy: Option<ForwardProxy>,
    downloads: DownloadOptions,
    keeps_refused: bool,
}

impl DeviceBuilder {
    pub(super) fn new(options: DeviceOptions) -> Self {
        Self {
            id: options.name.into(),
            options,
            tls: None,
            proxy: None,
            downloads: DownloadOptions::default(),
            keeps_refused: false,
        }
    }

    /// Sets an id in place of `options.name`, which cannot contain `-` or `:`.
    pub fn id(self, id: DeviceId) -> Self {
        Self { id, ..self }
    }

    /// Connects over TLS. The gateway's certificate must name the host that is dialled.
    pub fn tls(self, tls: impl Into<Option<Connector>>) -> Self {
        Self { tls: tls.into(), ..self }
    }

    /// Connects through a forward proxy. TLS runs inside the tunnel, up to the gateway.
    pub fn proxy(self, proxy: impl Into<Option<ForwardProxy>>) -> Self {
        Self { proxy: proxy.into(), ..self }
    }

    /// Sets the options for downloads.
    pub fn downloads(self, downloads: DownloadOptions) -> Self {
        Self { downloads, ..self }
    }

    /// Sets whether a put that the gateway refuses stays in the store, until [`Device::resend`] or [`Device::remove_refused`].
    pub fn keep_refused(self, keeps_refused: bool) -> Self {
        Self { keeps_refused, ..self }
    }

    /// Opens the store at `options.place`, and starts to connect.
    pub async fn open(self) -> Result<Device, DeviceError> {
        match self.options.place.clone() {
            StateLocation::Memory(disk) => Ok(self.open_on(disk.open())),
            StateLocation::Directory(directory) => {
                let name = self.id.name();
                let opened = tokio::task::spawn_blocking(move || FileStore::open(&directory, name)).await;
                Ok(self.open_on(opened.unwrap_or(Err(StateError::Failed))?))
            }
        }
    }

    /// Like [`Self::open`], but uses `store` and ignores `options.place`.
    pub fn open_on(self, store: impl DeviceStore) -> Device {
        let transport = Transport {
            tls: self.tls,
            proxy: self.proxy,
            keeps_refused: self.keeps_refused,
            ..Transport::default()
        };
        Device::open_with_transport(self.id, self.options, store, transport, self.downloads)
    }
}
