//! Tests that PCF commands parse to the same commands as their MQSC equivalents, and that responses can be
//! parsed back.
#![expect(clippy::unwrap_used, clippy::panic, reason = "an unexpected response fails the test")]

use mq_wire::pcf::{
    CommandId, Control, Header, Message, Operator, Parameter, ParameterId as P, ParameterValue,
};
use mq_wire::{Chars, CompCode, ObjectName, QName, Reason};
use mqsc::pcf::read;
use mqsc::{
    Attribute, Attributes, Command, Define, DisplayedObject, Keyword, Name, ObjectKind, Outcome, Refusal,
    Value, read_command,
};
use pretty_assertions::assert_eq;

fn message(command: CommandId, parameters: Vec<Parameter>) -> Message {
    Message { header: Header::command(command), parameters }
}

fn text(id: P, text: &str) -> Parameter {
    Parameter::text(id, text)
}

fn int(id: impl Into<P>, value: i32) -> Parameter {
    Parameter::int(id, value)
}

fn int_filter(id: P, operator: Operator, value: i32) -> Parameter {
    Parameter { id, value: ParameterValue::IntFilter { operator, value } }
}

fn text_filter(id: P, operator: Operator, text: &str) -> Parameter {
    let value =
        ParameterValue::TextFilter { operator, text: text.to_owned(), ccsid: mq_wire::Ccsid::DEFAULT };
    Parameter { id, value }
}

/// Asserts that a PCF message parses to the same command as the MQSC text.
#[track_caller]
fn check(mqsc: &str, command: CommandId, parameters: Vec<Parameter>) {
    let actual = read(&message(command, parameters)).map(|(command, _)| command);
    assert_eq!(actual, Ok(read_command(mqsc).unwrap()), "{mqsc}");
}

#[test]
fn definition_commands_match_mqsc() {
    let (queue, channel) = (P::CA_Q_NAME, P::CACH_CHANNEL_NAME);
    check(
        "DEFINE QLOCAL(A) REPLACE MAXDEPTH(7) TRIGGER DESCR('x y') USAGE(XMITQ) INITQ(I)",
        CommandId::CREATE_Q,
        vec![
            text(queue, "A"),
            int(P::IA_Q_TYPE, 1),
            int(P::IACF_REPLACE, 1),
            int(P(15), 7),
            int(P(24), 1),
            text(P(2013), "x y"),
            int(P(12), 1),
            text(P(2008), "I"),
        ],
    );
    check(
        "DEFINE QALIAS(A) LIKE(B) TARGET(C)",
        CommandId::COPY_Q,
        vec![
            text(P::CACF_FROM_Q_NAME, "B"),
            text(P::CACF_TO_Q_NAME, "A"),
            int(P::IA_Q_TYPE, 3),
            text(P(2002), "C"),
        ],
    );
    check(
        "ALTER QREMOTE(R) FORCE RNAME(X)",
        CommandId::CHANGE_Q,
        vec![text(queue, "R"), int(P::IA_Q_TYPE, 6), int(P::IACF_FORCE, 1), text(P(2017 + 1), "X")],
    );
    check(
        "DELETE QLOCAL(A) PURGE",
        CommandId::DELETE_Q,
        vec![text(queue, "A"), int(P::IA_Q_TYPE, 1), int(P::IACF_PURGE, 1)],
    );
    check("ALTER QMGR MAXHANDS(9)", CommandId::CHANGE_Q_MGR, vec![int(P(11), 9)]);
    check(
        "DEFINE CHANNEL(C) CHLTYPE(SDR) CONNAME('h(1)') XMITQ(X) COMPMSG(NONE,ZLIBFAST)",
        CommandId::CREATE_CHANNEL,
        vec![
            text(channel, "C"),
            int(P::IACH_CHANNEL_TYPE, 1),
            text(P(3506), "h(1)"),
            text(P(3505), "X"),
            Parameter::ints(P(1576), [0, 2, -1, -1]),
        ],
    );
    check("DELETE CHANNEL(C)", CommandId::DELETE_CHANNEL, vec![text(channel, "C")]);
    check(
        "DELETE CHANNEL(C) CHLTABLE(CLNTTBL)",
        CommandId::DELETE_CHANNEL,
        vec![text(channel, "C"), int(P::IACH_CHANNEL_TABLE, 2)],
    );
    check(
        "DEFINE NAMELIST(N) NAMES(A,B)",
        CommandId::CREATE_NAMELIST,
        vec![text(P::CA_NAMELIST_NAME, "N"), Parameter::texts(P(2020), ["A", "B"])],
    );
    check(
        "DEFINE PROCESS(P) APPLICID('/x')",
        CommandId::CREATE_PROCESS,
        vec![text(P::CA_PROCESS_NAME, "P"), text(P(2001), "/x")],
    );
    check(
        "DEFINE LISTENER(L) TRPTYPE(TCP) PORT(2414)",
        CommandId::CREATE_LISTENER,
        vec![text(P::CACH_LISTENER_NAME, "L"), int(P(1501), 2), int(P(1522), 2414)],
    );
}

