//! Tests of the queries that inspect a data directory without starting the store.

use super::*;
use crate::tools::{backup, is_data_directory, is_in_use, read_key};

#[test]
fn detects_data_directory_and_lock() {
    let mut rig = Rig::new();
    let data = rig.data_directory();
    assert!(is_data_directory(&data) && is_in_use(&data).unwrap());
    rig.turn(|batch| batch.commit(Commit { changes: vec![set("name", "QM1")], ..Commit::default() }));
    assert!(matches!(read_key(&data, b"name"), Err(StoreError::InUse { .. })));
    rig.kill();
    assert!(!is_in_use(&data).unwrap());
    assert_eq!(read_key(&data, b"name").unwrap().as_deref(), Some(&b"QM1"[..]));
    assert_eq!(read_key(&data, b"other").unwrap(), None);
    let copy = rig.path("backup");
    backup(&data, &copy, false, 1).unwrap();
    assert!(!is_data_directory(&copy) && !is_data_directory(rig.folder.path()));
    assert!(!is_in_use(rig.folder.path()).unwrap());
}
