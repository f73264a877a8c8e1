//! Serves the manual that was installed with the program, and names the page of it that explains each console page.

use std::path::{Path, PathBuf};

use axum::Router;
use axum::extract;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;
use serde_json::json;

use super::add_security_headers;
use super::view::View;

/// The manual's location, relative to the parent of the program's directory.
const INSTALLED: &str = "share/mqe-gateway/manual";

/// The site needs inline scripts, so the sandbox denies it the console's origin, and with that the session.
const POLICY: &str = "sandbox allow-scripts allow-modals allow-popups allow-popups-to-escape-sandbox; \
                      default-src 'none'; img-src 'self' data:; font-src 'self'; frame-src 'self'; \
                      style-src 'self' 'unsafe-inline'; script-src 'self' 'unsafe-inline'";

/// The files that are served, as (extension, media type).
const MEDIA_TYPES: [(&str, &str); 6] = [
    ("html", "text/html; charset=utf-8"),
    ("css", "text/css; charset=utf-8"),
    ("js", "text/javascript; charset=utf-8"),
    ("txt", "text/plain; charset=utf-8"),
    ("svg", "image/svg+xml"),
    ("png", "image/png"),
];

/// Pages of the manual, each with the console pages that it explains.
const TOPICS: [(&str, &[&str]); 12] = [
    ("guide/fleet", &["devices", "job"]),
    ("guide/troubleshooting", &["device"]),
    ("guide/messages", &["message", "trace"]),
    ("guide/groups", &["groups", "group"]),
    ("guide/delivery", &["deliveries", "delivery"]),
    ("guide/dead-letters", &["dead-letters", "dead-letter", "parked", "parked-device"]),
    ("guide/queue-manager", &["queues", "queue", "queue-message"]),
    ("guide/channels", &["channels"]),
    ("guide/ibm-mq", &["sources"]),
    ("guide/exits", &["route"]),
    ("guide/monitoring", &["server"]),
    ("guide/operators", &["audit"]),
];

/// Returns the routes of the manual. It is the same for every installation, so it needs no login.
pub(super) fn router<S: Clone + Send + Sync + 'static>() -> Router<S> {
    let file = async |extract::Path(name): extract::Path<String>| serve(installed_directory(), &name).await;
    Router::new()
        .route("/console/manual", get(async || Redirect::to("manual/index.html")))
        .route("/console/manual/", get(async || Redirect::to("index.html")))
        .route("/console/manual/{*file}", get(file))
        .route("/console/no-manual", get(missing_page))
}

/// Returns the link from a console page to its explanation.
pub(super) fn help_link(page: &str) -> String {
    let topic = TOPICS.iter().find(|(_, pages)| pages.contains(&page));
    format!("manual/{}.html", topic.map_or("guide/console", |(topic, _)| topic))
}

/// Returns the page that explains how to get the manual, for a program that was installed without it.
async fn missing_page() -> Response {
    let context = json!({ "directory": installed_directory().to_string_lossy() });
    add_security_headers(View::new().render(StatusCode::NOT_FOUND, "no-manual", &context)).await
}

fn installed_directory() -> PathBuf {
    let program = std::env::current_exe().unwrap_or_default();
    program.ancestors().nth(2).unwrap_or(Path::new("/usr")).join(INSTALLED)
}

async fn serve(directory: PathBuf, name: &str) -> Response {
    let not_found = (StatusCode::NOT_FOUND, "The manual has no such page.\n");
    let Some(media_type) = media_type(name) else {
        return not_found.into_response();
    };
    match tokio::fs::read(directory.join(name)).await {
        Ok(content) => {
            let headers = [
                (header::CONTENT_TYPE, media_type),
                (header::CONTENT_SECURITY_POLICY, POLICY),
                (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
                (header::REFERRER_POLICY, "no-referrer"),
                (header::CACHE_CONTROL, "max-age=300"),
            ];
            (headers, content).into_response()
        }
        Err(_) if tokio::fs::metadata(directory).await.is_ok() => not_found.into_response(),
        // The link is relative, because a proxy may serve the console under a prefix.
        Err(_) => {
            Redirect::to(&format!("{}no-manual", "../".repeat(name.split('/').count()))).into_response()
        }
    }
}

/// Returns the media type of a file, or `None` if the name could leave the manual's directory or has an unknown extension.
fn media_type(name: &str) -> Option<&'static str> {
    if name.split('/').any(|part| part.is_empty() || part.starts_with('.')) {
        return None;
    }
    let (_, extension) = name.rsplit_once('.')?;
    MEDIA_TYPES.iter().find(|(known, _)| *known == extension).map(|(_, media_type)| *media_type)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topics_name_existing_pages() {
        let package = Path::new(env!("CARGO_MANIFEST_DIR"));
        for (topic, pages) in TOPICS {
            assert!(package.join("docs").join(topic).with_extension("md").is_file(), "{topic}");
            for page in pages {
                assert!(package.join(format!("src/admin/console/templates/{page}.html")).is_file(), "{page}");
            }
        }
    }

    #[test]
    fn only_files_of_the_site_are_served() {
        assert_eq!(media_type("guide/fleet.html"), Some("text/html; charset=utf-8"));
        for name in ["../a.html", "guide/../../a.html", "/etc/a.txt", "a//b.txt", "admin.token", "guide", ""]
        {
            assert_eq!(media_type(name), None, "{name}");
        }
    }
}
