//! Parses the device list file of a `devices` command: plain text, CSV, or JSON as exported by this program
//! or other platforms.

mod group_columns;

use std::collections::{BTreeSet, HashMap};
use std::fmt::Display;
use std::path::Path;

use anyhow::Context;
use clap::Args;
use mqe::DeviceId;
use serde_json::Value;
use user_input::CappedErrors;
use user_input::list::{self, Entry, Headings};

use crate::device::token_digest;
use crate::schema::human;
use group_columns::GroupColumns;
pub(super) use group_columns::GroupLists;

/// The JSON keys that other platforms use to indicate that a list has more pages.
const NEXT_PAGE_KEYS: [&str; 5] = ["nextToken", "nextLink", "nextPageToken", "continuationToken", "hasNext"];

/// A device name, and its token if the file has one.
pub(super) type ListedDevice = (String, Option<String>);

/// The purpose for which a command reads a device list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ListPurpose {
    /// Selects existing devices.
    Select,
    /// Also selects the devices that have moved away, which a search otherwise leaves out.
    SelectMoved,
    /// Sets the devices' tokens, and may create the devices.
    SetTokens,
}

/// The content of a device list.
pub(super) struct DeviceList {
    pub(super) devices: Vec<ListedDevice>,
    pub(super) groups: GroupLists,
}

/// The options that choose the columns of a device list.
#[derive(Debug, Args)]
pub(super) struct ColumnArgs {
    /// Heading or JSON key of the file's device names [default: a usual one, such as name or id]
    #[arg(long, value_name = "HEADING", requires = "file")]
    name_column: Option<String>,
    /// Heading or JSON key of the file's tokens [default: a usual one, such as token]
    #[arg(long, value_name = "HEADING", requires = "file")]
    token_column: Option<String>,
}

impl ColumnArgs {
    /// Like [`read`], with the chosen columns.
    pub(super) fn read(
        &self,
        file: &Path,
        purpose: ListPurpose,
        group_columns: &[String],
    ) -> anyhow::Result<DeviceList> {
        let headings = Headings::chosen(self.name_column.as_deref(), self.token_column.as_deref());
        read_with_headings(file, purpose, headings, group_columns)
    }
}

/// Reads a device list, with the groups in the columns that have these headings.
pub(super) fn read(
    file: &Path,
    purpose: ListPurpose,
    group_columns: &[String],
) -> anyhow::Result<DeviceList> {
    read_with_headings(file, purpose, Headings::default(), group_columns)
}

fn read_with_headings(
    file: &Path,
    purpose: ListPurpose,
    headings: Headings<'_>,
    group_columns: &[String],
) -> anyhow::Result<DeviceList> {
    let text = user_input::read_or_stdin(Some(file), user_input::Kind::LIST);
    let text = text.with_context(|| format!("cannot read {}", file.display()))?;
    let mut columns = GroupColumns::new(group_columns);
    let devices =
        parse(file.display(), &text, purpose, headings, &mut columns).context("no changes were made")?;
    if let Some(heading) = columns.unused_heading().filter(|_| purpose == ListPurpose::SetTokens) {
        let file = file.display();
        eprintln!(
            "{file}: the column `{heading}` is not used; `groups import` or `devices enrol` reads it with --group-column {heading}"
        );
    }
    Ok(DeviceList { devices, groups: columns.finish(file.display()).context("no changes were made")? })
}

