//! A message that was corrupted on disk is never delivered. A GET of it fails with `OBJECT_DAMAGED`, and
//! `status` reports it.

use std::fs;
use std::os::unix::fs::FileExt;
use std::time::Duration;

use integration_tests::mq::{Mq, persistent, reason};
use integration_tests::service::Service;
use mq_wire::{GetOptions, OpenOptions, PutOptions, Reason};

use crate::GATEWAY;

#[test]
fn corrupt_message_is_reported_not_delivered() {
    let mut service = Service::start(GATEWAY);
    let options = service.connect_options("DEV.APP.SVRCONN");
    let mut app = Mq::connect(&options).unwrap();
    let handle = app.open("DEV.QUEUE.1", "", OpenOptions::OUTPUT).unwrap();
    for text in ["the first message", "NEEDLE IN THE JOURNAL", "the third message"] {
        app.put(handle, persistent(), PutOptions::NO_SYNCPOINT, text).unwrap();
    }
    app.disconnect().unwrap();
    service.stop();
    assert_eq!(corrupt_journal(&service, b"NEEDLE"), 1, "the message is in the journal once");

    service.restart();
    let mut app = Mq::connect(&options).unwrap();
    let handle = app.open("DEV.QUEUE.1", "", OpenOptions::INPUT_SHARED).unwrap();
    assert_eq!(&app.get_one(handle, Duration::ZERO).data[..], b"the first message");
    let damaged = app.get(handle, GetOptions::NO_SYNCPOINT, Duration::ZERO);
    assert_eq!(reason(damaged), Reason::OBJECT_DAMAGED);
    let status = service.status();
    let problems = status["problems"].as_array().unwrap();
    assert!(problems.iter().any(|problem| problem.to_string().contains("damaged")), "{status:#}");
    // The failed GET was outside a unit of work, so it removed the damaged message and the next one is
    // available.
    assert_eq!(&app.get_one(handle, Duration::ZERO).data[..], b"the third message");
}

/// Corrupts the first byte of each occurrence of `bytes` in the journal, and returns the number of
/// occurrences.
pub(super) fn corrupt_journal(service: &Service, bytes: &[u8]) -> usize {
    let mut changed = 0;
    for entry in fs::read_dir(service.data().join("journal")).unwrap() {
        let path = entry.unwrap().path();
        let content = fs::read(&path).unwrap();
        let file = fs::OpenOptions::new().write(true).open(&path).unwrap();
        let offsets: Vec<usize> =
            (0..content.len() - bytes.len()).filter(|offset| content[*offset..].starts_with(bytes)).collect();
        for offset in &offsets {
            file.write_all_at(&[content[*offset] ^ 0x20], *offset as u64).unwrap();
        }
        changed += offsets.len();
    }
    changed
}
