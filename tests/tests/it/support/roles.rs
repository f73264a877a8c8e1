//! What each role can see and do, on every route.

use std::collections::BTreeSet;

use integration_tests::linked::app;
use integration_tests::service::Service;
use integration_tests::shards::{Layout, Shards};
use integration_tests::wait;
use pretty_assertions::assert_eq;
use serde_json::{Value, json};

use super::{Caller, TIMEOUT};
use crate::groups::{fails, start, succeeds};
use crate::inputs::assert_shell;
use crate::{GATEWAY, run_tool};

const LISTED: &str = "[devices]\nonboarding = 'listed'\n";
const ROLES: [&str; 3] = ["read-only", "support", "admin"];
const PAYLOAD: &str = "a-secret-payload";
/// The start of [`PAYLOAD`] in Base64.
const ENCODED_PAYLOAD: &str = "YS1zZWNyZXQt";
/// The GET routes that need the admin role, and the POST routes that do not. A new route must not join them by accident.
const ADMIN_READS: &str = "audit config dead-letter message parked-message queue-message";
const SUPPORT_WRITES: &str = "handle-dead-letters mqsc operate operate-batch predict";

/// Adds northern and southern devices, each with a message and some with a dead letter.
fn add_regions(service: &Service) {
    let script = format!(
        "gw devices add NORTH-1 NORTH-2 NORTH-3 NORTH-6 SOUTH-1 SOUTH-2 SOUTH-3 SOUTH-4 SOUTH-5 && \
         gw groups add north 'NORTH*' && gw groups add others 'SOUTH*' && gw groups add mixed NORTH-1 SOUTH-1 && \
         gw send /mixed NEWS {PAYLOAD} && gw send /others NEWS {PAYLOAD} && gw send /north NEWS {PAYLOAD}"
    );
    assert_shell(service, &script, true, "");
    crate::groups::wait_for_copies(service, 11);
    succeeds(service, "devices disable NORTH-6 SOUTH-4 --intake refuse --yes", "");
    for device in ["NORTH_6", "SOUTH_4", "SOUTH_9"] {
        app(service).put_one(&format!("ORDERS%{device}"), "GATE1", PAYLOAD).unwrap();
    }
    wait::until("the dead letters", TIMEOUT, || (service.depth("DEV.DEAD.LETTER.QUEUE") == 2).then_some(()));
}

/// Returns the method, path and description of every route that needs a token.
fn routes(service: &Service) -> Vec<(String, String, Value)> {
    let api: Value = serde_json::from_str(&service.get("/openapi.json").1).unwrap();
    let mut routes = Vec::new();
    for (path, methods) in api["paths"].as_object().unwrap() {
        for (method, route) in methods.as_object().unwrap() {
            routes.extend(
                path.strip_prefix("/v1").map(|path| (method.clone(), path.to_owned(), route.clone())),
            );
        }
    }
    routes
}

/// Fills in a route's parameters with a device, and with one of its messages and dead letters.
fn path_for(route: &str, admin: &Caller<'_>, device: &str) -> String {
    let first = |path: &str, key: &str| admin.get(path)["items"][0][key].as_str().unwrap().to_owned();
    let message = first(&format!("/devices/{device}/messages"), "message_id");
    let id = match route {
        "/dead-letters/{id}" => first(&format!("/dead-letters?device={device}"), "entry"),
        "/trace/{id}" => device.to_owned(),
        _ => first(&format!("/devices/{device}/messages"), "id"),
    };
    let group = if device.starts_with("NORTH") { "north" } else { "others" };
    let values = [
        ("device", device),
        ("id", &id),
        ("message_id", &message),
        ("group", group),
        ("queue", "DEV.DEAD.LETTER.QUEUE"),
        ("entry", "1-1"),
    ];
    values.iter().fold(route.to_owned(), |path, (name, value)| path.replace(&format!("{{{name}}}"), value))
}