/// Parses a device list. On failure, the error lists every problem found.
fn parse(
    file: impl Display,
    text: &str,
    purpose: ListPurpose,
    headings: Headings<'_>,
    columns: &mut GroupColumns<'_>,
) -> anyhow::Result<Vec<ListedDevice>> {
    let sets_tokens = purpose == ListPurpose::SetTokens;
    let is_json = text.trim_start().starts_with(['[', '{']);
    let entries = if is_json {
        parse_json(&file, text, purpose, headings, columns)?
    } else {
        let check_token = |token: &str| token_digest(token).map(drop).map_err(|error| error.to_string());
        let device = |name: &str| Some(DeviceId::new(name).ok()?.name());
        let list = list::parse_with_headings(&file, text, headings, device, check_token, |entry, cells| {
            columns.add_row(format_args!("{file}:{}", entry.line), &entry.name, cells);
        })?;
        list.note.iter().for_each(|note| eprintln!("{note}"));
        if let Some((line, problem)) =
            list::find_unusual_first_row(&list.entries).filter(|_| sets_tokens && list.note.is_none())
        {
            anyhow::bail!("{file}:{line}: {problem}");
        }
        list.entries
    };
    let (mut first_lines, mut shared) = (HashMap::new(), CappedErrors::default());
    for Entry { line, token, .. } in entries.iter().filter(|_| sets_tokens) {
        let Some(token) = token else { continue };
        let first = *first_lines.entry(token).or_insert(line);
        if first != line {
            shared.push(match is_json {
                true => format!(
                    "{file}: entry {line}: the same token as entry {first}; each device needs its own"
                ),
                false => {
                    format!("{file}:{line}: the same token as on line {first}; each device needs its own")
                }
            });
        }
    }
    anyhow::ensure!(shared.count() == 0, shared);
    if !first_lines.is_empty() {
        eprintln!(
            "{file}: the file supplies {} of {}",
            first_lines.len(),
            human::count(entries.len(), "token")
        );
    }
    Ok(entries.into_iter().map(|entry| (entry.name, entry.token)).collect())
}

/// Parses one or more JSON documents, each of which is a device, an array of devices, or an object that wraps
/// such an array. The `line` of an entry is its position in the list.
fn parse_json(
    file: impl Display,
    text: &str,
    purpose: ListPurpose,
    headings: Headings<'_>,
    columns: &mut GroupColumns<'_>,
) -> anyhow::Result<Vec<Entry>> {
    let (mut devices, mut has_next_page) = (Vec::new(), false);
    for document in serde_json::Deserializer::from_str(text).into_iter::<Value>() {
        // Omit the parser's message, because it may quote a value from the file.
        let document =
            document.map_err(|error| anyhow::anyhow!("{file}:{}: not valid JSON", error.line()))?;
        let is_error = ["error", "message", "errorMessage"].iter().any(|key| document[key].is_string());
        anyhow::ensure!(!is_error, "{file} looks like an error response, not a list of devices");
        has_next_page = NEXT_PAGE_KEYS.iter().any(|key| document[key].is_string() || document[key] == true);
        devices.extend(extract_devices(document, headings));
    }
    if has_next_page {
        eprintln!(
            "warning: {file} ends with a page that is not the last; append the further pages to get all devices"
        );
    }
    let is_removed = |device: &Value| purpose != ListPurpose::SetTokens && is_removed_device(device);
    if let count @ 1.. = devices.iter().filter(|device| is_removed(device)).count() {
        eprintln!("{file}: skipped {}", human::count(count, "removed device"));
    }
    let keys = BTreeSet::from_iter(devices.iter().flat_map(fields).map(|(key, _)| key));
    if let Some(key) = headings.missing(&Vec::from_iter(keys)).filter(|_| !devices.is_empty()) {
        anyhow::bail!("{file} has no key `{key}`");
    }
    if let Some((key, _)) =
        devices.first().map(|first| name_keys(first, headings)).unwrap_or_default().first()
    {
        eprintln!("{file}: the names are those of the key `{}`", user_input::escape(key));
    }
    let (mut entries, mut problems, mut seen) = (Vec::new(), CappedErrors::default(), HashMap::new());
    for (position, device) in (1..).zip(&devices).filter(|(_, device)| !is_removed(device)) {
        let entry = name_and_token(device, headings).and_then(|(name, token)| {
            let id = DeviceId::new(name)?;
            token.map(token_digest).transpose()?;
            match *seen.entry(id.name()).or_insert(position) {
                first if first < position => {
                    anyhow::bail!("the device is listed twice, first as entry {first}")
                }
                _ => Ok(Entry { line: position, name: name.to_owned(), token: token.map(str::to_owned) }),
            }
        });
        match entry {
            Ok(entry) => {
                columns.add_object(format_args!("{file}: entry {position}"), &entry.name, device);
                entries.push(entry);
            }
            Err(problem) => problems.push(format!("{file}: entry {position}: {problem}")),
        }
    }
    anyhow::ensure!(problems.count() == 0, problems);
    Ok(entries)
}

