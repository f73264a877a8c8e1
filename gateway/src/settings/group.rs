//! The `[[group]]` tables, which give a group of devices a name pattern and restrict who may send to it.

use mq_wire::UserId;
use mqe::DeviceName;
use mqe::area::{ALL_DEVICES, GroupRules};
use toml::Spanned;
use toml::de::DeValue;

use super::section::{read_with_defaults, section};
use super::{Config, DevicePattern, OnLeave, Setting, Source};

section! {
    /// A group of devices that one message can address.
    pub struct GroupSection, "group" {
        /// Group name.
        name: String = String::new();
        /// Member names, besides the devices that an operator adds.
        pattern: Option<DevicePattern> = None;
        /// Users that may send to the group. The default is `[devices] group_senders`.
        senders: Vec<UserId> = vec![UserId::truncated("*")];
        /// Whether a device that leaves keeps the group's versions, or gets those of its other groups.
        on_leave: OnLeave = OnLeave::Keep;
    }
}

/// The error for an invalid group name. It omits the text, which may be a cell with a secret.
#[derive(Debug, thiserror::Error)]
#[error(
    "a group name has 1 to {NAME_BYTES_MAX} of the characters A-Z a-z 0-9 . _ - : and starts with a letter or digit"
)]
pub(crate) struct InvalidGroupName;

/// The longest name with which `Q%/name` is a valid queue name.
const NAME_BYTES_MAX: usize = 45;

/// Returns the address of a group, given its name with or without the slash.
pub(crate) fn group_address(name: &str) -> Result<DeviceName, InvalidGroupName> {
    let name = name.strip_prefix('/').unwrap_or(name);
    let is_valid = name.len() <= NAME_BYTES_MAX
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && !name.contains(['%', ' ']);
    if is_valid { group_or_class_address(name) } else { Err(InvalidGroupName) }
}

/// Like [`group_address`], but by the rules for classes, which allow more.
pub(crate) fn group_or_class_address(name: &str) -> Result<DeviceName, InvalidGroupName> {
    crate::rights::parse_group(name).ok_or(InvalidGroupName)
}

impl Setting for Option<DevicePattern> {
    fn read(value: &DeValue<'_>) -> Result<Self, String> {
        DevicePattern::read(value).map(Some)
    }
}

impl Config {
    /// Reads the `[[group]]` tables. `[devices]` and the classes must already have been read.
    pub(super) fn read_groups(&mut self, value: &Spanned<DeValue<'_>>, source: &mut Source<'_>) {
        const FORM: &str = "`group` must be an array of tables; start each group with [[group]]";
        let DeValue::Array(tables) = value.get_ref() else { return source.problem(value.span(), FORM) };
        for table in tables {
            let DeValue::Table(keys) = table.get_ref() else { return source.problem(table.span(), FORM) };
            let defaults =
                GroupSection { senders: self.devices.group_senders.clone(), ..GroupSection::default() };
            let mut group = read_with_defaults(defaults, keys, source);
            group.name = group.name.replace(['-', ':'], "_");
            match self.group_problem(&group) {
                Some(problem) => source.problem(table.span(), problem),
                None => self.groups.push(group),
            }
        }
    }

    pub(crate) fn group_rules(&self) -> GroupRules {
        let mut rules = GroupRules::default();
        rules.senders = Some(self.devices.group_senders.clone());
        rules.resends_on_reset = self.devices.resend_on_reset;
        for GroupSection { name, pattern, senders, on_leave } in &self.groups {
            let Ok(address) = DeviceName::of_class(name) else { continue };
            let rule = rules.groups.entry(address).or_default();
            rule.pattern = pattern.as_ref().map(ToString::to_string);
            rule.senders.clone_from(senders);
            rule.follows_on_leave = *on_leave == OnLeave::Follow;
        }
        rules
    }

    fn group_problem(&self, GroupSection { name, pattern, .. }: &GroupSection) -> Option<String> {
        const ONLY_SENDERS: &str = "rename the group, or remove its pattern to set only the senders";
        let is_class = self.classes.iter().any(|class| class.name == *name);
        Some(if name.is_empty() {
            "a group needs a name, such as name = \"north\"".to_owned()
        } else if !is_class && (name.starts_with('/') || group_address(name).is_err()) {
            format!("[[group]] {name:?}: {InvalidGroupName}")
        } else if self.groups.iter().any(|other| other.name == *name) {
            format!("two groups are named {name:?}; rename one")
        } else if pattern.is_some() && is_class {
            format!("a group and a class are both named {name:?}; {ONLY_SENDERS}")
        } else if pattern.is_some() && *name == ALL_DEVICES[1..] {
            format!("{ALL_DEVICES} always has every device; {ONLY_SENDERS}")
        } else {
            return None;
        })
    }
}