#[test]
fn inquiries_match_mqsc() {
    let queue = P::CA_Q_NAME;
    check("DISPLAY QUEUE(*) ALL", CommandId::INQUIRE_Q, vec![text(queue, "*")]);
    check(
        "DISPLAY QLOCAL(A*) CURDEPTH MAXDEPTH WHERE(CURDEPTH GT 5)",
        CommandId::INQUIRE_Q,
        vec![
            text(queue, "A*"),
            int(P::IA_Q_TYPE, 1),
            Parameter::ints(P::IACF_Q_ATTRS, [2016, 3, 15]),
            int_filter(P(3), Operator::GREATER, 5),
        ],
    );
    check(
        "DISPLAY QUEUE(*) ALL WHERE(DESCR LK 'old*')",
        CommandId::INQUIRE_Q,
        vec![text(queue, "*"), text_filter(P(2013), Operator::LIKE, "old*")],
    );
    check("DISPLAY QMGR", CommandId::INQUIRE_Q_MGR, vec![]);
    check("DISPLAY QMSTATUS", CommandId::INQUIRE_Q_MGR_STATUS, vec![]);
    check("DISPLAY QSTATUS(A) TYPE(QUEUE) ALL", CommandId::INQUIRE_Q_STATUS, vec![text(queue, "A")]);
    check(
        "DISPLAY QSTATUS(A) TYPE(HANDLE) ALL",
        CommandId::INQUIRE_Q_STATUS,
        vec![text(queue, "A"), int(P::IACF_Q_STATUS_TYPE, 1104)],
    );
    check(
        "DISPLAY CONN(*) ALL",
        CommandId::INQUIRE_CONNECTION,
        vec![Parameter::bytes(P::BACF_GENERIC_CONNECTION_ID, Vec::new())],
    );
    check(
        "DISPLAY CHSTATUS(*) ALL",
        CommandId::INQUIRE_CHANNEL_STATUS,
        vec![text(P::CACH_CHANNEL_NAME, "*")],
    );
    // Unsupported attributes that monitoring tools request are skipped.
    let attributes = Parameter::ints(P::IACH_CHANNEL_INSTANCE_ATTRS, [1527, 1351, 1534]);
    let current = int(P::IACH_CHANNEL_INSTANCE_TYPE, 1011);
    check(
        "DISPLAY CHSTATUS(*) STATUS MSGS",
        CommandId::INQUIRE_CHANNEL_STATUS,
        vec![text(P::CACH_CHANNEL_NAME, "*"), current, attributes],
    );
    check(
        "DISPLAY LSSTATUS(*) ALL",
        CommandId::INQUIRE_LISTENER_STATUS,
        vec![text(P::CACH_LISTENER_NAME, "*")],
    );
}

