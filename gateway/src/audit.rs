//! The audit trail, stored as JSON lines in the data directory.
//!
//! Operator actions and access events go to separate files, so that a flood of refused logins cannot rotate
//! an operator's action out of the trail. Files are opened for each write, so several processes can append to
//! them and they can be moved at any time.

pub(crate) mod reader;
pub(crate) mod replay;
pub(crate) mod shared;

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use jiff::Timestamp;
use pg_mirror::{Database, OperationLine};
use serde::Serialize;
use serde_json::{Value, json};
use store::mirror::MirrorError;

use crate::schema::{Operation, Problem};
use crate::{clock, system};

#[doc(hidden)]
pub use crate::released::audit::*;

/// The file that records operator actions.
const ACTIONS_FILE: &str = "audit.jsonl";
/// The file that records accepted and refused logins.
const ACCESS_FILE: &str = "audit-access.jsonl";
/// The number of rotated files that are kept for each audit file. `.1` is the newest.
const ROTATED_FILES: u32 = 7;
/// The maximum size of the access lines that are buffered for writing. Further lines are dropped and counted.
const BUFFERED_BYTES_MAX: usize = 4 << 20;
/// String values are redacted if their key contains one of these words.
const SECRET_WORDS: [&str; 4] = ["token", "password", "secret", "credential"];

/// A handle to the audit trail. Clones share the trail, and the default value discards all events.
#[derive(Debug, Clone, Default)]
pub struct Audit(Option<Arc<AuditTrail>>);

// The released type has these traits. A panic cannot leave the trail's database handle inconsistent, because a
// call takes the session out of it.
impl std::panic::UnwindSafe for Audit {}
impl std::panic::RefUnwindSafe for Audit {}

/// An audit line, without its timestamp.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Entry {
    act: String,
    outcome: &'static str,
    who: Actor,
    #[serde(skip_serializing_if = "Value::is_null")]
    details: Value,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
    #[serde(skip_serializing_if = "Value::is_null")]
    result: Value,
}

/// The actor of an audited event.
#[derive(Debug, Clone, Serialize)]
pub struct Actor {
    /// The interface used: `admin-api`, `console`, `command-server`, `data-directory`, `mq` or `device`.
    pub(crate) via: &'static str,
    /// The named operator whose token was presented, or the person whom the provider has identified.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) operator: Option<String>,
    /// The user or device name. For admin requests, this is only the unverified name that the client claims.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) address: Option<String>,
    /// The provider's permanent identifier of the person.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) subject: Option<String>,
    /// The operator's note on the action.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) note: Option<String>,
}

#[derive(Debug)]
struct AuditTrail {
    directory: PathBuf,
    file_bytes_max: u64,
    state: Mutex<State>,
    /// Held while a file is written or renamed.
    write_lock: Mutex<()>,
    /// The database that holds the shared trail, if the gateway is mirrored.
    database: OnceLock<Arc<Database>>,
}

/// The results of recording an operator action.
struct Recorded {
    local: io::Result<()>,
    /// The result of the commit to the shared trail, if the action belongs there.
    shared: Option<Result<(), MirrorError>>,
}

#[derive(Debug, Default)]
struct State {
    /// The buffered lines for the access file. While this is not empty, a task is scheduled to write them.
    buffered: String,
    dropped: u64,
    /// The error of the last write, if it failed.
    failure: Option<String>,
}

impl Actor {
    pub(crate) fn with_name(via: &'static str, name: impl ToString) -> Self {
        Self { name: Some(name.to_string()), ..Self::unknown(via) }
    }

    pub(crate) fn unknown(via: &'static str) -> Self {
        Self { via, operator: None, name: None, address: None, subject: None, note: None }
    }

    /// Returns the user who runs this process directly on a data directory.
    pub(crate) fn current_process() -> Self {
        Self::with_name("data-directory", login_name())
    }
}

/// Returns the login name of the user who runs this process, according to its environment, or else the user
/// id.
pub(crate) fn login_name() -> String {
    let name = ["SUDO_USER", "USER", "LOGNAME"].into_iter().find_map(|key| std::env::var(key).ok());
    name.filter(|name| !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_graphic()))
        .unwrap_or_else(|| format!("uid:{}", rustix::process::getuid().as_raw()))
}

/// Splits an operation into the action name and the details that the audit trail records.
pub(crate) fn action_and_details(operation: &impl Serialize) -> (String, Value) {
    let mut details = json!(operation);
    let action = details.as_object_mut().and_then(|details| details.remove("do")).unwrap_or_default();
    (action.as_str().unwrap_or_default().to_owned(), details)
}

