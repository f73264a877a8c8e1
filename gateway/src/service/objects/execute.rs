//! Executes MQSC commands for the admin API, for the command server, and on the data directory of a stopped
//! queue manager.

use std::collections::BTreeMap;
use std::sync::Arc;

use mq_wire::UserId;
use mqe_exits::channel::AllowPartners;
use mqsc::{
    Alter, Attribute, AttributeSelection, Attributes, Command as MqscCommand, Define, Display,
    DisplayedObject, Effect, Keyword, Kinds, ObjectKind, Outcome, Pattern, Refusal, SyntaxErrorKind,
    UnmatchableValue,
};

use qmgr::DisplayCursor;

use super::move_messages::move_messages;
use crate::audit::{Actor, Entry};
use crate::core::{Command, CoreHandle, DisplayPage, Lane, MqscResult, ObjectCommand, Stopped};
use crate::net::Certificates;
use crate::schema::{MqscAnswer, MqscRequest, Page, Problem};

/// The size at which a response is cut short. The client then continues from a cursor.
const RESPONSE_TEXT_BYTES: usize = 64 * 1024;
/// The number of DISPLAY objects to collect before waiting for durability.
const BATCH_OBJECTS: usize = 64;
/// The number of objects at which a page of [`display`] ends.
const PAGE_OBJECTS: usize = 128;
/// The number of objects that are formatted before yielding to other tasks.
const PRINTED_OBJECTS_MAX: usize = 4;

/// Executes a command, and returns the output that runmqsc shows. Returns only once the result is durable.
pub(crate) async fn run(
    core: &CoreHandle,
    certificates: &Arc<Certificates>,
    request: &MqscRequest,
    actor: Actor,
) -> Result<MqscAnswer, Problem> {
    let command = mqsc::read_command(&request.command).map_err(|errors| {
        let errors: Vec<_> = errors.iter().map(ToString::to_string).collect();
        Problem::refused(errors.join("\n"))
    })?;
    if let Some(error) = validate_exit_data(&command) {
        let amq = error.amq().with_letter();
        return Ok(MqscAnswer { text: format!("{amq}: {error}.\n"), failed: true, after: None });
    }
    let after = request.after.as_deref().map(str::parse).transpose().map_err(Problem::refused)?;
    let (note, mut text) = (not_enforced_note(core, &command), String::new());
    let outcome = if let MqscCommand::Display(display) = command {
        let mut steps = IncrementalDisplay::new(core, display, after);
        while let Some(objects) = steps.next().await? {
            for chunk in objects.chunks(PRINTED_OBJECTS_MAX) {
                if !text.is_empty() {
                    yield_thread_and_task().await;
                }
                text.extend(chunk.iter().map(mqsc::print_object));
            }
            if let Some(after) = steps.next_cursor().filter(|_| text.len() >= RESPONSE_TEXT_BYTES) {
                return Ok(MqscAnswer { text, failed: false, after: Some(after.to_string()) });
            }
        }
        steps.outcome()
    } else {
        execute(core, certificates, command, None, actor).await?
    };
    let failed = matches!(outcome, Outcome::Failed(_));
    text.push_str(&mqsc::print_outcome(&outcome));
    if !failed {
        text.push_str(&note);
    }
    let missing = match outcome {
        Outcome::Failed(Refusal::NotFound { kind, name }) => Some((Kinds::of(&[kind]), name)),
        Outcome::Failed(Refusal::NoneFound { kinds, pattern: Pattern::Specific(name) }) => {
            Some((kinds, name))
        }
        _ => None,
    };
    if let Some((kinds, name)) = missing
        && let Ok(Some(other)) = core.query(move |core| core.find_object_ignoring_case(kinds, name)).await
    {
        text.push_str(&format!(
            "Did you mean '{other}'? Names are case-sensitive, and folded to upper case unless quoted.\n"
        ));
    }
    Ok(MqscAnswer { text, failed, after: None })
}

/// Validates the `allow-partners` list when it is defined, so that an error does not first appear when a
/// partner is refused.
pub(in crate::service) fn validate_exit_data(command: &MqscCommand) -> Option<SyntaxErrorKind> {
    let (MqscCommand::Define(Define { attributes, .. }) | MqscCommand::Alter(Alter { attributes, .. })) =
        command
    else {
        return None;
    };
    let data = attributes
        .text(Attribute::SCYDATA)
        .filter(|_| attributes.text(Attribute::SCYEXIT) == Some(AllowPartners::KIND))?;
    let reason = "allow-partners needs qmgr=NAMES or from=ADDRESSES that can match, separated by |, as in 'qmgr=SHOP*|HQ from=10.1.*'";
    AllowPartners::from_data(data)
        .is_err()
        .then(|| SyntaxErrorKind::Conflict { word: Attribute::SCYDATA.to_string(), why: reason })
}

