//! Tests of the admin listener over loopback, with a fake backend.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;

use super::{AdminBackend, AdminBounds, Audit, BackupError, adapter, async_trait, openapi, serve_bounded};
use crate::audit::Actor;
use crate::report::*;

const TOKEN: &str = "0123456789abcdef";

#[derive(Default)]
struct FakeBackend {
    ready: AtomicBool,
    hang: bool,
}

#[async_trait]
impl AdminBackend for FakeBackend {
    fn ready(&self) -> bool {
        self.ready.load(Ordering::SeqCst)
    }
    async fn status(&self) -> StatusReport {
        if self.hang {
            std::future::pending::<()>().await;
        }
        let mut report =
            StatusReport { queue_manager: "QM1".to_owned(), mq_connections_total: 7, ..Default::default() };
        report.area.ends.insert("delivered".to_owned(), 41);
        report.sources = vec![SourceReport {
            name: "h\"q".to_owned(),
            kind: "remote".to_owned(),
            moved: 3,
            ..Default::default()
        }];
        report.exits = self.exits();
        report
    }
    async fn store(&self) -> StoreReport {
        StoreReport { keys: 12, ..StoreReport::default() }
    }
    async fn backup(&self, request: BackupRequest) -> Result<BackupReport, BackupError> {
        match request {
            BackupRequest { to, .. } if !to.is_absolute() => Err(BackupError::Relative { to }),
            BackupRequest { to, incremental: false } => {
                Ok(BackupReport { to: to.display().to_string(), files_copied: 3, ..Default::default() })
            }
            BackupRequest { incremental: true, .. } => Err(BackupError::Busy),
        }
    }
    async fn definitions(&self, kind: &str, name: &str) -> Result<String, String> {
        Ok(format!("* {kind} {name}\n"))
    }
    async fn mqsc(&self, request: &MqscRequest, _: Actor) -> Result<MqscAnswer, String> {
        match request.command.as_str() {
            "wrong" => Err("wrong is not a command".to_owned()),
            command => Ok(MqscAnswer { text: format!("{command} done\n"), failed: false, after: None }),
        }
    }
    fn audit(&self) -> Audit {
        Audit::default()
    }
    async fn devices(&self, _: DeviceQuery) -> Result<Page<DeviceReport>, Problem> {
        Ok(Page { items: vec![self.device("DEV1").await?.device], next: None })
    }
    async fn device(&self, name: &str) -> Result<DeviceDiagnosis, Problem> {
        let device = DeviceReport { name: "DEV1".to_owned(), waiting: 3, ..Default::default() };
        let found = (name == device.name).then(|| DeviceDiagnosis { device, why: Vec::new() });
        found.ok_or_else(|| {
            crate::schema::Problem::not_found(format!("there is no device {name}")).into_public()
        })
    }
    async fn messages(&self, _: &str, _: MessageQuery) -> Result<Page<MessageReport>, Problem> {
        Ok(Page { items: Vec::new(), next: None })
    }
    async fn message(&self, _: &str, _: &str) -> Result<MessageContent, Problem> {
        Ok(MessageContent::default())
    }
    async fn trace(&self, _: &str) -> Result<TraceReport, Problem> {
        Ok(TraceReport::default())
    }
    async fn sources(&self) -> Vec<SourceReport> {
        vec![SourceReport { name: "hq".to_owned(), ..SourceReport::default() }]
    }

    async fn parked(&self) -> Vec<ParkedReport> {
        vec![ParkedReport { device: "DEV9".to_owned(), ..ParkedReport::default() }]
    }

    fn exits(&self) -> Vec<ExitReport> {
        vec![ExitReport { name: "rewrite".to_owned(), ..ExitReport::default() }]
    }

    async fn route(&self, queue: &str, q_mgr: &str) -> Result<RouteReport, String> {
        Ok(RouteReport { steps: Vec::new(), ends: format!("{queue} at {q_mgr}") })
    }

    async fn trigger(&self, queue: &str) -> Result<TriggerReport, String> {
        Ok(TriggerReport { queue: queue.to_owned(), ..TriggerReport::default() })
    }

    async fn operate(&self, operation: Operation) -> Result<OperationReport, String> {
        match operation {
            Operation::ReloadExits => Ok(OperationReport { done: vec!["reloaded".to_owned()] }),
            _ => Err("say something else".to_owned()),
        }
    }
}

struct TestServer {
    address: SocketAddr,
    backend: Arc<FakeBackend>,
    stop: CancellationToken,
    task: tokio::task::JoinHandle<std::io::Result<()>>,
}

