//! Tests each trigger condition in isolation, with a put that meets it and one that narrowly fails it.

use super::*;

#[test]
fn c1_a_put_on_a_local_queue_triggers_by_whatever_name_and_one_elsewhere_does_not() {
    let mut world = world("TRIGTYPE(EVERY)");
    world.mqsc("DEFINE QALIAS(OTHER.NAME) TARGET(Q)\nDEFINE QLOCAL(ELSEWHERE)");
    let app = world.app;
    for (queue, expected) in [("OTHER.NAME", 1), ("ELSEWHERE", 0)] {
        world.qm.put1(app, ("", queue), PutOptions::empty(), persistent()).unwrap();
        assert_eq!(world.triggered(), expected, "{queue}");
    }
}

#[test]
fn c2_the_priority_is_at_least_trigmpri() {
    let mut world = world("TRIGTYPE(EVERY) TRIGMPRI(5)");
    world.put(4);
    assert_eq!(world.triggered(), 0);
    world.put(5);
    assert_eq!(world.triggered(), 1);
}

#[test]
fn c2_on_a_queue_in_the_order_of_arrival_defprty_counts() {
    let mut world = world("TRIGTYPE(EVERY) TRIGMPRI(5) MSGDLVSQ(FIFO) DEFPRTY(4)");
    world.put(9);
    assert_eq!(world.triggered(), 0);
    world.mqsc("ALTER QLOCAL(Q) DEFPRTY(5)");
    world.put(0);
    assert_eq!(world.triggered(), 1);
}

#[test]
fn c3_first_wants_no_message_that_counts_before() {
    let mut world = world("TRIGTYPE(FIRST) TRIGMPRI(5)");
    world.put(4);
    assert_eq!(world.triggered(), 0);
    world.put(5);
    assert_eq!(world.triggered(), 1, "the first one does not count");
    world.put(5);
    assert_eq!(world.triggered(), 0);
}

#[test]
fn c3_depth_wants_the_message_that_makes_trigdpth_and_turns_itself_off() {
    let mut world = world("TRIGTYPE(DEPTH) TRIGDPTH(3) TRIGMPRI(2)");
    for priority in [2, 1, 9] {
        world.put(priority);
    }
    assert_eq!((world.triggered(), world.is_armed()), (0, true));
    world.put(2);
    assert_eq!((world.triggered(), world.is_armed()), (1, false));
    world.put(2);
    assert_eq!(world.triggered(), 0);
}

#[test]
fn c3_what_has_expired_does_not_count() {
    let mut world = world("TRIGTYPE(FIRST)");
    let md = Mqmd { expiry: 1, ..persistent() };
    world.qm.put_md(world.app, world.q, md, PutOptions::empty(), "short");
    assert_eq!(world.triggered(), 1);
    world.qm.now.wall_ms += 100;
    world.put(0);
    assert_eq!(world.triggered(), 1);
}

#[test]
fn c4_nobody_has_the_queue_open_for_input() {
    for (attributes, expected) in
        [("TRIGTYPE(FIRST)", 0), ("TRIGTYPE(DEPTH) TRIGDPTH(1)", 0), ("TRIGTYPE(EVERY)", 1)]
    {
        let mut served = world(attributes);
        served.serve();
        served.put(0);
        assert_eq!(served.triggered(), expected, "{attributes}");

        let mut browsed = world(attributes);
        let browser = browsed.qm.connect();
        browsed.qm.open(browser, "Q", OpenOptions::BROWSE | OpenOptions::INQUIRE);
        browsed.put(0);
        assert_eq!(browsed.triggered(), 1, "{attributes}");
    }
}

#[test]
fn c5_gets_are_enabled_on_a_transmission_queue() {
    for (usage, expected) in [("XMITQ", 0), ("NORMAL", 1)] {
        let mut world = world(&format!("TRIGTYPE(EVERY) USAGE({usage}) GET(DISABLED)"));
        world.put(0);
        assert_eq!(world.triggered(), expected, "{usage}");
    }
}

#[test]
fn c6_the_process_exists_or_it_is_a_transmission_queue_without_one() {
    let cases = [
        ("PROCESS(P)", 1),
        ("PROCESS(NOT.DEFINED)", 0),
        ("PROCESS(' ')", 0),
        ("PROCESS(' ') USAGE(XMITQ)", 1),
        ("PROCESS(NOT.DEFINED) USAGE(XMITQ)", 0),
    ];
    for (attributes, expected) in cases {
        let mut world = world("TRIGTYPE(EVERY)");
        let app = world.app;
        world.mqsc(&format!("DEFINE QLOCAL(R) TRIGGER TRIGTYPE(EVERY) INITQ(INIT) {attributes}"));
        world.qm.put1(app, ("", "R"), PutOptions::empty(), persistent()).unwrap();
        assert_eq!(world.triggered(), expected, "{attributes}");
    }
}

#[test]
fn c7_the_initiation_queue_is_a_local_one_that_takes_and_gives_messages() {
    let mut world = world("TRIGTYPE(EVERY)");
    world.put(0);
    assert_eq!(world.triggered(), 1);
    world.mqsc(
        "DEFINE QALIAS(ALIAS) TARGET(INIT)
        DEFINE QREMOTE(FAR) RNAME(INIT) RQMNAME(QM2)
        DEFINE QLOCAL(XMIT) USAGE(XMITQ)",
    );
    for name in ["ALIAS", "FAR", "XMIT", "NOT.DEFINED", " "] {
        world.mqsc(&format!("ALTER QLOCAL(Q) INITQ('{name}')"));
        world.put(0);
        assert_eq!(world.triggered(), 0, "{name}");
    }
    world.mqsc("ALTER QLOCAL(Q) INITQ(INIT)");
    for inhibited in ["PUT", "GET"] {
        world.mqsc(&format!("ALTER QLOCAL(INIT) {inhibited}(DISABLED)"));
        world.put(0);
        world.mqsc(&format!("ALTER QLOCAL(INIT) {inhibited}(ENABLED)"));
        assert_eq!(world.triggered(), 0, "{inhibited}");
    }
}

#[test]
fn c8_somebody_has_the_initiation_queue_open_for_input() {
    let mut world = world("TRIGTYPE(EVERY)");
    let (monitor, init) = (world.monitor, world.init);
    world.qm.close(monitor, init, CloseOptions::empty());
    let browser = world.qm.open(monitor, "INIT", OpenOptions::BROWSE);
    world.put(0);
    assert_eq!(world.qm.depth("INIT"), 0);
    world.qm.close(monitor, browser, CloseOptions::empty());
}

#[test]
fn c9_triggering_is_on() {
    let mut world = world("TRIGTYPE(EVERY) NOTRIGGER");
    world.put(0);
    assert_eq!(world.triggered(), 0);
    world.mqsc("ALTER QLOCAL(Q) TRIGGER");
    assert_eq!(world.triggered(), 1);
}

#[test]
fn c10_the_trigger_type_is_not_none() {
    let mut world = world("TRIGTYPE(NONE)");
    world.put(0);
    assert_eq!(world.triggered(), 0);
    world.mqsc("ALTER QLOCAL(Q) TRIGTYPE(EVERY)");
    world.put(0);
    assert_eq!(world.triggered(), 2);
}
