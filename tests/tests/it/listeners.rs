//! Listener objects: starting them from a script or with CONTROL(QMGR), stopping them, and a port that is in
//! use.

use std::time::Duration;

use integration_tests::mq::Mq;
use integration_tests::service::{Service, free_address};
use integration_tests::wait;
use mq_client::ConnectOptions;

use crate::GATEWAY;

const TIMEOUT: Duration = Duration::from_secs(30);

fn write_script(service: &Service, text: &str) -> String {
    let file = service.folder().join("listeners.mqsc");
    std::fs::write(&file, text).unwrap();
    file.display().to_string()
}

fn can_connect(port: u16) -> bool {
    let server = format!("DEV.APP.SVRCONN/TCP/127.0.0.1({port})");
    let options = ConnectOptions::parse(&server).unwrap();
    let Ok(mut app) = Mq::connect(&options) else { return false };
    app.put_one("DEV.QUEUE.1", "", "by another door").unwrap();
    true
}

#[test]
fn listeners_start_manually_or_with_qmgr() {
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
    let file = write_script(&service, &text.concat());
    let mut service = service.with_args(&["--mqsc", &file]);
    service.restart();
    wait::until("two listeners", TIMEOUT, || (can_connect(ports[0]) && can_connect(ports[1])).then_some(()));
    wait::until("the stopped listener refuses connections", TIMEOUT, || {
        (!can_connect(ports[2])).then_some(())
    });
    // After a restart with a script that only defines the listeners, just the one with CONTROL(QMGR) starts.
    service.stop();
    write_script(&service, &text[..3].concat());
    service.restart();
    wait::until("one listener", TIMEOUT, || can_connect(ports[1]).then_some(()));
    assert!(!can_connect(ports[0]));
    assert!(
        service.log().contains("AMQ8150"),
        "an existing listener is not a fatal error: {}",
        service.log()
    );
}

#[test]
fn port_conflict_is_logged_and_not_fatal() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port();
    let service = Service::prepare(GATEWAY);
    let text =
        format!("DEFINE LISTENER(L) TRPTYPE(TCP) IPADDR('127.0.0.1') PORT({port})\nSTART LISTENER(L)\n");
    let file = write_script(&service, &text);
    let mut service = service.with_args(&["--mqsc", &file]);
    service.restart();
    let logged = |part: &str| service.log().contains(part).then_some(());
    wait::until("the port conflict is logged", TIMEOUT, || logged("the port is already in use"));
    let mut app = Mq::connect(&service.connect_options("DEV.APP.SVRCONN")).unwrap();
    app.put_one("DEV.QUEUE.1", "", "all others go on").unwrap();
}