impl TestServer {
    async fn start(backend: FakeBackend, bounds: AdminBounds) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (backend, stop) = (Arc::new(backend), CancellationToken::new());
        let served: Arc<dyn AdminBackend> = Arc::<FakeBackend>::clone(&backend);
        let task = tokio::spawn(serve_bounded(listener, TOKEN.to_owned(), served, bounds, stop.clone()));
        Self { address, backend, stop, task }
    }

    /// Sends a request with this request line and these header lines, and returns the whole response.
    async fn request(&self, request: &str, headers: &str) -> String {
        self.request_with_body(request, headers, "").await
    }

    /// Like `request`, but with a request body.
    async fn request_with_body(&self, request: &str, headers: &str, body: &str) -> String {
        let mut stream = TcpStream::connect(self.address).await.unwrap();
        let text = format!("{request} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n{headers}\r\n{body}");
        stream.write_all(text.as_bytes()).await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        response
    }

    async fn shut_down(self) {
        self.stop.cancel();
        self.task.await.unwrap().unwrap();
    }
}

fn default_limits() -> AdminBounds {
    AdminBounds { connections_max: 4, request_time_max: Duration::from_secs(5) }
}

#[tokio::test]
async fn only_monitoring_routes_are_public() {
    let server = TestServer::start(FakeBackend::default(), default_limits()).await;
    let token = format!("Authorization: Bearer {TOKEN}\r\n");
    let none = "";
    for (request, headers, status, content) in [
        ("GET /healthz", none, "200", "alive"),
        ("GET /readyz", none, "503", "not ready"),
        ("GET /metrics", none, "200", "mqe_mq_connections_accepted_total 7\n"),
        ("GET /v1/status", none, "401", "missing token"),
        ("GET /v1/status", "Authorization: Bearer wrong\r\n", "401", "invalid token"),
        ("GET /v1/status", "Authorization: Basic abc\r\n", "401", "invalid token"),
        ("GET /v1/status", "Authorization: é\r\n", "401", "invalid token"),
        ("GET /v1/store", none, "401", "missing token"),
        ("GET /v1/store", &token, "200", "\"keys\":12"),
        ("GET /v1/devices", none, "401", "missing token"),
        ("GET /v1/devices/DEV1", none, "401", "missing token"),
        ("GET /v1/status", &token, "200", "\"queue_manager\":\"QM1\""),
        ("GET /v1/devices", &token, "200", "[{\"name\":\"DEV1\""),
        ("GET /v1/devices/DEV1", &token, "200", "\"waiting\":3"),
        ("GET /v1/devices/DEV2", &token, "404", "there is no device DEV2"),
        ("GET /nothing", &token, "404", "no route matches /nothing"),
        ("POST /v1/status", &token, "405", ""),
    ] {
        let response = server.request(request, headers).await;
        assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{request}: {response}");
        assert!(response.contains(content), "{request}: {response}");
    }
    server.backend.ready.store(true, Ordering::SeqCst);
    assert!(server.request("GET /readyz", none).await.starts_with("HTTP/1.1 200 "));
    server.shut_down().await;
}

