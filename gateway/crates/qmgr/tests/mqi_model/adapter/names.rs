//! Maps the ids, tokens and dynamic queue names that the model generates to those that the queue manager
//! generates. A pair is learned when both sides first return it in the same field, and must match from then
//! on.

use std::collections::BTreeMap;

use mq_wire::MsgToken;

use crate::calls::Id;

#[derive(Debug, Default)]
pub(crate) struct NameMapping {
    ids: BTreeMap<Id, Id>,
    ids_reverse: BTreeMap<Id, Id>,
    tokens: BTreeMap<u64, MsgToken>,
    tokens_reverse: BTreeMap<MsgToken, u64>,
    queues: BTreeMap<String, String>,
    queues_reverse: BTreeMap<String, String>,
}

/// Returns `true` if the model generated this id.
fn is_generated(id: &Id) -> bool {
    id.starts_with(b"made.")
}

impl NameMapping {
    /// Translates a model id to the queue manager's id.
    pub(crate) fn id(&self, id: &Id) -> Id {
        self.ids.get(id).copied().unwrap_or(*id)
    }

    /// Translates a queue manager id to the model's id. A newly generated id is paired with `expected`.
    pub(crate) fn id_to_model(&mut self, id: Id, expected: &Id) -> Id {
        if let Some(known) = self.ids_reverse.get(&id) {
            return *known;
        }
        if is_generated(expected) && id.starts_with(b"AMQ ") && !self.ids.contains_key(expected) {
            self.ids.insert(*expected, id);
            self.ids_reverse.insert(id, *expected);
            return *expected;
        }
        id
    }

    /// Returns `true` if the model's id can be translated.
    pub(crate) fn has_id_mapping(&self, id: &Id) -> bool {
        !is_generated(id) || self.ids.contains_key(id)
    }

    pub(crate) fn token(&self, token: u64) -> MsgToken {
        self.tokens.get(&token).copied().unwrap_or(MsgToken::NONE)
    }

    pub(crate) fn token_to_model(&mut self, token: MsgToken, expected: u64) -> u64 {
        if let Some(known) = self.tokens_reverse.get(&token) {
            return *known;
        }
        if self.tokens.contains_key(&expected) {
            return 0;
        }
        self.tokens.insert(expected, token);
        self.tokens_reverse.insert(token, expected);
        expected
    }

    pub(crate) fn has_token_mapping(&self, token: u64) -> bool {
        self.tokens.contains_key(&token)
    }

    pub(crate) fn clear_tokens(&mut self) {
        self.tokens.clear();
        self.tokens_reverse.clear();
    }

    pub(crate) fn queue<'a>(&'a self, name: &'a str) -> &'a str {
        self.queues.get(name).map_or(name, String::as_str)
    }

    /// Returns the model's name for a queue, or `name` itself if it is not mapped.
    pub(crate) fn model_queue_name(&self, name: String) -> String {
        self.queues_reverse.get(&name).cloned().unwrap_or(name)
    }

    pub(crate) fn queue_to_model(&mut self, name: String, expected: &str) -> String {
        if let Some(known) = self.queues_reverse.get(&name) {
            return known.clone();
        }
        let dynamic = expected.starts_with("MADE.MODEL") && name.starts_with("MADE.") && name.len() > 5;
        if dynamic && !self.queues.contains_key(expected) {
            self.queues.insert(expected.to_owned(), name.clone());
            self.queues_reverse.insert(name, expected.to_owned());
            return expected.to_owned();
        }
        name
    }
}
