//! Collects the groups that the chosen columns of a device list name.
//!
//! A column is used only on request, because an inventory's "Group" column may mean something else.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use mqe::DeviceName;
use serde_json::Value;
use user_input::CappedErrors;
use user_input::list::is_token_heading;

use crate::settings::group_address;

/// The devices of each group, by its address.
pub(in crate::cli::admin) type GroupLists = BTreeMap<DeviceName, Vec<String>>;

#[derive(Default)]
pub(super) struct GroupColumns<'a> {
    headings: &'a [String],
    /// The indexes of the headings that the list has.
    found: BTreeSet<usize>,
    unused_heading: Option<&'static str>,
    groups: GroupLists,
    /// The names as the list spells them.
    spellings: BTreeSet<String>,
    problems: CappedErrors,
}

impl<'a> GroupColumns<'a> {
    pub(super) fn new(headings: &'a [String]) -> Self {
        Self { headings, ..Self::default() }
    }

    /// Reads the headings and cells of a device's row. `place` locates the row in errors.
    pub(super) fn add_row(&mut self, place: impl Display, device: &str, cells: Vec<(&str, &str)>) {
        for (heading, cell) in cells {
            if self.select(heading) {
                self.add_cell(&place, device, cell);
            }
        }
    }

    /// Reads a device's JSON object, in which the groups are a string or an array.
    pub(super) fn add_object(&mut self, place: impl Display, device: &str, object: &Value) {
        for (key, value) in object.as_object().into_iter().flatten() {
            if !self.select(key) {
                continue;
            }
            for item in value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice) {
                match item {
                    Value::Null => {}
                    Value::String(cell) => self.add_cell(&place, device, cell),
                    Value::Number(number) => self.add_cell(&place, device, &number.to_string()),
                    _ => {
                        self.problems.push(format!("{place}: `{key}` is neither a name nor a list of names"));
                    }
                }
            }
        }
    }

    /// Returns the heading of a column that seems to have groups, but was not requested.
    pub(super) fn unused_heading(&self) -> Option<&str> {
        self.unused_heading
    }

    pub(super) fn finish(mut self, file: impl Display) -> Result<GroupLists, CappedErrors> {
        for (_, heading) in self.headings.iter().enumerate().filter(|(at, _)| !self.found.contains(at)) {
            self.problems.push(format!("{file} has no column `{heading}` besides the names and tokens"));
        }
        let mut similar = BTreeMap::new();
        for name in &self.spellings {
            if let Some(other) = similar.insert(name.to_ascii_lowercase().replace(['-', ':'], "_"), name) {
                self.problems
                    .push(format!("{file}: the groups {other} and {name} differ only in case or in - : _"));
            }
        }
        if self.problems.count() == 0 { Ok(self.groups) } else { Err(self.problems) }
    }

    /// Notes that the list has this heading, and returns whether it was requested.
    fn select(&mut self, heading: &str) -> bool {
        let (heading, mut is_requested) = (heading.to_lowercase(), false);
        for (at, requested) in self.headings.iter().enumerate() {
            if requested.to_lowercase() == heading && !is_token_heading(&heading) {
                self.found.insert(at);
                is_requested = true;
            }
        }
        let unused = ["group", "groups"].into_iter().find(|usual| !is_requested && *usual == heading);
        self.unused_heading = self.unused_heading.or(unused);
        is_requested
    }

    fn add_cell(&mut self, place: &impl Display, device: &str, cell: &str) {
        for name in cell.split([';', ',', '|']).map(str::trim).filter(|name| !name.is_empty()) {
            let group = match group_address(name) {
                Ok(group) => group,
                Err(error) => {
                    self.problems.push(format!("{place}: {error}"));
                    continue;
                }
            };
            self.spellings.insert(name.trim_start_matches('/').to_owned());
            let devices = self.groups.entry(group).or_default();
            if devices.last().is_none_or(|last| last != device) {
                devices.push(device.to_owned());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{ListPurpose, parse};
    use super::*;

    fn read(text: &str, heading: &str) -> String {
        let headings = [heading.to_owned()];
        let mut columns = GroupColumns::new(&headings);
        parse("f", text, ListPurpose::Select, Default::default(), &mut columns).unwrap();
        match columns.finish("f") {
            Ok(groups) => {
                groups.iter().map(|(group, devices)| format!("{group}={} ", devices.join("+"))).collect()
            }
            Err(problems) => problems.to_string(),
        }
    }

    #[test]
    fn reads_groups_from_csv_and_json() {
        for text in [
            "name,Région\nS1,north;pilot\nS2,north\nS3,\n",
            "RÉGION;name;town\n\"north, pilot\";S1;Hull\nnorth|north;S2\n;S3\n",
            r#"[{"id": "S1", "région": ["north", "pilot"]}, {"id": "S2", "région": "north"}, {"id": "S3"}]"#,
        ] {
            assert_eq!(read(text, "région"), "/north=S1+S2 /pilot=S1 ", "{text}");
        }
    }

    #[test]
    fn refuses_bad_names_and_columns() {
        for (text, heading, expected) in [
            ("name,region\nS1,north\nS2,North East", "region", "f:3: a group name has"),
            ("name,region\nS1,north", "depot", "f has no column `depot`"),
            ("name,region\nS1,north\nS2,North", "region", "f: the groups North and north"),
            ("name,model\nS1,TX-3\nS2,TX_3", "model", "f: the groups TX-3 and TX_3"),
            ("S1\nS2", "region", "f has no column"),
            ("name,token\nS1,0123456789abcdef", "token", "f has no column"),
            (r#"[{"id": "S1", "token": "0123456789abcdef"}]"#, "token", "f has no column"),
            (r#"[{"id": "S1", "tags": {"a": 1}}]"#, "tags", "f: entry 1: `tags` is neither"),
        ] {
            assert!(read(text, heading).starts_with(expected), "{}", read(text, heading));
        }
    }
}