/// Returns whether an entry is a copy in a delivery record whose device no longer exists.
fn is_removed_device(entry: &Value) -> bool {
    entry.get("name") == Some(&Value::Null)
        && entry["state"].is_string()
        && entry.as_object().is_some_and(|keys| keys.len() == 2)
}

fn extract_devices(mut document: Value, headings: Headings<'_>) -> Vec<Value> {
    // A device group also has a name, so it is recognized by its array of devices.
    let mut fields = document.as_object().into_iter().flatten();
    let is_group = fields.any(|(key, value)| value.is_array() && !list::name_columns(&[key]).is_empty());
    let is_device = !is_group && !name_keys(&document, headings).is_empty();
    if let Some(object) = document.as_object_mut().filter(|_| !is_device)
        && let [list] = &mut object.values_mut().filter(|value| value.is_array()).collect::<Vec<_>>()[..]
    {
        return extract_devices(list.take(), headings);
    }
    match document {
        Value::Array(devices) => devices,
        device => vec![device],
    }
}

/// Returns the fields of `device` and of its `ids` object, as key-value pairs.
fn fields(device: &Value) -> impl Iterator<Item = (&str, &Value)> {
    let fields = [device, &device["ids"]].into_iter().filter_map(Value::as_object).flatten();
    fields.map(|(key, value)| (key.as_str(), value))
}

/// Returns those of the [`fields`] that are non-empty strings.
fn string_fields(device: &Value) -> impl Iterator<Item = (&str, &str)> {
    fields(device).filter_map(|(key, value)| Some((key, value.as_str().filter(|text| !text.is_empty())?)))
}

fn name_keys<'a>(device: &'a Value, headings: Headings<'_>) -> Vec<(&'a str, &'a str)> {
    let fields: Vec<_> = string_fields(device).collect();
    let keys: Vec<_> = fields.iter().map(|(key, _)| *key).collect();
    let mut names = Vec::from_iter(headings.name_columns(&keys).into_iter().map(|at| fields[at]));
    if names.len() > 1 {
        // `devices list` prints each device's MQ name as well as its id.
        let mq_name =
            device["id"].as_str().and_then(|id| DeviceId::new(id).ok()).map(|id| id.name().to_string());
        names.retain(|(key, value)| *key != "name" || mq_name.as_deref() != Some(value));
    }
    names
}

fn name_and_token<'a>(
    device: &'a Value,
    headings: Headings<'_>,
) -> anyhow::Result<(&'a str, Option<&'a str>)> {
    if let Some(name) = device.as_str() {
        return Ok((name, None));
    }
    if fields(device).any(|(key, value)| headings.is_token(key) && value.is_number()) {
        anyhow::bail!("the token is a number; put it in quotation marks");
    }
    let name =
        unique_value(&name_keys(device, headings), "device name", || headings.advice("--name-column"))?;
    let name = name.context(
        "this JSON has no device name; expected a list of objects with `name`, `id`, `deviceId` or \
         `thingName`",
    )?;
    let tokens = Vec::from_iter(string_fields(device).filter(|(key, _)| headings.is_token(key)));
    Ok((name, unique_value(&tokens, "token", || headings.advice("--token-column"))?))
}