#[test]
fn operational_commands_match_mqsc() {
    let (queue, channel) = (P::CA_Q_NAME, P::CACH_CHANNEL_NAME);
    check("CLEAR QLOCAL(A)", CommandId::CLEAR_Q, vec![text(queue, "A")]);
    check("RESET QSTATS(A*)", CommandId::RESET_Q_STATS, vec![text(queue, "A*")]);
    check("PING QMGR", CommandId::PING_Q_MGR, vec![]);
    check("START CHANNEL(C)", CommandId::START_CHANNEL, vec![text(channel, "C")]);
    check(
        "STOP CHANNEL(C) MODE(FORCE) STATUS(INACTIVE)",
        CommandId::STOP_CHANNEL,
        vec![text(channel, "C"), int(P::IACF_MODE, 0), int(P::IACH_CHANNEL_STATUS, 0)],
    );
    check(
        "RESET CHANNEL(C) SEQNUM(5)",
        CommandId::RESET_CHANNEL,
        vec![text(channel, "C"), int(P::IACH_MSG_SEQUENCE_NUMBER, 5)],
    );
    check(
        "RESOLVE CHANNEL(C) ACTION(BACKOUT)",
        CommandId::RESOLVE_CHANNEL,
        vec![text(channel, "C"), int(P::IACH_IN_DOUBT, 2)],
    );
    check("START LISTENER(L)", CommandId::START_CHANNEL_LISTENER, vec![text(P::CACH_LISTENER_NAME, "L")]);
    check("STOP LISTENER(L)", CommandId::STOP_CHANNEL_LISTENER, vec![text(P::CACH_LISTENER_NAME, "L")]);
    check("DISPLAY TPSTATUS(*)", CommandId::INQUIRE_TOPIC_STATUS, vec![text(P(2094), "#")]);
    check(
        "SET AUTHREC PROFILE('SHOP.**') OBJTYPE(QUEUE) GROUP('staff') AUTHADD(GET,PUT) AUTHRMV(ALL)",
        CommandId::SET_AUTH_REC,
        vec![
            text(P::CACF_AUTH_PROFILE_NAME, "SHOP.**"),
            int(P::IACF_OBJECT_TYPE, 1),
            Parameter::ints(P::IACF_AUTH_ADD_AUTHS, [9, 11]),
            Parameter::ints(P::IACF_AUTH_REMOVE_AUTHS, [-1]),
            Parameter::texts(P::CACF_GROUP_ENTITY_NAMES, ["staff"]),
        ],
    );
    check(
        "SET CHLAUTH('SHOP.*') TYPE(BLOCKUSER) USERLIST('nobody')",
        CommandId::SET_CHLAUTH_REC,
        vec![text(channel, "SHOP.*"), int(P::IACF_CHLAUTH_TYPE, 1), Parameter::texts(P(3568), ["nobody"])],
    );
    check("REFRESH QMGR TYPE(PROXYSUB)", CommandId::REFRESH_Q_MGR, vec![int(P::IACF_REFRESH_TYPE, 4)]);
    check(
        "REFRESH QMGR TYPE(CONFIGEV) OBJECT(QLOCAL) NAME(A*) INCLINT(5)",
        CommandId::REFRESH_Q_MGR,
        vec![
            int(P::IACF_REFRESH_TYPE, 1),
            int(P::IACF_OBJECT_TYPE, 1004),
            text(P::CACF_OBJECT_NAME, "A*"),
            int(P::IACF_REFRESH_INTERVAL, 5),
        ],
    );
    check("REFRESH CLUSTER(C)", CommandId::REFRESH_CLUSTER, vec![text(P(2029), "C")]);
    let escape =
        vec![int(P::IACF_ESCAPE_TYPE, 1), text(P::CACF_ESCAPE_TEXT, "dis ql(*) where(curdepth gt 1)")];
    check("DISPLAY QLOCAL(*) WHERE(CURDEPTH GT 1)", CommandId::ESCAPE, escape);
}

/// Returns the reason code of the first response and the parameter that it names. Asserts that the second
/// response is the failure summary.
fn error_details(responses: &[Message]) -> (i32, Option<i32>) {
    let [first, last] = responses else { panic!("{responses:?}") };
    assert_eq!((first.header.control, last.header.control), (Control::NotLast, Control::Last));
    assert_eq!((last.header.reason, last.header.msg_seq_number), (Reason::CCF_COMMAND_FAILED, 2));
    assert_eq!((first.header.comp_code, last.header.comp_code), (CompCode::FAILED, CompCode::FAILED));
    let named = |parameter: &Parameter| match parameter.value {
        ParameterValue::Int(id) => id,
        _ => panic!("{parameter:?}"),
    };
    (first.header.reason.0, first.parameters.first().map(named))
}

