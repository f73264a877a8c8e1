//! Tests of the other causes of trigger messages: TRIGINT, closes, opens and attribute changes.

use mq_wire::*;
use mqsc::Attribute;

use super::*;

#[test]
fn put_triggers_again_after_trigint() {
    let mut world = fixture("TRIGTYPE(FIRST)");
    world.mqsc("ALTER QMGR TRIGINT(5000)");
    world.put(0);
    assert_eq!(world.take_trigger_count(), 1);
    world.qm.advance(4_999);
    world.put(0);
    assert_eq!(world.take_trigger_count(), 0);
    world.qm.advance(1);
    world.put(0);
    assert_eq!(world.take_trigger_count(), 1);
    world.put(0);
    assert_eq!(world.take_trigger_count(), 0, "the time counts from the last trigger message");
}

#[test]
fn input_handle_suppresses_trigint_trigger() {
    let mut world = fixture("TRIGTYPE(FIRST)");
    world.mqsc("ALTER QMGR TRIGINT(0)");
    world.put(0);
    world.put(0);
    assert_eq!(world.take_trigger_count(), 2, "with 0 every put triggers");
    world.open_server();
    world.put(0);
    assert_eq!(world.take_trigger_count(), 0);
}

#[test]
fn reenabled_depth_trigger_fires_above_trigdpth() {
    let mut world = fixture("TRIGTYPE(DEPTH) TRIGDPTH(2) NOTRIGGER");
    (0..3).for_each(|_| world.put(0));
    let (server, _) = world.open_server();
    world.mqsc("ALTER QLOCAL(Q) TRIGGER");
    assert_eq!(world.take_trigger_count(), 0, "it is open for input");
    world.qm.close_socket(server);
    assert_eq!((world.take_trigger_count(), world.is_trigger_on()), (1, false));
}

#[test]
fn last_close_triggers_if_messages_remain() {
    for (attributes, left, expected) in [
        ("TRIGTYPE(FIRST)", 1, 1),
        ("TRIGTYPE(FIRST)", 0, 0),
        ("TRIGTYPE(DEPTH) TRIGDPTH(2)", 1, 0),
        ("TRIGTYPE(DEPTH) TRIGDPTH(2)", 2, 1),
        ("TRIGTYPE(EVERY)", 1, 0),
    ] {
        let mut world = fixture(attributes);
        let (first, second) = (world.open_server(), world.open_server());
        (0..left).for_each(|_| world.put(0));
        world.take_trigger_count();
        world.qm.close(first.0, first.1, CloseOptions::empty());
        assert_eq!(world.take_trigger_count(), 0, "{attributes}: another server still has the queue open");
        world.qm.close(second.0, second.1, CloseOptions::empty());
        assert_eq!(world.take_trigger_count(), expected, "{attributes}, {left} left");
    }
}

#[test]
fn close_counts_previously_backed_out_message() {
    for backed_out_first in [true, false] {
        let mut world = fixture("TRIGTYPE(FIRST)");
        let (server, handle) = world.open_server();
        world.put(0);
        world.qm.get(server, handle, GetOptions::SYNCPOINT).unwrap();
        if backed_out_first {
            world.qm.backout(server);
        }
        world.qm.close(server, handle, CloseOptions::empty());
        assert_eq!(world.take_trigger_count(), usize::from(backed_out_first));
        world.qm.backout(server);
        assert_eq!(world.take_trigger_count(), 0, "backing out a get does not trigger by itself");
    }
}

#[test]
fn lost_connection_triggers_like_close() {
    let mut world = fixture("TRIGTYPE(FIRST)");
    let (server, handle) = world.open_server();
    world.put(0);
    world.qm.get(server, handle, GetOptions::SYNCPOINT).unwrap();
    world.qm.close_socket(server);
    assert_eq!(world.take_trigger_count(), 1);
}

#[test]
fn enabling_trigger_fires_for_waiting_messages() {
    for (attributes, waiting, expected) in [
        ("TRIGTYPE(FIRST)", 0, 0),
        ("TRIGTYPE(FIRST)", 3, 1),
        ("TRIGTYPE(EVERY)", 3, 1),
        ("TRIGTYPE(DEPTH) TRIGDPTH(3)", 2, 0),
        ("TRIGTYPE(DEPTH) TRIGDPTH(3)", 3, 1),
    ] {
        let mut world = fixture(&format!("{attributes} NOTRIGGER"));
        (0..waiting).for_each(|_| world.put(0));
        assert_eq!(world.take_trigger_count(), 0);
        world.mqsc("ALTER QLOCAL(Q) TRIGGER");
        assert_eq!(world.take_trigger_count(), expected, "{attributes}, {waiting} waiting");
    }
}

#[test]
fn only_trigger_criteria_changes_retrigger() {
    let mut world = fixture("TRIGTYPE(FIRST) TRIGMPRI(5) TRIGDPTH(7)");
    world.put(4);
    for (change, expected) in [
        ("TRIGMPRI(5)", 0),
        ("TRIGMPRI(4)", 1),
        ("TRIGDATA(x) DESCR(y)", 0),
        ("TRIGTYPE(EVERY)", 1),
        ("TRIGTYPE(DEPTH)", 0),
        ("TRIGDPTH(1)", 1),
        ("TRIGDPTH(2)", 0),
    ] {
        world.mqsc(&format!("ALTER QLOCAL(Q) {change}"));
        assert_eq!(world.take_trigger_count(), expected, "{change}");
    }
}

