//! The data of each page, gathered from the admin API.

use std::time::Duration;

use axum::http::StatusCode;
use base64::prelude::{BASE64_STANDARD, Engine};
use mq_wire::{Ccsid, DataDescription, Encoding, FormatName};
use serde_json::{Value, json};

use super::action::{parked_for, quote_name};
use super::api_client::{ApiClient, target};
use super::fields::Fields;
use super::history::{self, History};
use super::list::{COSTLY_AGE_MAX, List};
use super::session::Session;
use crate::message_dump::{as_text, dump::dump};
use crate::schema::{MessageContent, Problem, Role};

/// The number of messages listed for a device. It is small so that the device's history is visible without
/// much scrolling.
const MESSAGE_ROWS: &str = "10";
/// Listing a message reads all of it, so the list is refreshed less often if the mean size is above this.
const LARGE_MESSAGE_BYTES: u64 = 256 << 10;
/// The age up to which a refresh reuses a device's dead letters, which take a pass over all letters to find.
const LETTERS_AGE_MAX: Duration = Duration::from_secs(10);
/// The maximum number of bytes of message data that are shown.
const CONTENT_BYTES_MAX: usize = 64 << 10;

pub(super) struct PageRequest<'a> {
    pub(super) page: &'a str,
    pub(super) query: &'a Fields,
    pub(super) api: &'a ApiClient,
    pub(super) session: &'a Session,
    /// For a refresh, the position after the last event that the browser has.
    pub(super) cursor: &'a str,
}