#[test]
fn error_response_names_parameter() {
    let (queue, kind) = (P::CA_Q_NAME, P::IA_Q_TYPE);
    let check = |command, parameters: Vec<Parameter>, reason: i32, parameter: Option<i32>| {
        let responses = read(&message(command, parameters)).map(|(command, _)| command).unwrap_err();
        assert_eq!(error_details(&responses), (reason, parameter), "{command}");
    };
    check(CommandId(9_999), vec![], 3007, None);
    check(CommandId::CREATE_Q, vec![], 3019, Some(2016));
    check(CommandId::CREATE_Q, vec![int(kind, 1), text(queue, "A")], 3035, Some(20));
    check(CommandId::CREATE_Q, vec![text(queue, "A"), int(kind, 99)], 3022, Some(20));
    check(CommandId::CREATE_Q, vec![text(queue, "a b"), int(kind, 1)], 4008, Some(2016));
    check(CommandId::CREATE_Q, vec![text(queue, &"A".repeat(49)), int(kind, 1)], 3011, Some(2016));
    check(CommandId::CREATE_Q, vec![text(queue, "A"), int(kind, 1), int(P(15), -1)], 4005, Some(15));
    check(CommandId::CREATE_Q, vec![text(queue, "A"), int(kind, 1), text(P(15), "1")], 3013, Some(15));
    check(CommandId::CREATE_Q, vec![text(queue, "A"), int(kind, 1), int(P(1999), 1)], 3014, Some(1999));
    check(
        CommandId::CREATE_Q,
        vec![text(queue, "A"), int(kind, 1), int(P(15), 1), int(P(15), 1)],
        3017,
        Some(15),
    );
    let attributes = Parameter::ints(P::IACF_Q_ATTRS, [3, 1_999]);
    check(CommandId::INQUIRE_Q, vec![text(queue, "*"), attributes], 2067, Some(1_999));
    let two = [int_filter(P(3), Operator::LESS, 1), int_filter(P(15), Operator::LESS, 1)];
    check(CommandId::INQUIRE_Q, [text(queue, "*")].into_iter().chain(two).collect(), 3248, None);
    let batch = int(P(1502), 0);
    let channel = vec![text(P::CACH_CHANNEL_NAME, "C"), int(P::IACH_CHANNEL_TYPE, 1), batch];
    check(CommandId::CREATE_CHANNEL, channel, 3037, Some(1502));
}

fn displayed_queue(name: &str, depth: i32) -> DisplayedObject {
    let attributes =
        vec![(Attribute::CURDEPTH, Value::Int(depth)), (Attribute::USAGE, Value::Keyword(Keyword::NORMAL))];
    DisplayedObject {
        kind: ObjectKind::LocalQueue,
        name: Name::from(QName(Chars::truncated(name))),
        attributes,
    }
}

#[test]
fn responses_are_numbered_and_last_is_flagged() {
    let inquire = message(CommandId::INQUIRE_Q, vec![text(P::CA_Q_NAME, "*")]);
    let (_, mut responses) = read(&inquire).unwrap();
    let mut actual = responses.push_objects(&[displayed_queue("A", 1), displayed_queue("B", 2)]);
    assert_eq!(actual.len(), 1, "the newest response is held back because it may be the last");
    actual.extend(responses.push_objects(&[displayed_queue("C", 3)]));
    actual.extend(responses.finish(&Outcome::Displayed(Vec::new())));
    let headers: Vec<_> = actual.iter().map(|m| (m.header.msg_seq_number, m.header.control)).collect();
    assert_eq!(headers, [(1, Control::NotLast), (2, Control::NotLast), (3, Control::Last)]);
    assert_eq!(actual[1].value(P(3)), Some(&ParameterValue::Int(2)));
    assert_eq!(actual[1].value(P::IA_Q_TYPE), Some(&ParameterValue::Int(1)));

    let names = message(CommandId::INQUIRE_Q_NAMES, vec![text(P::CA_Q_NAME, "*")]);
    let (_, responses) = read(&names).unwrap();
    let actual =
        responses.finish(&Outcome::Displayed(vec![displayed_queue("A", 1), displayed_queue("B", 2)]));
    assert_eq!(
        (actual.len(), actual[0].value(P::IACF_Q_TYPES)),
        (1, Some(&ParameterValue::IntList(vec![1, 1])))
    );
    let Some(ParameterValue::TextList { texts, .. }) = actual[0].value(P::CACF_Q_NAMES) else {
        panic!("{actual:?}")
    };
    assert_eq!(texts.iter().map(|name| name.trim_end()).collect::<Vec<_>>(), ["A", "B"]);

    let (_, responses) = read(&inquire).unwrap();
    let kind = ObjectKind::LocalQueue;
    let none = Outcome::Failed(Refusal::NotFound { kind, name: Name::BLANK });
    assert_eq!(error_details(&responses.finish(&none)), (2085, None));
}

#[test]
fn escape_command_returns_text() {
    let escape = |words: &str| {
        message(CommandId::ESCAPE, vec![int(P::IACF_ESCAPE_TYPE, 1), text(P::CACF_ESCAPE_TEXT, words)])
    };
    let received = |responses: &[Message]| {
        let text = |message: &Message| match message.value(P::CACF_ESCAPE_TEXT) {
            Some(ParameterValue::Text { text, .. }) => text.clone(),
            other => panic!("{other:?}"),
        };
        let last = responses.last().unwrap().header;
        (last.comp_code, responses.iter().map(text).collect::<String>())
    };
    let (command, responses) = read(&escape("def ql(a)")).unwrap();
    let actual = responses.finish(&Outcome::done(&command));
    assert_eq!(received(&actual), (CompCode::OK, "AMQ8006I: IBM MQ queue created.\n".to_owned()));
    let (cc, actual) =
        received(&read(&escape("def ql(a) maxdepth(x)")).map(|(command, _)| command).unwrap_err());
    assert!(
        cc == CompCode::FAILED && actual.contains("MAXDEPTH") && actual.contains("column 11"),
        "{actual}"
    );
}

