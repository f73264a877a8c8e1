//! Tests of MQOPEN and MQCLOSE: options, object types and dynamic queue deletion. Also covers NPMCLASS.

use mq_wire::*;

use super::harness::*;
use crate::*;

fn start() -> (Qm, ConnId) {
    let mut qm = Qm::new();
    qm.script("DEFINE QLOCAL(Q)");
    let conn = qm.connect();
    (qm, conn)
}

/// Follows "Rules for validating MQI options" in the IBM MQ reference.
#[test]
fn validates_open_option_combinations() {
    use OpenOptions as O;
    let (mut qm, conn) = start();
    let mut check = |options: &[O], valid: bool| {
        let options = options.iter().fold(O::empty(), |all, option| all | *option);
        let reason = match qm.try_open(conn, "", "Q", options) {
            Ok(opened) => qm.close(conn, opened.handle, CloseOptions::empty()),
            Err(reason) => reason,
        };
        assert_eq!(reason, if valid { Reason::NONE } else { Reason::OPTIONS_ERROR }, "{options:?}");
    };
    let access_options =
        [O::INPUT_AS_Q_DEF, O::INPUT_SHARED, O::INPUT_EXCLUSIVE, O::BROWSE, O::OUTPUT, O::INQUIRE];
    let other_valid = [O::SET, O::BIND_ON_OPEN, O::BIND_NOT_FIXED, O::BIND_ON_GROUP];
    access_options.into_iter().chain(other_valid).for_each(|option| check(&[option], true));
    let invalid_context =
        [O::empty(), O::SAVE_ALL_CONTEXT, O::PASS_ALL_CONTEXT, O::SET_IDENTITY_CONTEXT, O::CO_OP];
    let invalid_modifiers =
        [O::ALTERNATE_USER_AUTHORITY, O::FAIL_IF_QUIESCING, O::RESOLVE_LOCAL_Q, O::READ_AHEAD];
    let other_invalid = [O::NO_MULTICAST, O::from_bits_retain(0x200_0000)];
    invalid_context
        .into_iter()
        .chain(invalid_modifiers)
        .chain(other_invalid)
        .for_each(|option| check(&[option], false));
    check(&[O::INPUT_SHARED, O::INPUT_EXCLUSIVE], false);
    check(&[O::OUTPUT, O::BIND_ON_OPEN, O::BIND_NOT_FIXED], false);
    check(&[O::INPUT_SHARED, O::READ_AHEAD, O::NO_READ_AHEAD], false);
    check(&[O::SAVE_ALL_CONTEXT, O::OUTPUT], false);
    check(&[O::SAVE_ALL_CONTEXT, O::INPUT_SHARED], true);
    check(&[O::PASS_ALL_CONTEXT, O::INPUT_SHARED], false);
    check(&[O::CO_OP, O::INPUT_SHARED], false);
    check(&[O::CO_OP, O::BROWSE], true);
    check(&[O::NO_MULTICAST, O::INPUT_SHARED], false);
    check(&[O::NO_MULTICAST, O::OUTPUT], true);
}

#[test]
fn validates_opens_of_non_queue_objects() {
    let (mut qm, conn) = start();
    let application = qm.connect_as(app());
    let mut check = |conn, object_type, q_mgr, name, options, expected: u32| {
        let reason = match qm.open_od(conn, Mqod { object_type, ..od(q_mgr, name) }, options) {
            Ok(opened) => qm.close(conn, opened.handle, CloseOptions::empty()),
            Err(reason) => reason,
        };
        assert_eq!(reason.0 as u32, expected, "{object_type:?} {name:?}");
    };
    let (inquire, output) = (OpenOptions::INQUIRE, OpenOptions::OUTPUT);
    check(conn, ObjectType::Q_MGR, "", "", inquire, 0);
    check(conn, ObjectType::Q_MGR, "QM1", "", inquire | OpenOptions::FAIL_IF_QUIESCING, 0);
    check(conn, ObjectType::Q_MGR, "", "QM1", inquire, 2194);
    check(conn, ObjectType::Q_MGR, "OTHER", "", inquire, 2086);
    check(conn, ObjectType::Q_MGR, "", "", output, 2045);
    check(conn, ObjectType::PROCESS, "", "SYSTEM.DEFAULT.PROCESS", inquire, 0);
    check(conn, ObjectType::PROCESS, "", "SYSTEM.DEFAULT.PROCESS", output, 2045);
    check(application, ObjectType::PROCESS, "", "SYSTEM.DEFAULT.PROCESS", inquire, 2035);
    check(conn, ObjectType::PROCESS, "", "Q", inquire, 2085);
    check(conn, ObjectType::NAMELIST, "", "SYSTEM.DEFAULT.NAMELIST", inquire, 0);
    check(conn, ObjectType::NAMELIST, "OTHER", "SYSTEM.DEFAULT.NAMELIST", inquire, 2086);
    check(conn, ObjectType(99), "", "Q", inquire, 2043);
    for (recs_present, expected) in [(1, Reason::OD_ERROR), (-1, Reason::RECS_PRESENT_ERROR)] {
        let list = Mqod { recs_present, ..od("", "Q") };
        assert_eq!(qm.open_od(conn, list, output).unwrap_err(), expected);
    }
}

