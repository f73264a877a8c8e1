//! Imported passwords, the identity that a listener chooses, and clients behind a proxy.

use std::net::SocketAddr;

use integration_tests::expect;
use integration_tests::mqtt::ConnectReturnCode::{BadUserNamePassword, ClientIdentifierNotValid, Success};
use integration_tests::mqtt::*;
use integration_tests::service::{Service, free_address};

use super::{enrol, send, start, wait_for_device_details};
use crate::{GATEWAY, expect_refusal, moving, run_tool, upgrade};

const PASSWD: &str = include_str!("../../../fixtures/passwords-1/passwd");
const LOGINS: [(&str, &str); 3] = [("DEV6", "six"), ("DEV7", "se:ven"), ("DEV8", "argon")];
const IMPORT: [&str; 3] = ["devices", "import-passwords", "passwd"];

fn import(service: &Service, text: &str, options: &[&str]) {
    std::fs::write(service.folder().join("passwd"), text).unwrap();
    run_tool(service, &[&IMPORT, options].concat());
}

fn log_in(service: &Service, id: &str, password: &str) -> ConnectReturnCode {
    Client::try_connect(service, connect(id, false), None, password).1.code
}

/// Sends a PROXY header a byte at a time, and then logs in.
fn log_in_at(address: SocketAddr, header: &[u8], id: &str, user: &str, password: &str) -> ConnAck {
    let mut client = Client::open_at(address);
    header.chunks(1).for_each(|byte| client.send_bytes(byte));
    client.send(Packet::Connect(connect(id, true), None, Some(Login::new(user, password))));
    expect!(client, Packet::ConnAck(ack) => ack)
}

#[test]
fn passwords_follow_the_life_cycle_of_tokens() {
    let mut service = start("[devices]\nrequire_token = true\nfailed_logins_per_minute_max = 100\n");
    import(&service, &format!("# exported\r\n{PASSWD}ops@example.com:x\n"), &["--skip", "ops@example.com"]);
    import(&service, "DEV9:a b:\n", &["--plain"]);
    service.kill();
    service.restart();
    for (id, password) in LOGINS.into_iter().chain([("DEV9", "a b:")]) {
        let codes = ["wrong", password, "", "wrong", password].map(|password| log_in(&service, id, password));
        assert_eq!(codes.map(|code| code == Success), [false, true, false, false, true], "{id}");
    }
    let hash = PASSWD.lines().find_map(|line| line.strip_prefix("DEV6:")).unwrap();
    assert_eq!(log_in(&service, "DEV6", hash), BadUserNamePassword);
    wait_for_device_details(&service, "DEV6", "the password is wrong");
    assert!(!std::fs::read_to_string(service.data().join("audit.jsonl")).unwrap().contains(hash));

    import(&service, "DEV9:new \r\n", &["--plain"]);
    assert_eq!(
        ["a b:", "new "].map(|password| log_in(&service, "DEV9", password)),
        [BadUserNamePassword, Success]
    );
    let output = run_tool(&service, &["devices", "rotate", "DEV6"]);
    let codes =
        ["six", output.split_whitespace().nth(1).unwrap(), "six"].map(|text| log_in(&service, "DEV6", text));
    assert_eq!(codes, [Success, Success, BadUserNamePassword]);
    run_tool(&service, &["devices", "revoke", "DEV9"]);
    assert!(expect_refusal(&service, &[&IMPORT[..], &["--plain"]].concat()).contains("is revoked"));
    run_tool(&service, &["devices", "remove", "DEV7"]);
    service.stop();
    service.restart();
    for (id, password) in [("DEV6", "six"), ("DEV7", "se:ven"), ("DEV9", "new ")] {
        assert_eq!(log_in(&service, id, password), BadUserNamePassword, "{id}");
    }
}

#[test]
fn damaged_password_file_changes_nothing() {
    let service = start("");
    enrol(&service, "DEV1");
    let line = PASSWD.lines().nth(1).unwrap();
    for (bad, expected) in [
        ("hush", "passwd:4: expected a user name"),
        ("DEV2:hush", "passwd:4: expected a hash"),
        (&line[..line.len() - 6], "passwd:4: the hash is damaged"),
        (&line.replace("$101$", "$999999999$"), "passwd:4: the hash needs more"),
        (&line.replace("DEV7", "hush hush"), "passwd:4: the user name is not a device id"),
        (line, "as on line 2"),
        (&line.replace("DEV7", "DEV1"), "DEV1 has a token"),
    ] {
        std::fs::write(service.folder().join("passwd"), format!("{PASSWD}{bad}")).unwrap();
        let error = expect_refusal(&service, &IMPORT);
        assert!(error.contains(expected) && !error.contains("hush"), "{error}");
    }
    assert_eq!(service.device("DEV6"), None);
}