/// Runs a DISPLAY, and returns a page of objects as attribute values by name.
pub(in crate::service) async fn display(
    core: &CoreHandle,
    request: MqscRequest,
) -> Result<Page<BTreeMap<String, String>>, Problem> {
    let Ok(MqscCommand::Display(display)) = mqsc::read_command(&request.command) else {
        return Err(Problem::malformed("expected a valid DISPLAY command, such as DISPLAY QUEUE(APP.*) ALL"));
    };
    let after = request.after.as_deref().map(str::parse).transpose().map_err(Problem::malformed)?;
    let attribute = |item: &String| match item.strip_suffix(')').and_then(|item| item.split_once('(')) {
        Some((word, value)) => (word.to_owned(), value.trim().to_owned()),
        None => (item.clone(), String::new()),
    };
    let (mut steps, mut items) = (IncrementalDisplay::new(core, display, after), Vec::new());
    while items.len() < PAGE_OBJECTS
        && let Some(objects) = steps.next().await?
    {
        items.extend(
            objects.iter().map(|object| mqsc::displayed_items(object).iter().map(attribute).collect()),
        );
    }
    Ok(Page { items, next: steps.next_cursor().map(|after| after.to_string()) })
}

/// Executes and audits any command except DISPLAY, with the authority of `user`, or as an administrator if
/// there is none. The change is durable when this returns.
pub(crate) async fn execute(
    core: &CoreHandle,
    certificates: &Arc<Certificates>,
    command: MqscCommand,
    user: Option<UserId>,
    actor: Actor,
) -> Result<Outcome, Stopped> {
    let entry = Entry::new(actor, "mqsc", serde_json::json!({ "command": command.to_string() }));
    let refreshes = command == MqscCommand::RefreshSecurity;
    let mut outcome = match apply(core, command, user).await {
        Ok(outcome) => outcome,
        Err(stopped) => {
            core.audit().record_unsynced(entry.mark_outcome_unknown(Problem::from(stopped))).await;
            return Err(stopped);
        }
    };
    if refreshes
        && !matches!(outcome, Outcome::Failed(_))
        && let Err(error) = certificates.reload().await
    {
        let (name, reason) =
            (mq_wire::QName(mq_wire::Chars::truncated("SECURITY")).into(), error.to_string());
        outcome =
            Outcome::Failed(Refusal::State { name, message: mqsc::Amq::KEY_REPOSITORY_ERROR, why: reason });
    }
    let reason = || mqsc::print_outcome(&outcome).trim().to_owned();
    // The audit entry is not synced, because scripts have thousands of commands and each already waits for
    // the journal.
    match outcome {
        Outcome::Failed(_) if user.is_some() => core.audit().record_access(&entry.mark_refused(reason())),
        Outcome::Failed(_) => core.audit().record_unsynced(entry.mark_refused(reason())).await,
        _ => {
            if let Err(error) = core.audit().record_shared(entry, false).await {
                let name = mq_wire::QName(mq_wire::Chars::truncated("SECURITY")).into();
                let why = format!("it was done, but the database cannot record that; repeat it: {error}");
                return Ok(Outcome::Failed(Refusal::State { name, message: mqsc::Amq::UNEXPECTED, why }));
            }
        }
    }
    Ok(outcome)
}

/// Like `execute`, but without an audit entry or a certificate reload.
pub(in crate::service) async fn apply(
    core: &CoreHandle,
    command: MqscCommand,
    user: Option<UserId>,
) -> Result<Outcome, Stopped> {
    let moves = if let MqscCommand::Move { from, to, .. } = command { Some((from, to)) } else { None };
    let command = Box::new(command);
    let ask = |responder| match user {
        Some(user) => Command::Object(ObjectCommand::MqscAs { user, command, responder }),
        None => Command::Object(ObjectCommand::Mqsc { command, responder }),
    };
    let MqscResult { outcome, after_durable } = core.call(Lane::Control, ask).await?;
    core.wait_durable(after_durable).await.map_err(|_| Stopped)?;
    match moves {
        Some((from, to)) if !matches!(outcome, Outcome::Failed(_)) => {
            move_messages(core, from, to, outcome).await
        }
        _ => Ok(outcome),
    }
}

/// A DISPLAY that runs in steps, so that it neither blocks applications nor holds many objects in memory.
pub(crate) struct IncrementalDisplay<'a> {
    core: &'a CoreHandle,
    display: Arc<Display>,
    /// The user whose authority limits the result, or `None` for an administrator.
    user: Option<UserId>,
    /// The cursor for the next step. The outer `None` means that the DISPLAY is finished.
    next: Option<Option<DisplayCursor>>,
    found: bool,
    refusal: Option<Refusal>,
}

impl<'a> IncrementalDisplay<'a> {
    /// Starts a DISPLAY at the beginning, or after the cursor `after`.
    pub(crate) fn new(core: &'a CoreHandle, display: Display, after: Option<DisplayCursor>) -> Self {
        Self {
            core,
            display: Arc::new(display),
            user: None,
            found: after.is_some(),
            next: Some(after),
            refusal: None,
        }
    }

    /// Limits the result to the objects that `user` may display.
    pub(crate) fn for_user(self, user: UserId) -> Self {
        Self { user: Some(user), ..self }
    }

    /// Returns the cursor from which to continue, if there is one.
    fn next_cursor(&self) -> Option<DisplayCursor> {
        self.next.flatten()
    }