#[test]
fn local_qmgr_alias_allows_only_output() {
    let (mut qm, conn) = start();
    qm.script("DEFINE QREMOTE(HERE) RNAME('') RQMNAME(QM1) XMITQ('')");
    let handle = qm.try_open(conn, "HERE", "Q", OpenOptions::OUTPUT).unwrap().handle;
    assert_eq!(qm.put(conn, handle, "x"), Reason::NONE);
    for options in [OpenOptions::INPUT_SHARED, OpenOptions::BROWSE, OpenOptions::INQUIRE, OpenOptions::SET] {
        let opened = qm.try_open(conn, "HERE", "Q", options | OpenOptions::OUTPUT);
        assert_eq!(opened.unwrap_err(), Reason::OPTION_NOT_VALID_FOR_TYPE);
    }
    let model = qm.try_open(conn, "HERE", "SYSTEM.DEFAULT.MODEL.QUEUE", OpenOptions::OUTPUT);
    assert_eq!(model.unwrap_err(), Reason::Q_TYPE_ERROR);
    assert_eq!(qm.depth("Q"), 1);
}

#[test]
fn maxhands_limits_handles_per_connection() {
    let (mut qm, conn) = start();
    qm.script("ALTER QMGR MAXHANDS(2)");
    let handles = [0; 2].map(|_| qm.open(conn, "Q", OpenOptions::OUTPUT));
    let third = qm.try_open(conn, "", "Q", OpenOptions::OUTPUT);
    assert_eq!(third.unwrap_err(), Reason::HANDLE_NOT_AVAILABLE);
    let other = qm.connect();
    qm.open(other, "Q", OpenOptions::OUTPUT);
    qm.close(conn, handles[0], CloseOptions::empty());
    qm.open(conn, "Q", OpenOptions::OUTPUT);
}

/// Only the creating handle can close a temporary queue with MQCO_DELETE. A handle to a deleted queue can be
/// closed with any option.
#[test]
fn only_creator_can_delete_temporary_queue() {
    let (mut qm, conn) = start();
    let other = qm.connect();
    let create = |qm: &mut Qm, model: &str| {
        let od = Mqod { dynamic_q_name: ObjectName(Chars::truncated("DYN.*")), ..od("", model) };
        let opened = qm.open_od(conn, od, IO).unwrap();
        (opened.handle, opened.od.object_name.to_string())
    };
    let (my_handle, name) = create(&mut qm, "SYSTEM.DEFAULT.MODEL.QUEUE");
    let other_handle = qm.open(other, &name, OpenOptions::OUTPUT);
    for options in [CloseOptions::DELETE, CloseOptions::DELETE_PURGE] {
        assert_eq!(qm.close(other, other_handle, options), Reason::OPTION_NOT_VALID_FOR_TYPE);
    }
    assert_eq!(qm.close(conn, my_handle, CloseOptions::DELETE), Reason::NONE);
    assert_eq!(qm.put(other, other_handle, "x"), Reason::Q_DELETED);
    assert_eq!(qm.close(other, other_handle, CloseOptions::DELETE), Reason::NONE);
    qm.script("DEFINE QMODEL(PERM) DEFTYPE(PERMDYN) SHARE DEFSOPT(SHARED)");
    let (my_handle, name) = create(&mut qm, "PERM");
    let other_handle = qm.open(other, &name, IO);
    assert_eq!(
        qm.close(other, other_handle, CloseOptions::DELETE),
        Reason::NONE,
        "any open handle can delete a permanent dynamic queue"
    );
    assert_eq!(qm.put(conn, my_handle, "x"), Reason::Q_DELETED);
    assert_eq!(qm.close(conn, my_handle, CloseOptions::DELETE_PURGE), Reason::NONE);
}

