//! Logins and access tokens of an OpenID Connect provider.

use std::io::Write;
use std::net::TcpListener;
use std::process::Command;

use integration_tests::console::{between, log_in, request};
use integration_tests::identity_provider::IdentityProvider;
use integration_tests::process::Process;
use integration_tests::service::Service;
use integration_tests::wait;
use pretty_assertions::assert_eq;
use serde_json::{Value, json};

use super::{Caller, TIMEOUT};
use crate::groups::succeeds;
use crate::{GATEWAY, configure};

/// Starts a gateway, and then its provider.
fn start() -> (Service, IdentityProvider) {
    let service = Service::prepare(GATEWAY).with_protocols();
    let mut provider = IdentityProvider::prepare(&service);
    let mut service = service.with_config(&provider.config());
    service.restart();
    provider.restart();
    (service, provider)
}

fn curl(service: &Service, args: &[&str]) -> String {
    let mut command = Command::new("curl");
    command.args(["--silent", "--noproxy", "*"]).args(args).current_dir(service.folder());
    Process::run("curl", command, service.folder(), TIMEOUT).assert_success().stdout
}

/// Follows a link with the cookies in the file `browser`, and returns the last address and its page.
fn open(service: &Service, browser: &str, args: &[&str]) -> (String, String) {
    let options =
        ["--location", "--cookie", browser, "--cookie-jar", browser, "--write-out", "\n%{url_effective}"];
    let output = curl(service, &[&options[..], args].concat());
    let (page, url) = output.trim_end().rsplit_once('\n').unwrap();
    (url.to_owned(), page.to_owned())
}

fn console(service: &Service, page: &str) -> String {
    format!("http://{}/console/{page}", service.admin())
}

/// Logs in at the provider. The file `waiting` keeps the cookies from before the return to the console.
fn sign_in(service: &Service, browser: &str, name: &str, next: &str) -> (String, String) {
    let (form, _) = open(service, browser, &[&console(service, &format!("sso?next={next}"))]);
    std::fs::copy(service.folder().join(browser), service.folder().join("waiting")).unwrap();
    open(
        service,
        browser,
        &["--data", "prompt=login&password=x", "--data-urlencode", &format!("login={name}"), &form],
    )
}

#[suite::browser]
#[test]
fn only_a_fresh_login_of_this_browser_is_accepted() {
    let (service, provider) = start();
    let is_logged_in =
        |browser| open(&service, browser, &[&console(&service, "devices")]).1.contains("Log out");
    let (returned, page) = sign_in(&service, "own", "ada", "groups");
    assert!(page.contains("url=groups\"") && is_logged_in("own"), "{page}");

    let without_state = returned.replace("state=", "other=");
    for (browser, url) in [("waiting", &returned), ("other", &returned), ("own", &without_state)] {
        let (_, page) = open(&service, browser, &[url]);
        assert!(page.contains("was already used"), "{browser}: {page}");
    }
    assert!(!is_logged_in("waiting") && !is_logged_in("other"));

    for (browser, next) in
        ["//example.invalid", "https://example.invalid/", "/%5Cexample.invalid", "javascript:alert(1)"]
            .iter()
            .enumerate()
    {
        let (_, page) = sign_in(&service, &format!("next-{browser}"), "ada", next);
        assert!(page.contains("url=.&#x2f;\""), "{next}: {page}");
    }
    let (_, page) = sign_in(&service, "unmapped", "<b>zed", "");
    assert!(
        page.contains("&lt;b&gt;zed is in no group that has a role") && !is_logged_in("unmapped"),
        "{page}"
    );

    // A reload takes a role away from a session.
    configure(&service, &provider.config().replace("operations", "former"));
    succeeds(&service, "reload", "oidc_role");
    assert!(!is_logged_in("own"));
}

