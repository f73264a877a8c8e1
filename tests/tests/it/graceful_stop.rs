//! Graceful shutdown on SIGTERM: committed work is kept, uncommitted work is backed out, and the process
//! exits cleanly.

use std::sync::mpsc::channel;
use std::thread;
use std::time::Duration;

use integration_tests::mq::{Mq, persistent};
use integration_tests::service::Service;
use integration_tests::wait;
use mq_client::ClientError;
use mq_wire::{GetOptions, OpenOptions, PutOptions, Reason};

use crate::GATEWAY;

const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn stop_keeps_only_committed_work() {
    let mut service = Service::prepare(GATEWAY).with_config("[limits]\ngrace_seconds = 1");
    service.restart();
    let options = service.connect_options("DEV.APP.SVRCONN");
    // Start a GET that blocks for up to a minute.
    let (opened_tx, opened_rx) = channel();
    let waiter = {
        let options = options.clone();
        thread::spawn(move || {
            let mut app = Mq::connect(&options).unwrap();
            let handle = app.open("DEV.QUEUE.2", "", OpenOptions::INPUT_SHARED).unwrap();
            opened_tx.send(()).unwrap();
            app.get(handle, GetOptions::FAIL_IF_QUIESCING, Duration::from_secs(60)).map(|got| got.is_some())
        })
    };
    opened_rx.recv_timeout(TIMEOUT).unwrap();
    wait::until("an open handle", TIMEOUT, || {
        let status = service.status();
        let queue =
            status["queues"].as_array().unwrap().iter().find(|queue| queue["name"] == "DEV.QUEUE.2").cloned();
        queue.filter(|queue| queue["open_input"] == 1)
    });
    // Leave a unit of work open, with one PUT and one GET.
    let mut app = Mq::connect(&options).unwrap();
    let handle = app.open("DEV.QUEUE.1", "", OpenOptions::OUTPUT | OpenOptions::INPUT_SHARED).unwrap();
    for text in ["first", "second"] {
        app.put(handle, persistent(), PutOptions::SYNCPOINT, text).unwrap();
    }
    app.commit().unwrap();
    app.put(handle, persistent(), PutOptions::SYNCPOINT, "never committed").unwrap();
    let got = app.get(handle, GetOptions::SYNCPOINT, Duration::ZERO).unwrap().unwrap();
    assert_eq!(&got.data[..], b"first");

    let exited = service.stop();
    assert_eq!(exited.status.code(), Some(0), "{}", exited.stderr);
    assert!(exited.stderr.contains("grace period expired"), "{}", exited.stderr);
    assert!(exited.stderr.contains("stopped"), "{}", exited.stderr);
    // The waiting GET fails with a quiescing reason (such as 2161) if it was notified, or with 2009 if it was
    // disconnected first.
    let outcome = waiter.join().unwrap();
    let reason = outcome.as_ref().map_err(ClientError::reason);
    assert!(
        matches!(
            reason,
            Err(Reason::Q_MGR_QUIESCING | Reason::CONNECTION_QUIESCING | Reason::CONNECTION_BROKEN)
        ),
        "{outcome:?}"
    );

    service.restart();
    let mut app = Mq::connect(&options).unwrap();
    let remaining = app.drain("DEV.QUEUE.1");
    let texts: Vec<_> = remaining.iter().map(|got| String::from_utf8_lossy(&got.data).into_owned()).collect();
    assert_eq!(texts, ["first", "second"]);
    assert_eq!(remaining[0].md.backout_count, 1, "the shutdown backed out the GET");
}

#[test]
fn idle_service_stops_immediately() {
    // The grace period is longer than the timeout of `stop`, so the test fails if the service waits for it.
    let mut service = Service::prepare(GATEWAY).with_config("[limits]\ngrace_seconds = 3600");
    service.restart();
    let exited = service.stop();
    assert_eq!(exited.status.code(), Some(0), "{}", exited.stderr);
    assert!(!exited.stderr.contains("did not stop in time"), "{}", exited.stderr);
}
