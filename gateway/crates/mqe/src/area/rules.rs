//! The settings that can change while the area runs.

use super::{Area, AreaSettings, Classes, LoginSettings, Onboarding, ParkLimits};

/// The reloadable authentication settings and limits. Each field corresponds to the same field of
/// [`AreaSettings`].
#[derive(Debug, Clone)]
#[expect(missing_docs, reason = "the fields are documented in `AreaSettings`")]
pub struct FleetRules {
    pub onboarding: Onboarding,
    pub logins: LoginSettings,
    pub classes: Classes,
    pub total_messages_max: u64,
    pub total_bytes_max: u64,
    pub park: ParkLimits,
}

impl AreaSettings {
    /// Returns these settings with the rules replaced.
    pub fn with_rules(self, rules: FleetRules) -> Self {
        let FleetRules { onboarding, logins, classes, total_messages_max, total_bytes_max, park } = rules;
        Self { onboarding, logins, classes, total_messages_max, total_bytes_max, park, ..self }
    }
}

impl Area {
    /// Applies new rules, without deleting any message or closing any session. A change to the class patterns
    /// costs a scan of all devices.
    pub fn set_rules(&mut self, rules: FleetRules) {
        let [old, new] =
            [self.classes(), &rules.classes].map(|classes| classes.named.iter().map(|class| &class.pattern));
        if old.ne(new) {
            self.devices.recompute_usage(&rules.classes, |number| self.offloaded.count(number));
        }
        self.settings = self.settings.clone().with_rules(rules);
    }
}
