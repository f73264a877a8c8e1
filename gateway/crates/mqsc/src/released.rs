//! Released names of items that have been renamed. They keep working, but are hidden from the documentation.

use mq_wire::pcf::Message;

use crate::pcf::{CommandError, Responses};
use crate::{Amq, Command, DisplayedObject, Namespace, ObjectKind, Outcome, Session};
use crate::{AttributeSelection, Display, Keyword, Kinds, Pattern, Row};

pub use crate::{
    AttributeSelection as Show, ComponentKind as Runs, LocatedCommand as Located, MatchMode as Matching,
    Namespace as Space, SourcePosition as Place, SyntaxErrorKind as Mistake, UnmatchableValue as Unmatchable,
};

pub(crate) mod pcf {
    pub use crate::pcf::{
        CommandError as Wrong, Responses as Answers, definition_from_response as definition_in,
        reject_malformed as unreadable,
    };
}

impl Command {
    #[doc(hidden)]
    pub fn done(&self) -> Option<Amq> {
        self.success_message()
    }
}

impl ObjectKind {
    #[doc(hidden)]
    pub fn space(self) -> Namespace {
        self.namespace()
    }
}

impl Responses {
    #[doc(hidden)]
    pub fn found(&mut self, objects: &[DisplayedObject]) -> Vec<Message> {
        self.push_objects(objects)
    }

    #[doc(hidden)]
    pub fn end(self, outcome: &Outcome) -> Vec<Message> {
        self.finish(outcome)
    }

    #[doc(hidden)]
    pub fn refused(self, error: CommandError) -> Vec<Message> {
        self.reject(error)
    }
}

impl Session {
    #[doc(hidden)]
    pub fn is_hopeless(&self) -> bool {
        self.is_not_mqsc()
    }

    #[doc(hidden)]
    pub fn answered(&mut self, failed: bool) {
        self.record_result(failed);
    }
}

impl Display {
    #[doc(hidden)]
    pub fn of(kinds: Kinds, pattern: Pattern, show: AttributeSelection) -> Self {
        Self::new(kinds, pattern, show)
    }
}

impl Row {
    #[doc(hidden)]
    pub fn word_of(&self, number: i32) -> Option<Keyword> {
        self.keyword_for(number)
    }
}
