//! Tests of long bodies that are already in a file. The record references the file if the file holds the tail
//! of the body.

use bytes::Bytes;
use mq_wire::*;
use store::{BodyFile, Commit, Store};

use super::harness::*;
use crate::{Properties, *};

fn put_file(qm: &mut Qm, conn: ConnId, handle: i32, body: &Bytes, file: &BodyFile) -> Reason {
    let (md, pmo) = (persistent(), Mqpmo::default());
    let put =
        PutRequest { handle, md, pmo, body: body.clone(), passed: None, properties: Properties::default() };
    let verb = Verb::Put(Box::new(put)).with_file(Some(file.clone()));
    reason(&qm.call(conn, verb).reply)
}

/// Returns the body file and the body of the only stored message.
fn only_message(qm: &Qm) -> (Option<BodyFile>, Bytes) {
    let recovered = qm.store().recovered();
    let [message] = recovered.messages[..] else { panic!("{recovered:?}") };
    let record = qm.store().body(message.id, message.place).read().unwrap();
    assert_eq!(record.body.len(), message.body_length as usize);
    (record.file, record.body)
}

#[test]
fn put_references_body_file() {
    let mut qm = Qm::new();
    let conn = qm.connect();
    let handle = qm.open_all(conn, "DEV.QUEUE.1");
    let body = Bytes::from(vec![7; 3_000]);
    for in_file in [3_000, 1_000] {
        let file = qm.store().body_files().write(&body[3_000 - in_file..]).unwrap();
        assert_eq!(put_file(&mut qm, conn, handle, &body, &file), Reason::NONE);
        assert_eq!(only_message(&qm), (Some(file), body.clone()));
        let taken = qm.get(conn, handle, GetOptions::empty()).unwrap();
        assert_eq!((taken.body, taken.result.body_length), (body.clone(), 3_000));
    }
}

/// A file that is longer than the body cannot belong to it.
#[test]
fn file_longer_than_body_is_ignored() {
    let mut qm = Qm::new();
    let conn = qm.connect();
    let handle = qm.open_all(conn, "DEV.QUEUE.1");
    let file = qm.store().body_files().write(&[7; 3_001]).unwrap();
    let body = Bytes::from(vec![7; 3_000]);
    assert_eq!(put_file(&mut qm, conn, handle, &body, &file), Reason::NONE);
    assert_eq!(only_message(&qm), (None, body));
}

/// A transmission queue prepends a header, but the file still holds the tail of the body.
#[test]
fn transmission_header_keeps_file_reference() {
    let mut qm = Qm::new();
    let conn = qm.connect();
    let body = Bytes::from(vec![7; 3_000]);
    let file = qm.store().body_files().write(&body).unwrap();
    let request = Put1Request {
        od: od("GATE1", "Q%DEV1"),
        md: persistent(),
        pmo: Mqpmo::default(),
        body: body.clone(),
        passed: None,
        properties: Properties::default(),
    };
    let response = qm.call(conn, Verb::Put1(Box::new(request)).with_file(Some(file.clone())));
    assert_eq!(reason(&response.reply), Reason::NONE);
    let (referenced, stored) = only_message(&qm);
    assert_eq!((referenced, stored.len()), (Some(file), 3_000 + Mqxqh::LENGTH));
    assert_eq!(stored[Mqxqh::LENGTH..], body);
}

#[test]
fn put_in_unit_references_body_file() {
    let mut qm = Qm::new();
    let body = Bytes::from(vec![7; 3_000]);
    let file = qm.store().body_files().write(&body).unwrap();
    let referenced = file.clone();
    qm.run_step(|qm, now, batch, out| {
        let unit = batch.new_unit();
        let mut commit = Commit { unit: Some(unit), ..Commit::default() };
        let putter = PutIdentity {
            user: Chars::BLANK,
            appl_name: Chars::BLANK,
            appl_type: ApplType::USER,
            rights: Rights::Device,
            context: PutContext::Default,
        };
        let queue = QName::new("DEV.QUEUE.1").unwrap();
        let put = TransactionalPut { queue, q_mgr: QMgrName::BLANK, md: persistent(), body: body.clone() };
        qm.put_in_unit_with_file(now, &putter, put, Some(file), &mut commit, batch).unwrap();
        batch.commit(commit);
        qm.on_commit(now, unit, batch, out);
    });
    assert_eq!(only_message(&qm).0, Some(referenced));
    assert_eq!(qm.depth("DEV.QUEUE.1"), 1);
}

#[test]
fn with_file_ignores_non_put_verbs() {
    let qm = Qm::new();
    let file = qm.store().body_files().write(b"x").unwrap();
    assert!(matches!(Verb::Commit.with_file(Some(file)), Verb::Commit));
}
