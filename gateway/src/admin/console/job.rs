//! Actions on many devices or dead letters. A job fixes its selection when it counts it, and after the
//! operator's confirmation works through it in batches.

use std::sync::Mutex;

use serde::Serialize;
use serde_json::{Value, json};

use super::action::{check_group, device_operation};
use super::api_client::ApiClient;
use super::fields::Fields;
use super::list::{List, items};
use super::session::{Credential, lock};
use crate::admin::NOTE_BYTES_MAX;
use crate::admin::router::Shared;
use crate::schema::Problem;

const BATCH_DEVICES: usize = 1_000;
/// The number of devices that the confirmation names.
const EXAMPLES_MAX: usize = 12;
const LISTED_FAILURES_MAX: usize = 1_000;
const LETTER_ACTIONS: &str = "/dead-letters/actions";

#[derive(Serialize)]
pub(super) struct Job {
    action: String,
    /// The page on which the job was requested.
    back: String,
    /// The page that shows the result.
    pub(super) next_page: String,
    total: u64,
    /// What the confirmation shows about the selection.
    facts: Value,
    #[serde(skip)]
    selection: Selection,
    progress: Mutex<Progress>,
}

enum Selection {
    Devices(Vec<String>),
    /// The request that selects the letters.
    Letters(Value),
}

#[derive(Default, Serialize)]
struct Progress {
    state: JobState,
    /// The fields of the confirmation, such as the destination of a move.
    options: Fields,
    succeeded: u64,
    forwarded: u64,
    withdrawn: u64,
    unchecked: u64,
    failed: u64,
    /// How many of the failures may have taken effect.
    unknown: u64,
    failures: Vec<Value>,
    /// The error that stopped the job.
    error: Option<String>,
    /// The position of the next batch.
    cursor: Value,
}

#[derive(Clone, Copy, Default, PartialEq, Serialize)]
#[serde(rename_all = "lowercase")]
enum JobState {
    #[default]
    Counted,
    Running,
    Stopping,
    Stopped,
    Finished,
}

impl Job {
    /// Counts the form's ticked rows, or all rows of the page that its field `list` links to.
    pub(super) async fn count(form: &Fields, api: &ApiClient) -> Result<Self, Problem> {
        let invalid = |detail: &str| Problem::invalid("scope", detail);
        let ticked = match (form.get("scope"), form.ticked()) {
            ("all", _) => None,
            ("ticked", rows) if !rows.is_empty() => Some(rows),
            _ => return Err(invalid("tick at least one row, or choose all that match")),
        };
        let action = form.get("do");
        let list = form.get("list");
        let (page, query) = list.split_once('?').unwrap_or((list, ""));
        let query = Fields::parse(query.as_bytes());
        let (selection, facts) = match page {
            "dead-letters" => select_letters(action, ticked, &query, api).await?,
            "devices" | "group" | "parked" => {
                device_operation(action, "", form)?;
                select_devices(page, ticked, &query, api).await?
            }
            _ => return Err(Problem::malformed("this list has no actions")),
        };
        let total = facts["total"]
            .as_u64()
            .filter(|total| *total > 0)
            .ok_or_else(|| invalid("nothing matches any more"))?;
        let back = form.link("back").unwrap_or(page).to_owned();
        // These actions can delete the subject of the page.
        let next_page = match (back.split('?').next(), action) {
            (Some("device"), "remove-device") => "devices",
            (Some("group"), "remove-device" | "remove-from-group" | "move-device") => "groups",
            (Some("dead-letter"), _) => "dead-letters",
            _ => &back,
        };
        let progress = Mutex::new(Progress { options: form.clone(), ..Progress::default() });
        Ok(Self {
            action: action.to_owned(),
            next_page: next_page.to_owned(),
            back,
            total,
            facts,
            selection,
            progress,
        })
    }

