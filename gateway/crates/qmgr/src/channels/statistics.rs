//! Channel statistics (STATCHL) for each channel and partner, summed over all connections in an interval.
//! `crate::monitoring::statistics` describes when they are published.

use mq_wire::pcf::{Parameter, ParameterId, ParameterValue};
use mqsc::Attribute;

use super::{ChannelEnd, ChannelInstanceId};
use crate::manager::QueueManager;
use crate::monitoring::settings::own_setting;

/// The statistics of one channel and partner for the current interval.
#[derive(Debug, Default)]
pub(crate) struct ChannelStatistics {
    channel_type: i32,
    connection: String,
    messages: u64,
    bytes: u64,
    full_batches: u64,
    incomplete_batches: u64,
    batched_messages: u64,
    put_retries: u64,
}

/// An occurrence that channel statistics count.
#[derive(Debug, Clone, Copy)]
pub(super) enum ChannelActivity {
    /// Transferred messages. The byte count includes transmission headers.
    Messages {
        count: u64,
        bytes: u64,
    },
    Batch {
        messages: u32,
    },
    PutRetry,
}

impl QueueManager {
    pub(super) fn count_for_channel(&mut self, run: ChannelInstanceId, activity: ChannelActivity) {
        let Some(instance) = self.channels.instances.get(&run) else { return };
        if !self.monitoring.channel_statistics.is_on(own_setting(&instance.attributes, Attribute::STATCHL)) {
            return;
        }
        let stats =
            self.statistics.channels.entry(instance.channel_end()).or_insert_with(|| ChannelStatistics {
                channel_type: instance.kind.type_number().unwrap_or_default(),
                connection: instance.connection.clone(),
                ..ChannelStatistics::default()
            });
        match activity {
            ChannelActivity::Messages { count, bytes } => {
                stats.messages += count;
                stats.bytes += bytes;
            }
            ChannelActivity::Batch { messages } => {
                let full = instance
                    .negotiated
                    .as_ref()
                    .is_some_and(|negotiated| messages >= negotiated.batch_messages.into());
                stats.full_batches += u64::from(full);
                stats.incomplete_batches += u64::from(!full);
                stats.batched_messages += u64::from(messages);
            }
            ChannelActivity::PutRetry => stats.put_retries += 1,
        }
        self.schedule_statistics();
    }
}

impl ChannelStatistics {
    /// Returns the PCF group for this channel in a statistics message.
    pub(crate) fn to_pcf_group(&self, end: &ChannelEnd) -> Parameter {
        let count = |id, count: u64| Parameter::int(id, i32::try_from(count).unwrap_or(i32::MAX));
        let members = [
            Parameter::text(ParameterId::CACH_CHANNEL_NAME, end.channel.to_string()),
            Parameter::int(ParameterId::IACH_CHANNEL_TYPE, self.channel_type),
            Parameter::text(ParameterId::CA_REMOTE_Q_MGR_NAME, end.partner.to_string()),
            Parameter::text(ParameterId::CACH_CONNECTION_NAME, &self.connection),
            count(ParameterId::IAMO_MSGS, self.messages),
            Parameter {
                id: ParameterId::IAMO64_BYTES,
                value: ParameterValue::Int64(self.bytes.try_into().unwrap_or(i64::MAX)),
            },
            count(ParameterId::IAMO_FULL_BATCHES, self.full_batches),
            count(ParameterId::IAMO_INCOMPLETE_BATCHES, self.incomplete_batches),
            count(
                ParameterId::IAMO_AVG_BATCH_SIZE,
                self.batched_messages / (self.full_batches + self.incomplete_batches).max(1),
            ),
            count(ParameterId::IAMO_PUT_RETRIES, self.put_retries),
        ];
        Parameter::group(ParameterId::GACF_CHL_STATISTICS_DATA, members)
    }
}