/// Returns the value that all `fields` share, or an error if they differ.
fn unique_value<'a>(
    fields: &[(&str, &'a str)],
    description: &str,
    advice: impl Fn() -> String,
) -> anyhow::Result<Option<&'a str>> {
    let Some((key, value)) = fields.first() else { return Ok(None) };
    match fields.iter().find(|(_, other)| other != value) {
        Some((other, _)) => {
            anyhow::bail!("`{key}` and `{other}` could both be the {description}; remove one{}", advice())
        }
        None => Ok(Some(value)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> anyhow::Result<String> {
        let lines =
            parse("f", text, ListPurpose::SetTokens, Headings::default(), &mut GroupColumns::new(&[]))?;
        Ok(lines.into_iter().map(|(name, token)| format!("{name}={} ", token.unwrap_or_default())).collect())
    }

    #[test]
    fn errors_show_line_but_not_token() {
        assert_eq!(read("# depot\nA\n\nB,0123456789abcdef\n").unwrap(), "A= B=0123456789abcdef ");
        let shared = "A 0123456789abcdef\nB 0123456789abcdef\n";
        assert!(read(shared).unwrap_err().to_string().starts_with("f:2: the same token"));
        assert!(
            parse("f", shared, ListPurpose::Select, Headings::default(), &mut GroupColumns::new(&[])).is_ok()
        );
        assert!(
            parse("f", "SPARE\nPUMP2", ListPurpose::Select, Headings::default(), &mut GroupColumns::new(&[]))
                .is_ok()
        );
        let errors = read("A_1\nA-1\nB secret\nC;secret\nD x y\n").unwrap_err().to_string();
        assert_eq!(errors.lines().map(|line| &line[..3]).collect::<Vec<_>>(), ["f:2", "f:3", "f:4", "f:5"]);
        assert!(!errors.contains("secret"), "{errors}");
    }

    #[test]
    fn parses_exports_of_other_platforms() {
        for text in [
            "thingName\ntill-7\ntill-8",
            "IOTC_DEVICENAME,IOTC_DEVICEID\nFront,till-7\nBack,till-8",
            "Result\n--------\ntill-7\ntill-8",
            "DeviceId    Status\n----------  -------\ntill-7      enabled\ntill-8      enabled",
            r#"["till-7", "till-8"]"#,
            r#"{"name": "north", "devices": ["till-7", "till-8"]}"#,
            r#"[{"ids": {"device_id": "till-7"}}, {"ids": {"device_id": "till-8", "dev_eui": "08"}}]"#,
            r#"{"things": [{"thingName": "till-7", "thingArn": "arn:7"}, {"thingName": "till-8"}], "nextToken": "x"}"#,
            "{\"id\": \"till-7\", \"tags\": []}\n{\"id\": \"till-8\", \"deviceId\": \"till-8\"}\n",
            r#"{"data": [{"id": {"id": "u7"}, "name": "till-7"}, {"id": 8, "name": "till-8"}]}"#,
        ] {
            assert_eq!(read(text).expect(text), "till-7= till-8= ", "{text}");
        }
        assert_eq!(read(r#"[{"name": "A", "token": "0123456789abcdef"}]"#).unwrap(), "A=0123456789abcdef ");
        assert_eq!(read("till-spare\ntill-7\ntill-8").unwrap(), "till-spare= till-7= till-8= ");
        assert_eq!(read("[]").unwrap(), "");
    }

    #[test]
    fn reads_own_exports() {
        let devices = ["-7", "till-8", "007"].map(|id| {
            serde_json::json!({ "id": id, "name": id.replace('-', "_"), "states": ["offline", "paused"] })
        });
        let csv = |columns| crate::schema::csv::from_json(&devices, columns);
        for text in [csv(&["id"]), csv(&["name", "id", "states"]), serde_json::json!(devices).to_string()] {
            assert_eq!(read(&text).expect(&text), "-7= till-8= 007= ");
        }
    }

    #[test]
    fn ambiguous_export_error_states_cause() {
        for (text, expected) in [
            ("assetTag\ntill-7\ntill-8", "f:1: this could be a heading"),
            ("ASSET_TAG\ntill-7\ntill-8", "f:1: this could be a heading"),
            ("east-till-0000007\twest-till-0000008", "f:1: the second column looks like another device"),
            ("name,kind\nTill 7,till", "f:2: not a valid device name: it contains a blank"),
            ("name\ntill#7", "f:2: not a valid device name: it contains '#'"),
            (r#"[{"deviceId": "till-7", "name": "Front"}]"#, "could both be the device name"),
            (r#"[{"ids": {"device_id": "till-7"}, "name": "Front"}]"#, "could both be the device name"),
            (r#"{"id": "request-1", "message": "Unauthorized"}"#, "an error response"),
            (r#"[{"name": "till-7", "token": 1234567890123456}]"#, "the token is a number"),
            (r#"{"a": [], "b": []}"#, "f: entry 1: this JSON has no device name"),
            (r#"["till-7", "till:7"]"#, "f: entry 2: the device is listed twice"),
            ("[\n{\"name\": s3cret}]", "f:2: not valid JSON"),
        ] {
            let error = read(text).unwrap_err().to_string();
            assert!(error.contains(expected) && !error.contains("s3cret"), "{text}: {error}");
        }
    }
}
