//! The results that a device reports for the messages that it has stored. It sends one at a time, over its main protocol.

use std::time::Duration;

use mq_wire::MsgId;

use super::Device;
use crate::tests::simulation::application::id;
use crate::tests::simulation::history::Event;
use crate::tests::simulation::run::StoredResult;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

impl Device {
    /// Decides the result for a message that was just stored. Some devices stay silent, and some fail at first.
    pub(super) fn store_result(&self, message: usize) {
        let planned = &self.run.scenario.messages[message];
        let device = self.index;
        let mut results = self.run.results.lock().unwrap();
        let is_first = !results.iter().any(|result| result.message == message && result.device == device);
        let is_applied = !(planned.is_bad || is_first && (device + message).is_multiple_of(5));
        if planned.result_seconds.is_some() && !(device + message).is_multiple_of(7) {
            results.push(StoredResult { message, device, is_applied, is_decided: false });
        }
    }

    /// Returns the index of the first result that has no outcome.
    pub(super) fn undecided_result(&self) -> Option<usize> {
        let results = self.run.results.lock().unwrap();
        results.iter().position(|result| result.device == self.index && !result.is_decided)
    }

    /// Waits until [`Self::undecided_result`] has an index that `is_new` accepts.
    pub(super) async fn next_result(&self, is_new: impl Fn(usize) -> bool) -> usize {
        loop {
            if let Some(index) = self.undecided_result().filter(|index| is_new(*index)) {
                return index;
            }
            if !self.run.scenario.messages.iter().any(|message| message.result_seconds.is_some()) {
                return std::future::pending().await;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Records that a result is being sent, and returns the MsgId that it is for and its data.
    pub(super) fn begin_result(&self, index: usize) -> (MsgId, &'static str) {
        let StoredResult { message, device, is_applied, .. } = self.run.results.lock().unwrap()[index];
        self.run.record(message, Event::ResultSent { device, is_applied });
        (MsgId(id(b'M', message)), if is_applied { "applied" } else { "failed: scripted" })
    }

    /// Records whether the gateway has accepted a result. QoS 0 does not tell.
    pub(super) fn end_result(&self, index: usize, is_accepted: Option<bool>) {
        let StoredResult { message, device, is_applied, .. } = self.run.results.lock().unwrap()[index];
        self.run.results.lock().unwrap()[index].is_decided = true;
        match is_accepted {
            Some(true) => self.run.record(message, Event::ResultAcknowledged { device, is_applied }),
            Some(false) => self.run.record(message, Event::ResultRefused { device }),
            None => {}
        }
    }
}