impl PageRequest<'_> {
    /// Returns the context for the template of the page's name.
    pub(super) async fn data(&self, history: &History) -> Result<Value, Problem> {
        let Self { page, query, api, .. } = *self;
        Ok(match page {
            // The charts count the whole gateway.
            "overview" if api.bearer.grant.scope.is_limited() => {
                json!({ "status": history::status(api).await? })
            }
            "audit" => {
                let filters = ["log", "search", "after"].map(|name| (name, query.get(name)));
                json!({ "list": api.get(&["audit"], &[&filters[..], &[("limit", "50")]].concat()).await? })
            }
            "server" => {
                let health = api.get(&["health"], &[]).await?;
                let config = if api.bearer.grant.role == Role::Admin {
                    self.once(&["config"]).await?
                } else {
                    Value::Null
                };
                json!({ "status": api.get(&["status"], &[]).await?, "health": health, "config": config })
            }
            "overview" => json!({ "status": history::status(api).await?, "history": history.summary() }),
            "devices" => json!({
                "list": section(self.list().await),
                "states": history::status(api).await?["area"]["states"],
                "groups": self.once(&["groups"]).await?,
            }),
            "device" => self.device().await?,
            "group" => {
                json!({ "group": self.once(&["groups", query.required("name")?]).await?, "list": self.list().await? })
            }
            "groups" | "deliveries" | "parked" | "queues" => json!({ "list": self.list().await? }),
            "delivery" => section(self.delivery().await),
            "message" => self.message().await?,
            "dead-letters" => json!({
                "list": section(self.list().await),
                "summary": section(List::of_page(page, query)?.causes(api).await),
                "unfiltered": section(self.once(&["dead-letters", "causes"]).await),
            }),
            "dead-letter" => {
                json!({ "letter": api.get(&["dead-letters", query.required("id")?], &[]).await? })
            }
            "parked-device" => {
                let parked = parked_for(query.required("name")?, api).await?;
                json!({ "messages": self.messages("park", &parked["bytes"], &parked["messages"]).await?, "parked": parked })
            }
            "queue" => {
                let command = format!("DISPLAY QUEUE({}) ALL", quote_name(query.required("name")?)?);
                let found = api.get(&["display"], &[("command", &command)]).await?;
                let queue =
                    found["items"].get(0).ok_or_else(|| Problem::not_found("there is no such queue"))?;
                json!({ "queue": queue, "list": section(self.list().await) })
            }
            "queue-message" => {
                json!({ "message": api.get(&["queues", query.required("queue")?, "messages", query.required("id")?], &[]).await? })
            }
            "channels" => self.channels().await?,
            "sources" => {
                json!({ "sources": api.get(&["sources"], &[]).await?, "exits": api.get(&["exits"], &[]).await? })
            }
            "job" => self.job().await?,
            "trace" | "route" if query.0.is_empty() => json!({}),
            "trace" => json!({ "trace": self.events(query.get("id")).await }),
            "route" => {
                let address = [("queue", query.get("queue")), ("q_mgr", query.get("q_mgr"))];
                json!({ "route": section(api.get(&["route"], &address).await) })
            }
            _ => return Err(Problem::not_found("the console has no such page")),
        })
    }

    async fn list(&self) -> Result<Value, Problem> {
        List::of_page(self.page, self.query)?.page(self.api).await
    }

    /// Gets the data of a part that the browser keeps, so that a refresh does not need it.
    async fn once(&self, path: &[&str]) -> Result<Value, Problem> {
        if self.api.is_refresh { Ok(json!({})) } else { self.api.get(path, &[]).await }
    }

    /// Returns the history of a device or message. A refresh gets only the new events, which are in memory.
    async fn events(&self, id: &str) -> Value {
        section(match self.api.is_refresh {
            true => self.api.get(&["events"], &[("id", id), ("after", self.cursor)]).await,
            false => self.api.get(&["trace", id], &[]).await,
        })
    }

    async fn device(&self) -> Result<Value, Problem> {
        let (api, name) = (self.api, self.query.required("name")?);
        let device = api.get(&["devices", name], &[]).await?;
        Ok(json!({
            "identity": section(api.get(&["devices", name, "identity"], &[]).await),
            "connection": section(api.get(&["devices", name, "connection"], &[]).await),
            "letters": section(api.get_shared(target(&["dead-letters", "causes"], &[("device", name)]), LETTERS_AGE_MAX).await),
            "messages": section(self.messages("devices", &device["bytes"], &device["waiting"]).await),
            "trace": self.events(name).await,
            "device": device,
        }))
    }

    async fn messages(&self, collection: &str, bytes: &Value, count: &Value) -> Result<Value, Problem> {
        let is_large = bytes.as_u64().unwrap_or(0) / count.as_u64().unwrap_or(0).max(1) > LARGE_MESSAGE_BYTES;
        let age_max = if is_large && self.api.is_repeat { COSTLY_AGE_MAX } else { Duration::ZERO };
        let paging = [("limit", MESSAGE_ROWS), ("after", self.query.get("after"))];
        self.api.get_shared(target(&[collection, self.query.get("name"), "messages"], &paging), age_max).await
    }

    async fn message(&self) -> Result<Value, Problem> {
        let collection = if self.query.has("parked") { "park" } else { "devices" };
        let id = self.query.required("id")?;
        let mut data = match self.once(&[collection, self.query.required("device")?, "messages", id]).await {
            Ok(nothing) if self.api.is_refresh => nothing,
            // A message that has been delivered still has a history.
            Err(problem) if problem.status == StatusCode::NOT_FOUND.as_u16() => json!({}),
            content => message_page_data(content?)?,
        };
        data["trace"] = self.events(id).await;
        Ok(data)
    }

    async fn delivery(&self) -> Result<Value, Problem> {
        let delivery = self.api.get(&["deliveries", self.query.required("id")?], &[]).await?;
        let mut query = self.query.clone();
        let state = if delivery["is_cancelled"] == true { "too_late" } else { "missing" };
        query.0.entry("state".to_owned()).or_insert_with(|| state.to_owned());
        let list = List::of_page(self.page, &query)?.page(self.api).await?;
        Ok(json!({ "delivery": delivery, "list": list, "selection": query.get("state") }))
    }

    async fn channels(&self) -> Result<Value, Problem> {
        let mut list = self.list().await?;
        for channel in list["items"].as_array_mut().into_iter().flatten() {
            let command = format!("DISPLAY CHSTATUS('{}') MSGS", channel["CHANNEL"].as_str().unwrap_or("*"));
            channel["instances"] = self.api.get(&["display"], &[("command", &command)]).await?;
        }
        Ok(json!({ "list": list }))
    }

    async fn job(&self) -> Result<Value, Problem> {
        let mut data = json!({ "job": *self.session.job(self.query.get("id"))? });
        match data["job"]["action"].as_str() {
            Some("move-device") => data["peers"] = self.once(&["peers"]).await?,
            Some("add-to-group" | "remove-from-group") => data["groups"] = self.once(&["groups"]).await?,
            _ => {}
        }
        Ok(data)
    }
}

/// Returns the route tester's context for a submitted test message.
pub(super) async fn test_route(form: &Fields, api: &ApiClient) -> Value {
    let request = json!({
        "queue": form.get("queue"),
        "q_mgr": form.get("q_mgr"),
        "direction": form.optional("direction").unwrap_or("from-mq"),
        "from": form.optional("from"),
        "data_base64": BASE64_STANDARD.encode(form.text("data")),
        "properties": form.lines("properties"),
    });
    json!({ "query": form, "route": section(api.post("/route/test", &request).await) })
}

/// Converts a result into a page section that shows its own error, so that the rest of the page stays usable.
fn section(result: Result<Value, Problem>) -> Value {
    result.unwrap_or_else(|problem| json!({ "error": problem }))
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