    /// Returns the next batch of objects, which may be empty, or `None` at the end.
    pub(crate) async fn next(&mut self) -> Result<Option<Vec<DisplayedObject>>, Stopped> {
        if self.next.is_none() {
            return Ok(None);
        }
        let (mut objects, mut after_durable) = (Vec::new(), None);
        while let Some(cursor) = self.next.take_if(|_| objects.len() < BATCH_OBJECTS) {
            let (display, user) = (Arc::clone(&self.display), self.user);
            let page: DisplayPage = self
                .core
                .call(Lane::Control, |responder| {
                    Command::Object(ObjectCommand::DisplayStep { display, user, cursor, responder })
                })
                .await?;
            objects.extend(page.objects);
            self.refusal = page.refusal;
            (self.next, after_durable) = (page.next_cursor.map(Some), after_durable.max(page.after_durable));
            if self.next.is_some() {
                yield_thread_and_task().await;
            }
        }
        self.core.wait_durable(after_durable).await.map_err(|_| Stopped)?;
        self.found |= !objects.is_empty();
        Ok(Some(objects))
    }

    /// Returns the command's outcome, which is a failure if it was refused or no object was found.
    pub(crate) fn outcome(&self) -> Outcome {
        if let Some(refusal) = &self.refusal {
            return Outcome::Failed(refusal.clone());
        }
        match self.found {
            true => Outcome::Displayed(Vec::new()),
            false => Outcome::displayed(Vec::new(), self.display.kinds, self.display.pattern),
        }
    }
}

/// Yields between the steps of a long DISPLAY. The thread yields as well as the task, because Linux often
/// queues a woken thread on the CPU of the running one even if another CPU is idle. A put would then wait
/// about a millisecond for the DISPLAY.
async fn yield_thread_and_task() {
    std::thread::yield_now();
    tokio::task::yield_now().await;
}

/// Returns the MQSC commands that recreate all objects with these kinds and names.
pub(crate) async fn definitions(
    core: &CoreHandle,
    kinds: Kinds,
    pattern: Pattern,
) -> Result<String, Stopped> {
    let mut text = String::new();
    for kind in kinds.iter() {
        let mut steps = IncrementalDisplay::new(
            core,
            Display::new(Kinds::of(&[kind]), pattern, AttributeSelection::All),
            None,
        );
        while let Some(objects) = steps.next().await? {
            for object in objects {
                let attributes: Attributes = object.attributes.into_iter().collect();
                // Skip temporary dynamic queues, which are deleted when their creator closes them.
                if object.kind == ObjectKind::LocalQueue
                    && attributes.is(Attribute::DEFTYPE, Keyword::TEMPDYN)
                {
                    continue;
                }
                text.push_str(&mqsc::definition(object.kind, object.name, &attributes, true));
            }
        }
    }
    Ok(text)
}

/// Returns a note about the parts of the command that are accepted but have no effect.
pub(crate) fn not_enforced_note(core: &CoreHandle, command: &MqscCommand) -> String {
    let reason = |effect: Effect| match effect {
        Effect::Never => Some("this MQ feature is not supported"),
        Effect::Later => Some("this version ignores it"),
        Effect::IfAllowed if !core.starts_services() => {
            Some("starting programs requires services = true in [queue_manager]")
        }
        Effect::IfAllowed | Effect::Now => None,
    };
    if is_for_telemetry_channel(command) {
        return "Accepted, not enforced: MQTT devices connect to [mqtt] listen instead. To deliver the messages on a transmission \
                queue to them, list it in [gateway] further_transmission_queues.\n"
            .to_owned();
    }
    if matches!(command, MqscCommand::NoEffect { .. }) {
        // The command's own response already reports that it has no effect.
        return String::new();
    }
    if let Some(reason) = reason(command.effect()) {
        return format!("Accepted, not enforced: {reason}.\n");
    }
    let unmatchable =
        UnmatchableValue::in_command(command).map(|found| format!("Accepted, not enforced: {found}.\n"));
    let mut text = unmatchable.unwrap_or_default();
    for effect in [Effect::Never, Effect::Later, Effect::IfAllowed] {
        let words: Vec<_> =
            command.rows_without_effect().filter(|row| row.effect() == effect).map(mqsc::Row::word).collect();
        if let Some(reason) = reason(effect).filter(|_| !words.is_empty()) {
            text.push_str(&format!("Accepted, not enforced, as {reason}: {}.\n", words.join(", ")));
        }
    }
    text
}

/// Returns whether a command has CHLTYPE(MQTT), as in a script for IBM MQ Telemetry.
fn is_for_telemetry_channel(command: &MqscCommand) -> bool {
    match command {
        MqscCommand::Define(define) => define.kind == ObjectKind::TelemetryChannel,
        MqscCommand::Alter(alter) => alter.kind == ObjectKind::TelemetryChannel,
        MqscCommand::NoEffect { verb: mqsc::Verb::Start | mqsc::Verb::Stop, noun } => *noun == "CHANNEL",
        _ => false,
    }
}
