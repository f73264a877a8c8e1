//! Remembers whether a message can have ended the device's run, so that HELLO can take back a false failure.
//!
//! Behind a TCP proxy, a broken link looks like a crash to the gateway. Only the application's decision or the loading of a
//! download can fail on a message.

use super::Driver;
use crate::{DeviceStore, ReceiveMode, StateError, StoreContent};

impl<S: DeviceStore> Driver<S> {
    /// Returns whether an unconfirmed message may have ended the previous run. A later connection of this run follows a
    /// broken link.
    pub(super) fn may_have_crashed_on_message(&self) -> bool {
        !self.has_resumed
            && !self.store.content().is_safe
            && (self.options.intake != ReceiveMode::Store || self.downloads.has_idle())
    }

    /// Ends the risk at an orderly close, unless the application has left a message undecided.
    pub(super) async fn close(&mut self) {
        self.is_at_risk = !self.undecided.is_empty();
        // Without the entry, the next run merely takes nothing back.
        let _ = self.store_risk().await;
    }

    /// Stores whether this run is at risk, if the next run needs that. It changes at most four times for a connection.
    pub(super) async fn store_risk(&mut self) -> Result<(), StateError> {
        let can_be_blamed = self.options.intake == ReceiveMode::Ask || self.downloads.has_idle();
        let was_safe = self.store.content().is_safe;
        let is_safe = !self.is_at_risk && (was_safe || (self.has_resumed && can_be_blamed));
        if is_safe != was_safe {
            Box::pin(self.write_with_retries(vec![StoreContent::safety_entry(is_safe)])).await?;
        }
        Ok(())
    }
}
