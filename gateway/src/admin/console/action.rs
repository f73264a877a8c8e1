//! The console's actions: the API request that each button sends, and the confirmation that destructive
//! actions require. The template `actions` has their wording.

use base64::prelude::{BASE64_STANDARD, Engine};
use mq_wire::QName;
use mqe::DeviceId;
use mqe::area::TokenDigest;
use serde_json::{Value, json};

use super::api_client::{ApiClient, encode};
use super::fields::Fields;
use super::list::items;
use crate::admin::token::new_token;
use crate::schema::{Problem, long_name_warning};

/// The result of submitting a form.
pub(super) enum ActionOutcome {
    /// The action needs confirmation. Holds the template context of the confirmation page.
    Confirm(Value),
    /// Holds the page to open next, and the notice that it shows.
    Done { notice: Value, next_page: String },
}

/// The API request for an action.
struct Plan {
    path: &'static str,
    body: Value,
    /// A new device token, which is shown once.
    token: Option<String>,
}

/// Performs the form's action, or returns the confirmation page if it has not been confirmed yet.
pub(super) async fn perform(form: &Fields, api: &ApiClient) -> Result<ActionOutcome, Problem> {
    let plan = plan(&with_patterns_expanded(form, api).await?)?;
    if needs_confirmation(form) && !form.has("confirmed") {
        let facts = preview(form, &plan, api).await?;
        return Ok(ActionOutcome::Confirm(
            json!({ "form": form, "facts": facts, "back": form.link("back") }),
        ));
    }
    if form.has("group") {
        check_group(form, api).await?;
    }
    let outcome = api.post(plan.path, &plan.body).await?;
    if outcome["failed"] == true {
        return Err(Problem::refused(outcome["text"].as_str().unwrap_or_default()));
    }
    let next_page = match form.get("do") {
        "enrol-devices" | "rotate-tokens" | "remove-message" => {
            format!("device?name={}", encode(form.get("device")))
        }
        "add-to-group" => format!("group?name={}", encode(form.get("group"))),
        "release-parked" | "purge-parked" | "redirect-parked" => "parked".to_owned(),
        _ => form.link("back").unwrap_or("./").to_owned(),
    };
    let warning = long_name_warning(form.get("device"));
    let notice = json!({ "form": form, "outcome": outcome, "token": plan.token, "warning": warning });
    Ok(ActionOutcome::Done { notice, next_page })
}

/// Returns the operation for one device, for the actions that can also apply to many.
pub(super) fn device_operation(action: &str, device: &str, options: &Fields) -> Result<Value, Problem> {
    Ok(match action {
        "pause-device" | "resume-device" | "enable-device" | "reset-device" | "revoke-device"
        | "purge-device" | "abandon-move" => {
            json!({ "do": action, "device": device })
        }
        "disable-device" => {
            json!({ "do": action, "device": device, "intake": options.optional("intake").unwrap_or("keep") })
        }
        "remove-device" => {
            json!({ "do": action, "device": device, "mode": options.optional("mode").unwrap_or("refuse") })
        }
        "move-device" => json!({ "do": action, "device": device, "to": options.get("to") }),
        "add-to-group" | "remove-from-group" => {
            json!({ "do": action, "devices": [device], "group": options.get("group") })
        }
        "release-parked" => json!({ "do": "park", "act": "release", "device": device }),
        "purge-parked" => json!({ "do": "park", "act": "purge", "device": device }),
        _ => return Err(unknown_action()),
    })
}

/// Checks that operators can change the members of the form's group.
pub(super) async fn check_group(form: &Fields, api: &ApiClient) -> Result<(), Problem> {
    let operation = json!({ "do": "add-to-group", "group": form.required("group")?, "devices": [] });
    api.post("/operate/dry-run", &operation).await.map(drop).map_err(|problem| problem.with_field("group"))
}

/// Validates and quotes an object name for an MQSC command. A valid name has no quotes or wildcards.
pub(super) fn quote_name(name: &str) -> Result<String, Problem> {
    QName::new(name).map(|name| format!("'{name}'")).map_err(Problem::malformed)
}

/// Replaces each pattern among a form's devices with the devices that match it now.
async fn with_patterns_expanded(form: &Fields, api: &ApiClient) -> Result<Fields, Problem> {
    let mut devices = Vec::new();
    for word in form.get("devices").split([' ', ',']) {
        if !word.contains('*') {
            devices.push(word.to_owned());
            continue;
        }
        let found = api.get(&["device-ids"], &[("name", word)]).await?;
        if found["next"].is_string() {
            let advice = "search for it on the page Devices, and add all matches to the group";
            return Err(Problem::invalid(
                "devices",
                format!("{word} matches too many devices for this form; {advice}"),
            ));
        }
        let before = devices.len();
        let present = items(&found["items"]).iter().filter(|device| device["has_moved"] != true);
        devices.extend(present.filter_map(|device| device["id"].as_str()).map(str::to_owned));
        if devices.len() == before {
            return Err(Problem::invalid("devices", format!("no device matches {word}")));
        }
    }
    let mut expanded = form.clone();
    expanded.0.insert("devices".to_owned(), devices.join(" "));
    Ok(expanded)
}

