//! Remembers whether a message can have ended the device's run, so that HELLO can take back false failures.
//!
//! Behind a TCP proxy, a broken link looks like a crash to the gateway. Only the application's decision or the loading of a
//! download can fail on a message.

use super::Driver;
use crate::{DeviceStore, ReceiveMode, StateError, StoreContent};

impl<S: DeviceStore> Driver<S> {
    /// Returns whether an unconfirmed message may have ended the previous run. A later connection of this run follows a
    /// broken link.
    pub(super) fn may_have_crashed_on_message(&self) -> bool {
        self.status.sessions == 0
            && !self.store.content().is_safe
            && (self.options.intake != ReceiveMode::Store || self.downloads.has_idle())
    }

    /// Stores whether this run is at risk, if the next run needs that. It changes at most three times for a connection.
    pub(super) async fn store_risk(&mut self) -> Result<(), StateError> {
        let has_begun = self.status.sessions > 0 || self.protocol.is_ready();
        let can_be_blamed = self.options.intake == ReceiveMode::Ask || self.downloads.has_idle();
        let was_safe = self.store.content().is_safe;
        let is_safe = !self.is_at_risk && (was_safe || (has_begun && can_be_blamed));
        if is_safe != was_safe {
            Box::pin(self.write_with_retries(vec![StoreContent::safety_entry(is_safe)])).await?;
        }
        Ok(())
    }
}