/// The inverse of [`action_and_details`]. Returns `None` for an action that is not an operation.
fn parse_operation(action: &str, details: &Value) -> Option<Operation> {
    let mut fields = details.as_object().cloned().unwrap_or_default();
    fields.insert("do".to_owned(), action.into());
    serde_json::from_value(fields.into()).ok()
}

impl Entry {
    /// Creates an entry with the outcome `done`. Secrets in `details` are redacted.
    pub(crate) fn new(actor: Actor, action: &str, mut details: Value) -> Self {
        redact_secrets(&mut details, false);
        Self {
            act: action.to_owned(),
            outcome: "done",
            who: actor,
            details,
            reason: None,
            result: Value::Null,
        }
    }

    /// Marks an action that was requested and is about to be performed.
    pub(crate) fn mark_requested(self) -> Self {
        Self { outcome: "asked", ..self }
    }

    /// Marks an action that was refused.
    pub(crate) fn mark_refused(self, reason: impl ToString) -> Self {
        Self { outcome: "refused", reason: Some(reason.to_string()), ..self }
    }

    /// Marks an operation that may or may not have been applied.
    pub(crate) fn mark_outcome_unknown(self, reason: impl ToString) -> Self {
        Self { outcome: "unknown", ..self.mark_refused(reason) }
    }

    /// Adds the outcome of an operation, and its result.
    pub(crate) fn with_outcome_and_result<T: Serialize>(self, outcome: &Result<T, Problem>) -> Self {
        let entry = match outcome {
            Err(problem) if problem.is_unavailable() => self.mark_outcome_unknown(problem),
            _ => self.with_outcome(outcome),
        };
        entry.with_result(json!(outcome.as_ref().ok()))
    }

    /// Marks the entry as refused if `outcome` is an error.
    pub(crate) fn with_outcome<T, E: std::fmt::Display>(self, outcome: &Result<T, E>) -> Self {
        match outcome {
            Ok(_) => self,
            Err(reason) => self.mark_refused(reason),
        }
    }

    /// Adds the result to the audit line that records an action's outcome. Lists with more than one item are
    /// removed from the details, because the action's request line has them.
    pub(crate) fn with_result(mut self, mut result: Value) -> Self {
        redact_secrets(&mut result, false);
        if let Some(details) = self.details.as_object_mut() {
            details.retain(|_, value| value.as_array().is_none_or(|list| list.len() <= 1));
        }
        Self { result, ..self }
    }

    fn line(&self) -> String {
        self.line_at(now())
    }

    fn line_at(&self, time: Timestamp) -> String {
        #[derive(Serialize)]
        struct Line<'a> {
            time: String,
            #[serde(flatten)]
            entry: &'a Entry,
        }
        // Serializing strings and JSON values cannot fail.
        serde_json::to_string(&Line { time: format!("{time:.3}"), entry: self }).unwrap_or_default() + "\n"
    }
}

impl Audit {
    /// Creates the audit trail of a data directory. Each file is rotated when it reaches the given size.
    pub fn new(directory: &Path, file_bytes_max: u64) -> Self {
        let (state, write_lock, database) = Default::default();
        Self(Some(Arc::new(AuditTrail {
            directory: directory.to_owned(),
            file_bytes_max,
            state,
            write_lock,
            database,
        })))
    }

    /// Commits the later actions that belong in the [shared trail](shared) to `database` as well.
    pub(crate) fn share_in(&self, database: Arc<Database>) {
        if let Some(trail) = &self.0 {
            trail.database.get_or_init(|| database);
        }
    }

    /// Records an action before and after running `work`. The first line is synced, so that a crash cannot
    /// leave an action unrecorded. A shared action succeeds only if both lines are in the database.
    pub(crate) async fn perform<T: Serialize>(
        &self,
        entry: Entry,
        work: impl Future<Output = Result<T, Problem>>,
    ) -> Result<T, Problem> {
        let mut outcomes = self.perform_all(vec![entry], async { vec![work.await] }).await?;
        outcomes.swap_remove(0)
    }