fn plan(form: &Fields) -> Result<Plan, Problem> {
    let request = |path, body| Plan { path, body, token: None };
    let operate = |body| request("/operate", body);
    let mqsc = |verb: &str, attribute: &str| -> Result<Plan, Problem> {
        let name = quote_name(form.required("name")?)?;
        Ok(request("/mqsc", json!({ "command": format!("{verb}({name}){attribute}") })))
    };
    let action = form.get("do");
    Ok(match action {
        "enrol-devices" | "rotate-tokens" => {
            let token = new_token().map_err(Problem::unavailable)?;
            let digest = TokenDigest::of(token.as_bytes()).to_hex();
            let devices = json!([{ "device": form.required("device")?, "token_sha256": digest }]);
            Plan { token: Some(token), ..operate(json!({ "do": action, "devices": devices })) }
        }
        "add-to-group" | "remove-from-group" => {
            let devices = form.required("devices")?.split([' ', ',']).filter(|device| !device.is_empty());
            operate(
                json!({ "do": action, "group": form.required("group")?, "devices": Vec::from_iter(devices) }),
            )
        }
        "remove-message" => {
            operate(json!({ "do": action, "device": form.required("device")?, "id": form.required("id")? }))
        }
        "redirect-parked" => {
            operate(json!({ "do": action, "device": form.required("device")?, "to": form.required("to")? }))
        }
        "set-aside" => operate(json!({ "do": action, "id": form.required("id")? })),
        "cancel-message" | "pause-rollout" | "resume-rollout" | "retry-rollout" => {
            operate(json!({ "do": action, "message_id": form.required("message_id")? }))
        }
        "source" => {
            operate(json!({ "do": action, "name": form.required("name")?, "act": form.required("act")? }))
        }
        "reload-exits" => operate(json!({ "do": action })),
        "accept-clock" => request("/clock/accept", json!({})),
        "send" => request("/send", message(form)?),
        "start-channel" => mqsc("START CHANNEL", "")?,
        "stop-channel" => mqsc("STOP CHANNEL", "")?,
        "alter-queue" => {
            let kind @ ("QLOCAL" | "QALIAS" | "QREMOTE" | "QMODEL") = form.get("kind") else {
                return Err(unknown_action());
            };
            let attribute = match form.get("change") {
                "start-puts" => " PUT(ENABLED)",
                "stop-puts" => " PUT(DISABLED)",
                "start-gets" => " GET(ENABLED)",
                "stop-gets" => " GET(DISABLED)",
                _ => return Err(unknown_action()),
            };
            mqsc(&format!("ALTER {kind}"), attribute)?
        }
        _ => operate(device_operation(action, form.required("device")?, form)?),
    })
}

fn message(form: &Fields) -> Result<Value, Problem> {
    Ok(json!({
        "to": form.required("to")?,
        "queue": form.required("queue")?,
        "data_base64": BASE64_STANDARD.encode(form.text("data")),
        "properties": form.lines("properties"),
        "priority": form.number("priority")?,
        "expiry_s": form.number("expiry_s")?,
    }))
}

fn needs_confirmation(form: &Fields) -> bool {
    match form.get("do") {
        "pause-device" | "resume-device" | "enable-device" | "add-to-group" | "start-channel" => false,
        "source" => matches!(form.get("act"), "pause" | "stop"),
        "alter-queue" => form.get("change").starts_with("stop"),
        "send" => form.get("to").starts_with('/'),
        _ => true,
    }
}

/// Returns the report of what an action affects. Fails if the action would be refused.
async fn preview(form: &Fields, plan: &Plan, api: &ApiClient) -> Result<Value, Problem> {
    let action = form.get("do");
    let device = form.get("device");
    if plan.path == "/operate" && action != "reload-exits" {
        api.post("/operate/dry-run", &plan.body).await?;
    }
    match action {
        "purge-device" => api.get(&["devices", device], &[]).await,
        "cancel-message" => api.get(&["deliveries", form.get("message_id")], &[]).await,
        "send" => api.get(&["groups", form.get("to")], &[]).await,
        "release-parked" | "purge-parked" | "redirect-parked" | "enrol-devices" => {
            parked_for(device, api).await
        }
        _ => Ok(Value::Null),
    }
}

/// Returns the report of the messages that are parked for a device, or null.
pub(super) async fn parked_for(device: &str, api: &ApiClient) -> Result<Value, Problem> {
    let name = DeviceId::new(device).map_err(Problem::malformed)?.name().to_string();
    let all = api.get(&["park"], &[]).await?;
    Ok(items(&all).iter().find(|parked| parked["device"] == name).cloned().unwrap_or_default())
}

fn unknown_action() -> Problem {
    Problem::malformed("the console has no such action")
}