/// Non-persistent messages survive a restart if the queue has NPMCLASS(HIGH) and they reached the store.
#[test]
fn npmclass_high_messages_survive_restart() {
    let (mut qm, conn) = start();
    qm.script("DEFINE QLOCAL(HIGH) NPMCLASS(HIGH)");
    for queue in ["Q", "HIGH"] {
        let handle = qm.open_all(conn, queue);
        for offset in [0, 4] {
            let last = if offset == 4 { MessageFlags::LAST_SEGMENT } else { MessageFlags::SEGMENT };
            let (group_id, msg_flags) = (GroupId(id(1)), last);
            let md = Mqmd { version: 2, group_id, offset, msg_flags, ..Mqmd::default() };
            assert_eq!(reason(&qm.put_md(conn, handle, md, PutOptions::empty(), "text").reply), Reason::NONE);
        }
        qm.put(conn, handle, "persistent");
    }
    let mut qm = qm.restart();
    let conn = qm.connect();
    assert_eq!((qm.depth("Q"), qm.depth("HIGH")), (1, 3));
    let handle = qm.open_all(conn, "HIGH");
    let reassembled = qm.get(conn, handle, GetOptions::COMPLETE_MSG).unwrap();
    assert_eq!((text(&reassembled.body).as_str(), reassembled.md.persistence.0), ("texttext", 0));
    assert_eq!(qm.drain(conn, handle), ["persistent"]);
    assert_eq!(qm.restart().store().recovered().messages.len(), 1);
}

/// If a message would survive a restart, its deletion must be durable before it is delivered.
#[test]
fn npmclass_high_get_waits_for_disk() {
    let (mut qm, conn) = start();
    qm.script("DEFINE QLOCAL(HIGH) NPMCLASS(HIGH)");
    for (queue, waits) in [("Q", false), ("HIGH", true)] {
        let handle = qm.open_all(conn, queue);
        qm.put_md(conn, handle, Mqmd::default(), PutOptions::empty(), "x");
        let got = qm.call(conn, Verb::Get(Box::new(request(handle, GetOptions::empty(), 0))));
        assert!(matches!(got.reply, Reply::Got(_)));
        assert_eq!(got.after_durable.is_some(), waits, "{queue}");
    }
}

#[test]
fn refused_delete_changes_nothing() {
    let (mut qm, conn) = start();
    qm.script("DEFINE QMODEL(PERM) DEFTYPE(PERMDYN) SHARE DEFSOPT(SHARED)");
    let od = Mqod { dynamic_q_name: ObjectName(Chars::truncated("DYN.*")), ..od("", "PERM") };
    let opened = qm.open_od(conn, od, IO).unwrap();
    let name = opened.od.object_name.to_string();
    qm.put_md(conn, opened.handle, Mqmd::default(), PutOptions::SYNCPOINT, "x");
    assert_eq!(qm.close(conn, opened.handle, CloseOptions::DELETE), Reason::Q_NOT_EMPTY);
    qm.commit(conn);
    let again = qm.open_all(conn, &name);
    assert_eq!(qm.next(conn, again).unwrap(), "x");
}

#[test]
fn rejects_unparsed_or_inapplicable_selection_string() {
    let (mut qm, conn) = start();
    let mut open = |object: Mqod, length, options| {
        let selection_string = Mqcharv { offset: 400, length, ..Mqcharv::default() };
        let opened = qm.open_od(conn, Mqod { version: 4, selection_string, ..object }, options);
        opened.map_or_else(|reason| reason.0, |_| 0)
    };
    assert_eq!(open(od("", "Q"), 0, OpenOptions::INPUT_SHARED), 0);
    assert_eq!(open(od("", "Q"), 3, OpenOptions::INPUT_SHARED), 2551);
    assert_eq!(open(od("", "Q"), 3, OpenOptions::BROWSE), 2551);
    assert_eq!(open(od("", "Q"), 3, OpenOptions::OUTPUT), 2516);
    let queue_manager = Mqod { object_type: ObjectType::Q_MGR, ..Mqod::default() };
    assert_eq!(open(queue_manager, 3, OpenOptions::INQUIRE), 2516);
}

#[test]
fn alias_of_topic_is_not_supported() {
    let (mut qm, conn) = start();
    // The topic has the name of a queue, which must not receive its messages.
    qm.script("DEFINE TOPIC(Q) TOPICSTR('news')");
    for (command, effect, opened) in [
        (
            "DEFINE QALIAS(A) TARGET(Q) TARGTYPE(TOPIC)",
            mqsc::Effect::Never,
            Err(Reason::FUNCTION_NOT_SUPPORTED),
        ),
        ("ALTER QALIAS(A) TARGTYPE(QUEUE)", mqsc::Effect::Now, Ok(())),
        ("ALTER QALIAS(A) TARGTYPE(TOPIC) FORCE", mqsc::Effect::Never, Err(Reason::FUNCTION_NOT_SUPPORTED)),
    ] {
        assert_eq!(mqsc::read_command(command).unwrap().effect(), effect, "{command}");
        qm.script(command);
        assert_eq!(qm.try_open(conn, "", "A", OpenOptions::OUTPUT).map(drop), opened, "{command}");
    }
    assert_eq!(qm.put(conn, 1, "opened before the last change"), Reason::OBJECT_CHANGED);
    qm.open(conn, "A", OpenOptions::INQUIRE);
}
