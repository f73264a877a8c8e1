//! Checks that the exits named in a definition exist and suit their attributes. The queue manager knows exits
//! only by name, and the caller runs them.

use std::collections::BTreeMap;

use mqsc::{Amq, Attribute, Attributes, Name, Refusal};

/// The caller's exits, by the attribute that can name them. Attributes that are not listed are not checked.
#[derive(Debug, Clone, Default)]
pub struct ExitNames(pub BTreeMap<Attribute, Vec<String>>);

impl ExitNames {
    /// Refuses an exit of the wrong kind in DEFINE and ALTER. An unknown exit is accepted because a later
    /// build may provide it, just as an MQ exit library can be installed later.
    pub(crate) fn check_definition(&self, name: Name, attributes: &Attributes) -> Result<(), Refusal> {
        for (attribute, exit) in self.unavailable_exits(attributes) {
            if let Some((correct_attribute, _)) =
                self.0.iter().find(|(_, known)| known.iter().any(|known| known == exit))
            {
                let why = format!(
                    "'{exit}' is an exit for {correct_attribute}; {}",
                    self.describe_available(attribute)
                );
                return Err(Refusal::Attribute { name, attribute, why });
            }
        }
        Ok(())
    }

    /// Checks that every named exit exists, as START requires.
    pub(crate) fn check_start(&self, name: Name, attributes: &Attributes) -> Result<(), Refusal> {
        let Some((attribute, exit)) = self.unavailable_exits(attributes).next() else { return Ok(()) };
        let why = format!("there is no exit '{exit}'; {}", self.describe_available(attribute));
        Err(Refusal::State { name, message: Amq::CHANNEL_EXIT_NOT_VALID, why })
    }

    fn unavailable_exits<'a>(
        &'a self,
        attributes: &'a Attributes,
    ) -> impl Iterator<Item = (Attribute, &'a str)> {
        self.0.iter().flat_map(|(attribute, known)| {
            let unavailable = attributes
                .texts(*attribute)
                .filter(|exit| !exit.is_empty() && !known.iter().any(|known| known == exit));
            unavailable.map(|exit| (*attribute, exit))
        })
    }

    fn describe_available(&self, attribute: Attribute) -> String {
        match self.0.get(&attribute).filter(|known| !known.is_empty()) {
            Some(known) => format!("for {attribute} this program has '{}'", known.join("', '")),
            None => format!("for {attribute} this program has none"),
        }
    }
}
