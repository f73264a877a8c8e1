//! Messages that a device never settles: those it releases again and again (the poison limit), and those that
//! stay in doubt (forced ends; exactly-once.md#gateway-to-device). Only the device's own word counts as a failure; a bad link never does.

use std::ops::RangeInclusive;

use mq_wire::Reason;
use store::{Batch, Commit, Id};

use super::counters::Counter;
use super::{Area, NoticeKind, Owed, keys};
use crate::Now;

impl Area {
    /// The device releases a message. That counts if it is in doubt; at the limit it ends, and a dead letter is owed.
    pub(super) fn count_release(&mut self, number: u32, id: Id, commit: &mut Commit) {
        let Some(device) = self.devices.get_mut(number) else { return };
        let Some(doubt) = device.live().doubt.get(&id).filter(|doubt| doubt.rejected.is_none()) else {
            return;
        };
        let entry = doubt.entry;
        let count = self.releases.get(&(number, id)).map_or(1, |count| count.saturating_add(1));
        if count < self.settings.classes.policy(&device.name).releases_max {
            self.releases.insert((number, id), count);
            commit.set(keys::releases(number, id), vec![count]);
        } else {
            device.live().doubt.remove(&id);
            self.bytes -= u64::from(entry.length());
            let owed = Owed::DeadLetter(Reason::BACKOUT_THRESHOLD_REACHED);
            let end =
                device.end_owing(&entry, Counter::DeadLettered, owed, self.latest, &mut self.debts, commit);
            self.history.ended(end);
            let text = format!("message {id} was released {count} times; moving it to the dead-letter queue");
            self.notices.tell(device.name, NoticeKind::Poison, text);
            self.forget_release(number, id, commit);
        }
        // More than one for each that comes, so that a connection that never ends gathers none.
        self.forget_releases(number, 2, commit);
    }

    pub(super) fn forget_release(&mut self, number: u32, id: Id, commit: &mut Commit) {
        if self.releases.remove(&(number, id)).is_some() {
            commit.remove(keys::releases(number, id));
        }
    }

    /// Of a device's oldest counts, forgets those whose messages have ended. Its entries must be in memory.
    pub(super) fn forget_releases(&mut self, number: u32, oldest: usize, commit: &mut Commit) {
        let Some(device) = self.devices.get(number) else { return };
        let in_doubt = |id: &Id| device.live.as_ref().is_some_and(|live| live.doubt.contains_key(id));
        let ids = self.releases.range(of_device(number)).take(oldest).map(|((_, id), _)| *id);
        let ended: Vec<Id> = ids.filter(|id| !in_doubt(id) && device.find(*id).is_none()).collect();
        for id in ended {
            self.forget_release(number, id, commit);
        }
    }

    /// Ends what has been in doubt for too long. The device may never have got it, so it is kept as a dead letter.
    pub(super) fn force_overdue(&mut self, number: u32, now: Now, batch: &mut Batch) -> usize {
        let Some(device) = self.devices.get(number) else { return 0 };
        let doubts = device.live.iter().flat_map(|live| live.doubt.values());
        let overdue = doubts.filter(|doubt| doubt.overdue.is_some_and(|at| at <= now.instant));
        let ids: Vec<Id> = overdue.map(|doubt| doubt.entry.id).collect();
        let Some(first) = ids.first() else { return 0 };
        let text = format!(
            "{} messages starting at {first} were in doubt for too long; moving them to the dead-letter queue, \
             although the device may also have them",
            ids.len()
        );
        self.notices.tell(device.name, NoticeKind::Forced, text);
        self.force_ends(number, &ids, true, now, batch)
    }

    /// Ends those of these messages that are in doubt, each with a tombstone; how many they were.
    pub(super) fn force_ends(
        &mut self,
        number: u32,
        ids: &[Id],
        dead_letter: bool,
        now: Now,
        batch: &mut Batch,
    ) -> usize {
        let Some(device) = self.devices.get_mut(number) else { return 0 };
        let (mut commit, mut ended) = (Commit::default(), 0);
        for id in ids {
            let Some(doubt) = device.live().doubt.remove(id) else { continue };
            device.live().tombs.insert(*id);
            commit.set(keys::tombstone(number, *id), now.wall_ms.to_be_bytes().to_vec());
            self.bytes -= u64::from(doubt.entry.length());
            if dead_letter {
                // A reason of its own: whoever sends it again must know that the device may have it.
                let owed = Owed::DeadLetter(doubt.rejected.unwrap_or(Reason::OUTCOME_PENDING));
                let end = device.end_owing(
                    &doubt.entry,
                    Counter::Forced,
                    owed,
                    now.instant,
                    &mut self.debts,
                    &mut commit,
                );
                self.history.ended(end);
            } else {
                self.history.ended(device.end(&doubt.entry, Counter::Forced, &mut commit));
            }
            ended += 1;
        }
        device.commit(commit, batch, &mut self.newest);
        self.set_timer(number);
        self.rest(number);
        ended
    }
}

fn of_device(number: u32) -> RangeInclusive<(u32, Id)> {
    (number, Id::from_u64(0))..=(number, Id::from_u64(u64::MAX))
}
