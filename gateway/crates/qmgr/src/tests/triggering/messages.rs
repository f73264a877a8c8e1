//! Tests of the contents of trigger messages, and of their handling when they cannot be delivered.

use super::*;

#[test]
fn trigger_message_has_expected_fields() {
    let mut world = fixture("TRIGTYPE(EVERY) TRIGDATA('for you')");
    world.put(7);
    let (md, tm) = world.take_trigger_messages().remove(0);
    let (put_date, put_time) = put_date_time(world.qm.now.wall_ms);
    let expected = Mqmd {
        version: 2,
        ccsid: world.qm.qm.ccsid(),
        format: FormatName::TRIGGER,
        priority: 4,
        persistence: Persistence::NOT_PERSISTENT,
        msg_id: md.msg_id,
        reply_to_q_mgr: QMgrName::new("QM1").unwrap(),
        put_appl_type: ApplType::QMGR,
        put_appl_name: Chars::truncated("QM1"),
        put_date,
        put_time,
        ..Mqmd::default()
    };
    assert!(!md.msg_id.is_none());
    assert_eq!(md, expected);
    let expected = Mqtm {
        q_name: QName::new("Q").unwrap(),
        process_name: Chars::truncated("P"),
        trigger_data: Chars::truncated("for you"),
        appl_type: ApplType::UNIX,
        appl_id: Chars::truncated("/bin/serve"),
        env_data: Chars::truncated("-v"),
        user_data: Chars::truncated("tray 2"),
        ..Mqtm::default()
    };
    assert_eq!(tm, expected);
}

#[test]
fn channel_trigger_has_blank_process_fields() {
    let mut world = fixture("TRIGTYPE(EVERY) USAGE(XMITQ) PROCESS(' ') TRIGDATA(TO.QM2)");
    world.put(0);
    let (_, tm) = world.take_trigger_messages().remove(0);
    let expected = Mqtm {
        q_name: QName::new("Q").unwrap(),
        trigger_data: Chars::truncated("TO.QM2"),
        appl_type: ApplType::UNKNOWN,
        ..Mqtm::default()
    };
    assert_eq!(tm, expected);
}

#[test]
fn undeliverable_trigger_is_dead_lettered() {
    let mut world = fixture("TRIGTYPE(EVERY)");
    world.mqsc("DEFINE QLOCAL(DEAD)\nALTER QMGR DEADQ(DEAD)\nALTER QLOCAL(INIT) MAXMSGL(100)");
    world.put(0);
    world.mqsc("ALTER QLOCAL(INIT) MAXMSGL(1000) MAXDEPTH(1)");
    world.put(0);
    world.put(0);
    assert_eq!(world.take_trigger_count(), 1);
    let conn = world.qm.connect();
    let dlq = world.qm.open_all(conn, "DEAD");
    for reason in [Reason::MSG_TOO_BIG_FOR_Q, Reason::Q_FULL] {
        let taken = world.qm.get(conn, dlq, GetOptions::NO_SYNCPOINT).unwrap();
        let mut reader = Reader::new(&taken.body, Coding::NATIVE);
        let header = Mqdlh::decode(&mut reader).unwrap();
        assert_eq!((header.reason, header.dest_q_name.to_string()), (reason, "INIT".to_owned()));
        assert_eq!(header.format, FormatName::TRIGGER);
        assert_eq!(parse_trigger(reader.rest()).q_name.to_string(), "Q");
    }
    assert_eq!(world.qm.depth("DEAD"), 0);
    assert_eq!(world.qm.depth("Q"), 3, "the puts are not affected");
}

#[test]
fn undeliverable_trigger_is_dropped_without_deadq() {
    let mut world = fixture("TRIGTYPE(EVERY)");
    world.mqsc("ALTER QMGR DEADQ(' ')\nALTER QLOCAL(INIT) MAXDEPTH(0)");
    world.put(0);
    assert_eq!((world.qm.qm.triggers_dropped(), world.qm.depth("Q")), (1, 1));
}

