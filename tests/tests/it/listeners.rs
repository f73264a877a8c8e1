//! Listener objects: starting them from a script or with CONTROL(QMGR), stopping them, and a port that is in
//! use.

use std::time::Duration;

use integration_tests::mq::Mq;
use integration_tests::service::{Service, free_address};
use integration_tests::wait;
use mq_client::ConnectOptions;

use crate::GATEWAY;

const TIME: Duration = Duration::from_secs(30);

fn script(service: &Service, text: &str) -> String {
    let file = service.folder().join("listeners.mqsc");
    std::fs::write(&file, text).unwrap();
    file.display().to_string()
}

fn connects(port: u16) -> bool {
    let server = format!("DEV.APP.SVRCONN/TCP/127.0.0.1({port})");
    let options = ConnectOptions::parse(&server).unwrap();
    let Ok(mut app) = Mq::connect(&options) else { return false };
    app.put_one("DEV.QUEUE.1", "", "by another door").unwrap();
    true
}

#[test]
fn a_listener_that_is_started_serves_and_starts_with_the_queue_manager_where_it_says_so() {
    let ports = [free_address().port(), free_address().port(), free_address().port()];
    let service = Service::prepare(GATEWAY);
    let define = |name: &str, port: u16, control: &str| {
        format!("DEFINE LISTENER({name}) TRPTYPE(TCP) IPADDR('127.0.0.1') PORT({port}) CONTROL({control})\n")
    };
    let text = [
        define("HAND", ports[0], "MANUAL"),
        define("ALWAYS", ports[1], "QMGR"),
        define("NEVER", ports[2], "MANUAL"),
        "START LISTENER(HAND)\nSTART LISTENER(ALWAYS)\nSTART LISTENER(NEVER)\nSTOP LISTENER(NEVER)\n"
            .to_owned(),
    ];
    let file = script(&service, &text.concat());
    let mut service = service.with(&["--mqsc", &file]);
    service.restart();
    wait::until("two listeners", TIME, || (connects(ports[0]) && connects(ports[1])).then_some(()));
    wait::until("one that has stopped", TIME, || (!connects(ports[2])).then_some(()));
    // After a restart with a script that only defines the listeners, just the one with CONTROL(QMGR) starts.
    service.stop();
    script(&service, &text[..3].concat());
    service.restart();
    wait::until("one listener", TIME, || connects(ports[1]).then_some(()));
    assert!(!connects(ports[0]));
    assert!(service.log().contains("AMQ8150"), "it exists, which is no failure: {}", service.log());
}

#[test]
fn a_listener_whose_port_is_taken_says_so_and_stops_nobody() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port();
    let service = Service::prepare(GATEWAY);
    let text =
        format!("DEFINE LISTENER(L) TRPTYPE(TCP) IPADDR('127.0.0.1') PORT({port})\nSTART LISTENER(L)\n");
    let file = script(&service, &text);
    let mut service = service.with(&["--mqsc", &file]);
    service.restart();
    let told = |part: &str| service.log().contains(part).then_some(());
    wait::until("why it does not start", TIME, || told("the port is already in use"));
    let mut app = Mq::connect(&service.connect_options("DEV.APP.SVRCONN")).unwrap();
    app.put_one("DEV.QUEUE.1", "", "all others go on").unwrap();
}
