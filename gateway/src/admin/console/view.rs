//! Renders the embedded templates. Every value is HTML-escaped, except the SVG charts that the console
//! generates.

use axum::http::StatusCode;
use axum::response::{Html, IntoResponse, Response};
use minijinja::value::Serde;
use minijinja::{AutoEscape, Environment, UndefinedBehavior};
use serde_json::Value;

use super::api_client::encode;
use super::fields::Fields;
use super::{manual, wording};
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
    "forms",
    "lists",
    "actions",
    "causes",
    "device-list",
    "connection",
    "job",
    "queue",
    "queue-message",
    "login",
    "continue",
    "audit",
    "server",
    "error",
    "standby",
    "no-manual",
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
        environment.set_undefined_behavior(UndefinedBehavior::Chainable);
        environment.set_loader(|name| {
            Ok(TEMPLATES.iter().find(|(known, _)| *known == name).map(|(_, source)| (*source).to_owned()))
        });
        environment.add_filter("number", wording::number);
        environment
            .add_filter("counted", |count: u64, noun: &str| human::count(wording::number(count), noun));
        environment.add_filter("sentence", wording::sentence);
        environment.add_filter("capitalized", wording::capitalized);
        environment.add_filter("bytes", human::bytes);
        environment.add_filter("date_time", wording::time);
        environment.add_filter("age", |at_ms: u64| human::age(at_ms, clock::now().wall_ms));
        environment.add_filter("duration", |seconds: u64| human::age(0, seconds.saturating_mul(1_000)));
        environment.add_filter("reason", |code: i32| mq_wire::Reason(code).to_string());
        environment.add_filter("visible", |text: &str| user_input::escape(text).into_owned());
        environment.add_filter("url", encode);
        environment.add_filter("help_link", manual::help_link);
        environment.add_filter("json", |Serde(value): Serde<Value>| value.to_string());
        // Returns the link to a page, with some fields of the query replaced and the paging cursors removed.
        environment.add_filter(
            "with",
            |page: String, Serde(mut query): Serde<Fields>, Serde(changes): Serde<Fields>| {
                query.0.retain(|name, _| name != "after" && name != "trail");
                query.0.extend(changes.0);
                query.to_link(&page)
            },
        );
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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::schema::{Advice, ProblemKind, Remedy, StatusReport};

    fn overview(advice: Advice, is_admin: bool) -> String {
        let mut status = StatusReport::default();
        status.add_problems(ProblemKind::Channel, [advice]);
        let context = json!({
            "status": status,
            "history": { "rates": {}, "charts": {} },
            "session": { "is_admin": is_admin, "may_act": is_admin, "csrf": "secret" },
        });
        View::new().0.get_template("overview").unwrap().render(Serde(&context)).unwrap()
    }

    fn start_channel(fact: &str) -> Advice {
        Remedy::StartChannel { name: "TO.HQ".to_owned() }.advise(fact, ": run ", "")
    }

    #[test]
    fn facts_reach_the_page_whole() {
        for (fact, expected) in [
            ("it says: `no such table`; at length", "It says: <code>no such table</code>; at length."),
            ("it says: one ` is <b>", "It says: one ` is &lt;b&gt;."),
            ("it says: bad flag --fast; at length", "It says: bad flag --fast; at length."),
            ("it says: STOP, then START again", "It says: STOP, then START again."),
        ] {
            for advice in [fact.into(), start_channel(fact)] {
                let page = overview(advice, true);
                assert!(page.contains(&format!("<p>{expected}</p>")), "{page}");
            }
        }
    }

    #[test]
    fn only_administrators_get_the_button() {
        let page = overview(start_channel("it is idle"), true);
        for part in [r#""do" value="start-channel""#, r#""name" value="TO.HQ""#, r#""csrf" value="secret""#] {
            assert!(page.contains(part), "{part}: {page}");
        }
        let page = overview(start_channel("it is idle"), false);
        assert!(!page.contains("start-channel") && page.contains("Open channels"), "{page}");
    }
}
