//! Tests of the admin API's responses when the journal fails or the core has stopped.

use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;

/// Sends a GET, or a POST if there is a body, and returns the HTTP status.
async fn request(fixture: &TestService, path: &str, body: Option<Value>) -> u16 {
    let token = admin::read_token(fixture.folder.path()).unwrap();
    let (method, body) = body.map_or(("GET", String::new()), |body| ("POST", body.to_string()));
    let request = format!(
        "{method} {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\nAuthorization: Bearer {token}\r\n\
         Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let mut stream = tokio::net::TcpStream::connect(&fixture.service.backend.listeners.admin).await.unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    response.split(' ').nth(1).unwrap().parse().unwrap()
}

fn last_audited_outcome(fixture: &TestService) -> Value {
    let trail = std::fs::read_to_string(fixture.folder.path().join("audit.jsonl")).unwrap();
    serde_json::from_str::<Value>(trail.lines().last().unwrap()).unwrap()["outcome"].take()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_write_has_unknown_outcome() {
    let fixture = TestService::start().await;
    std::fs::write(fixture.folder.path().join(reload::FILE), "[devices]\nlisted = ['NEW']").unwrap();
    let add = json!({ "do": "add-device", "device": "DEV1" });
    for (path, body) in [
        ("/v1/operate", add.clone()),
        ("/v1/operate", json!({ "do": "reload" })),
        ("/v1/mqsc", json!({ "command": "DEFINE QLOCAL(NEW)" })),
    ] {
        // The status query waits for the previous recovery to finish.
        fixture.status().await;
        fixture.disk.fail_next();
        let status = request(&fixture, path, Some(body.clone())).await;
        assert_eq!((status, last_audited_outcome(&fixture)), (503, json!("unknown")), "{body}");
    }
    request(&fixture, "/v1/operate", Some(add.clone())).await;
    let status = request(&fixture, "/v1/operate", Some(add)).await;
    assert_eq!((status, last_audited_outcome(&fixture)), (409, json!("refused")));
    fixture.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopped_core_makes_every_route_unavailable() {
    let fixture = TestService::start().await;
    fixture.service.core.send(Lane::Control, Command::Stop).await.unwrap();
    wait_until(async || fixture.core_task.is_finished()).await;
    assert!(fixture.service.core.live_connection().await.is_err());
    let queries =
        "status health store sources park route?queue=Q trigger?queue=Q definitions?kind=all dead-letters";
    for path in queries.split(' ').map(|query| format!("/v1/{query}")).chain(["/metrics".to_owned()]) {
        assert_eq!(request(&fixture, &path, None).await, 503, "{path}");
    }
    for (path, body) in [
        ("/v1/operate", json!({ "do": "revoke-device", "device": "DEV1" })),
        ("/v1/operate", json!({ "do": "remove-message", "device": "DEV1", "id": "1-1" })),
        (
            "/v1/operate",
            json!({ "do": "resolve-channel", "channel": "TO.HQ", "force": false, "dry_run": false }),
        ),
        ("/v1/re-drive", json!({})),
    ] {
        assert_eq!(request(&fixture, path, Some(body.clone())).await, 503, "{body}");
    }
    fixture.shut_down().await;
}
