//! Tests of trigger messages within units of work.

use super::*;

#[test]
fn outside_of_a_unit_the_trigger_message_is_there_at_once() {
    let mut world = world("TRIGTYPE(FIRST)");
    world.put(0);
    assert_eq!(world.triggered(), 1);
}

#[test]
fn in_a_unit_it_is_there_with_the_commit() {
    for attributes in ["TRIGTYPE(FIRST)", "TRIGTYPE(DEPTH)", "TRIGTYPE(EVERY)"] {
        let mut world = world(attributes);
        world.put_in_unit(0);
        assert_eq!(world.triggered(), 0, "{attributes}");
        world.qm.commit(world.app);
        assert_eq!(world.triggered(), 1, "{attributes}");
    }
}

#[test]
fn a_back_out_delivers_it_for_first_and_depth_and_not_for_every() {
    for (attributes, expected) in [("TRIGTYPE(FIRST)", 1), ("TRIGTYPE(DEPTH)", 1), ("TRIGTYPE(EVERY)", 0)] {
        let mut world = world(attributes);
        world.put_in_unit(0);
        world.qm.back(world.app);
        assert_eq!(world.triggered(), expected, "{attributes}");
        let now = world.qm.now;
        let past = world.qm.qm.explain_trigger(now, QName::new("Q").unwrap()).unwrap().past;
        let backed_out = past.last().unwrap().outcome == TriggerOutcome::BackedOut;
        assert_eq!(backed_out, expected == 0, "{attributes}: {past:?}");
    }
}

#[test]
fn the_message_of_another_unit_finds_a_trigger_though_the_first_one_is_backed_out() {
    let mut world = world("TRIGTYPE(FIRST)");
    world.put_in_unit(0);
    let second = world.qm.connect();
    world.qm.put1(second, ("", "Q"), PutOptions::empty(), persistent()).unwrap();
    assert_eq!(world.triggered(), 0, "an uncommitted put counts");
    world.qm.back(world.app);
    assert_eq!(world.triggered(), 1);
}

#[test]
fn trigger_messages_count_as_messages_of_the_unit() {
    let mut world = world("TRIGTYPE(EVERY)");
    world.mqsc("ALTER QMGR MAXUMSGS(4)");
    world.put_in_unit(0);
    world.put_in_unit(0);
    let third = world.qm.put_sync(world.app, world.q, "one too many");
    assert_eq!(third, Reason::SYNCPOINT_LIMIT_REACHED);
    world.qm.commit(world.app);
    assert_eq!(world.triggered(), 2);
    world.put_in_unit(0);
}

#[test]
fn the_attributes_are_those_of_the_moment_of_the_put() {
    let mut world = world("TRIGTYPE(EVERY) TRIGDATA('before')");
    world.put_in_unit(0);
    world.mqsc("ALTER QLOCAL(Q) NOTRIGGER TRIGDATA(after) PROCESS(' ')");
    world.put_in_unit(0);
    world.qm.commit(world.app);
    let messages = world.trigger_messages();
    assert_eq!(messages.len(), 1);
    assert_eq!(
        (messages[0].1.trigger_data.text(), messages[0].1.process_name.text()),
        ("before".into(), "P".into())
    );
}

#[test]
fn a_put_of_the_gateway_triggers_when_its_unit_is_real() {
    use store::{Commit, UnitId};
    for real in [true, false] {
        let mut world = world("TRIGTYPE(FIRST)");
        let who = Putter {
            user: Chars::BLANK,
            appl_name: Chars::BLANK,
            appl_type: ApplType::QMGR,
            rights: Rights::Admin,
            context: PutContext::Default,
        };
        let put = UnitPut {
            queue: QName::new("Q").unwrap(),
            q_mgr: QMgrName::BLANK,
            md: persistent(),
            body: bytes::Bytes::from_static(b"work"),
        };
        let unit: UnitId = world.qm.turn(|qm, now, batch, _| {
            let unit = batch.new_unit();
            let mut commit = Commit { unit: Some(unit), ..Commit::default() };
            qm.put_in_unit(now, &who, put, &mut commit, batch).unwrap();
            unit
        });
        assert_eq!(world.triggered(), 0);
        world.qm.turn(|qm, now, batch, out| {
            if real {
                batch.commit(Commit { unit: Some(unit), ..Commit::default() });
                qm.unit_is_real(now, unit, batch, out);
            } else {
                qm.unit_dropped(unit, batch);
            }
        });
        world.qm.pass(0);
        assert_eq!(world.triggered(), 1);
    }
}