#[test]
fn hash_is_never_imported_as_a_password() {
    let service = start("");
    let hex = "0f".repeat(32);
    let base64 = format!("{}=", "A".repeat(43));
    let labelled = [
        format!("$2b$10${}", "a".repeat(53)),
        format!(" \"$2y$10${}\"", "a".repeat(53)),
        format!("!$y$j9T$salt${}:19000:0", "a".repeat(43)),
        format!("$apr1$salt${}", "a".repeat(22)),
        format!("$argon2i$v=19$m=4096,t=3,p=1$c2FsdA${}", "A".repeat(43)),
        format!("{{SSHA}}{}", "A".repeat(32)),
        format!("pbkdf2_sha256$600000$salt${base64}"),
        format!("PBKDF2$sha512$100000$c2FsdA==${base64}"),
        format!("scrypt:32768:8:1$salt${hex}"),
        format!("SCRAM-SHA-256$4096:c2FsdA==${base64}:{base64}"),
        format!("ENC({base64})"),
    ];
    let possible = [
        hex.clone(),
        format!("{hex},salt"),
        format!("md5{}", &hex[..32]),
        format!("*{}", &hex[..40]),
        format!("c2FsdA==:100:{base64}"),
        "Zz".repeat(24),
        format!("$new${}", "a".repeat(20)),
    ];
    let own = [format!(" {}", PASSWD.lines().find_map(|line| line.strip_prefix("DEV6:")).unwrap())];
    let check = |secrets: &[String], options: &[&str], expected: &str| {
        let lines = secrets.iter().enumerate().map(|(number, secret)| format!("DEV{number}:{secret}\n"));
        std::fs::write(service.folder().join("passwd"), String::from_iter(lines)).unwrap();
        let error = expect_refusal(&service, &[&IMPORT, options].concat());
        assert_eq!(error.matches(expected).count(), secrets.len(), "{error}");
    };
    for secrets in labelled.chunks(6) {
        check(secrets, &["--plain"], "this is a kind of hash");
        check(secrets, &["--plain", "--allow-hash-like"], "this is a kind of hash");
    }
    check(&labelled[..2], &[], "this is a kind of hash");
    check(&possible, &["--plain"], "this looks like a kind of hash");
    check(&own, &["--plain"], "leave out --plain");

    import(&service, &format!("DEV1:{hex}"), &["--plain", "--allow-hash-like"]);
    assert_eq!(log_in(&service, "DEV1", &hex), Success);
    let ordinary = "DEV1:$5$\nDEV2:shadow:of the colossus\nDEV3:{x}y\nDEV4:s3cret \n";
    let line = format!("printf '{ordinary}' | gw devices import-passwords --plain - --dry-run 2>&1");
    crate::inputs::assert_shell(&service, &line, true, ":4: the password starts or ends with a blank");
}

#[test]
fn stored_passwords_and_filters_move_with_their_device() {
    let mut gateways = moving::prepare_three_gateways("").map(Service::with_protocols);
    upgrade::extract_fixture("passwords-1", &gateways[0].data());
    gateways[..2].iter_mut().for_each(Service::restart);
    send(&gateways[0], "DEV7", &["moved"]);
    run_tool(&gateways[0], &["devices", "move", "DEV7", "--to", "GATE2"]);
    gateways[1].kill();
    gateways[1].restart();
    assert_eq!(log_in(&gateways[1], "DEV7", "wrong"), BadUserNamePassword);
    Client::try_connect(&gateways[1], connect("DEV7", false), None, "se:ven").0.expect_message("moved");
}

/// MQTT 5: 3.1.3-6 3.1.3-7 3.2.2-16
/// MQTT 3.1.1: 3.1.3-6
#[test]
fn each_listener_chooses_the_identity() {
    let users = free_address();
    let service =
        start(&format!("[[listener]]\nname = 'users'\nlisten = '{users}'\nidentity = 'user-name'\n"));
    import(&service, PASSWD, &[]);
    let ack = log_in_at(users, b"", "", "DEV6", "six");
    assert_eq!(ack.properties.unwrap().assigned_client_identifier.unwrap(), "DEV6");
    assert_eq!(log_in_at(users, b"", "paho/12 34", "DEV6", "six").code, Success);
    // An empty client id starts a new session even without Clean Start.
    let mut client = Client::open_at(users);
    client.send(Packet::Connect(connect("", false), None, Some(Login::new("DEV6", "six"))));
    expect!(client, Packet::ConnAck(ConnAck { code: Success, session_present: false, .. }));
    let mut client = Client::open_at(users);
    let login = ["", "DEV6", "six"].map(string).concat();
    client.send_bytes(&encode_v3_packet(0x10, &[&string("MQTT"), &[4, 0xC2, 0, 0], &login]));
    assert_eq!(client.receive_bytes(4), [0x20, 2, 0, 0]);
    for user in ["", "DEV7", "not an id"] {
        assert_eq!(log_in_at(users, b"", "DEV6", user, "six").code, BadUserNamePassword, "{user}");
    }
    assert_eq!(log_in_at(service.mqtt(), b"", "", "DEV6", "six").code, ClientIdentifierNotValid);
    assert!(run_tool(&service, &["status"]).contains(&users.to_string()));
}

