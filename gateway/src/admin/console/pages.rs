//! The data of each page, gathered from the admin API.

use base64::prelude::{BASE64_STANDARD, Engine};
use mq_wire::{Ccsid, DataDescription, Encoding, FormatName};
use serde_json::{Value, json};

use super::Fields;
use super::api_client::ApiClient;
use super::history::History;
use crate::message_dump::{as_text, dump::dump};
use crate::schema::MessageContent;
use crate::schema::Problem;

const PAGE_ROWS: &str = "50";
/// The number of messages listed on a device's page. It is small so that the device's history is visible
/// without much scrolling.
const DEVICE_ROWS: &str = "15";
/// The maximum number of bytes of message data that are shown.
const CONTENT_BYTES_MAX: usize = 64 << 10;

/// Returns whether `link` is a relative link to a console page, and therefore a safe redirect target.
pub(super) fn is_page(link: &str) -> bool {
    let name = link.split('?').next().unwrap_or_default();
    let is_name = !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'-');
    is_name && link.bytes().all(|byte| byte.is_ascii_graphic())
}

/// Returns the context for the template of the same name.
pub(super) async fn page_data(
    page: &str,
    query: &Fields,
    api: &ApiClient,
    history: &History,
) -> Result<Value, Problem> {
    let field = |name: &str| query.get(name).map_or("", |value| value.trim());
    let required = |name: &str| match field(name) {
        "" => Err(Problem::malformed(format!("the address of this page lacks `{name}`"))),
        value => Ok(value),
    };
    let paging = [("limit", PAGE_ROWS), ("after", field("after"))];
    Ok(match page {
        "overview" => json!({ "status": api.get(&["status"], &[]).await?, "history": history.summary() }),
        "devices" => {
            let name = device_pattern(field("name"));
            let filter = match field("show") {
                "connected" => ("connected", "true"),
                "offline" => ("connected", "false"),
                "waiting" => ("waiting", "true"),
                "unseen" => ("unseen_for_s", "86400"),
                _ => ("waiting", ""),
            };
            let query = [("name", &*name), ("class", field("class")), ("sort", field("sort")), filter];
            json!({ "devices": api.get(&["devices"], &[&query[..], &paging].concat()).await? })
        }
        "device" => {
            let name = required("name")?;
            json!({
                "device": api.get(&["devices", name], &[]).await?,
                "identity": page_section(api.get(&["devices", name, "identity"], &[]).await),
                "messages": page_section(api.get(&["devices", name, "messages"], &[("limit", DEVICE_ROWS), paging[1]]).await),
                "trace": page_section(api.get(&["trace", name], &[]).await),
            })
        }
        "groups" => json!({ "groups": api.get(&["groups"], &[]).await? }),
        "group" => {
            let name = required("name")?;
            json!({
                "group": api.get(&["groups", name], &[]).await?,
                "members": api.get(&["groups", name, "members"], &paging).await?,
            })
        }
        "deliveries" => json!({ "deliveries": api.get(&["deliveries"], &paging).await? }),
        "delivery" => {
            let id = required("id")?;
            let delivery = api.get(&["deliveries", id], &[]).await?;
            let state = required("state").unwrap_or(if delivery["is_cancelled"] == true {
                "too_late"
            } else {
                "missing"
            });
            let devices =
                api.get(&["deliveries", id, "devices"], &[paging[0], paging[1], ("state", state)]).await?;
            json!({ "delivery": delivery, "devices": devices, "selection": state })
        }
        "message" => {
            let collection = if field("parked").is_empty() { "devices" } else { "park" };
            message_page_data(
                api.get(&[collection, required("device")?, "messages", required("id")?], &[]).await?,
            )?
        }
        "dead-letters" => json!({ "letters": page_section(api.get(&["dead-letters"], &paging).await) }),
        "dead-letter" => json!({ "letter": api.get(&["dead-letters", required("id")?], &[]).await? }),
        "parked" => json!({ "devices": api.get(&["park"], &[]).await? }),
        "parked-device" => {
            json!({ "messages": api.get(&["park", required("name")?, "messages"], &paging).await? })
        }
        "queues" => {
            let command = format!("DISPLAY QUEUE({}) ALL", name_prefix(field("name"))?);
            json!({ "queues": api.get(&["display"], &[("command", &command), paging[1]]).await? })
        }
        "channels" => {
            let prefix = name_prefix(field("name"))?;
            let command = format!("DISPLAY CHANNEL({prefix}) ALL");
            let mut channels = api.get(&["display"], &[("command", &command), paging[1]]).await?;
            for channel in channels["items"].as_array_mut().into_iter().flatten() {
                let command =
                    format!("DISPLAY CHSTATUS('{}') MSGS", channel["CHANNEL"].as_str().unwrap_or("*"));
                channel["instances"] = api.get(&["display"], &[("command", &command)]).await?;
            }
            json!({ "channels": channels })
        }
        "sources" => {
            json!({ "sources": api.get(&["sources"], &[]).await?, "exits": api.get(&["exits"], &[]).await? })
        }
        "trace" | "route" if query.is_empty() => json!({}),
        "trace" => json!({ "trace": page_section(api.get(&["trace", required("id")?], &[]).await) }),
        "route" => {
            let address = [("queue", required("queue")?), ("q_mgr", field("q_mgr"))];
            json!({ "route": page_section(api.get(&["route"], &address).await) })
        }
        _ => return Err(Problem::not_found("the console has no such page")),
    })
}

