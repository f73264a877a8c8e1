//! Renders the embedded templates. Every value is HTML-escaped, except the SVG charts that the console
//! generates.

use axum::http::StatusCode;
use axum::response::{Html, IntoResponse, Response};
use minijinja::value::Serde;
use minijinja::{AutoEscape, Environment};
use serde_json::Value;

use super::Fields;
use super::api_client::encode;
use crate::clock;
use crate::schema::Problem;
use crate::schema::human;

macro_rules! templates {
    ($($name:literal),*) => {
        &[$(($name, include_str!(concat!("templates/", $name, ".html")))),*]
    };
}

const TEMPLATES: &[(&str, &str)] = templates![
    "layout",
    "parts",
    "login",
    "error",
    "standby",
    "confirm",
    "overview",
    "devices",
    "device",
    "message",
    "dead-letters",
    "dead-letter",
    "groups",
    "group",
    "deliveries",
    "delivery",
    "parked",
    "parked-device",
    "queues",
    "channels",
    "sources",
    "trace",
    "route"
];

pub(super) struct View(Environment<'static>);

impl View {
    pub(super) fn new() -> Self {
        let mut environment = Environment::new();
        environment.set_auto_escape_callback(|_| AutoEscape::Html);
        environment.set_loader(|name| {
            Ok(TEMPLATES.iter().find(|(known, _)| *known == name).map(|(_, source)| (*source).to_owned()))
        });
        environment.add_filter("number", format_count);
        environment.add_filter("bytes", human::bytes);
        environment.add_filter("date_time", human::date_time);
        environment.add_filter("age", |at_ms: u64| human::age(at_ms, clock::now().wall_ms));
        environment.add_filter("duration", |seconds: u64| human::age(0, seconds.saturating_mul(1_000)));
        environment.add_filter("reason", |code: i32| mq_wire::Reason(code).to_string());
        environment.add_filter("visible", |text: &str| user_input::escape(text).into_owned());
        environment.add_filter("url", encode);
        // Returns the current page's query string with one field replaced and the paging cursor removed.
        environment.add_filter("with", |Serde(mut query): Serde<Fields>, name: String, value: String| {
            query.remove("after");
            query.insert(name, value);
            format!("?{}", serde_urlencoded::to_string(query).unwrap_or_default())
        });
        Self(environment)
    }

    pub(super) fn render(&self, status: StatusCode, name: &str, context: &Value) -> Response {
        match self.0.get_template(name).and_then(|template| template.render(Serde(context))) {
            Ok(html) => (status, Html(html)).into_response(),
            Err(error) => {
                tracing::error!(page = name, %error, "cannot render a console page");
                Problem::new(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response()
            }
        }
    }
}

/// Formats a count with thousands separators.
fn format_count(count: u64) -> String {
    match count {
        ..1_000 => count.to_string(),
        _ => format!("{},{:03}", format_count(count / 1_000), count % 1_000),
    }
}
