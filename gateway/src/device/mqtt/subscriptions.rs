//! A session's topic filters. They select among the device's own messages, so any filter is safe to accept.

use mqe::DeviceId;
use mqe::area::Filters;

use super::reason::{self, MqttError};
use crate::settings::filter_matches;

/// The filters that the session's record holds, after the prefix `devices/ID/`. Stored sessions depend on the
/// order.
const BUILT_IN: [&str; 3] = ["in/#", "in/+", "#"];

/// The limits on the number and total length of a session's filters.
const FILTERS_MAX: usize = 256;
const FILTER_BYTES_MAX: usize = 16 << 10;

/// The filters, each with its granted QoS.
#[derive(Clone, Default)]
pub(super) struct Subscriptions(pub(super) Vec<(String, u8)>);

impl Subscriptions {
    pub(super) fn from_stored(id: DeviceId, built_in: Filters, mut others: Vec<(String, u8)>) -> Self {
        let filter = |rest| ["devices/", id.as_str(), "/", rest].concat();
        others.extend(
            BUILT_IN.into_iter().zip(built_in).filter_map(|(rest, qos)| qos.map(|qos| (filter(rest), qos))),
        );
        Self(others)
    }

    /// Returns the arguments of [`Self::from_stored`].
    pub(super) fn to_stored(&self, id: DeviceId) -> (Filters, Vec<(String, u8)>) {
        let (prefix, mut built_in, mut others) = (format!("devices/{id}/"), Filters::default(), Vec::new());
        for (filter, qos) in &self.0 {
            match BUILT_IN.iter().position(|rest| filter.strip_prefix(&prefix) == Some(rest)) {
                Some(index) => built_in[index] = Some(*qos),
                None => others.push((filter.clone(), *qos)),
            }
        }
        (built_in, others)
    }

    /// Adds a valid filter, or changes its QoS.
    pub(super) fn add(&mut self, filter: &str, qos: u8) -> Result<(), MqttError> {
        self.remove(filter);
        let bytes = || self.0.iter().map(|(filter, _)| filter.len()).sum::<usize>();
        if self.0.len() >= FILTERS_MAX || bytes() + filter.len() > FILTER_BYTES_MAX {
            let text =
                format!("a session can have {FILTERS_MAX} filters with {FILTER_BYTES_MAX} bytes in all");
            return Err(MqttError::new(reason::QUOTA_EXCEEDED, text));
        }
        self.0.push((filter.to_owned(), qos));
        Ok(())
    }

    /// Removes a filter, and returns whether it was there.
    pub(super) fn remove(&mut self, filter: &str) -> bool {
        self.0.extract_if(.., |(known, _)| known == filter).next().is_some()
    }

    /// Returns the highest QoS among the filters that match a topic.
    pub(super) fn granted_qos(&self, topic: &str) -> Option<u8> {
        self.0.iter().filter(|(filter, _)| filter_matches(filter, topic)).map(|(_, qos)| *qos).max()
    }

    pub(super) fn qos_levels(&self) -> impl Iterator<Item = u8> {
        self.0.iter().map(|(_, qos)| *qos)
    }
}
