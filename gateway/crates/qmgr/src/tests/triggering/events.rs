//! Tests of the other causes of trigger messages: TRIGINT, closes, opens and attribute changes.

use mq_wire::*;
use mqsc::Attribute;

use super::*;

#[test]
fn c11_a_put_on_a_queue_with_messages_triggers_first_when_trigint_is_over() {
    let mut world = world("TRIGTYPE(FIRST)");
    world.mqsc("ALTER QMGR TRIGINT(5000)");
    world.put(0);
    assert_eq!(world.triggered(), 1);
    world.qm.pass(4_999);
    world.put(0);
    assert_eq!(world.triggered(), 0);
    world.qm.pass(1);
    world.put(0);
    assert_eq!(world.triggered(), 1);
    world.put(0);
    assert_eq!(world.triggered(), 0, "the time counts from the last trigger message");
}

#[test]
fn c11_trigint_does_not_help_against_a_server_that_has_the_queue_open() {
    let mut world = world("TRIGTYPE(FIRST)");
    world.mqsc("ALTER QMGR TRIGINT(0)");
    world.put(0);
    world.put(0);
    assert_eq!(world.triggered(), 2, "with 0 every put triggers");
    world.serve();
    world.put(0);
    assert_eq!(world.triggered(), 0);
}

#[test]
fn c11_depth_triggers_above_trigdpth_too_once_it_is_turned_on_again() {
    let mut world = world("TRIGTYPE(DEPTH) TRIGDPTH(2) NOTRIGGER");
    (0..3).for_each(|_| world.put(0));
    let (server, _) = world.serve();
    world.mqsc("ALTER QLOCAL(Q) TRIGGER");
    assert_eq!(world.triggered(), 0, "it is open for input");
    world.qm.closed(server);
    assert_eq!((world.triggered(), world.is_armed()), (1, false));
}

#[test]
fn c12_the_last_close_triggers_if_messages_are_left() {
    for (attributes, left, expected) in [
        ("TRIGTYPE(FIRST)", 1, 1),
        ("TRIGTYPE(FIRST)", 0, 0),
        ("TRIGTYPE(DEPTH) TRIGDPTH(2)", 1, 0),
        ("TRIGTYPE(DEPTH) TRIGDPTH(2)", 2, 1),
        ("TRIGTYPE(EVERY)", 1, 0),
    ] {
        let mut world = world(attributes);
        let (first, second) = (world.serve(), world.serve());
        (0..left).for_each(|_| world.put(0));
        world.triggered();
        world.qm.close(first.0, first.1, CloseOptions::empty());
        assert_eq!(world.triggered(), 0, "{attributes}: another one has it open");
        world.qm.close(second.0, second.1, CloseOptions::empty());
        assert_eq!(world.triggered(), expected, "{attributes}, {left} left");
    }
}

#[test]
fn c12_a_get_that_is_backed_out_counts_if_that_is_before_the_close() {
    for backed_out_first in [true, false] {
        let mut world = world("TRIGTYPE(FIRST)");
        let (server, handle) = world.serve();
        world.put(0);
        world.qm.get(server, handle, GetOptions::SYNCPOINT).unwrap();
        if backed_out_first {
            world.qm.back(server);
        }
        world.qm.close(server, handle, CloseOptions::empty());
        assert_eq!(world.triggered(), usize::from(backed_out_first));
        world.qm.back(server);
        assert_eq!(world.triggered(), 0, "a back-out of a get alone triggers nothing");
    }
}

#[test]
fn c12_a_connection_that_is_lost_closes_what_it_had_open() {
    let mut world = world("TRIGTYPE(FIRST)");
    let (server, handle) = world.serve();
    world.put(0);
    world.qm.get(server, handle, GetOptions::SYNCPOINT).unwrap();
    world.qm.closed(server);
    assert_eq!(world.triggered(), 1);
}

#[test]
fn c13a_turning_the_trigger_on_triggers_if_there_are_messages() {
    for (attributes, waiting, expected) in [
        ("TRIGTYPE(FIRST)", 0, 0),
        ("TRIGTYPE(FIRST)", 3, 1),
        ("TRIGTYPE(EVERY)", 3, 1),
        ("TRIGTYPE(DEPTH) TRIGDPTH(3)", 2, 0),
        ("TRIGTYPE(DEPTH) TRIGDPTH(3)", 3, 1),
    ] {
        let mut world = world(&format!("{attributes} NOTRIGGER"));
        (0..waiting).for_each(|_| world.put(0));
        assert_eq!(world.triggered(), 0);
        world.mqsc("ALTER QLOCAL(Q) TRIGGER");
        assert_eq!(world.triggered(), expected, "{attributes}, {waiting} waiting");
    }
}

#[test]
fn c13a_a_change_of_what_it_goes_by_triggers_and_other_changes_do_not() {
    let mut world = world("TRIGTYPE(FIRST) TRIGMPRI(5) TRIGDPTH(7)");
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
        assert_eq!(world.triggered(), expected, "{change}");
    }
}

