//! The console's actions: the API request that each button sends, and the confirmation that destructive
//! actions require.

use mq_wire::QName;
use mqe::DeviceId;
use mqe::area::TokenDigest;
use serde::Deserialize;
use serde_json::{Value, json};

use super::Fields;
use super::api_client::{ApiClient, encode};
use crate::admin::token::new_token;
use crate::schema::Problem;
use crate::schema::SourceAct;

/// A submitted form. Variants are named after the corresponding API operation, if there is one.
#[derive(Deserialize)]
#[serde(tag = "do", rename_all = "kebab-case")]
enum Action {
    PauseDevice { device: String },
    ResumeDevice { device: String },
    EnableDevice { device: String },
    DisableDevice { device: String },
    ResetDevice { device: String },
    RevokeDevice { device: String },
    PurgeDevice { device: String },
    EnrolDevices { device: String },
    RotateTokens { device: String },
    RemoveMessage { device: String, id: String },
    CancelMessage { message_id: String },
    AddToGroup { group: String, devices: String },
    RemoveFromGroup { group: String, devices: String },
    ReleaseParked { device: String },
    PurgeParked { device: String },
    ReDrive { id: Option<String>, patterns: Option<String> },
    Source { name: String, act: SourceAct },
    ReloadExits,
    StartChannel { name: String },
    StopChannel { name: String },
    AlterQueue { name: String, kind: QueueKind, change: QueueChange },
}

#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
enum QueueKind {
    Qlocal,
    Qalias,
    Qremote,
    Qmodel,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum QueueChange {
    StartPuts,
    StopPuts,
    StartGets,
    StopGets,
}

/// The result of submitting a form.
pub(super) enum ActionOutcome {
    /// The action needs confirmation. Holds the template context of the confirmation page.
    Confirm(Value),
    /// The action was performed. Holds the outcome, and the page that shows it.
    Done { notice: Value, next_page: String },
}

/// The API request for an action, with its confirmation prompt and the page to show afterwards.
struct ActionPlan {
    path: &'static str,
    body: Value,
    next_page: String,
    /// The title and consequence that the operator must confirm.
    confirmation: Option<(String, &'static str)>,
    /// A new device token, which is shown once.
    token: Option<String>,
}

impl ActionPlan {
    fn new(path: &'static str, body: Value, next: &str) -> Self {
        Self { path, body, next_page: next.to_owned(), confirmation: None, token: None }
    }

