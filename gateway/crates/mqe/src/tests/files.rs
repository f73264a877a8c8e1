//! Tests of long payloads whose tail is already in one of the store's body files.

use bytes::Bytes;
use store::{BodyFile, Op, Store, mem::MemStore};

use super::pair::{Pair, device_name, message};
use crate::DeviceMessage;

/// Accepts the message, and returns the body and the body file length from its store record.
fn stored_body_and_file(message: &DeviceMessage) -> (Bytes, Option<u64>) {
    let mut pair = Pair::new();
    pair.turn(|area, now, batch, _| {
        let unit = batch.new_unit();
        area.accept(now, &device_name(0), message, unit, batch).unwrap();
        let record = batch.ops().iter().find_map(|op| match op {
            Op::Message(_, new) => Some((new.body.clone(), new.file.as_ref().map(BodyFile::length))),
            _ => None,
        });
        batch.back_out(unit, area.on_rollback(unit));
        record.unwrap()
    })
}

#[test]
fn record_references_payload_file() {
    let (store, _) = MemStore::new(None);
    let plain = DeviceMessage { payload: Bytes::from(vec![7; 5_000]), ..message(1, 0) };
    let file = store.body_files().write(&plain.payload[1_000..]).unwrap();
    assert_eq!(stored_body_and_file(&plain), (plain.payload.clone(), None));
    let long = plain.clone().with_file(Some(file));
    assert_eq!(
        stored_body_and_file(&long),
        (plain.payload.clone(), Some(4_000)),
        "the body is the whole payload, and the file holds its tail"
    );
    // The file is not part of what the device receives.
    let decoded = DeviceMessage::from_envelope(&long.envelope(), long.payload.clone()).unwrap();
    assert_eq!((decoded.envelope(), decoded.file), (plain.envelope(), None));
    // A file that is longer than the payload cannot belong to it, and is ignored.
    let truncated = DeviceMessage { payload: long.payload.slice(..3_000), ..long };
    assert_eq!(stored_body_and_file(&truncated), (truncated.payload.clone(), None));
}
