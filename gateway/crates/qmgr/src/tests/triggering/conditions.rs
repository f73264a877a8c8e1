//! Tests each trigger condition in isolation, with a put that meets it and one that narrowly fails it.

use super::*;

#[test]
fn put_triggers_only_its_resolved_queue() {
    let mut world = fixture("TRIGTYPE(EVERY)");
    world.mqsc("DEFINE QALIAS(OTHER.NAME) TARGET(Q)\nDEFINE QLOCAL(ELSEWHERE)");
    let app = world.app;
    for (queue, expected) in [("OTHER.NAME", 1), ("ELSEWHERE", 0)] {
        world.qm.put1(app, "", queue, PutOptions::empty(), persistent()).unwrap();
        assert_eq!(world.take_trigger_count(), expected, "{queue}");
    }
}

#[test]
fn priority_must_reach_trigmpri() {
    let mut world = fixture("TRIGTYPE(EVERY) TRIGMPRI(5)");
    world.put(4);
    assert_eq!(world.take_trigger_count(), 0);
    world.put(5);
    assert_eq!(world.take_trigger_count(), 1);
}

#[test]
fn fifo_queue_compares_defprty_with_trigmpri() {
    let mut world = fixture("TRIGTYPE(EVERY) TRIGMPRI(5) MSGDLVSQ(FIFO) DEFPRTY(4)");
    world.put(9);
    assert_eq!(world.take_trigger_count(), 0);
    world.mqsc("ALTER QLOCAL(Q) DEFPRTY(5)");
    world.put(0);
    assert_eq!(world.take_trigger_count(), 1);
}

#[test]
fn trigtype_first_requires_no_earlier_eligible_message() {
    let mut world = fixture("TRIGTYPE(FIRST) TRIGMPRI(5)");
    world.put(4);
    assert_eq!(world.take_trigger_count(), 0);
    world.put(5);
    assert_eq!(world.take_trigger_count(), 1, "a message below TRIGMPRI does not count");
    world.put(5);
    assert_eq!(world.take_trigger_count(), 0);
}

#[test]
fn reaching_trigdpth_triggers_and_sets_notrigger() {
    let mut world = fixture("TRIGTYPE(DEPTH) TRIGDPTH(3) TRIGMPRI(2)");
    for priority in [2, 1, 9] {
        world.put(priority);
    }
    assert_eq!((world.take_trigger_count(), world.is_trigger_on()), (0, true));
    world.put(2);
    assert_eq!((world.take_trigger_count(), world.is_trigger_on()), (1, false));
    world.put(2);
    assert_eq!(world.take_trigger_count(), 0);
}

#[test]
fn expired_messages_do_not_count() {
    let mut world = fixture("TRIGTYPE(FIRST)");
    let md = Mqmd { expiry: 1, ..persistent() };
    world.qm.put_md(world.app, world.q, md, PutOptions::empty(), "short");
    assert_eq!(world.take_trigger_count(), 1);
    world.qm.now.wall_ms += 100;
    world.put(0);
    assert_eq!(world.take_trigger_count(), 1);
}

#[test]
fn input_handle_suppresses_first_and_depth_triggers() {
    for (attributes, expected) in
        [("TRIGTYPE(FIRST)", 0), ("TRIGTYPE(DEPTH) TRIGDPTH(1)", 0), ("TRIGTYPE(EVERY)", 1)]
    {
        let mut served = fixture(attributes);
        served.open_server();
        served.put(0);
        assert_eq!(served.take_trigger_count(), expected, "{attributes}");

        let mut browsed = fixture(attributes);
        let browser = browsed.qm.connect();
        browsed.qm.open(browser, "Q", OpenOptions::BROWSE | OpenOptions::INQUIRE);
        browsed.put(0);
        assert_eq!(browsed.take_trigger_count(), 1, "{attributes}");
    }
}

#[test]
fn get_inhibited_xmitq_does_not_trigger() {
    for (usage, expected) in [("XMITQ", 0), ("NORMAL", 1)] {
        let mut world = fixture(&format!("TRIGTYPE(EVERY) USAGE({usage}) GET(DISABLED)"));
        world.put(0);
        assert_eq!(world.take_trigger_count(), expected, "{usage}");
    }
}

#[test]
fn process_must_exist_unless_blank_on_xmitq() {
    let cases = [
        ("PROCESS(P)", 1),
        ("PROCESS(NOT.DEFINED)", 0),
        ("PROCESS(' ')", 0),
        ("PROCESS(' ') USAGE(XMITQ)", 1),
        ("PROCESS(NOT.DEFINED) USAGE(XMITQ)", 0),
    ];
    for (attributes, expected) in cases {
        let mut world = fixture("TRIGTYPE(EVERY)");
        let app = world.app;
        world.mqsc(&format!("DEFINE QLOCAL(R) TRIGGER TRIGTYPE(EVERY) INITQ(INIT) {attributes}"));
        world.qm.put1(app, "", "R", PutOptions::empty(), persistent()).unwrap();
        assert_eq!(world.take_trigger_count(), expected, "{attributes}");
    }
}

#[test]
fn initiation_queue_must_be_local_and_enabled() {
    let mut world = fixture("TRIGTYPE(EVERY)");
    world.put(0);
    assert_eq!(world.take_trigger_count(), 1);
    world.mqsc(
        "DEFINE QALIAS(ALIAS) TARGET(INIT)
        DEFINE QREMOTE(FAR) RNAME(INIT) RQMNAME(QM2)
        DEFINE QLOCAL(XMIT) USAGE(XMITQ)",
    );
    for name in ["ALIAS", "FAR", "XMIT", "NOT.DEFINED", " "] {
        world.mqsc(&format!("ALTER QLOCAL(Q) INITQ('{name}')"));
        world.put(0);
        assert_eq!(world.take_trigger_count(), 0, "{name}");
    }
    world.mqsc("ALTER QLOCAL(Q) INITQ(INIT)");
    for inhibited in ["PUT", "GET"] {
        world.mqsc(&format!("ALTER QLOCAL(INIT) {inhibited}(DISABLED)"));
        world.put(0);
        world.mqsc(&format!("ALTER QLOCAL(INIT) {inhibited}(ENABLED)"));
        assert_eq!(world.take_trigger_count(), 0, "{inhibited}");
    }
}

#[test]
fn initiation_queue_must_be_open_for_input() {
    let mut world = fixture("TRIGTYPE(EVERY)");
    let (monitor, init) = (world.monitor, world.init);
    world.qm.close(monitor, init, CloseOptions::empty());
    let browser = world.qm.open(monitor, "INIT", OpenOptions::BROWSE);
    world.put(0);
    assert_eq!(world.qm.depth("INIT"), 0);
    world.qm.close(monitor, browser, CloseOptions::empty());
}

#[test]
fn notrigger_suppresses_triggering() {
    let mut world = fixture("TRIGTYPE(EVERY) NOTRIGGER");
    world.put(0);
    assert_eq!(world.take_trigger_count(), 0);
    world.mqsc("ALTER QLOCAL(Q) TRIGGER");
    assert_eq!(world.take_trigger_count(), 1);
}

#[test]
fn trigtype_none_suppresses_triggering() {
    let mut world = fixture("TRIGTYPE(NONE)");
    world.put(0);
    assert_eq!(world.take_trigger_count(), 0);
    world.mqsc("ALTER QLOCAL(Q) TRIGTYPE(EVERY)");
    world.put(0);
    assert_eq!(world.take_trigger_count(), 2);
}