    /// Like [`Self::perform`] for several actions, with one write for all requests and one for all outcomes. `work`
    /// returns an outcome for each entry.
    pub(crate) async fn perform_all<T: Serialize>(
        &self,
        entries: Vec<Entry>,
        work: impl Future<Output = Vec<Result<T, Problem>>>,
    ) -> Result<Vec<Result<T, Problem>>, Problem> {
        if let Err(error) =
            self.record_all(entries.iter().cloned().map(Entry::mark_requested).collect(), true).await
        {
            let reason = format!("nothing was done, because the database cannot record the request: {error}");
            // A failure is logged, and reported in the status.
            let _ = self
                .record_all(entries.into_iter().map(|entry| entry.mark_refused(&reason)).collect(), false)
                .await;
            return Err(Problem::unavailable(reason));
        }
        let outcomes = work.await;
        let finished = entries
            .into_iter()
            .zip(&outcomes)
            .map(|(entry, outcome)| entry.with_outcome_and_result(outcome))
            .collect();
        let recorded = self.record_all(finished, false).await;
        if outcomes.iter().all(Result::is_err) {
            return Ok(outcomes);
        }
        recorded.map(|()| outcomes).map_err(|error| {
            Problem::unavailable(format!(
                "it was done, but the database cannot record that; repeat it: {error}"
            ))
        })
    }

    /// Writes an operator action, and fails only if it belongs in the shared trail and is not committed there.
    /// A full local disk must not stop an operator from freeing space; the line is then in the log.
    pub(crate) async fn record_shared(&self, entry: Entry, sync: bool) -> Result<(), MirrorError> {
        self.record_all(vec![entry], sync).await
    }

    async fn record_all(&self, entries: Vec<Entry>, sync: bool) -> Result<(), MirrorError> {
        let Some(trail) = self.0.clone() else { return Ok(()) };
        let recorded = system::blocking(move || trail.write_actions(&entries, sync).shared).await;
        recorded.map_err(|error| MirrorError::Unavailable(error.to_string()))?.unwrap_or(Ok(()))
    }

    /// Writes and syncs an operator action. If that fails, the line is logged instead.
    pub(crate) async fn record(&self, entry: Entry) -> io::Result<()> {
        let audit = self.clone();
        system::blocking(move || audit.record_blocking(&entry)).await?
    }

    /// Like `record`, but blocks, for use outside an async runtime.
    pub(crate) fn record_blocking(&self, entry: &Entry) -> io::Result<()> {
        let Some(trail) = &self.0 else { return Ok(()) };
        match trail.write_actions(std::slice::from_ref(entry), true) {
            Recorded { shared: Some(Err(error)), .. } => Err(io::Error::other(error)),
            // An operator's host has the configuration of a mirrored gateway, but no data directory.
            Recorded { shared: Some(Ok(())), .. } if !trail.directory.exists() => Ok(()),
            Recorded { local, .. } => local,
        }
    }

    /// Writes an operator action without syncing. The line survives a process crash, but may not survive a
    /// power loss.
    pub(crate) async fn record_unsynced(&self, entry: Entry) {
        // A failure is logged, and reported in the status.
        let _ = self.record_shared(entry, false).await;
    }

    /// Records an accepted or refused login. Never blocks on I/O, so the core may call it.
    pub(crate) fn record_access(&self, entry: &Entry) {
        let Some(trail) = &self.0 else { return };
        let mut state = lock(&trail.state);
        if state.buffered.len() >= BUFFERED_BYTES_MAX {
            state.dropped += 1;
            return;
        }
        if state.buffered.is_empty() {
            let trail = Arc::clone(trail);
            tokio::spawn(system::blocking(move || trail.write_access()));
        }
        state.buffered.push_str(&entry.line());
    }

    /// Returns a problem for the status report if the last write failed.
    pub(crate) fn problem(&self) -> Option<String> {
        let failure = lock(&self.0.as_ref()?.state).failure.clone()?;
        Some(format!(
            "cannot write the audit trail ({failure}); operations are recorded only in the log; check \
             the disk"
        ))
    }
}

impl AuditTrail {
    fn write_actions(&self, entries: &[Entry], sync: bool) -> Recorded {
        let writing = lock(&self.write_lock);
        let time = now();
        let text: String = entries.iter().map(|entry| entry.line_at(time)).collect();
        let local = self.append(ACTIONS_FILE, &text, sync).inspect_err(
            |error| tracing::error!(%error, line = text.trim(), "event not recorded in the audit trail"),
        );
        lock(&self.state).failure = local.as_ref().err().map(|error| format!("{ACTIONS_FILE}: {error}"));
        drop(writing);
        let database = self.database.get();
        let is_shared = |entry: &Entry| database.is_some() && shared::is_shared(&entry.act, &entry.details);
        let lines = entries.iter().zip(text.lines()).filter(|(entry, _)| is_shared(entry));
        let lines =
            Vec::from_iter(lines.map(|(_, line)| OperationLine::new(time.as_millisecond(), line.to_owned())));
        let shared = database.filter(|_| !lines.is_empty()).map(|database| {
            // Try twice, because the first attempt may only find that the connection is broken.
            let added = database.add_operations(&lines).or_else(|_| database.add_operations(&lines));
            added.inspect_err(
                |error| tracing::error!(%error, line = text.trim(), "event not recorded in the database"),
            )
        });
        Recorded { local, shared }
    }

