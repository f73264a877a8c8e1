//! Logs how long the store was not written, and how many messages expire as a result.
//!
//! A start with an incorrect clock is indistinguishable from a start after a long outage, so expiry is not
//! delayed. The log line lets an operator explain the missing messages.
//!
//! | key | value |
//! |---|---|
//! | `gW` | wall-clock milliseconds of a recent write, big-endian |

use store::{Batch, Commit, OwnerId, Recovered, Summary};

use crate::core::turn::format_time;

const KEY: &[u8] = b"gW";
/// The minimum interval between stored times. The time is written only together with other changes.
const SAVE_EVERY_MS: u64 = 60_000;
/// The minimum gap that is logged.
const GAP_MS_MIN: u64 = 3_600_000;

/// The most recently stored write time, in wall-clock milliseconds.
#[derive(Debug)]
pub(in crate::core) struct LastWrite(u64);

impl LastWrite {
    /// Reads the stored time, and logs a large difference from `now_ms`.
    pub(in crate::core) fn recover(
        recovered: &Recovered,
        summaries: &[(OwnerId, Summary)],
        now_ms: u64,
    ) -> Self {
        let value = recovered.keyed.iter().find(|(key, _)| key == KEY);
        let Some(last_ms) = value.and_then(|(_, value)| value[..].try_into().ok()).map(u64::from_be_bytes)
        else {
            return Self(0);
        };
        if now_ms.abs_diff(last_ms) >= GAP_MS_MIN {
            let gap = last_ms..=now_ms;
            tracing::warn!(
                last_write = format_time(last_ms),
                gap_hours = (now_ms as i64 - last_ms as i64) / 3_600_000,
                expired_messages =
                    recovered.messages.iter().filter(|message| gap.contains(&message.expiry_ms)).count(),
                offline_devices_with_expired_messages =
                    summaries.iter().filter(|(_, summary)| gap.contains(&summary.next_expiry_ms)).count(),
                "the system time differs greatly from the store's last write; the gap counts towards \
                 expiry, age limits and park time"
            );
        }
        Self(last_ms)
    }

    /// Adds the time to a batch that is about to be written, if that is due.
    pub(in crate::core) fn save(&mut self, now_ms: u64, batch: &mut Batch) {
        if !batch.is_empty() && now_ms.abs_diff(self.0) >= SAVE_EVERY_MS {
            self.0 = now_ms;
            let mut commit = Commit::default();
            commit.set(KEY, now_ms.to_be_bytes().to_vec());
            batch.commit(commit);
        }
    }
}
