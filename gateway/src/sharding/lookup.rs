//! Asks the members whether a name is that of a device, which the hub's own store cannot say.

use std::sync::Arc;

use mq_wire::{QMgrName, QName};
use mqe::DeviceName;
use mqe::slots::Slot;

use super::{CallError, Client, Shard};
use crate::core::DeviceLookup;
use crate::core::sharding::Whereabouts;

impl Shard {
    /// Returns whether any member has a device or group. Fails if one that may have it does not respond.
    pub(crate) async fn exists(self: &Arc<Self>, name: DeviceName) -> Result<bool, CallError> {
        loop {
            let topology = self.topology();
            let holders = if name.is_class() {
                topology.in_order_of_moves()
            } else {
                topology.holders(Slot::of(&name))
            };
            for member in holders {
                if Client::new(self, member).lookup(&[name]).await?.contains(&Whereabouts::Known) {
                    return Ok(true);
                }
            }
            if self.topology().version == topology.version {
                return Ok(false);
            }
        }
    }

    /// Returns the lookup for dead letters, if this is the hub.
    pub(crate) fn device_lookup(self: &Arc<Self>) -> Option<Arc<dyn DeviceLookup>> {
        self.is_hub().then(|| Arc::clone(self) as _)
    }
}

#[async_trait::async_trait]
impl DeviceLookup for Shard {
    async fn prepare_redrive(self: Arc<Self>, queue: QName, q_mgr: QMgrName) -> anyhow::Result<()> {
        let core = self.core.live_connection().await?;
        let unrouted =
            core.query(move |core| core.placement.unrouted_name(queue, q_mgr, &core.stores)).await?;
        if let Some(name) = unrouted {
            let exists = self.exists(name).await?;
            core.update(move |core, _| core.placement.record_lookup(name, exists)).await?;
        }
        Ok(())
    }
}
