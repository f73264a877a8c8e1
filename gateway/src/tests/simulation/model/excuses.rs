//! Counts the messages for which the model would accept anything but one delivery in order, even if that is what happened.

use std::collections::BTreeMap;
use std::fmt;

use super::{Guarantee, Model};
use crate::tests::simulation::workload::{Message, Route};

/// The excuse that a device chooses with its protocol, and that no event causes.
const PROTOCOL: &str = "QoS 0 or 1, or a session that does not last";

#[derive(Debug, Default)]
pub(in crate::tests::simulation) struct Excuses {
    messages: u64,
    strict: u64,
    only_protocol: u64,
    kinds: BTreeMap<&'static str, u64>,
}

impl fmt::Display for Excuses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { messages, strict, only_protocol, kinds } = self;
        let percent = 100.0 * *strict as f64 / *messages as f64;
        writeln!(f, "Checked without an excuse: {strict} of {messages} messages ({percent:.1} %)")?;
        writeln!(f, "Excused only by their protocol: {only_protocol}\nMessages with each excuse:")?;
        kinds.iter().try_for_each(|(kind, count)| writeln!(f, "{count:8} {kind}"))
    }
}

impl Model<'_> {
    pub(super) fn count_excuses(&self, totals: &mut Excuses) {
        for message in &self.scenario.messages {
            if message.sender().is_none() && message.recipients().is_empty() {
                continue;
            }
            let excuses = self.excuses(message);
            totals.messages += 1;
            totals.strict += u64::from(excuses.is_empty());
            totals.only_protocol += u64::from(excuses == [PROTOCOL]);
            for kind in excuses {
                *totals.kinds.entry(kind).or_default() += 1;
            }
        }
    }

    fn excuses(&self, message: &Message) -> Vec<&'static str> {
        let connecting = message.recipients().filter(|device| *device < self.scenario.devices.len());
        let any = |applies: &dyn Fn(usize) -> bool| connecting.clone().any(applies);
        let is_inexact = |device| self.delivery_guarantee(device) != Guarantee::ExactlyOnce;
        let is_put_again = self.returns(message) + self.returns(self.original(message)) > 0;
        let kinds = match message.route {
            Route::FromDevice { device, over_http, .. } => vec![
                (PROTOCOL, !over_http && self.guarantee(device) != Guarantee::ExactlyOnce),
                ("refusal", self.may_refuse_put(message)),
                ("duplicate", self.may_be_duplicate_put(message)),
                ("put again", is_put_again),
            ],
            _ => vec![
                (PROTOCOL, any(&is_inexact)),
                ("refusal", self.may_be_refused(message)),
                ("put again", is_put_again),
                ("discard", self.may_be_discarded(message)),
                ("duplicate", self.may_be_discarded_as_duplicate(message)),
                ("expiry", self.may_expire(message)),
                ("purge", self.may_be_purged(message)),
                ("restart", self.may_be_lost_in_restart(message)),
                ("displacement", self.may_be_displaced(message)),
                (
                    "in doubt",
                    any(&|device| !is_inexact(device) && self.may_stay_unconfirmed(message, device)),
                ),
                ("withdrawal", any(&|device| self.is_withdrawn(message, device))),
                (
                    "two routes",
                    self.scenario
                        .messages
                        .iter()
                        .any(|it| self.has_left_before(it, message) || self.is_left_behind(message, it)),
                ),
                ("lagging source", self.has_waited_for_backlog(message)),
                ("sent again", self.repeats(message) > 0),
                ("version", message.route == Route::ToTills),
            ],
        };
        kinds.into_iter().filter_map(|(kind, applies)| applies.then_some(kind)).collect()
    }
}