fn check_every_route(service: &Service) {
    let admin = Caller::add(service, "root --role admin");
    let routes = routes(service);
    let names = |method: &str, is_admin: bool| {
        let chosen =
            routes.iter().filter(|(own, _, route)| own == method && (route["x-role"] == "admin") == is_admin);
        Vec::from_iter(BTreeSet::from_iter(chosen.map(|(.., route)| route["operationId"].as_str().unwrap())))
            .join(" ")
    };
    assert_eq!([names("get", true), names("post", false)], [ADMIN_READS, SUPPORT_WRITES]);
    let paths = Vec::from_iter(
        routes.iter().map(|(_, path, _)| ["NORTH-6", "SOUTH-4"].map(|it| path_for(path, &admin, it))),
    );
    for (rank, role) in ROLES.iter().enumerate() {
        for limit in ["", " --group north"] {
            let caller = Caller::add(service, &format!("{role}{} --role {role}{limit}", limit.len()));
            for ((method, _, route), [north, south]) in routes.iter().zip(&paths) {
                let has_role = ROLES[..=rank].contains(&route["x-role"].as_str().unwrap());
                let is_allowed = has_role && (limit.is_empty() || route["x-limited-role"] != "refused");
                // The body is invalid for every route, so that nothing changes.
                let body = if method == "post" { json!([]) } else { Value::Null };
                let (status, text) = caller.call(north, &body);
                let case = format!("{role}{limit}: {method} {north}: {status} {text}");
                assert_eq!(status != 403, is_allowed, "{case}");
                assert!(
                    *role == "admin" || !(text.contains(PAYLOAD) || text.contains(ENCODED_PAYLOAD)),
                    "{case}"
                );
                if !limit.is_empty() {
                    assert!(!text.contains("SOUTH") && !text.contains("others"), "{case}");
                    let (status, text) = caller.call(south, &body);
                    assert!(
                        south == north || [403, 404].contains(&status),
                        "{role}: {south}: {status} {text}"
                    );
                }
            }
        }
    }
}

fn check_counts_and_searches(service: &Service) {
    let desk = Caller::add(service, "desk --role support --group north");
    let area = &desk.get("/status")["area"];
    assert_eq!([&area["devices"], &area["messages"], &area["parked"], &area["states"]["held"]], [4, 5, 0, 1]);
    for (query, total) in [("", 4), ("&name=*-1", 1), ("&name=SOUTH*", 0), ("&state=disabled", 1)] {
        assert_eq!(desk.get(&format!("/devices?count=true{query}"))["total"], total, "{query}");
    }
    for path in ["/dead-letters", "/dead-letters/causes"] {
        assert_eq!(desk.get(path)["total"], 1, "{path}");
    }
    // The responses do not tell whether a device exists.
    let response = |name: &str| desk.call(&format!("/devices/{name}"), &Value::Null).1.replace(name, "NAME");
    assert_eq!([response("SOUTH-2"), response("SOUTH-9")], [response("SOUTH-7"), response("SOUTH-7")]);
    let shared = desk.get("/devices/NORTH-1/messages")["items"][0]["message_id"].as_str().unwrap().to_owned();
    for path in [
        &format!("/trace/{shared}"),
        &format!("/events?id={shared}"),
        "/events",
        "/devices?group=mixed",
        "/devices?group=others",
        "/devices/NORTH-1/identity",
        "/devices/NORTH-11",
    ] {
        let text = desk.call(path, &Value::Null).1;
        assert!(!text.contains("SOUTH"), "{path}: {text}");
    }
    assert_eq!(desk.get(&format!("/trace/{shared}"))["totals"], json!({ "stored": 1 }));
}

fn check_actions(service: &Service) {
    let desk = Caller::add(service, "acting-desk --role support --group north");
    let lead = Caller::add(service, "lead --role admin --group north");
    let anywhere = Caller::add(service, "any-desk --role support");
    assert_eq!([&desk, &lead, &anywhere].map(|caller| caller.status("/mq")), [403; 3]);
    let beyond = "reaches beyond them";
    let needs_admin = "needs the admin role";
    for (caller, command, works, text) in [
        (&desk, "devices pause '*-2' --yes", true, "NORTH-2"),
        (&desk, "devices resume NORTH-2", true, "NORTH-2"),
        (&desk, "devices pause SOUTH-3", false, "unknown device SOUTH-3"),
        (&anywhere, "devices pause SOUTH-5", true, "SOUTH-5"),
        (&anywhere, "devices purge SOUTH-5 --yes", false, needs_admin),
        (&anywhere, "devices rotate SOUTH-5", false, needs_admin),
        (&anywhere, "devices enrol SOUTH-6", false, needs_admin),
        (&anywhere, "devices revoke SOUTH-5 --yes", false, needs_admin),
        (&anywhere, "send SOUTH-5 ORDERS x", false, needs_admin),
        (&anywhere, "dead-letters discard --all --yes", false, needs_admin),
        (&lead, "send NORTH-2 ORDERS x", true, "NORTH-2"),
        (&lead, "send SOUTH-2 ORDERS x", false, "unknown device"),
        (&lead, "send /mixed ORDERS x", false, beyond),
        (&lead, "groups add north SOUTH-2", false, beyond),
        (&lead, "groups remove north NORTH-2 --yes", false, beyond),
        (&lead, "devices add NORTH-8", false, beyond),
        (&lead, "devices enrol SOUTH-2", false, "unknown device"),
        (&lead, "devices enrol SOUTH-9", false, "unknown device"),
        (&lead, "devices remove NORTH-2 --mode purge --yes", false, beyond),
        (&lead, "park purge SOUTH-9 --yes", false, beyond),
        (&lead, "devices enable --state disabled --yes", true, "NORTH-6"),
        (&desk, "dead-letters retry --all --yes", true, "1 "),
    ] {
        assert_shell(service, &format!("{} {command}", caller.gw()), works, text);
    }
    let operations =
        ["NORTH-3", "SOUTH-3", "NORTH-1"].map(|device| json!({ "do": "pause-device", "device": device }));
    let report: Value =
        serde_json::from_str(&desk.call("/operate/batch", &json!({ "operations": operations })).1).unwrap();
    assert_eq!(
        [0, 1, 2].map(|index| report["results"][index]["error"].is_null()),
        [true, false, true],
        "{report}"
    );
    let ids = |state: &str| {
        let page = anywhere.get(&format!("/devices?state={state}"));
        Vec::from_iter(page["items"].as_array().unwrap().iter().map(|it| it["id"].as_str().unwrap()))
            .join(" ")
    };
    assert_eq!([ids("paused"), ids("disabled")], ["NORTH-1 NORTH-3 SOUTH-5", "SOUTH-4"]);
    assert_eq!(anywhere.get("/dead-letters")["items"][0]["device"], "SOUTH_4");
    assert_eq!(service.depth("DEV.DEAD.LETTER.QUEUE"), 1);
}