#[suite::browser]
#[test]
fn access_tokens_are_verified() {
    let (service, mut provider) = start();
    succeeds(&service, "devices add TILL1 TILL2", "");
    succeeds(&service, "groups add north TILL1", "");
    let url = format!("{}/token", provider.issuer());
    let issued = curl(
        &service,
        &["--user", "robot:robot", "--data", "grant_type=client_credentials&resource=urn:gateway", &url],
    );
    let robot = Caller { service: &service, token: between(&issued, "\"access_token\":\"", '"').to_owned() };
    assert_eq!([robot.status("/devices/TILL1"), robot.status("/devices/TILL2")], [200, 404]);

    for (key, claims, expected) in [
        ("own", json!({}), 200),
        ("own", json!({ "aud": ["account", "urn:gateway"] }), 200),
        ("own", json!({ "groups": ["staff"] }), 403),
        ("own", json!({ "groups": null }), 403),
        ("own", json!({ "exp": 1_700_000_000 }), 401),
        ("own", json!({ "exp": null }), 401),
        ("own", json!({ "nbf": 4_000_000_000_u64 }), 401),
        ("own", json!({ "aud": "console" }), 401),
        ("own", json!({ "iss": "https://example.invalid" }), 401),
        ("own", json!({ "nonce": "of an ID token" }), 401),
        ("own", json!({ "preferred_username": "two\nlines" }), 401),
        ("foreign", json!({}), 401),
        ("public", json!({}), 401),
        ("none", json!({}), 401),
    ] {
        let (status, text) =
            Caller { service: &service, token: provider.token(key, &claims) }.call("/status", &Value::Null);
        assert_eq!(status, expected, "{key} {claims}: {text}");
    }

    let ada = Caller { service: &service, token: provider.token("own", &json!({})) };
    assert_eq!(ada.call("/operate", &json!({ "do": "pause-device", "device": "TILL2" })).0, 200);
    let who = &ada.get("/audit?limit=1")["items"][0]["who"];
    assert_eq!([&who["operator"], &who["subject"]], ["ada", "id-ada"]);
    assert!(!ada.get("/config").to_string().contains("s3cret"));

    provider.restart();
    let rotated = Caller { service: &service, token: provider.token("own", &json!({})) };
    wait::until("the new key", TIMEOUT, || (rotated.status("/status") == 200).then_some(()));
    assert_eq!(ada.status("/status"), 401);
    provider.stop();
    assert_eq!(rotated.status("/status"), 200);
}

#[suite::browser]
#[test]
fn broken_provider_stops_only_its_own_logins() {
    let (service, mut provider) = start();
    let address = service.admin();
    let bearer = format!("Authorization: Bearer {}", provider.token("own", &json!({})));
    let local = Caller::add(&service, "ann --role admin");
    provider.stop();

    // The provider accepts the gateway's connection, and stays silent while the others are served.
    let listener = TcpListener::bind(provider.address()).unwrap();
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| request(address, "/v1/status", &[&bearer], ""));
        let _connection = listener.accept().unwrap();
        log_in(service.admin(), &local.token);
        succeeds(&service, "devices add TILL1", "");
        assert_eq!(
            local.call("/send", &json!({ "to": "TILL1", "queue": "ORDERS", "data_base64": "eA==" })).0,
            200
        );
        assert_eq!(crate::http::receive(&service, "TILL1"), "x");
        assert_eq!(&waiting.join().unwrap()[9..12], "503");
    });

    listener.set_nonblocking(true).unwrap();
    std::thread::scope(|scope| {
        let page = || Some(request(address, "/console/sso", &[], "")).filter(|page| page.contains("500"));
        let login = scope.spawn(move || wait::until("the provider's error", TIMEOUT, page));
        let (mut connection, _) = wait::until("a request", TIMEOUT, || listener.accept().ok());
        connection.write_all(b"HTTP/1.1 500 Broken\r\ncontent-length: 8\r\n\r\n<script>").unwrap();
        let page = login.join().unwrap();
        assert!(
            page.contains("provider is not available")
                && page.contains("Operator token")
                && !page.contains("<script>"),
            "{page}"
        );
    });

    drop(listener);
    provider.restart();
    let ada = Caller { service: &service, token: provider.token("own", &json!({})) };
    wait::until("the recovery", TIMEOUT, || (ada.status("/status") == 200).then_some(()));
}

#[suite::browser]
#[test]
fn login_survives_a_new_process_with_a_redirect() {
    let (mut service, _provider) = start();
    sign_in(&service, "own", "nora", "");
    service.kill();
    service.restart();
    let (_, page) = open(&service, "own", &[&console(&service, "devices?state=paused")]);
    assert!(page.contains("url=devices?state=paused\""), "{page}");
    assert!(open(&service, "own", &[&console(&service, "devices")]).1.contains("support for north"));

    // The next person at this browser is not logged in, although the session was already gone at the logout.
    service.kill();
    service.restart();
    let (_, page) = open(&service, "own", &["--data", "csrf=old", &console(&service, "logout")]);
    assert!(page.contains("session&#x2f;end"), "{page}");
    assert!(open(&service, "own", &[&console(&service, "devices")]).1.contains("Operator token"));
}
