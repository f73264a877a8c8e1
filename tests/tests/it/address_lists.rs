//! Every client with a list of addresses tries the next one after any failure before the handshake completes.

use std::io::Write;
use std::net::TcpListener;

use integration_tests::service::{Service, free_address};
use integration_tests::{linked, remote};

use crate::GATEWAY;

/// Returns the ports of three servers: one refuses the connection, one closes it, and one responds with
/// garbage.
fn broken_ports() -> Vec<u16> {
    let serve = |response: &'static [u8]| {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                // Read the request, so that the close is an orderly one.
                let _ = std::io::Read::read(&mut stream, &mut [0; 1024]);
                let _ = stream.write_all(response);
            }
        });
        port
    };
    vec![free_address().port(), serve(b""), serve(b"HTTP/1.0 400 Bad Request\r\n\r\n")]
}

#[test]
fn channels_try_every_conname_address() {
    let config = "[queue_manager]\nname = 'ONE'\n[limits]\nhandshake_seconds_max = 1\n";
    let mut one = Service::prepare(GATEWAY).with_names("ONE", "GATE1").with_config(config);
    let mut two = linked::queue_manager(GATEWAY, "TWO");
    one.restart();
    two.restart();
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    // ONE's own listener also refuses, because it has these channels with the wrong type.
    let ports = [broken_ports(), vec![silent.local_addr().unwrap().port(), one.mq().port(), two.mq().port()]]
        .concat();
    let conname = ports.iter().map(|port| format!("127.0.0.1({port})")).collect::<Vec<_>>().join(",");
    crate::mqsc(
        &two,
        "DEFINE QLOCAL(ONE) USAGE(XMITQ)\nDEFINE CHANNEL(OUT) CHLTYPE(RCVR)\nDEFINE CHANNEL(IN) CHLTYPE(SVR) XMITQ(ONE)",
    );
    crate::mqsc(
        &one,
        &format!(
            "DEFINE QLOCAL(TWO) USAGE(XMITQ)\nDEFINE CHANNEL(OUT) CHLTYPE(SDR) XMITQ(TWO) CONNAME('{conname}')\n\
             DEFINE CHANNEL(IN) CHLTYPE(RQSTR) CONNAME('{conname}')\nSTART CHANNEL(OUT)\nSTART CHANNEL(IN)"
        ),
    );
    for (from, name, to) in [(&one, "TWO", &two), (&two, "ONE", &one)] {
        linked::app(from).put_one("DEV.QUEUE.1", name, "hello").unwrap();
        assert_eq!(linked::get_texts(&mut linked::app(to), "DEV.QUEUE.1", 1), ["hello"]);
    }
}

#[test]
fn source_and_outbox_try_every_address() {
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    let ports = broken_ports().into_iter().chain([hq.mq().port()]);
    let connect: Vec<_> = ports.map(|port| format!("DEV.ADMIN.SVRCONN/TCP/127.0.0.1({port})")).collect();
    let mut gateway = Service::prepare(GATEWAY).with_config(&format!("[[source]]\nconnect = {connect:?}\n"));
    gateway.restart();
    for kind in ["remote", "outbox"] {
        gateway.wait_until_source(kind, "RUNNING");
        assert_eq!(gateway.source(kind)["queue_manager"], "HQ");
    }
}
