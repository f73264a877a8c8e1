//! Queues again the entries of a lost history, for `ha recover`. The slots may have moved since, and its tickets are gone.

use mqe::DeviceMessage;
use mqe::outbox::OutboxEntry;

use super::Sender;
use super::member::{lane_of, send_to_hub};
use super::merge::Ticket;
use super::note::{Routed, Upstream, parse_note};
use super::original::Original;
use super::queues::{HUB_QUEUE, Queue};
use crate::core::placement::Placement;
use crate::core::unit::Unit;

impl Placement {
    /// Returns whether the entry was added, or `None` if it is not from a queue between members.
    pub(in crate::core) fn merge_queued_entry(
        &mut self,
        queue: &str,
        envelope: &[u8],
        entry: &OutboxEntry,
        unit: &mut Unit<'_>,
    ) -> anyhow::Result<Option<bool>> {
        if !Queue::is_name(queue) {
            return Ok(None);
        }
        anyhow::ensure!(
            self.sharding.is_some(),
            "the copy is of a sharded gateway, but the configuration has no [sharding]"
        );

        let note = OutboxEntry::split_note(envelope).0;
        if queue == HUB_QUEUE {
            return Ok(Some(match parse_note(note)? {
                Upstream::Receipt { .. }
                | Upstream::Part(_)
                | Upstream::LetterRecords
                | Upstream::Claims { .. }
                | Upstream::Repeated(_)
                | Upstream::Uncounted { .. }
                | Upstream::Vacated { .. }
                | Upstream::Announced { .. } => false,
                note => send_to_hub(lane_of(entry.device), entry, &note, unit).is_some(),
            }));
        }

        let topology = self.topology();
        let (note, original) = match parse_note(note)? {
            Routed::Changed { original, note } => (*note, Some(original)),
            note => (note, None),
        };
        let original = original.as_ref();
        match note {
            Routed::Group { scope, is_retry, .. } => {
                let scopes = topology.scopes().into_iter();
                let entries = scopes.map(|(destination, own)| {
                    let scope = own.without(&own.without(&scope));
                    (destination, move |stub| Routed::Group { scope, stub, is_retry }.with_original(original))
                });
                self.route_with_ticket(
                    entry.message.descriptor.msg_id,
                    Ticket::new(None),
                    entries,
                    entry,
                    unit,
                );
            }
            Routed::Hold { due_ms, .. } => {
                let Some(to) = entry.device else { return Ok(Some(false)) };
                let (message, before_exits) = detach(entry, original)?;
                self.route_hold(to, &message, before_exits.as_ref(), due_ms, unit);
            }
            // The marks keep a device from getting it twice.
            Routed::Release { release, .. } if release.wave.is_none() => {
                let Some(to) = entry.device else { return Ok(Some(false)) };
                let (message, before_exits) = detach(entry, original)?;
                self.route_release(to, &message, before_exits.as_ref(), *release, Sender::Application, unit)?;
            }
            // The rollout that remains releases its own waves.
            Routed::Release { .. } | Routed::Request { .. } => return Ok(Some(false)),
            Routed::LetterRecords => return Ok(Some(false)),
            note if note.is_optional() => return Ok(Some(false)),
            Routed::Cancel { subject, is_operators, .. } => {
                let note = Routed::Cancel { subject, is_operators, stub: None };
                topology
                    .serving()
                    .for_each(|member| _ = self.add_routed((member, false), entry, &note, unit));
            }
            note => self.reroute(entry, original, note == Routed::Parked, unit),
        }
        Ok(Some(true))
    }
}

/// Returns an entry's message without the data of its original, and that original.
fn detach(
    entry: &OutboxEntry,
    original: Option<&Original>,
) -> anyhow::Result<(DeviceMessage, Option<DeviceMessage>)> {
    let mut entry = entry.clone();
    let before_exits = Routed::Plain.with_original(original).take_original(&mut entry)?;
    Ok((entry.message, before_exits))
}
