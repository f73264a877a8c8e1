//! The list that a page shows. Its rows, its CSV export and its bulk actions all use the same selection.

use std::time::Duration;

use serde_json::{Value, json};

use super::api_client::{ApiClient, target};
use super::fields::Fields;
use crate::schema::{Problem, csv};

const PAGE_ROWS: usize = 50;
/// The number of rows in each request for a whole list.
const BATCH_ROWS: &str = "1000";
/// The age up to which a refresh reuses a list.
const LIST_AGE_MAX: Duration = Duration::from_secs(5);
/// The same for a response that takes several scans of the devices, or reads much from disk.
pub(super) const COSTLY_AGE_MAX: Duration = Duration::from_secs(60);

const QUEUES: &str = "DISPLAY QUEUE(*) CURDEPTH MAXDEPTH IPPROCS OPPROCS PUT GET USAGE TARGET RNAME RQMNAME";
const CHANNELS: &str = "DISPLAY CHANNEL(*) CONNAME XMITQ SSLCIPH";

pub(super) struct List<'a> {
    query: &'a Fields,
    path: Vec<&'a str>,
    filters: Vec<(&'static str, String)>,
    /// The columns of the export, separated by spaces. The first is the name of a row.
    columns: &'static str,
    /// Whether the console searches, sorts and pages the list, because its route cannot.
    is_local: bool,
}