fn check_roles(service: &Service) {
    add_regions(service);
    check_every_route(service);
    check_counts_and_searches(service);
    check_actions(service);
}

#[test]
fn every_route_obeys_every_role() {
    check_roles(&start(&[LISTED]));
}

#[suite::long]
#[test]
fn every_route_of_a_sharded_gateway_obeys_every_role() {
    let shards = Shards::start(GATEWAY, Layout { members: 2, config: LISTED, ..Layout::default() });
    shards.add(1);
    shards.add(2);
    check_roles(&shards[0]);
    assert_eq!(
        ["NORTH-1", "NORTH-6", "SOUTH-2", "SOUTH-4"].map(|device| shards.owner(device) == 0),
        [true, false, true, false]
    );
}

#[test]
fn scope_follows_the_group_and_never_widens() {
    let service = start(&[]);
    succeeds(&service, "devices add TILL1 TILL2", "");
    let desk = Caller::add(&service, "desk --role admin --group north");
    let seen = || desk.get("/devices")["items"].as_array().unwrap().len();
    assert_eq!(seen(), 0);
    assert_eq!(
        desk.get("/status")["problems"],
        json!(["your role is for the group north, which does not exist"])
    );
    succeeds(&service, "groups add north TILL1", "");
    assert_eq!(seen(), 1);
    succeeds(&service, "groups remove north TILL1 --yes", "");
    assert_eq!((seen(), desk.status("/devices/TILL1")), (0, 404));
}

#[test]
fn tokens_expire_rotate_and_show_their_last_use() {
    let service = start(&[]);
    let entry = || {
        serde_json::from_str::<Value>(&run_tool(&service, &["operators", "list", "--json"])).unwrap()[0]
            .take()
    };
    let rotate = |options: &[&str]| {
        let token = run_tool(&service, &[&["operators", "rotate", "ann"], options].concat());
        Caller { service: &service, token: token.trim().to_owned() }
    };
    let first = Caller::add(&service, "ann --role support --expires 2099-01-01");
    assert_eq!(
        [&entry()["expires_ms"], &entry()["last_used_ms"]],
        [&json!(4_070_908_800_000_u64), &Value::Null]
    );
    assert_eq!(first.status("/status"), 200);
    assert!(entry()["last_used_ms"].is_number());
    let second = rotate(&["--overlap", "1h"]);
    assert_eq!([first.status("/status"), second.status("/status")], [200, 200]);
    let third = rotate(&["--expires", "1s"]);
    assert_eq!([first.status("/status"), second.status("/status")], [401, 401]);
    wait::until("the expiry", TIMEOUT, || {
        third.call("/status", &Value::Null).1.contains("token expired").then_some(())
    });
    succeeds(&service, "operators list", "(expired)");
    fails(&service, "operators rotate ann", "needs --expires");
    fails(&service, "operators add bob --role admin --expires 2001-01-01", "not in the future");
    assert_eq!(rotate(&["--expires", "30d"]).status("/status"), 200);
}

#[test]
fn similar_names_do_not_share_a_senders_rights() {
    for sender in ["operator:alexandra.petrova", "alexandra.pe"] {
        let service =
            start(&[&format!("[[group]]\nname = 'tills'\npattern = 'TILL*'\nsenders = ['{sender}']\n")]);
        succeeds(&service, "devices add TILL1", "");
        for name in ["alexandra.petrova", "alexandra.peters", "alexandra.pe"] {
            let caller = Caller::add(&service, &format!("{name} --role admin"));
            assert_shell(
                &service,
                &format!("{} send /tills NEWS x", caller.gw()),
                sender.ends_with(name),
                "",
            );
        }
    }
}