/// Returns the route tester's context for a submitted test message.
pub(super) async fn test_route(form: &Fields, api: &ApiClient) -> Value {
    let field = |name: &str| form.get(name).map_or("", String::as_str);
    let request = json!({
        "queue": field("queue").trim(),
        "q_mgr": field("q_mgr"),
        "direction": form.get("direction").map_or("from-mq", String::as_str),
        "from": form.get("from").map(|from| from.trim()),
        // Browsers submit every line break as CRLF.
        "data_base64": BASE64_STANDARD.encode(field("data").replace("\r\n", "\n")),
        "properties": Vec::from_iter(field("properties").lines().filter(|line| !line.trim().is_empty())),
    });
    json!({ "query": form, "route": page_section(api.post("/route/test", &request).await) })
}

/// Converts a result into a page section that shows its own error, so that the rest of the page stays usable.
fn page_section(result: Result<Value, Problem>) -> Value {
    result.unwrap_or_else(|problem| json!({ "error": problem.detail }))
}

/// Converts a search term into a device name pattern. A term without `*` matches anywhere in a name. A
/// device's MQ name has `_` in place of the `-` and `:` in its id.
fn device_pattern(search: &str) -> String {
    let name = search.replace(['-', ':'], "_");
    if name.is_empty() || name.contains('*') { name } else { format!("*{name}*") }
}

/// Returns the generic MQSC name that matches the objects whose names begin with `input`.
fn name_prefix(input: &str) -> Result<String, Problem> {
    let prefix = input.trim_end_matches('*');
    if prefix.len() < 48 && prefix.bytes().all(mq_wire::is_name_byte) {
        return Ok(format!("'{prefix}*'"));
    }
    Err(Problem::malformed("enter the beginning of a name, which can have A-Z a-z 0-9 . / _ and %"))
}

fn message_page_data(content: Value) -> Result<Value, Problem> {
    let mut message: MessageContent =
        serde_json::from_value(content).map_err(|error| Problem::unavailable(error.to_string()))?;
    let data = BASE64_STANDARD.decode(std::mem::take(&mut message.payload_base64)).unwrap_or_default();
    let (excerpt, ccsid) = (&data[..data.len().min(CONTENT_BYTES_MAX)], Ccsid(message.ccsid));
    let format = FormatName::truncated(&message.format);
    let text = as_text(excerpt, DataDescription { format, encoding: Encoding(message.encoding), ccsid });
    let mut hex = Vec::new();
    // Writing to a vector cannot fail.
    let _ = dump(excerpt, ccsid, &mut hex);
    let hex = String::from_utf8_lossy(&hex);
    Ok(json!({ "message": message, "text": text, "hex": hex, "length": data.len(), "shown": excerpt.len() }))
}