#[test]
fn dead_lettered_trigger_does_not_loop() {
    let mut world = fixture("TRIGTYPE(EVERY)");
    world.mqsc(
        "DEFINE QLOCAL(DEAD) TRIGGER TRIGTYPE(EVERY) PROCESS(P) INITQ(INIT2)
        DEFINE QLOCAL(INIT2) MAXDEPTH(1)
        ALTER QMGR DEADQ(DEAD)
        ALTER QLOCAL(INIT) MAXDEPTH(0)",
    );
    let handler = world.qm.connect();
    world.qm.open(handler, "INIT2", OpenOptions::INPUT_SHARED);
    world.put(0);
    assert_eq!((world.qm.depth("DEAD"), world.qm.depth("INIT2"), world.qm.qm.triggers_dropped()), (1, 1, 0));
    world.put(0);
    assert_eq!((world.qm.depth("DEAD"), world.qm.depth("INIT2"), world.qm.qm.triggers_dropped()), (2, 1, 1));
}

#[test]
fn dead_lettered_trigger_does_not_retrigger_its_queue() {
    let mut world = fixture("TRIGTYPE(EVERY)");
    for (queue, expected) in [("Q", 0), ("R", 1)] {
        let mut body = bytes::BytesMut::new();
        let mut writer = Writer::new(&mut body, Coding::NATIVE);
        let (format, ccsid) = (FormatName::TRIGGER, Ccsid::LATIN_1);
        Mqdlh { format, ccsid, encoding: Encoding::NATIVE, ..Mqdlh::default() }.encode(&mut writer);
        Mqtm { q_name: QName::new(queue).unwrap(), ..Mqtm::default() }.encode(&mut writer);
        let md = Mqmd { format: FormatName::DEAD_LETTER_HEADER, ..persistent() };
        let (pmo, properties) = (Mqpmo::default(), crate::Properties::default());
        let put = PutRequest { handle: world.q, md, pmo, body: body.freeze(), passed: None, properties };
        let response = world.qm.call(world.app, Verb::Put(Box::new(put)));
        assert_eq!(reason(&response.reply), Reason::NONE);
        assert_eq!(world.take_trigger_count(), expected, "{queue}");
    }
}

#[test]
fn trigger_message_does_not_trigger_initiation_queue() {
    let mut world = fixture("TRIGTYPE(EVERY)");
    world.mqsc("ALTER QLOCAL(INIT) TRIGGER TRIGTYPE(EVERY) PROCESS(P) INITQ(INIT)");
    world.put(0);
    assert_eq!(world.take_trigger_count(), 1);
    world.qm.put1(world.app, "", "INIT", PutOptions::empty(), persistent()).unwrap();
    assert_eq!(world.qm.depth("INIT"), 2, "an application's put to the initiation queue does trigger");
}

#[test]
fn segmented_put_triggers_once() {
    for (attributes, expected) in [("TRIGTYPE(EVERY)", 1), ("TRIGTYPE(DEPTH) TRIGDPTH(3)", 1)] {
        let mut world = fixture(&format!("{attributes} MAXMSGL(32)"));
        let md = Mqmd { version: 2, msg_flags: MessageFlags::SEGMENTATION_ALLOWED, ..persistent() };
        let body = "x".repeat(100);
        world.qm.put_md(world.app, world.q, md, PutOptions::empty(), &body);
        assert!(world.qm.depth("Q") > 3);
        assert_eq!(world.take_trigger_count(), expected, "{attributes}");
    }
}

#[test]
fn each_group_member_triggers() {
    let mut world = fixture("TRIGTYPE(EVERY)");
    for flags in [MessageFlags::MSG_IN_GROUP, MessageFlags::LAST_MSG_IN_GROUP] {
        let md = Mqmd { version: 2, msg_flags: flags, ..persistent() };
        world.qm.put_md(world.app, world.q, md, PutOptions::LOGICAL_ORDER, "part");
    }
    assert_eq!(world.take_trigger_count(), 2);
}

#[test]
fn trigger_data_is_passed_on_byte_for_byte() {
    let mut world = fixture("TRIGTYPE(EVERY)");
    let handle = world.qm.open(world.app, "Q", OpenOptions::SET);
    let non_ascii: Vec<u8> = (0xC0..=0xFF).collect();
    let selector =
        mqsc::row(mqsc::ObjectKind::LocalQueue, mqsc::Attribute::TRIGDATA).unwrap().selector().unwrap();
    let (selectors, integers, characters) = (vec![selector], Vec::new(), non_ascii.clone().into());
    let set = Verb::Set(Box::new(SetRequest { handle, selectors, integers, characters }));
    assert_eq!(reason(&world.qm.call(world.app, set).reply), Reason::NONE);
    world.put(0);
    assert_eq!(world.take_trigger_messages()[0].1.trigger_data.as_bytes()[..], non_ascii);
}