#[test]
fn c13a_mqset_turns_the_trigger_on_again_as_alter_does() {
    let mut world = world("TRIGTYPE(DEPTH) TRIGDPTH(2)");
    (0..3).for_each(|_| world.put(0));
    assert_eq!((world.triggered(), world.is_armed()), (1, false));
    let handle = world.qm.open(world.app, "Q", OpenOptions::SET);
    let selector = mqsc::row(mqsc::ObjectKind::LocalQueue, Attribute::TRIGGER).unwrap().selector().unwrap();
    let (selectors, integers, characters) = (vec![selector], vec![1], bytes::Bytes::new());
    let set = Verb::Set(Box::new(SetRequest { handle, selectors, integers, characters }));
    assert_eq!(reason(&world.qm.call(world.app, set).reply), Reason::NONE);
    assert_eq!((world.triggered(), world.is_armed()), (1, false));
}

#[test]
fn c13b_enabling_gets_triggers_if_there_are_messages() {
    let mut world = world("TRIGTYPE(FIRST) USAGE(XMITQ) GET(DISABLED)");
    world.mqsc("ALTER QLOCAL(Q) GET(ENABLED)\nALTER QLOCAL(Q) GET(DISABLED)");
    assert_eq!(world.triggered(), 0);
    world.put(0);
    assert_eq!(world.triggered(), 0);
    world.mqsc("ALTER QLOCAL(Q) GET(ENABLED)");
    assert_eq!(world.triggered(), 1);
    world.mqsc("ALTER QLOCAL(Q) GET(ENABLED)");
    assert_eq!(world.triggered(), 0, "it was enabled");
}

#[test]
fn c13c_the_first_who_reads_the_initiation_queue_hears_of_every_queue_that_has_work() {
    let mut world = world("TRIGTYPE(EVERY)");
    let (app, monitor, init) = (world.app, world.monitor, world.init);
    world.mqsc(
        "DEFINE QLOCAL(R) TRIGGER TRIGTYPE(FIRST) PROCESS(P) INITQ(INIT)
        DEFINE QLOCAL(EMPTY) LIKE(R)
        DEFINE QLOCAL(OTHER) LIKE(R) INITQ(ELSEWHERE)",
    );
    world.qm.close(monitor, init, CloseOptions::empty());
    for queue in ["Q", "Q", "R", "OTHER"] {
        world.qm.put1(app, ("", queue), PutOptions::empty(), persistent()).unwrap();
    }
    assert_eq!(world.qm.depth("INIT"), 0);
    world.init = world.qm.open(monitor, "INIT", OpenOptions::INPUT_SHARED);
    let names: Vec<_> = world.trigger_messages().iter().map(|(_, tm)| tm.q_name.to_string()).collect();
    assert_eq!(names, ["Q", "R"]);
    let second = world.qm.connect();
    world.qm.open(second, "INIT", OpenOptions::INPUT_SHARED);
    assert_eq!(world.triggered(), 0, "another one had it open");
}

#[test]
fn c13c_is_what_a_restart_needs() {
    let mut world = world("TRIGTYPE(FIRST)");
    world.put(0);
    assert_eq!(world.qm.depth("INIT"), 1);
    world.qm = world.qm.restart();
    assert_eq!(world.qm.depth("INIT"), 0, "trigger messages are not persistent");
    world.monitor = world.qm.connect();
    world.init = world.qm.open(world.monitor, "INIT", OpenOptions::INPUT_SHARED);
    assert_eq!(world.triggered(), 1);
}

#[test]
fn c14_every_has_a_trigger_message_for_each_put_and_one_for_all_that_wait() {
    let mut world = world("TRIGTYPE(EVERY)");
    (0..3).for_each(|_| world.put(0));
    assert_eq!(world.triggered(), 3);
    world.mqsc("ALTER QLOCAL(Q) NOTRIGGER\nALTER QLOCAL(Q) TRIGGER");
    assert_eq!(world.triggered(), 1);
}

#[test]
fn depth_stays_off_after_a_restart() {
    let mut world = world("TRIGTYPE(DEPTH) TRIGDPTH(1)");
    world.put(0);
    assert!(!world.is_armed());
    world.qm = world.qm.restart();
    assert!(!world.is_armed());
}

#[test]
fn an_initiation_queue_of_very_many_is_served_in_steps() {
    let mut world = world("TRIGTYPE(FIRST)");
    let (app, monitor, init) = (world.app, world.monitor, world.init);
    world.qm.close(monitor, init, CloseOptions::empty());
    for number in 0..1_500 {
        world.mqsc(&format!("DEFINE QLOCAL(Q.{number}) LIKE(Q)"));
        world.qm.put1(app, ("", &format!("Q.{number}")), PutOptions::empty(), persistent()).unwrap();
    }
    world.init = world.qm.open(monitor, "INIT", OpenOptions::INPUT_SHARED);
    assert_eq!(world.qm.depth("INIT"), 1_000);
    world.qm.pass(0);
    assert_eq!(world.triggered(), 1_500);
}
