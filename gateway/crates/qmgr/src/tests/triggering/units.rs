//! Tests of trigger messages within units of work.

use super::*;

#[test]
fn put_outside_syncpoint_triggers_immediately() {
    let mut world = fixture("TRIGTYPE(FIRST)");
    world.put(0);
    assert_eq!(world.take_trigger_count(), 1);
}

#[test]
fn syncpoint_put_triggers_on_commit() {
    for attributes in ["TRIGTYPE(FIRST)", "TRIGTYPE(DEPTH)", "TRIGTYPE(EVERY)"] {
        let mut world = fixture(attributes);
        world.put_in_unit(0);
        assert_eq!(world.take_trigger_count(), 0, "{attributes}");
        world.qm.commit(world.app);
        assert_eq!(world.take_trigger_count(), 1, "{attributes}");
    }
}

#[test]
fn backout_still_triggers_except_for_trigtype_every() {
    for (attributes, expected) in [("TRIGTYPE(FIRST)", 1), ("TRIGTYPE(DEPTH)", 1), ("TRIGTYPE(EVERY)", 0)] {
        let mut world = fixture(attributes);
        world.put_in_unit(0);
        world.qm.backout(world.app);
        assert_eq!(world.take_trigger_count(), expected, "{attributes}");
        let now = world.qm.now;
        let past = world.qm.qm.explain_trigger(now, QName::new("Q").unwrap()).unwrap().past;
        let backed_out = past.last().unwrap().outcome == TriggerOutcome::BackedOut;
        assert_eq!(backed_out, expected == 0, "{attributes}: {past:?}");
    }
}

#[test]
fn backout_keeps_trigger_for_concurrent_put() {
    let mut world = fixture("TRIGTYPE(FIRST)");
    world.put_in_unit(0);
    let second = world.qm.connect();
    world.qm.put1(second, "", "Q", PutOptions::empty(), persistent()).unwrap();
    assert_eq!(world.take_trigger_count(), 0, "an uncommitted put counts");
    world.qm.backout(world.app);
    assert_eq!(world.take_trigger_count(), 1);
}

#[test]
fn trigger_messages_count_toward_maxumsgs() {
    let mut world = fixture("TRIGTYPE(EVERY)");
    world.mqsc("ALTER QMGR MAXUMSGS(4)");
    world.put_in_unit(0);
    world.put_in_unit(0);
    let third = world.qm.put_sync(world.app, world.q, "one too many");
    assert_eq!(third, Reason::SYNCPOINT_LIMIT_REACHED);
    world.qm.commit(world.app);
    assert_eq!(world.take_trigger_count(), 2);
    world.put_in_unit(0);
}

#[test]
fn trigger_uses_attributes_at_put_time() {
    let mut world = fixture("TRIGTYPE(EVERY) TRIGDATA('before')");
    world.put_in_unit(0);
    world.mqsc("ALTER QLOCAL(Q) NOTRIGGER TRIGDATA(after) PROCESS(' ')");
    world.put_in_unit(0);
    world.qm.commit(world.app);
    let messages = world.take_trigger_messages();
    assert_eq!(messages.len(), 1);
    assert_eq!(
        (messages[0].1.trigger_data.text(), messages[0].1.process_name.text()),
        ("before".into(), "P".into())
    );
}

#[test]
fn gateway_put_triggers_when_transaction_ends() {
    use store::{Commit, UnitId};
    for commits in [true, false] {
        let mut world = fixture("TRIGTYPE(FIRST)");
        let putter = PutIdentity {
            user: Chars::BLANK,
            appl_name: Chars::BLANK,
            appl_type: ApplType::QMGR,
            rights: Rights::Admin,
            context: PutContext::Default,
        };
        let put = TransactionalPut {
            queue: QName::new("Q").unwrap(),
            q_mgr: QMgrName::BLANK,
            md: persistent(),
            body: bytes::Bytes::from_static(b"work"),
        };
        let unit: UnitId = world.qm.run_step(|qm, now, batch, _| {
            let unit = batch.new_unit();
            let mut commit = Commit { unit: Some(unit), ..Commit::default() };
            qm.put_in_unit(now, &putter, put, &mut commit, batch).unwrap();
            unit
        });
        assert_eq!(world.take_trigger_count(), 0);
        world.qm.run_step(|qm, now, batch, out| {
            if commits {
                batch.commit(Commit { unit: Some(unit), ..Commit::default() });
                qm.on_commit(now, unit, batch, out);
            } else {
                qm.unit_dropped(unit, batch);
            }
        });
        world.qm.advance(0);
        assert_eq!(world.take_trigger_count(), 1);
    }
}