#[test]
fn login_limit_uses_the_address_behind_a_proxy() {
    let service = start("[mqtt]\nproxies = ['127.0.0.0/8']\n[devices]\nfailed_logins_per_minute_max = 2\n");
    import(&service, PASSWD, &[]);
    let text = b"PROXY TCP6 2001:db8::7 2001:db8::1 4000 1883\r\n";
    let binary = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0C\xC0\0\x02\x07\xC0\0\x02\x01\x0F\xA0\x07\x5B";
    let is_accepted =
        |header: &[u8], id, password| log_in_at(service.mqtt(), header, id, "", password).code == Success;
    let guesses = ["six", "one", "two", "six"].map(|password| is_accepted(text, "DEV6", password));
    assert_eq!(guesses, [true, false, false, false]);
    service.wait_until_logged("[2001:db8::7]:4000");
    assert!(is_accepted(text, "DEV7", "se:ven") && is_accepted(binary, "DEV6", "six"));
    wait_for_device_details(&service, "DEV6", "192.0.2.7");

    let endless = [&binary[..14], &[0xFF; 9_000]].concat();
    for (address, bytes, logged) in [
        (service.mqtt(), &b"\x10\x0C\0\x04MQTT\x04\x02\0\0\0\0"[..], "sent no valid PROXY header"),
        (service.mqtt(), &endless, "exceeds 8192 bytes"),
        (service.http(), binary, "not in the listener's `proxies`"),
    ] {
        let mut client = Client::open_at(address);
        client.send_bytes(bytes);
        client.read_to_end();
        service.wait_until_logged(logged);
    }
}

#[test]
fn clean_start_behind_a_delayed_proxy_header_keeps_the_later_session() {
    let service = start("[mqtt]\nproxies = ['127.0.0.1']\n");
    let log_in = |mut client: Client, clean_start| {
        client.send_bytes(b"PROXY TCP4 192.0.2.7 192.0.2.9 4000 1883\r\n");
        client.send(Packet::Connect(connect("DEV1", clean_start), None, None));
        expect!(client, Packet::ConnAck(ack) => (ack.code, ack.session_present))
    };
    let delayed = Client::open(&service);
    assert_eq!(log_in(Client::open(&service), true), (Success, false));
    assert_eq!(log_in(delayed, true), (ConnectReturnCode::ServerUnavailable, false));
    assert_eq!(log_in(Client::open(&service), false), (Success, true));
}

#[test]
fn delayed_clean_start_is_refused_after_its_password_check() {
    let service = start("");
    import(&service, "DEV1:secret\n", &["--plain"]);
    let delayed = [("wrong", BadUserNamePassword), ("secret", ConnectReturnCode::ServerUnavailable)]
        .map(|case| (Client::open(&service), case));
    assert_eq!(log_in(&service, "DEV1", "secret"), Success);
    // The new hash has another salt, so the next login has to compute it.
    import(&service, "DEV1:secret\n", &["--plain"]);
    for (mut client, (password, code)) in delayed {
        client.send(Packet::Connect(connect("DEV1", true), None, Some(Login::new("", password))));
        expect!(client, Packet::ConnAck(ack) if ack.code == code);
    }
    assert!(Client::try_connect(&service, connect("DEV1", false), None, "secret").1.session_present);
}

#[test]
fn open_http_session_does_not_allow_more_guesses() {
    let service = start("[http]\nproxies = ['127.0.0.1']\n[devices]\nfailed_logins_per_minute_max = 1\n");
    import(&service, PASSWD, &[]);
    let is_accepted = |(host, password): (u8, &str)| {
        let mut client = Client::open_at(service.http());
        let request = format!(
            "PROXY TCP4 192.0.2.{host} 192.0.2.9 4000 80\r\nGET /v1/devices/DEV6/messages/next HTTP/1.1\r\n\
             Host: gateway\r\nAuthorization: Bearer {password}\r\n\r\n"
        );
        client.send_bytes(request.as_bytes());
        client.receive_bytes(12) == b"HTTP/1.1 204"
    };
    assert_eq!(
        [(1, "six"), (2, "guess"), (2, "six"), (3, "six")].map(is_accepted),
        [true, false, false, true]
    );
}

#[test]
fn unusable_listener_is_refused() {
    for (keys, expected) in [
        ("listen = '127.0.0.1:0'", "needs a name"),
        ("name = 'mqtt'\nlisten = '127.0.0.1:0'", "is in use"),
        ("name = 'a'", "needs an address"),
        ("name = 'a'\nlisten = '127.0.0.1:0'\nproxies = ['lb1']", "invalid proxy"),
        ("name = 'a'\nlisten = '127.0.0.1:0'\nidentity = 'certificate'", "[listener a] identity"),
        ("name = 'a'\nlisten = '192.0.2.1:1883'", "--insecure"),
    ] {
        let service = Service::prepare(GATEWAY).with_config(&format!("[[listener]]\n{keys}"));
        let error = service.spawn().wait(super::TIMEOUT).stderr;
        assert!(error.contains(expected), "{error}");
    }
}