#[test]
fn mqset_reenables_trigger_like_alter() {
    let mut world = fixture("TRIGTYPE(DEPTH) TRIGDPTH(2)");
    (0..3).for_each(|_| world.put(0));
    assert_eq!((world.take_trigger_count(), world.is_trigger_on()), (1, false));
    let handle = world.qm.open(world.app, "Q", OpenOptions::SET);
    let selector = mqsc::row(mqsc::ObjectKind::LocalQueue, Attribute::TRIGGER).unwrap().selector().unwrap();
    let (selectors, integers, characters) = (vec![selector], vec![1], bytes::Bytes::new());
    let set = Verb::Set(Box::new(SetRequest { handle, selectors, integers, characters }));
    assert_eq!(reason(&world.qm.call(world.app, set).reply), Reason::NONE);
    assert_eq!((world.take_trigger_count(), world.is_trigger_on()), (1, false));
}

#[test]
fn enabling_gets_triggers_for_waiting_messages() {
    let mut world = fixture("TRIGTYPE(FIRST) USAGE(XMITQ) GET(DISABLED)");
    world.mqsc("ALTER QLOCAL(Q) GET(ENABLED)\nALTER QLOCAL(Q) GET(DISABLED)");
    assert_eq!(world.take_trigger_count(), 0);
    world.put(0);
    assert_eq!(world.take_trigger_count(), 0);
    world.mqsc("ALTER QLOCAL(Q) GET(ENABLED)");
    assert_eq!(world.take_trigger_count(), 1);
    world.mqsc("ALTER QLOCAL(Q) GET(ENABLED)");
    assert_eq!(world.take_trigger_count(), 0, "gets were already enabled");
}

#[test]
fn first_initq_open_triggers_nonempty_queues() {
    let mut world = fixture("TRIGTYPE(EVERY)");
    let (app, monitor, init) = (world.app, world.monitor, world.init);
    world.mqsc(
        "DEFINE QLOCAL(R) TRIGGER TRIGTYPE(FIRST) PROCESS(P) INITQ(INIT)
        DEFINE QLOCAL(EMPTY) LIKE(R)
        DEFINE QLOCAL(OTHER) LIKE(R) INITQ(ELSEWHERE)",
    );
    world.qm.close(monitor, init, CloseOptions::empty());
    for queue in ["Q", "Q", "R", "OTHER"] {
        world.qm.put1(app, "", queue, PutOptions::empty(), persistent()).unwrap();
    }
    assert_eq!(world.qm.depth("INIT"), 0);
    world.init = world.qm.open(monitor, "INIT", OpenOptions::INPUT_SHARED);
    let names: Vec<_> = world.take_trigger_messages().iter().map(|(_, tm)| tm.q_name.to_string()).collect();
    assert_eq!(names, ["Q", "R"]);
    let second = world.qm.connect();
    world.qm.open(second, "INIT", OpenOptions::INPUT_SHARED);
    assert_eq!(world.take_trigger_count(), 0, "another monitor already had the queue open");
}

#[test]
fn opening_initq_triggers_after_restart() {
    let mut world = fixture("TRIGTYPE(FIRST)");
    world.put(0);
    assert_eq!(world.qm.depth("INIT"), 1);
    world.qm = world.qm.restart();
    assert_eq!(world.qm.depth("INIT"), 0, "trigger messages are not persistent");
    world.monitor = world.qm.connect();
    world.init = world.qm.open(world.monitor, "INIT", OpenOptions::INPUT_SHARED);
    assert_eq!(world.take_trigger_count(), 1);
}

#[test]
fn trigtype_every_fires_once_per_put_or_backlog() {
    let mut world = fixture("TRIGTYPE(EVERY)");
    (0..3).for_each(|_| world.put(0));
    assert_eq!(world.take_trigger_count(), 3);
    world.mqsc("ALTER QLOCAL(Q) NOTRIGGER\nALTER QLOCAL(Q) TRIGGER");
    assert_eq!(world.take_trigger_count(), 1);
}

#[test]
fn depth_trigger_stays_off_after_restart() {
    let mut world = fixture("TRIGTYPE(DEPTH) TRIGDPTH(1)");
    world.put(0);
    assert!(!world.is_trigger_on());
    world.qm = world.qm.restart();
    assert!(!world.is_trigger_on());
}

#[test]
fn many_queues_are_triggered_in_steps() {
    let mut world = fixture("TRIGTYPE(FIRST)");
    let (app, monitor, init) = (world.app, world.monitor, world.init);
    world.qm.close(monitor, init, CloseOptions::empty());
    for number in 0..1_500 {
        world.mqsc(&format!("DEFINE QLOCAL(Q.{number}) LIKE(Q)"));
        world.qm.put1(app, "", &format!("Q.{number}"), PutOptions::empty(), persistent()).unwrap();
    }
    world.init = world.qm.open(monitor, "INIT", OpenOptions::INPUT_SHARED);
    assert_eq!(world.qm.depth("INIT"), 1_000);
    world.qm.advance(0);
    assert_eq!(world.take_trigger_count(), 1_500);
}
