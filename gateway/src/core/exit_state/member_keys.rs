//! Gives a device that moves to a peer its own keys for the messages to groups that it has had.
//!
//! The key of such a message cannot move itself, because the peer needs the same message for its other members.

use std::collections::BTreeSet;

use mqe::DeviceName;
use mqe::area::{Area, CopyRef, CopyState};
use mqe_exits::{Claim, ClaimValue, StateKey, Trail};

use super::moving::MovingKeys;
use super::{Duplicate, ExitState, Write};

/// Stands for the recipient in the key of a message to any group.
pub(in crate::core) const ANY_GROUP: &str = "/";
/// The number of delivery records' copies after which a step stops.
const STEP_COPIES: usize = 20_000;

impl ExitState {
    /// Replaces the keys of messages to groups with those for the leaving devices that have a copy. Returns the keys that are
    /// left for a further step.
    pub(in crate::core) fn split_by_member(
        &self,
        keys: &mut MovingKeys,
        leaving: &BTreeSet<String>,
        area: &Area,
        now_ms: u64,
    ) -> MovingKeys {
        let any_group = Some(ClaimValue::digest_of(ANY_GROUP));
        let is_for_group =
            |_: &StateKey, write: &mut Write| ClaimValue::recipient_in(&write.value) == any_group;
        let mut rest = MovingKeys(keys.0.extract_if(.., is_for_group).collect());
        let mut examined = 0;
        while examined < STEP_COPIES
            && let Some((key, write)) = rest.0.pop_first()
        {
            let Some(claim) = Claim::of_stored(&key.exit, &key.key, &write.value) else { continue };
            let Some(value) = ClaimValue::decode(&write.value) else { continue };
            let Some(msg_id) = value.to_owner(String::new()).msg_id else { continue };
            for copy in area.copies(msg_id, CopyRef::MIN) {
                examined += 1;
                // A restart of the peer can still delete a non-persistent copy.
                if let Some(member) = area.name_of(copy.number).filter(|name| leaving.contains(name.as_str()))
                    && (value.is_persistent() || copy.state == CopyState::Delivered)
                {
                    let member_key = claim.key_for_member(member.as_str());
                    // One that the device has brought here is for the message that it really had, and moves on by itself.
                    if self.shared.get_at(&member_key, now_ms).is_none() {
                        let value = value.clone().for_device(member.as_str()).encode();
                        keys.0.insert(member_key, Write { value, expires_s: write.expires_s });
                    }
                }
            }
        }
        rest
    }

    /// Finds the message with the same key that a member of a group has had at a peer.
    pub(in crate::core) fn find_earlier_copy(
        &self,
        trail: &Trail,
        member: &DeviceName,
        now_ms: u64,
    ) -> Option<Duplicate> {
        trail.claims.iter().find_map(|claim| {
            let key = claim.key_for_member(member.as_str());
            let stored = self.shared.get_at(&key, now_ms)?;
            let value = ClaimValue::decode(&stored).filter(|value| claim.is_repeat_of(value))?;
            Some(Duplicate::new(key, stored, &value))
        })
    }
}
