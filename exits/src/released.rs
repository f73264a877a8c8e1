//! Released names of items that have been renamed. They keep working, but are hidden from the documentation.

use mq_wire::QMgrName;

use crate::ReceiveExit;
use crate::channel::{ChannelExitError, ChannelExits};
use crate::testing::Harness;

pub(crate) mod channel {
    pub use crate::channel::{ChannelExitError as EndedByExit, SuppressedMessage as Suppressed};
}

impl ChannelExits {
    #[doc(hidden)]
    pub async fn partner_is(&self, partner: QMgrName) -> Result<(), ChannelExitError> {
        self.set_partner(partner).await
    }
}

impl<E: ReceiveExit> Harness<E> {
    #[doc(hidden)]
    pub fn of_gateway(exit: E, data: &str, names: &[QMgrName]) -> Self {
        Self::with_gateway(exit, data, names)
    }
}
