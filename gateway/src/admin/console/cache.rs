//! Recent responses to expensive API requests, which the refreshes of all open pages share.
//!
//! It must hold only what every role may read, and a key must include any scope.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::session::lock;
use crate::clock;

const ENTRIES_MAX: usize = 64;

struct Entry {
    target: String,
    at: Instant,
    response: Value,
}

#[derive(Default)]
pub(super) struct Cache(Mutex<VecDeque<Entry>>);

impl Cache {
    pub(super) fn get(&self, target: &str, age_max: Duration) -> Option<Value> {
        let entries = lock(&self.0);
        let entry = entries.iter().find(|entry| entry.target == target)?;
        (clock::instant() < entry.at + age_max).then(|| entry.response.clone())
    }

    pub(super) fn insert(&self, target: String, response: Value) {
        let mut entries = lock(&self.0);
        entries.retain(|entry| entry.target != target);
        entries.push_front(Entry { target, at: clock::instant(), response });
        entries.truncate(ENTRIES_MAX);
    }
}