    /// Confirms the job, or continues it with its earlier options. Returns whether the caller must [`Self::run`] it,
    /// which is not so if it is already running.
    pub(super) async fn start(&self, options: &Fields, api: &ApiClient) -> Result<bool, Problem> {
        if self.is_unconfirmed() {
            if options.get("note").len() > NOTE_BYTES_MAX {
                return Err(Problem::invalid("note", format!("a note has at most {NOTE_BYTES_MAX} bytes")));
            }
            match (&self.selection, &*self.action) {
                (Selection::Letters(request), "redirect") => {
                    api.post(LETTER_ACTIONS, &letter_request(request, options, Value::Null, true)).await?;
                }
                (_, "add-to-group") => check_group(options, api).await?,
                (_, "remove-from-group") => {
                    check_group(options, api).await?;
                    let group = api.get(&["groups", options.get("group")], &[]).await;
                    group.map_err(|problem| problem.with_field("group"))?;
                }
                _ => {}
            }
        }
        let mut progress = lock(&self.progress);
        match progress.state {
            JobState::Counted => progress.options = options.clone(),
            JobState::Stopped => progress.error = None,
            JobState::Finished => {
                return Err(Problem::refused("this action has already finished, and was not repeated"));
            }
            _ => return Ok(false),
        }
        progress.state = JobState::Running;
        Ok(true)
    }

    /// Stops the job after its current batch.
    pub(super) fn stop(&self) {
        let mut progress = lock(&self.progress);
        if progress.state == JobState::Running {
            progress.state = JobState::Stopping;
        }
    }

    fn is_unconfirmed(&self) -> bool {
        lock(&self.progress).state == JobState::Counted
    }

    pub(super) fn is_finished(&self) -> bool {
        lock(&self.progress).state == JobState::Finished
    }

    /// Works through the batches, for as long as the operator's token is valid.
    pub(super) async fn run(&self, mut api: ApiClient, shared: &Shared, credential: &Credential) {
        let options = lock(&self.progress).options.clone();
        api.note = options.optional("note").map(str::to_owned);
        while let Ok(operator) = credential.identify(shared).await {
            api.bearer = operator;
            let cursor = lock(&self.progress).cursor.clone();
            let outcome = match &self.selection {
                Selection::Devices(names) => self.device_batch(names, &options, &cursor, &api).await,
                Selection::Letters(request) => {
                    api.post(LETTER_ACTIONS, &letter_request(request, &options, cursor, false)).await
                }
            };
            if lock(&self.progress).record(outcome) != JobState::Running {
                return;
            }
        }
        lock(&self.progress).record(Err(Problem::refused("the operator's token is not valid")));
    }

    /// Handles one batch of devices, and reports it in the same form as the API reports a batch of letters.
    async fn device_batch(
        &self,
        names: &[String],
        options: &Fields,
        cursor: &Value,
        api: &ApiClient,
    ) -> Result<Value, Problem> {
        let start = cursor.as_u64().unwrap_or(0) as usize;
        let end = names.len().min(start + BATCH_DEVICES);
        let batch = &names[start..end];
        let operations: Result<Vec<_>, _> =
            batch.iter().map(|name| device_operation(&self.action, name, options)).collect();
        let response = api.post("/operate/batch", &json!({ "operations": operations? })).await?;
        let failed =
            batch.iter().zip(items(&response["results"])).filter(|(_, result)| !result["error"].is_null());
        let failures =
            Vec::from_iter(failed.map(|(name, result)| json!({ "device": name, "error": result["error"] })));
        let next = (end < names.len()).then_some(end);
        Ok(json!({
            "succeeded": batch.len() - failures.len(),
            "failed": failures.len(),
            "unknown": items(&response["results"]).iter().filter(|result| result["outcome_unknown"] == true).count(),
            "failures": failures,
            "next": next,
        }))
    }
}

impl Progress {
    /// Adds the outcome of a batch, and returns the new state.
    fn record(&mut self, outcome: Result<Value, Problem>) -> JobState {
        match outcome {
            Ok(mut batch) => {
                let count = |name: &str| batch[name].as_u64().unwrap_or(0);
                self.succeeded += count("succeeded");
                self.forwarded += count("forwarded");
                self.withdrawn += count("withdrawn");
                self.unchecked += count("unchecked");
                self.failed += count("failed");
                self.unknown += count("unknown");
                self.failures.extend_from_slice(items(&batch["failures"]));
                self.failures.truncate(LISTED_FAILURES_MAX);
                self.cursor = batch["next"].take();
                if self.cursor.is_null() {
                    self.state = JobState::Finished;
                } else if self.state == JobState::Stopping {
                    self.state = JobState::Stopped;
                }
            }
            Err(problem) => (self.state, self.error) = (JobState::Stopped, Some(problem.detail)),
        }
        self.state
    }
}

