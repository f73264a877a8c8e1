//! Starts the exit chain, and provides it with information about devices.

use std::num::NonZeroUsize;
use std::sync::Arc;

use mqe::DeviceName;
use mqe::area::Classes;
use mqe_exits::{Chain, DeviceDirectory, DeviceInfo, ExitError, Registry, async_trait};

use crate::core::CoreHandle;
use crate::service::ConfigStateFactory;

/// Starts the configured exits. They continue the statistics of the `previous` chain.
pub(crate) async fn start_chain(
    settings: &ConfigStateFactory,
    registry: &Registry,
    core: &CoreHandle,
    previous: Option<&Chain>,
) -> anyhow::Result<Chain> {
    let config = &settings.config;
    let devices = Devices { classes: settings.rules.classes.clone(), core: core.connection() };
    let builder = Chain::builder(registry, Vec::new())
        .for_gateway(config.chain(), Arc::new(devices))
        .with_state(Arc::clone(core.exit_state()) as _)
        .continuing(previous)
        .gateway_names(config.gateway_names().to_vec())
        .instances(NonZeroUsize::new(config.gateway.exit_instances as usize));
    #[cfg(test)]
    let builder = if turmoil::in_simulation() { builder.as_tasks() } else { builder };
    // The error's text already includes its cause, which a context would repeat.
    builder.start().await.map_err(|error| anyhow::anyhow!("cannot start the exits: {error}"))
}

impl super::CoreParts {
    pub(crate) async fn start_chain(&self, registry: &Registry) -> anyhow::Result<Chain> {
        start_chain(&self.state_factory, registry, &self.core, None).await
    }
}

#[derive(Debug)]
struct Devices {
    /// The classes when the chain started, so that a selector needs no call to the core.
    classes: Classes,
    core: CoreHandle,
}

#[async_trait]
impl DeviceDirectory for Devices {
    fn class_of(&self, device: &str) -> Option<&str> {
        let name = DeviceName::parse_name_or_class(device).ok()?;
        let index =
            if name.is_class() { self.classes.index_of_address(&name) } else { self.classes.index_of(&name) };
        Some(&self.classes.named[index?].name)
    }

    async fn device_info(&self, device: &str) -> Result<DeviceInfo, ExitError> {
        let Ok(name) = DeviceName::new(device) else { return Ok(DeviceInfo::default()) };
        self.core.query(move |core| core.device_info(&name)).await.map_err(ExitError::failed)
    }
}
