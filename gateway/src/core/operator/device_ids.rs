//! Shows a device by the id that it logs in with, where the core knows it only by its MQ name.

use mqe::DeviceName;

use crate::core::event_loop::Core;

impl Core {
    /// Returns a device's id, unless that is its name.
    pub(crate) fn distinct_id(&self, name: &DeviceName) -> Option<String> {
        self.area.id_of(name).filter(|id| id.as_str() != name.as_str()).map(|id| id.to_string())
    }

    /// Replaces the name after each word "device" with its id. An MQ address keeps the name.
    pub(crate) fn with_device_ids(&self, text: &str) -> String {
        const WORD: &str = "device ";
        let mut parts = text.split(WORD);
        let mut shown = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let (name, rest) = part.split_at(part.find([' ', ',', ';', ':', ')']).unwrap_or(part.len()));
            // Only a name with `_` can stand for another id.
            let id = Some(name)
                .filter(|name| name.contains('_'))
                .and_then(|name| self.distinct_id(&name.parse().ok()?));
            shown.extend([WORD, id.as_deref().unwrap_or(name), rest]);
        }
        shown
    }
}
