//! Suggests an existing object name that differs from the given one only in letter case.

use mqsc::{Kinds, Name};

use crate::core::event_loop::Core;

impl Core {
    pub(crate) fn find_object_ignoring_case(&self, kinds: Kinds, name: Name) -> Option<Name> {
        self.queue_manager.name_in_other_case(kinds, name)
    }
}