impl<'a> List<'a> {
    pub(super) fn of_page(page: &str, query: &'a Fields) -> Result<Self, Problem> {
        let list = |path: &[&'a str], filters: &[(&'static str, &str)], columns| Self {
            query,
            path: path.to_vec(),
            filters: filters.iter().map(|(name, value)| (*name, (*value).to_owned())).collect(),
            columns,
            is_local: matches!(page, "groups" | "parked" | "queues" | "channels"),
        };
        let devices = |search: &str, group: &str| {
            let name = name_pattern(search);
            let state = match query.optional("state").unwrap_or(query.get("show")) {
                "unseen" => ("unseen_for_s", "86400"),
                state => ("state", state),
            };
            let filters = [
                ("name", &*name),
                ("ignore_case", "true"),
                ("class", query.get("class")),
                ("group", group),
                state,
            ];
            list(&["devices"], &filters, csv::DEVICE_COLUMNS)
        };
        Ok(match page {
            "devices" => devices(query.get("name"), query.get("group")),
            "group" => devices("", query.required("name")?),
            "groups" => list(&["groups"], &[], "name kind pattern devices added senders"),
            "parked" => list(&["park"], &[], "device messages bytes oldest_ms"),
            "queues" => list(
                &["display"],
                &[("command", QUEUES)],
                "QUEUE TYPE CURDEPTH MAXDEPTH IPPROCS OPPROCS PUT GET",
            ),
            "channels" => {
                list(&["display"], &[("command", CHANNELS)], "CHANNEL CHLTYPE CONNAME XMITQ SSLCIPH")
            }
            "queue" => list(
                &["queues", query.required("name")?, "messages"],
                &[],
                "message_id put_ms user application format priority payload_bytes",
            ),
            "dead-letters" => list(
                &["dead-letters"],
                // `device` is exact, because links and buttons use it, and `name` is a search.
                &[
                    ("device", query.optional("device").unwrap_or(&name_pattern(query.get("name")))),
                    ("ignore_case", if query.has("device") { "" } else { "true" }),
                    ("reason", query.get("reason")),
                    ("id", query.get("id")),
                ],
                "message_id device queue q_mgr reason reason_name since_ms payload_bytes",
            ),
            "deliveries" => {
                list(&["deliveries"], &[], "message_id address user state copies arrived_ms finished_ms")
            }
            "delivery" => list(
                &["deliveries", query.required("id")?, "devices"],
                &[("state", query.get("state"))],
                "name state",
            ),
            _ => return Err(Problem::not_found("this page has no list")),
        })
    }

    /// Returns the rows that the query's `sort`, `reverse` and `after` select.
    pub(super) async fn page(&self, api: &ApiClient) -> Result<Value, Problem> {
        let (query, limit) = (self.query, PAGE_ROWS.to_string());
        let after = match query.get("after") {
            // Saved links to a group's page have a bare name as their cursor.
            name if self.path == ["devices"] && !name.is_empty() && !name.contains(':') => {
                &format!("0:{name}")
            }
            cursor => cursor,
        };
        let paging = [("limit", &*limit), ("after", after)];
        if self.path == ["devices"] {
            let order = [("sort", query.get("sort")), ("reverse", query.get("reverse")), ("count", "true")];
            return api.get_shared(self.target(&[&paging[..], &order].concat()), LIST_AGE_MAX).await;
        }
        let skipped: usize = query.get("after").parse().unwrap_or(0);
        let mut page = if self.is_local {
            let rows = self.local_rows(api).await?;
            let next = Some(skipped.saturating_add(PAGE_ROWS)).filter(|next| *next < rows.len());
            json!({ "total": rows.len(), "next": next, "items": Vec::from_iter(rows.iter().skip(skipped).take(PAGE_ROWS)) })
        } else {
            api.get_shared(self.target(&paging), LIST_AGE_MAX).await?
        };
        // The cursor of a list that has a total is an offset.
        if page["total"].is_number() {
            (page["skipped"], page["previous"]) = (skipped.into(), skipped.saturating_sub(PAGE_ROWS).into());
        }
        Ok(page)
    }

    /// Visits every row. Devices are visited by name, which is the only order that is stable while they change.
    pub(super) async fn for_each_batch(
        &self,
        api: &ApiClient,
        mut visit: impl FnMut(&[Value]),
    ) -> Result<(), Problem> {
        if self.is_local {
            visit(&self.local_rows(api).await?);
            return Ok(());
        }
        let mut page = Value::Null;
        loop {
            let after = page["next"].as_str().unwrap_or_default();
            page = api.fetch(&self.target(&[("limit", BATCH_ROWS), ("after", after)])).await?;
            visit(items(&page["items"]));
            if !page["next"].is_string() {
                return Ok(());
            }
        }
    }

    pub(super) async fn to_csv(&self, api: &ApiClient) -> Result<String, Problem> {
        let columns = Vec::from_iter(self.columns.split(' '));
        let mut text = csv::heading(&columns);
        self.for_each_batch(api, |rows| text.extend(rows.iter().map(|row| csv::record(row, &columns))))
            .await?;
        Ok(text)
    }

    /// Groups a list of dead letters by their cause.
    pub(super) async fn causes(mut self, api: &ApiClient) -> Result<Value, Problem> {
        self.path.push("causes");
        api.get_shared(self.target(&[]), LIST_AGE_MAX).await
    }

    pub(super) fn filter(&self, name: &str) -> Option<&str> {
        self.filters
            .iter()
            .find(|(known, value)| *known == name && !value.is_empty())
            .map(|(_, value)| value.as_str())
    }

    pub(super) fn name_of<'r>(&self, row: &'r Value) -> &'r str {
        row[self.columns.split(' ').next().unwrap_or_default()].as_str().unwrap_or_default()
    }

    async fn local_rows(&self, api: &ApiClient) -> Result<Vec<Value>, Problem> {
        let age_max = if self.path == ["groups"] { COSTLY_AGE_MAX } else { LIST_AGE_MAX };
        let fold = |name: &str| name.to_ascii_uppercase().replace(['-', ':'], "_");
        let pattern = fold(&name_pattern(self.query.optional("name").unwrap_or("*")));
        let active = if self.columns.starts_with("CHANNEL") {
            api.get(&["display"], &[("command", "DISPLAY CHSTATUS(SYSTEM.*)")]).await?
        } else {
            Value::Null
        };
        let is_selected = |row: &&Value| {
            let name = self.name_of(row);
            let is_used = numeric(&row["CURDEPTH"]) > Some(0)
                || items(&active["items"]).iter().any(|status| status["CHANNEL"] == name);
            let is_hidden = self.path == ["display"]
                && name.starts_with("SYSTEM.")
                && !is_used
                && !self.query.has("name");
            !is_hidden && mqe::area::matches(pattern.as_bytes(), fold(name).as_bytes())
        };
        let (mut rows, mut page) = (Vec::new(), Value::Null);
        loop {
            let after = page["next"].as_str().unwrap_or_default();
            page = api.get_shared(self.target(&[("after", after)]), age_max).await?;
            rows.extend(items(page.get("items").unwrap_or(&page)).iter().filter(is_selected).cloned());
            if !page["next"].is_string() {
                break;
            }
        }
        let rank = |row: &Value| numeric(&row[self.query.get("sort")]);
        rows.sort_by(|a, b| rank(b).cmp(&rank(a)).then_with(|| self.name_of(a).cmp(self.name_of(b))));
        if self.query.get("reverse") == "true" {
            rows.reverse();
        }
        Ok(rows)
    }

    fn target(&self, paging: &[(&str, &str)]) -> String {
        let filters = self.filters.iter().map(|(name, value)| (*name, value.as_str()));
        target(&self.path, &Vec::from_iter(filters.chain(paging.iter().copied())))
    }
}

/// Converts a search term into a pattern. A term without `*` matches anywhere in a name.
fn name_pattern(search: &str) -> String {
    if search.is_empty() || search.contains('*') { search.to_owned() } else { format!("*{search}*") }
}

/// Returns the elements of a JSON array.
pub(super) fn items(array: &Value) -> &[Value] {
    array.as_array().map_or(&[], Vec::as_slice)
}

/// Reads a number, which MQSC reports as text.
fn numeric(value: &Value) -> Option<u64> {
    value.as_u64().or_else(|| value.as_str()?.parse().ok())
}