#[tokio::test]
async fn post_ignores_query_unless_it_names_an_option() {
    let server = TestServer::start(FakeBackend::default(), default_limits()).await;
    let check = async |route: &str, body: &str, queries: &str, status: &str| {
        let length = body.len();
        let headers = format!(
            "Authorization: Bearer {TOKEN}\r\nContent-Type: application/json\r\nContent-Length: {length}\r\n"
        );
        for query in queries.split(' ') {
            let response =
                server.request_with_body(&format!("POST /v1/{route}?{query}"), &headers, body).await;
            assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{route}?{query}: {response}");
        }
    };

    let unrelated = "_=1799024400 t=1&ts=2 sid=3 api-version=1 node=4 service=5 tag=dry_run 0.58 %FF=% &&=";
    let dry_runs = "dry_run=true _=1&dry-run dryRun=All DRY%5FRUN=1 dry_rnu=1 dry=1 options%5Bdry_run%5D=1 \
                    v=1?dry_run v=1;dry_run";
    for (route, body, options) in [
        ("store/backup", r#"{"to":"/backup"}"#, "to=/other TO%5B%5D=/other incremental incrmental=true"),
        ("operate", r#"{"do":"reload-exits"}"#, "do=pause device=DEV1 devise=DEV1"),
    ] {
        check(route, body, unrelated, "200").await;
        check(route, body, dry_runs, "400").await;
        check(route, body, options, "400").await;
    }
    server.shut_down().await;
}

#[tokio::test]
async fn backup_requires_token_and_absolute_path() {
    let server = TestServer::start(FakeBackend::default(), default_limits()).await;
    let token = format!("Authorization: Bearer {TOKEN}\r\nContent-Type: application/json\r\n");
    for (headers, body, status, content) in [
        ("", "{}", "401", "missing token"),
        (&token, r#"{"to":"/backup/of/today"}"#, "200", r#""to":"/backup/of/today""#),
        (&token, r#"{"to":"today"}"#, "400", "today is not an absolute path"),
        (&token, r#"{"to":"/backup","incremental":true}"#, "409", "a backup is already in progress"),
        (&token, r#"{"to":"/backup","full":true}"#, "422", "unknown field `full`"),
        (&token, "/backup", "400", "JSON"),
        (&token, &format!(r#"{{"to":"/{}"}}"#, "x".repeat(20_000)), "413", ""),
    ] {
        let headers = format!("{headers}Content-Length: {}\r\n", body.len());
        let response = server.request_with_body("POST /v1/store/backup", &headers, body).await;
        assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{body:.40}: {response}");
        assert!(response.contains(content), "{body:.40}: {response}");
    }
    server.shut_down().await;
}

#[tokio::test]
async fn metrics_use_openmetrics_format() {
    let server = TestServer::start(FakeBackend::default(), default_limits()).await;
    let response = server.request("GET /metrics", "").await;
    assert!(
        response.contains("content-type: application/openmetrics-text; version=1.0.0; charset=utf-8"),
        "{response}"
    );
    assert!(response.contains("mqe_device_messages_counted_total{kind=\"delivered\"} 41\n"), "{response}");
    let labels = "{source=\"h\\\"q\",kind=\"remote\"}";
    assert!(response.contains(&format!("mqe_source_messages_moved_total{labels} 3\n")), "{response}");
    assert!(response.contains(&format!("mqe_source_running{labels} 0\n")), "{response}");
    assert!(response.contains("mqe_exit_calls_total{exit=\"rewrite\"} 0\n"), "{response}");
    assert!(response.ends_with("# EOF\n"), "{response}");
    server.shut_down().await;
}

#[tokio::test]
async fn slow_request_times_out_with_503() {
    let backend = FakeBackend { hang: true, ..FakeBackend::default() };
    let server = TestServer::start(
        backend,
        AdminBounds { request_time_max: Duration::from_millis(20), ..default_limits() },
    )
    .await;
    let response = server.request("GET /metrics", "").await;
    assert!(response.starts_with("HTTP/1.1 503 "), "{response}");
    server.shut_down().await;
}

#[tokio::test]
async fn rejects_too_many_headers() {
    let server = TestServer::start(FakeBackend::default(), default_limits()).await;
    let response = server.request("GET /healthz", &format!("X: {}\r\n", "x".repeat(15 << 10))).await;
    assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
    let many: String = (0..40).map(|n| format!("X{n}: x\r\n")).collect();
    let response = server.request("GET /healthz", &many).await;
    assert!(response.starts_with("HTTP/1.1 431 "), "{response}");
    server.shut_down().await;
}

#[tokio::test]
async fn connections_over_limit_wait() {
    let server = Arc::new(
        TestServer::start(FakeBackend::default(), AdminBounds { connections_max: 1, ..default_limits() })
            .await,
    );
    let mut holder = TcpStream::connect(server.address).await.unwrap();
    check_health(&mut holder).await;
    let second = Arc::clone(&server);
    let waiter = tokio::spawn(async move { second.request("GET /healthz", "").await });
    // Each round trip gives the server a chance to serve the second connection while the first is still open.
    for _ in 0..50 {
        check_health(&mut holder).await;
        assert!(!waiter.is_finished(), "the second connection was served while the first was open");
    }
    drop(holder);
    assert!(waiter.await.unwrap().starts_with("HTTP/1.1 200 "));
    Arc::into_inner(server).unwrap().shut_down().await;
}

/// Sends a health check on a keep-alive connection, and reads the response.
async fn check_health(stream: &mut TcpStream) {
    stream.write_all(b"GET /healthz HTTP/1.1\r\nHost: x\r\n\r\n").await.unwrap();
    let mut response = Vec::new();
    while !response.ends_with(b"alive\n") {
        assert_ne!(stream.read_buf(&mut response).await.unwrap(), 0, "the connection ended");
    }
}

#[tokio::test]
async fn shutdown_ignores_idle_connections() {
    let server = TestServer::start(FakeBackend::default(), default_limits()).await;
    let mut idle = TcpStream::connect(server.address).await.unwrap();
    check_health(&mut idle).await;
    server.shut_down().await;
}

#[tokio::test]
async fn routes_and_authentication_match_openapi() {
    let server = TestServer::start(FakeBackend::default(), default_limits()).await;
    let token = format!("Authorization: Bearer {TOKEN}\r\n");
    for (path, methods) in openapi(adapter::routes)["paths"].as_object().unwrap() {
        for (method, operation) in methods.as_object().unwrap() {
            let request = format!("{} {}", method.to_uppercase(), path.replace(['{', '}'], ""));
            let refused = server.request(&request, "").await.starts_with("HTTP/1.1 401 ");
            assert_eq!(refused, operation["security"].is_null(), "{request}");
            let response = server.request(&request, &token).await;
            assert!(
                !response.contains("see /openapi.json") && !response.starts_with("HTTP/1.1 500"),
                "{request}: {response}"
            );
            assert!(
                response.starts_with("HTTP/1.1 200 ")
                    || response.contains(crate::schema::problem::CONTENT_TYPE),
                "{request}: {response}"
            );
        }
    }
    server.shut_down().await;
}
