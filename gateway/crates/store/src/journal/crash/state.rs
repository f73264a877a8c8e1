//! A comparable model of a store's contents.

use std::collections::{BTreeMap, BTreeSet};

use super::world::{CheckResult, World};
use crate::tests::second_reader::Contents;
use crate::{Id, KeyedChange, Recovered, UnitId};

type Changes = Vec<(Vec<u8>, Option<Vec<u8>>)>;

/// The contents of a store as its user sees them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct State {
    pub(super) messages: BTreeSet<Id>,
    pub(super) keyed: BTreeMap<Vec<u8>, Vec<u8>>,
    pub(super) prepared: BTreeMap<UnitId, Unit>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Unit {
    pub(super) messages: Vec<Id>,
    pub(super) changes: Changes,
    pub(super) deletions: Vec<Id>,
}

pub(super) fn to_state(recovered: &Recovered) -> State {
    let pair = |c: &KeyedChange| (c.key.clone(), c.value.as_ref().map(|v| v.to_vec()));
    State {
        messages: recovered.messages.iter().map(|m| m.id).collect(),
        keyed: recovered.keyed.iter().map(|(k, v)| (k.clone(), v.to_vec())).collect(),
        prepared: recovered
            .prepared
            .iter()
            .map(|p| {
                let unit = Unit {
                    messages: p.messages.iter().map(|m| m.id).collect(),
                    changes: p.changes.iter().map(pair).collect(),
                    deletions: p.kills.iter().map(|k| k.id).collect(),
                };
                (p.unit, unit)
            })
            .collect(),
    }
}

impl World {
    /// Checks that the second reader, which is written only from disk-format.md, found the same contents.
    pub(super) fn check_second_reader(&self, recovered: &Recovered, found: &Contents) -> CheckResult {
        let keyed = recovered.keyed.iter().map(|(key, value)| (key.clone(), value.to_vec()));
        if keyed.collect::<BTreeMap<_, _>>() != found.keyed {
            return Err(format!("the second reader has keys {:?}", found.keyed).into());
        }
        let primary: BTreeSet<u64> = recovered.messages.iter().map(|m| m.id.as_u64()).collect();
        if primary != found.messages.keys().copied().collect() {
            return Err(format!("the second reader has messages {:?}", found.messages.keys()).into());
        }
        let prepared: Vec<u64> = recovered.prepared.iter().map(|p| p.unit.0.as_u64()).collect();
        if prepared != found.prepared.keys().copied().collect::<Vec<_>>() {
            return Err(format!("the second reader has prepared {:?}", found.prepared.keys()).into());
        }
        for (primary, secondary) in recovered.prepared.iter().zip(found.prepared.values()) {
            let ids: BTreeSet<u64> = primary.messages.iter().map(|m| m.id.as_u64()).collect();
            let changes =
                primary.changes.iter().map(|c| (c.key.clone(), c.value.as_ref().map(|v| v.to_vec())));
            let deletions: Vec<u64> = primary.kills.iter().map(|deletion| deletion.id.as_u64()).collect();
            if ids != secondary.messages.keys().copied().collect()
                || changes.collect::<Vec<_>>() != secondary.changes
                || deletions != secondary.deletions
            {
                return Err(format!("the second reader has a different prepared unit: {secondary:?}").into());
            }
        }
        let all = found.messages.iter().chain(found.prepared.values().flat_map(|p| &p.messages));
        for (id, message) in all {
            let content = self.bodies.get(&Id::from_u64(*id));
            if content.is_none_or(|content| message.body != *content) {
                return Err(
                    format!("the second reader has a different body for {}", Id::from_u64(*id)).into()
                );
            }
        }
        Ok(())
    }
}