    fn write_access(&self) {
        let _writing = lock(&self.write_lock);
        let mut state = lock(&self.state);
        let (mut lines, dropped) = (std::mem::take(&mut state.buffered), std::mem::take(&mut state.dropped));
        drop(state);
        if dropped > 0 {
            lines +=
                &Entry::new(Actor::current_process(), "lines-left-out", json!({ "lines": dropped })).line();
        }
        if let Err(error) = self.append(ACCESS_FILE, &lines, false) {
            tracing::warn!(%error, lines = lines.lines().count(), "cannot write {ACCESS_FILE}");
        }
    }

    fn append(&self, name: &str, lines: &str, sync: bool) -> io::Result<()> {
        let path = self.directory.join(name);
        if fs::metadata(&path).is_ok_and(|file| file.len() >= self.file_bytes_max) {
            let old = |number: u32| self.directory.join(format!("{name}.{number}"));
            for number in (1..ROTATED_FILES).rev().filter(|number| old(*number).exists()) {
                fs::rename(old(number), old(number + 1))?;
            }
            fs::rename(&path, old(1))?;
        }
        let mut file = OpenOptions::new().read(true).append(true).create(true).mode(0o600).open(&path)?;
        let length = file.metadata()?.len();
        let mut last = *b"\n";
        file.read_at(&mut last, length.saturating_sub(1))?;
        if last != *b"\n" {
            // A full disk truncated the last line. Terminate it, so that it does not corrupt the next one.
            file.write_all(b"\n")?;
        }
        file.write_all(lines.as_bytes())?;
        if sync {
            file.sync_data()?;
        }
        if length == 0 {
            fs::File::open(&self.directory)?.sync_all()?;
        }
        Ok(())
    }
}

fn now() -> Timestamp {
    Timestamp::from_millisecond(clock::now().wall_ms.cast_signed()).unwrap_or_default()
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn redact_secrets(value: &mut Value, is_secret: bool) {
    match value {
        Value::String(text) if is_secret => *text = "********".to_owned(),
        Value::Array(values) => values.iter_mut().for_each(|value| redact_secrets(value, is_secret)),
        Value::Object(fields) => {
            for (key, value) in fields {
                redact_secrets(value, is_secret || SECRET_WORDS.iter().any(|word| key.contains(word)));
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(details: Value) -> Entry {
        Entry::new(Actor::with_name("device", "A\nB"), "try", details)
    }

    fn lines(directory: &Path, name: &str) -> Vec<Value> {
        let text = fs::read_to_string(directory.join(name)).unwrap();
        text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
    }

    #[test]
    fn entry_is_single_line_without_secrets() {
        let details = json!({ "devices": [{ "name": "D1", "token": "hush" }], "old_passwords": ["hush"] });
        let line = entry(details).line();
        assert!(line.contains("D1") && !line.contains("hush") && line.lines().count() == 1, "{line}");
    }

    #[test]
    fn rotation_keeps_limited_number_of_files() {
        let folder = tempfile::tempdir().unwrap();
        let audit = Audit::new(folder.path(), 1);
        (0..10).for_each(|number| audit.record_blocking(&entry(json!(number))).unwrap());
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 8);
        assert_eq!(lines(folder.path(), "audit.jsonl")[0]["details"], 9);
        assert_eq!(lines(folder.path(), "audit.jsonl.7")[0]["details"], 2);
    }

    #[test]
    fn truncated_line_does_not_corrupt_next() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join(ACTIONS_FILE), "{\"time\":").unwrap();
        Audit::new(folder.path(), u64::MAX).record_blocking(&entry(json!(1))).unwrap();
        assert_eq!(lines(folder.path(), ACTIONS_FILE).len(), 1);
    }

    #[tokio::test]
    async fn excess_access_lines_are_dropped_and_counted() {
        let folder = tempfile::tempdir().unwrap();
        let audit = Audit::new(folder.path(), u64::MAX);
        let long = entry(json!("x".repeat(BUFFERED_BYTES_MAX / 2)));
        (0..5).for_each(|_| audit.record_access(&long));
        audit.0.unwrap().write_access();
        let lines = lines(folder.path(), ACCESS_FILE);
        assert_eq!((lines.len(), &lines[2]["details"]["lines"]), (3, &json!(3)));
    }
}