    fn with_confirmation(self, title: String, consequence: &'static str) -> Self {
        Self { confirmation: Some((title, consequence)), ..self }
    }
}

/// Performs the form's action, or returns the confirmation page if it has not been confirmed yet.
pub(super) async fn perform(form: &Fields, api: &ApiClient) -> Result<ActionOutcome, Problem> {
    let action = Action::deserialize(json!(form)).map_err(|error| Problem::malformed(error.to_string()))?;
    let ActionPlan { path, body, next_page, confirmation, token } = plan(&action, &form["do"])?;
    // A read-only operator goes straight to the API, which refuses and audits the attempt.
    if let Some((title, consequence)) =
        confirmation.filter(|_| api.is_admin() && !form.contains_key("confirmed"))
    {
        let preview = preview(&action, body, api).await?;
        let page = json!({ "title": title, "consequence": consequence, "preview": preview, "form": form, "back": next_page });
        return Ok(ActionOutcome::Confirm(page));
    }
    let outcome = api.post(path, &body).await?;
    let notice = match outcome["text"].as_str() {
        Some(text) if outcome["failed"] == true => return Err(Problem::refused(text.trim())),
        Some(text) => json!({ "lines": [text.trim()] }),
        None => json!({ "lines": outcome["done"], "token": token }),
    };
    Ok(ActionOutcome::Done { notice, next_page })
}

fn plan(action: &Action, operation: &str) -> Result<ActionPlan, Problem> {
    let operate = |device: &str, body| {
        ActionPlan::new("/operate", body, &format!("device?name={}", encode(device.trim())))
    };
    let for_device = |device: &str| operate(device, json!({ "do": operation, "device": device }));
    let with_token = |device: &str| -> Result<ActionPlan, Problem> {
        let token = new_token().map_err(|error| Problem::unavailable(error.to_string()))?;
        let digest =
            json!({ "device": device.trim(), "token_sha256": TokenDigest::of(token.as_bytes()).to_hex() });
        Ok(ActionPlan {
            token: Some(token),
            ..operate(device, json!({ "do": operation, "devices": [digest] }))
        })
    };
    let for_members = |group: &str, devices: &str, next: &str| {
        let devices = Vec::from_iter(devices.split([' ', ',']).filter(|device| !device.is_empty()));
        ActionPlan::new(
            "/operate",
            json!({ "do": operation, "group": group.trim(), "devices": devices }),
            next,
        )
    };
    let park = |device, act| {
        ActionPlan::new("/operate", json!({ "do": "park", "act": act, "device": device }), "parked")
    };
    let mqsc = |command: String, next| ActionPlan::new("/mqsc", json!({ "command": command }), next);
    Ok(match action {
        Action::PauseDevice { device }
        | Action::ResumeDevice { device }
        | Action::EnableDevice { device } => for_device(device),
        Action::DisableDevice { device } => for_device(device).with_confirmation(
            format!("Disable {device}"),
            "The device is disconnected and cannot connect until it is enabled. Its messages are kept.",
        ),
        Action::ResetDevice { device } => for_device(device).with_confirmation(
            format!("Reset {device}"),
            "Its next login is accepted whatever its stored state. Messages in doubt may be delivered twice.",
        ),
        Action::RevokeDevice { device } => for_device(device).with_confirmation(
            format!("Revoke the token of {device}"),
            "The device is locked out until it is issued a new token. Its messages are kept.",
        ),
        Action::PurgeDevice { device } => for_device(device).with_confirmation(
            format!("Purge the messages of {device}"),
            "Every waiting message is deleted, except those in doubt. This cannot be undone.",
        ),
        Action::EnrolDevices { device } => ActionPlan { next_page: "devices".to_owned(), ..with_token(device)? }.with_confirmation(
            format!("Enrol {device}"),
            "The device is added if it is new. From then on it needs its token to connect.",
        ),
        Action::RotateTokens { device } => with_token(device)?.with_confirmation(
            format!("Issue a new token for {device}"),
            "The old token stops working when the device first uses the new one.",
        ),
        Action::RemoveMessage { device, id } => {
            operate(device, json!({ "do": operation, "device": device, "id": id }))
                .with_confirmation(format!("Delete message {id} of {device}"), "This cannot be undone.")
        }
        Action::CancelMessage { message_id } => {
            let next_page = format!("delivery?id={}", encode(message_id));
            ActionPlan::new("/operate", json!({ "do": operation, "message_id": message_id }), &next_page).with_confirmation(
                "Withdraw this message".to_owned(),
                "Its waiting copies are deleted, and the messages that it replaced do not return. This cannot be undone.",
            )
        }
        Action::AddToGroup { group, devices } => {
            for_members(group, devices, &format!("group?name={}", encode(group.trim())))
        }
        // The group has no page once its last member is gone.
        Action::RemoveFromGroup { group, devices } => for_members(group, devices, "groups").with_confirmation(
            format!("Remove {devices} from group {group}"),
            "It gets no copy of later messages to the group. The messages that wait for it stay.",
        ),
        Action::ReleaseParked { device } => park(device, "release").with_confirmation(
            format!("Release the messages parked for {device}"),
            "The device is added, and the messages are queued for it.",
        ),
        Action::PurgeParked { device } => park(device, "purge").with_confirmation(
            format!("Purge the messages parked for {device}"),
            "They are deleted. This cannot be undone.",
        ),
        Action::ReDrive { id, patterns } => {
            let body = json!({ "id": id, "where": patterns.as_deref().unwrap_or_default() });
            let title = if id.is_some() { "Re-drive the dead letter" } else { "Re-drive dead letters" };
            ActionPlan::new("/re-drive", body, "dead-letters").with_confirmation(
                title.to_owned(),
                "Each letter is put to its original destination. One that is refused stays a dead letter.",
            )
        }
        Action::Source { name, act } => {
            let plan = ActionPlan::new("/operate", json!({ "do": operation, "name": name, "act": act }), "sources");
            match act {
                SourceAct::Stop => plan.with_confirmation(
                    format!("Stop source {name}"),
                    "Messages wait on its transmission queue and in its outbox until it is started.",
                ),
                _ => plan,
            }
        }
        Action::ReloadExits => ActionPlan::new("/operate", json!({ "do": operation }), "sources").with_confirmation(
            "Restart the exits".to_owned(),
            "The exits are read from the configuration file again. If one fails to start, the old ones stay.",
        ),
        Action::StartChannel { name } => mqsc(format!("START CHANNEL({})", quote_name(name)?), "channels"),
        Action::StopChannel { name } => mqsc(format!("STOP CHANNEL({})", quote_name(name)?), "channels").with_confirmation(
            format!("Stop channel {name}"),
            "Its connections end, and new ones are refused until it is started.",
        ),
        Action::AlterQueue { name, kind, change } => {
            let (attribute, stopped) = match change {
                QueueChange::StartPuts => ("PUT(ENABLED)", None),
                QueueChange::StopPuts => ("PUT(DISABLED)", Some("puts to")),
                QueueChange::StartGets => ("GET(ENABLED)", None),
                QueueChange::StopGets => ("GET(DISABLED)", Some("gets from")),
            };
            let kind = format!("{kind:?}").to_uppercase();
            let plan = mqsc(format!("ALTER {kind}({}) {attribute}", quote_name(name)?), "queues");
            match stopped {
                Some(calls) => plan
                    .with_confirmation(format!("Stop {calls} {name}"), "These calls fail until they are started again."),
                None => plan,
            }
        }
    })
}

/// Returns the lines that preview an action's effect on the confirmation page, or null if it has no preview.
async fn preview(action: &Action, mut body: Value, api: &ApiClient) -> Result<Value, Problem> {
    Ok(match action {
        Action::ReDrive { .. } => {
            body["dry_run"] = true.into();
            api.post("/re-drive", &body).await?["done"].take()
        }
        Action::PurgeDevice { device } => {
            let report = api.get(&["devices", device], &[]).await?;
            json!([format!(
                "Messages to delete: {}; in doubt and kept: {}",
                report["waiting"], report["in_doubt"]
            )])
        }
        Action::ReleaseParked { device } | Action::PurgeParked { device } => {
            let device = &mq_name(device)?;
            let all = api.get(&["park"], &[]).await?;
            let parked = all.as_array().into_iter().flatten().find(|parked| parked["device"] == *device);
            let parked =
                parked.ok_or_else(|| Problem::not_found(format!("no messages are parked for {device}")))?;
            json!([format!("Messages affected: {} ({} bytes)", parked["messages"], parked["bytes"])])
        }
        Action::CancelMessage { .. } => api.post("/operate/dry-run", &body).await?["done"].take(),
        Action::EnrolDevices { device } => mq_name(device.trim()).map(|_| Value::Null)?,
        _ => Value::Null,
    })
}

fn mq_name(device: &str) -> Result<String, Problem> {
    let id =
        DeviceId::new(device).map_err(|error| Problem::malformed(format!("invalid device id: {error}")))?;
    Ok(id.name().to_string())
}

/// Validates and quotes an object name for an MQSC command. A valid name has no quotes or wildcards.
fn quote_name(name: &str) -> Result<String, Problem> {
    QName::new(name).map(|name| format!("'{name}'")).map_err(|error| Problem::malformed(error.to_string()))
}