/// The parameters of an inquiry response, sent as a CREATE command, define the same object.
#[test]
fn inquiry_response_recreates_object() {
    use mq_wire::Coding;
    let kinds = [
        (ObjectKind::LocalQueue, CommandId::INQUIRE_Q, CommandId::CREATE_Q),
        (ObjectKind::ModelQueue, CommandId::INQUIRE_Q, CommandId::CREATE_Q),
        (ObjectKind::AliasQueue, CommandId::INQUIRE_Q, CommandId::CREATE_Q),
        (ObjectKind::RemoteQueue, CommandId::INQUIRE_Q, CommandId::CREATE_Q),
        (ObjectKind::Sender, CommandId::INQUIRE_CHANNEL, CommandId::CREATE_CHANNEL),
        (ObjectKind::ServerConnection, CommandId::INQUIRE_CHANNEL, CommandId::CREATE_CHANNEL),
        (ObjectKind::Process, CommandId::INQUIRE_PROCESS, CommandId::CREATE_PROCESS),
        (ObjectKind::Namelist, CommandId::INQUIRE_NAMELIST, CommandId::CREATE_NAMELIST),
        (ObjectKind::Listener, CommandId::INQUIRE_LISTENER, CommandId::CREATE_LISTENER),
        (ObjectKind::Service, CommandId::INQUIRE_SERVICE, CommandId::CREATE_SERVICE),
        (ObjectKind::IdpwOs, CommandId::INQUIRE_AUTH_INFO, CommandId::CREATE_AUTH_INFO),
        (ObjectKind::Topic, CommandId::INQUIRE_TOPIC, CommandId::CREATE_TOPIC),
    ];
    for (kind, inquire, create) in kinds {
        let name = Name::from(ObjectName(Chars::truncated("THIS.ONE")).0.text().parse::<QName>().unwrap());
        let has_number = |attribute| {
            mqsc::row(kind, attribute).is_some_and(|row| row.selector().is_some() && !row.is_secret())
        };
        let attributes: Attributes = Attributes::defaults(kind)
            .iter()
            .filter(|(attribute, _)| has_number(*attribute))
            .map(|(attribute, value)| (attribute, value.clone()))
            .collect();
        let listed = attributes.iter().map(|(attribute, value)| (attribute, value.clone())).collect();
        let pattern = match kind {
            kind if kind.is_queue() => P::CA_Q_NAME,
            kind if kind.is_channel() => P::CACH_CHANNEL_NAME,
            ObjectKind::Process => P::CA_PROCESS_NAME,
            ObjectKind::Namelist => P::CA_NAMELIST_NAME,
            ObjectKind::Listener => P::CACH_LISTENER_NAME,
            ObjectKind::Service => P::CA_SERVICE_NAME,
            ObjectKind::IdpwOs => P::CA_AUTH_INFO_NAME,
            _ => P::CA_TOPIC_NAME,
        };
        let (_, responses) = read(&message(inquire, vec![text(pattern, "*")])).unwrap();
        let object = DisplayedObject { kind, name, attributes: listed };
        let actual = responses.finish(&Outcome::Displayed(vec![object]));
        let coding = Coding::NATIVE;
        let received = Message::decode(coding, &actual[0].encode(coding)).unwrap();
        let created = read(&message(create, received.parameters)).map(|(command, _)| command);
        let expected = Command::Define(Define { kind, name, like: None, replace: false, attributes });
        assert_eq!(created, Ok(expected), "{kind}");
    }
}

#[test]
fn supports_saved_channel_status() {
    check(
        "DISPLAY CHSTATUS(*) SAVED ALL",
        CommandId::INQUIRE_CHANNEL_STATUS,
        vec![text(P::CACH_CHANNEL_NAME, "*"), int(P::IACH_CHANNEL_INSTANCE_TYPE, 1012)],
    );
    let attributes = vec![(Attribute::SAVED, Value::Flag(true))];
    let saved = DisplayedObject { kind: ObjectKind::ChannelStatus, name: Name::BLANK, attributes };
    assert!(mqsc::pcf::parameters(&saved).contains(&int(P::IACH_CHANNEL_INSTANCE_TYPE, 1012)));
}