async fn select_devices(
    page: &str,
    ticked: Option<Vec<&str>>,
    query: &Fields,
    api: &ApiClient,
) -> Result<(Selection, Value), Problem> {
    let list = List::of_page(page, query)?;
    let mut names = Vec::new();
    let mut messages = 0;
    let mut add = |row: &Value| {
        names.push(list.name_of(row).to_owned());
        messages += row["waiting"].as_u64().or(row["messages"].as_u64()).unwrap_or(0);
    };
    match &ticked {
        // A ticked device is selected even if it has stopped matching the filters.
        Some(ticked) if page != "parked" => {
            for name in ticked {
                add(&api.get(&["devices", name], &[]).await?);
            }
        }
        _ => {
            let is_selected = |row: &&Value| match &ticked {
                Some(ticked) => ticked.contains(&list.name_of(row)),
                // As on the command line, moved devices must be asked for: removing one ends its forwarding.
                None => {
                    list.filter("state") == Some("moved") || !items(&row["states"]).contains(&json!("moved"))
                }
            };
            list.for_each_batch(api, |rows| rows.iter().filter(is_selected).for_each(&mut add)).await?;
        }
    }
    if names.is_empty() && page == "devices" {
        return Err(Problem::invalid(
            "scope",
            "no device matches; to act on moved devices, filter by that state",
        ));
    }
    let facts = json!({ "total": names.len(), "messages": messages, "examples": names[..names.len().min(EXAMPLES_MAX)] });
    Ok((Selection::Devices(names), facts))
}

async fn select_letters(
    action: &str,
    ticked: Option<Vec<&str>>,
    query: &Fields,
    api: &ApiClient,
) -> Result<(Selection, Value), Problem> {
    if !matches!(action, "retry" | "redirect" | "discard") {
        return Err(Problem::malformed("dead letters can be retried, redirected or discarded"));
    }
    let (request, mut facts) = if let Some(entries) = ticked {
        (json!({ "action": action, "ids": entries }), json!({ "total": entries.len() }))
    } else {
        let list = List::of_page("dead-letters", query)?;
        let mut request = json!({
            "action": action,
            "ids": Vec::from_iter(list.filter("id")),
            "device": list.filter("device"),
            "ignore_case": list.filter("ignore_case").is_some(),
            "reason": list.filter("reason"),
            "all": true,
        });
        let causes = list.causes(api).await?;
        request["through"] = causes["through"].clone();
        (request, causes)
    };
    if action == "retry" && facts["total"] != 0 {
        facts["forecast"] = api
            .post(LETTER_ACTIONS, &letter_request(&request, &Fields::default(), Value::Null, true))
            .await?;
    }
    Ok((Selection::Letters(request), facts))
}

fn letter_request(selection: &Value, options: &Fields, after: Value, is_dry_run: bool) -> Value {
    let mut request = selection.clone();
    request["after"] = after;
    request["dry_run"] = is_dry_run.into();
    request["skip_exits"] = options.has("skip_exits").into();
    for name in ["to_device", "to_queue"] {
        request[name] = options.optional(name).into();
    }
    request
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stopped_job_keeps_its_position() {
        let mut progress = Progress { state: JobState::Stopping, ..Progress::default() };
        assert!(progress.record(Ok(json!({ "succeeded": 2, "next": 2 }))) == JobState::Stopped);
        progress.state = JobState::Running;
        assert!(progress.record(Err(Problem::unavailable("busy"))) == JobState::Stopped);
        assert_eq!(progress.cursor, 2);
        assert!(progress.record(Ok(json!({ "succeeded": 1, "failed": 1 }))) == JobState::Finished);
        assert_eq!((progress.succeeded, progress.failed), (3, 1));
    }
}
