//! The administration tools, run as programs: `amqsbcg` browses messages without removing them, `dspmq` shows
//! running, stopped and killed services, and a link runs the command that it is named after.

use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use integration_tests::mq::{Mq, persistent};
use integration_tests::process::Process;
use integration_tests::service::Service;
use integration_tests::wait;
use mq_wire::{Ccsid, Coding, FormatName, GetOptions, Mqmd, Mqrfh2, MsgId, OpenOptions, Writer};
use pretty_assertions::assert_eq;
use serde_json::Value;

use crate::inputs::assert_shell;
use crate::{GATEWAY, expect_refusal, run_tool};

const TIMEOUT: Duration = Duration::from_secs(30);
const DEAD: &str = "DEV.DEAD.LETTER.QUEUE";

fn app(service: &Service) -> Mq {
    Mq::connect(&service.connect_options("DEV.APP.SVRCONN")).unwrap()
}

/// Builds a command for `program` in the environment of a local application: `MQSERVER` is set and `MQE_DATA`
/// is not.
fn command(program: &Path, service: &Service, args: &[&str]) -> Command {
    let mut command = Command::new(program);
    command.args(args).current_dir(service.folder()).env("MQSERVER", service.server("DEV.APP.SVRCONN"));
    command.env_remove("MQE_DATA");
    command
}

fn output(service: &Service, args: &[&str]) -> Output {
    command(Path::new(GATEWAY), service, args).output().unwrap()
}

/// Runs a tool that must succeed with an empty stderr, and returns its stdout.
#[track_caller]
fn stdout_of(service: &Service, args: &[&str]) -> String {
    let output = output(service, args);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert_eq!((output.status.code(), errors.as_ref()), (Some(0), ""), "{args:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Runs a tool and parses each line of its output as JSON.
#[track_caller]
fn json_lines(service: &Service, args: &[&str]) -> Vec<Value> {
    stdout_of(service, args).lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Masks the values that differ between runs: generated ids, the user's identity, and the digits of dates and
/// times.
fn mask_variable_fields(text: &str) -> String {
    let line = |line: &str| {
        let Some((field, value)) = line.split_once(" : ") else { return line.to_owned() };
        let value = match field.trim() {
            "PutDate" | "PutTime" => value.replace(|digit: char| digit.is_ascii_digit(), "9"),
            "UserIdentifier" | "AccountingToken" => "[USER]".to_owned(),
            _ if value.starts_with("X'414D51") && value.ends_with("' (QM1)") => "[ID]".to_owned(),
            _ => value.to_owned(),
        };
        format!("{field} : {value}")
    };
    text.lines().map(line).collect::<Vec<_>>().join("\n")
}

#[test]
fn amqsbcg_shows_transmission_header() {
    let service = Service::start(GATEWAY);
    run_tool(&service, &["sources", "pause", "local"]);
    service.wait_until_source("local", "PAUSED");
    let put = app(&service).put_one("ORDERS%DEV00042", "GATE1", "an order").unwrap();
    insta::assert_snapshot!(mask_variable_fields(&stdout_of(&service, &["amqsbcg", "GATE1"])), @r"
    Message 1
      Message descriptor
        StrucId          : 'MD'
        Version          : 2
        Report           : 0 (MQRO_NONE)
        MsgType          : 8 (MQMT_DATAGRAM)
        Expiry           : -1 (MQEI_UNLIMITED)
        Feedback         : 0 (MQFB_NONE)
        Encoding         : 546 (MQENC_INTEGER_REVERSED + MQENC_DECIMAL_REVERSED + MQENC_FLOAT_IEEE_REVERSED)
        CodedCharSetId   : 819
        Format           : 'MQXMIT' (MQFMT_XMIT_Q_HEADER)
        Priority         : 0
        Persistence      : 1 (MQPER_PERSISTENT)
        MsgId            : [ID]
        CorrelId         : [ID]
        BackoutCount     : 0
        ReplyToQ         : ''
        ReplyToQMgr      : 'QM1'
        UserIdentifier   : [USER]
        AccountingToken  : [USER]
        ApplIdentityData : ''
        PutApplType      : 7 (MQAT_QMGR)
        PutApplName      : 'QM1'
        PutDate          : '99999999' (9999-99-99)
        PutTime          : '99999999' (99:99:99.99 GMT)
        ApplOriginData   : ''
        GroupId          : X'000000000000000000000000000000000000000000000000'
        MsgSeqNumber     : 1
        Offset           : 0
        MsgFlags         : 0 (MQMF_NONE)
        OriginalLength   : -1 (MQOL_UNDEFINED)
      MQXQH at offset 0, 428 bytes
        StrucId          : 'XQH'
        Version          : 1
        RemoteQName      : 'ORDERS%DEV00042'
        RemoteQMgrName   : 'GATE1'
        MsgDesc          :
          StrucId          : 'MD'
          Version          : 1
          Report           : 0 (MQRO_NONE)
          MsgType          : 8 (MQMT_DATAGRAM)
          Expiry           : -1 (MQEI_UNLIMITED)
          Feedback         : 0 (MQFB_NONE)
          Encoding         : 546 (MQENC_INTEGER_REVERSED + MQENC_DECIMAL_REVERSED + MQENC_FLOAT_IEEE_REVERSED)
          CodedCharSetId   : 819
          Format           : 'MQSTR' (MQFMT_STRING)
          Priority         : 0
          Persistence      : 1 (MQPER_PERSISTENT)
          MsgId            : [ID]
          CorrelId         : X'000000000000000000000000000000000000000000000000'
          BackoutCount     : 0
          ReplyToQ         : ''
          ReplyToQMgr      : 'QM1'
          UserIdentifier   : [USER]
          AccountingToken  : [USER]
          ApplIdentityData : ''
          PutApplType      : 6 (MQAT_UNIX)
          PutApplName      : 'mq-client'
          PutDate          : '99999999' (9999-99-99)
          PutTime          : '99999999' (99:99:99.99 GMT)
          ApplOriginData   : ''
      Data: 8 bytes at offset 428, format MQSTR, character set 819
        00000000:  616E 206F 7264 6572                      'an order        '

    no more messages
    ");
    let found = json_lines(&service, &["amqsbcg", "GATE1", "--json"]);
    assert_eq!(found.len(), 1);
    let header = &found[0]["headers"][0];
    assert_eq!((&header["name"], &header["length"]), (&"MQXQH".into(), &428.into()));
    assert_eq!(header["fields"]["RemoteQName"], "ORDERS%DEV00042");
    assert_eq!(header["fields"]["MsgDesc"]["MsgId"], put.msg_id.to_string());
    assert_eq!(found[0]["descriptor"]["CorrelId"], put.msg_id.to_string());
    assert_eq!(found[0]["descriptor"]["PersistenceName"], "MQPER_PERSISTENT");
    assert_eq!((&found[0]["data_offset"], &found[0]["data_text"]), (&428.into(), &"an order".into()));
    assert_eq!(found[0]["data_base64"], "YW4gb3JkZXI=");
    assert_eq!(service.depth("GATE1"), 1);
}

#[test]
fn amqsbcg_shows_dead_letter_header() {
    let service = Service::start(GATEWAY);
    app(&service).put_one("NOWHERE", "GATE1", "lost").unwrap();
    wait::until("the dead letter", TIMEOUT, || (service.depth(DEAD) == 1).then_some(()));
    let text = stdout_of(&service, &["amqsbcg", DEAD]);
    for line in [
        "  MQDLH at offset 0, 172 bytes",
        "    Reason           : 2085 (MQRC_UNKNOWN_OBJECT_NAME)",
        "    DestQName        : 'NOWHERE'",
        "    DestQMgrName     : 'GATE1'",
        "  Data: 4 bytes at offset 172, format MQSTR, character set 819",
        "    00000000:  6C6F 7374                                'lost            '",
        "no more messages",
    ] {
        assert!(text.lines().any(|found| found == line), "{line:?} is not in\n{text}");
    }
    assert_eq!(service.depth(DEAD), 1);
}

/// Returns a message in the form that a JMS client sends.
fn jms_message() -> (Mqmd, Bytes) {
    let folders = [
        "<mcd><Msd>jms_text</Msd></mcd>",
        "<jms><Dst>queue:///DEV.QUEUE.1</Dst><Tms>1767225600000</Tms><Dlv>2</Dlv></jms>",
        "<usr><color>red</color><count dt='i4'>7</count></usr>",
    ];
    let header = Mqrfh2 {
        format: FormatName::STRING,
        ccsid: Ccsid::UTF_8,
        folders: folders.map(str::to_owned).to_vec(),
        ..Mqrfh2::default()
    };
    let mut data = BytesMut::new();
    header.encode(&mut Writer::new(&mut data, Coding::NATIVE));
    data.extend_from_slice("grün".as_bytes());
    let md = Mqmd { version: 2, format: FormatName::RF_HEADER_2, ccsid: Ccsid::UTF_8, ..persistent() };
    (md, data.freeze())
}

#[test]
fn amqsbcg_shows_properties_by_folder() {
    let service = Service::start(GATEWAY);
    let mut app = app(&service);
    app.put_one("DEV.QUEUE.1", "", "before").unwrap();
    let (md, data) = jms_message();
    let put = app.put_md("DEV.QUEUE.1", "", md, data).unwrap();
    let id = put.msg_id.to_string();
    let text = stdout_of(&service, &["amqsbcg", "DEV.QUEUE.1", "--id", &id]);
    let header = text.split("    NameValueCCSID").nth(1).unwrap();
    insta::assert_snapshot!(header.split_once('\n').unwrap().1, @r"
      folder mcd
        Msd            : 'jms_text'
      folder jms
        Dst            : 'queue:///DEV.QUEUE.1'
        Tms            : '1767225600000'
        Dlv            : '2'
      folder usr
        color          : 'red'
        count (i4)     : 7
    Data: 5 bytes at offset 216, format MQSTR, character set 1208
      00000000:  6772 C3BC 6E                             'gr..n           '
    ");
    let found = json_lines(&service, &["amqsbcg", "DEV.QUEUE.1", "--id", &id, "--json"]);
    assert_eq!(found.len(), 1);
    let folders = found[0]["headers"][0]["folders"].as_array().unwrap();
    let names: Vec<_> = folders.iter().map(|folder| folder["name"].as_str().unwrap()).collect();
    assert_eq!(names, ["mcd", "jms", "usr"]);
    assert_eq!(folders[2]["properties"][1]["value"], 7);
    assert_eq!(found[0]["data_text"], "grün");
    let missing = output(&service, &["amqsbcg", "DEV.QUEUE.1", "--id", &MsgId([7; 24]).to_string()]);
    let stderr = String::from_utf8_lossy(&missing.stderr);
    assert!(missing.status.code() == Some(1) && stderr.contains("no message with MsgId 0707"), "{stderr}");
}

#[test]
fn amqsbcg_shows_malformed_header_as_data() {
    let service = Service::start(GATEWAY);
    // With a version 1 descriptor, the queue manager does not validate the header.
    let md = Mqmd { format: FormatName::DEAD_LETTER_HEADER, ..persistent() };
    app(&service).put_md("DEV.QUEUE.1", "", md, "no dead letter").unwrap();
    let text = stdout_of(&service, &["amqsbcg", "DEV.QUEUE.1"]);
    let problem = "  malformed header: MQDLH.StrucId at offset 0: structure identifier [6E, 6F, 20, 64]; the rest \
         is shown as data";
    assert!(text.lines().any(|line| line == problem), "{text}");
    assert!(text.contains("6E6F 2064 6561 6420 6C65 7474 6572       'no dead letter  '"), "{text}");
    let found = json_lines(&service, &["amqsbcg", "DEV.QUEUE.1", "--json"]);
    assert!(found[0]["problem"].as_str().unwrap().contains("MQDLH.StrucId"), "{found:?}");
    assert_eq!((&found[0]["data_offset"], &found[0]["data_text"]), (&0.into(), &"no dead letter".into()));
}

#[test]
fn amqsbcg_honours_limits_and_keeps_messages() {
    let service = Service::start(GATEWAY);
    let mut app = app(&service);
    let long: Vec<u8> = (0..3_000_000_u32).map(|index| (index % 251) as u8).collect();
    for data in [b"one".to_vec(), long.clone(), b"three".to_vec()] {
        app.put_one("DEV.QUEUE.1", "", data).unwrap();
    }
    let text = stdout_of(&service, &["amqsbcg", "DEV.QUEUE.1"]);
    // The data is not truncated, so the last line of the long message is printed.
    assert!(text.contains("\n    002DC6B0:  "), "{}", text.len());
    assert_eq!(text.lines().filter(|line| line.contains(":  ")).count(), 1 + 3_000_000 / 16 + 1);
    let count = |args: &[&str]| {
        let args = [&["amqsbcg", "DEV.QUEUE.1"], args].concat();
        stdout_of(&service, &args).lines().filter(|line| line.starts_with("Message ")).count()
    };
    assert_eq!(count(&["--count", "2", "--max-bytes", "1"]), 2);
    let truncated = stdout_of(&service, &["amqsbcg", "DEV.QUEUE.1", "--max-bytes", "20"]);
    assert!(truncated.contains(
        "  Data: 3000000 bytes at offset 0, format MQSTR, character set 819; showing the first 20\n"
    ));
    assert!(truncated.contains("    00000010:  1011 1213                 "), "{truncated}");
    let found = json_lines(&service, &["amqsbcg", "DEV.QUEUE.1", "--json", "--max-bytes", "2"]);
    let texts: Vec<_> = found.iter().map(|found| found["data_text"].as_str().unwrap()).collect();
    assert_eq!(texts, ["on", "\0\u{1}", "th"]);
    assert_eq!(found[1]["data_cut"], true);
    let remaining: Vec<_> = app.drain("DEV.QUEUE.1").into_iter().map(|got| got.data).collect();
    assert!(remaining.len() == 3 && remaining[1] == long, "{} are left", remaining.len());
    assert_eq!(stdout_of(&service, &["amqsbcg", "DEV.QUEUE.1"]), "no more messages\n");
}

#[test]
fn amqsbcg_truncates_to_channel_limit() {
    let mut service = Service::prepare(GATEWAY).with_args(&["--mqsc", "long.mqsc"]);
    let script = "ALTER QMGR MAXMSGL(10000000)\n\
                  ALTER CHANNEL(DEV.ADMIN.SVRCONN) CHLTYPE(SVRCONN) MAXMSGL(10000000)\n\
                  ALTER QLOCAL(DEV.QUEUE.1) MAXMSGL(10000000)\n";
    std::fs::write(service.folder().join("long.mqsc"), script).unwrap();
    service.restart();
    let mut admin = Mq::connect(&service.connect_options("DEV.ADMIN.SVRCONN")).unwrap();
    admin.put_one("DEV.QUEUE.1", "", vec![b'x'; 5_000_000]).unwrap();
    admin.put_one("DEV.QUEUE.1", "", "behind it").unwrap();
    let found = json_lines(&service, &["amqsbcg", "DEV.QUEUE.1", "--json"]);
    assert_eq!(found.len(), 2);
    assert_eq!((&found[0]["data_length"], &found[0]["data_cut"]), (&5_000_000.into(), &true.into()));
    assert_eq!(found[0]["data_text"].as_str().unwrap().len(), 4 << 20);
    assert_eq!((&found[1]["data_text"], &found[1]["data_cut"]), (&"behind it".into(), &false.into()));
    let text = stdout_of(&service, &["amqsbcg", "DEV.QUEUE.1", "--count", "1"]);
    assert!(text.contains(
        "  Data: 5000000 bytes at offset 0, format MQSTR, character set 819; showing the first 4194304\n"
    ));
}

#[test]
fn amqsbcg_waits_for_message() {
    let service = Service::start(GATEWAY);
    let args = ["amqsbcg", "DEV.QUEUE.1", "--wait", "60", "--count", "1"];
    let mut waiting = Process::start("amqsbcg", command_with_connect(&service, &args), service.folder());
    assert!(waiting.is_running());
    app(&service).put_one("DEV.QUEUE.1", "", "comes later").unwrap();
    let finished = waiting.wait(TIMEOUT).assert_success();
    assert!(finished.stdout.contains("'comes later     '"), "{}", finished.stdout);
    let unknown = output(&service, &["amqsbcg", "NO.SUCH.QUEUE"]);
    let stderr = String::from_utf8_lossy(&unknown.stderr);
    assert!(
        unknown.status.code() == Some(1) && stderr.contains("2085 (MQRC_UNKNOWN_OBJECT_NAME)"),
        "{stderr}"
    );
}

/// Builds a command that connects with `--connect`, because `Process` removes `MQSERVER` from the
/// environment.
fn command_with_connect(service: &Service, args: &[&str]) -> Command {
    let mut command = Command::new(GATEWAY);
    command.args(args).args(["--connect", &service.server("DEV.APP.SVRCONN")]);
    command
}

/// Returns the `dspmq` line for a queue manager, with the status starting in column 59.
fn dspmq_line(name: &str, status: &str) -> String {
    format!("{:58}STATUS({status})\n", format!("QMNAME({name})"))
}

#[test]
fn dspmq_shows_running_stopped_and_killed() {
    let mut service = Service::start(GATEWAY);
    assert_eq!(run_tool(&service, &["dspmq"]), dspmq_line("QM1", "Running"));
    let all = run_tool(&service, &["dspmq", "-o", "all"]);
    let expected = format!(
        "STATUS(Running) GATEWAY(GATE1) DATA({}) MQ({}) DEVICES({}) ADMIN({})\n",
        service.data().display(),
        service.mq(),
        service.devices(),
        service.admin()
    );
    assert!(all.ends_with(&expected), "{all}");
    let json: Value = serde_json::from_str(&run_tool(&service, &["dspmq", "--json"])).unwrap();
    assert_eq!((&json["queue_manager"], &json["status"]), (&"QM1".into(), &"Running".into()));
    assert_eq!(json["listeners"]["mq"], service.mq().to_string());

    assert!(service.stop().status.success());
    assert_eq!(run_tool(&service, &["dspmq", "-m", "QM1"]), dspmq_line("QM1", "Ended normally"));
    let stderr = expect_refusal(&service, &["dspmq", "-m", "QM2"]);
    assert!(stderr.contains("queue manager QM2 not found under"), "{stderr}");

    service.restart();
    assert_eq!(run_tool(&service, &["dspmq"]), dspmq_line("QM1", "Running"));
    service.kill();
    assert_eq!(run_tool(&service, &["dspmq"]), dspmq_line("QM1", "Ended unexpectedly"));
    // `dspmq` only reads the data directory, so the service can still start.
    service.restart();
    assert_eq!(run_tool(&service, &["dspmq"]), dspmq_line("QM1", "Running"));
}

#[test]
fn dspmq_shows_quiescing_and_immediate_stop() {
    let mut service = Service::start(GATEWAY);
    // An application that ignores the quiesce and has an open unit of work delays the shutdown until the
    // grace period expires.
    let mut app = app(&service);
    app.put_one("DEV.QUEUE.1", "", "got and not committed").unwrap();
    let handle = app.open("DEV.QUEUE.1", "", OpenOptions::INPUT_SHARED).unwrap();
    app.get(handle, GetOptions::SYNCPOINT, Duration::ZERO).unwrap().unwrap();
    service.process().terminate();
    let quiescing = dspmq_line("QM1", "Quiescing");
    wait::until("the service is quiescing", TIMEOUT, || {
        (run_tool(&service, &["dspmq"]) == quiescing).then_some(())
    });
    service.process().terminate();
    assert!(service.wait_for_exit().status.success());
    assert_eq!(run_tool(&service, &["dspmq"]), dspmq_line("QM1", "Ended immediately"));
    drop(app);
}

#[test]
fn dspmq_scans_subdirectories() {
    let folder = integration_tests::process::folder();
    let mut named = Service::prepare(GATEWAY)
        .with_names("HQ", "GATE1")
        .with_config("[queue_manager]\nname = \"HQ\"\n")
        .with_data(folder.path().join("b"));
    named.restart();
    let mut other = Service::prepare(GATEWAY).with_data(folder.path().join("a"));
    other.restart();
    other.stop();
    // Simulate a data directory of an earlier release, in which only the store records the queue manager's
    // name.
    std::fs::remove_file(folder.path().join("a/endpoints.json")).unwrap();
    std::fs::create_dir(folder.path().join("none")).unwrap();
    let mut command = Command::new(GATEWAY);
    let output = command.args(["dspmq", "--data"]).arg(folder.path()).output().unwrap();
    let expected = dspmq_line("QM1", "Ended normally") + &dspmq_line("HQ", "Running");
    assert_eq!(String::from_utf8_lossy(&output.stdout), expected);
    assert_eq!(output.status.code(), Some(0));
    let nowhere =
        Command::new(GATEWAY).args(["dspmq", "--data"]).arg(folder.path().join("no")).output().unwrap();
    let stderr = String::from_utf8_lossy(&nowhere.stderr);
    assert!(nowhere.status.code() == Some(1) && stderr.contains("cannot read"), "{stderr}");
}

#[test]
fn link_name_selects_command() {
    let service = Service::start(GATEWAY);
    app(&service).put_one("DEV.QUEUE.1", "", "through a link").unwrap();
    let installed = stdout_of(&service, &["install-links", "bin"]);
    let names: Vec<_> = installed
        .lines()
        .map(|line| line.split_once(" -> ").unwrap().0.strip_prefix("bin/").unwrap().to_owned())
        .collect();
    for name in ["amqsput", "amqsget", "amqsbcg", "mqrc", "dspmq"] {
        assert!(names.iter().any(|installed| installed == name), "{name} is not among {names:?}");
    }
    assert_eq!(
        stdout_of(&service, &["install-links", "bin"]).matches("(already exists)").count(),
        names.len()
    );

    let bin = service.folder().join("bin");
    let call = |name: &str, args: &[&str]| {
        let output = command(&bin.join(name), &service, args).output().unwrap();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        (output.status.code(), text(&output.stdout), text(&output.stderr))
    };
    assert_eq!(
        call("amqsget", &["DEV.QUEUE.1", "--wait", "0"]),
        (Some(0), "through a link\n".to_owned(), String::new())
    );
    for name in &names {
        let (status, help, _) = call(name, &["--help"]);
        assert!(status == Some(0) && help.contains(&format!("Usage: {name} ")), "{name}: {help}");
        let (status, version, _) = call(name, &["--version"]);
        assert!(status == Some(0) && version.starts_with(&format!("{name} ")), "{name}: {version}");
    }
    let (status, _, errors) = call("amqsbcg", &[]);
    assert!(status == Some(2) && errors.contains("<QUEUE>"), "{errors}");
    assert!(errors.contains("Usage: amqsbcg ") && !errors.contains("mqe-gateway"), "{errors}");

    std::fs::remove_file(bin.join("mqrc")).unwrap();
    std::fs::write(bin.join("mqrc"), "somebody's").unwrap();
    let refused = output(&service, &["install-links", "bin", "--force"]);
    let stderr = String::from_utf8_lossy(&refused.stderr);
    assert!(
        refused.status.code() == Some(1) && stderr.contains("bin/mqrc exists and is not a link"),
        "{stderr}"
    );
}

#[test]
fn unsupported_commands_suggest_alternatives() {
    let service = Service::prepare(GATEWAY);
    for (args, part) in [
        (&["crtmqm", "-u", "DEADQ", "QM1"][..], "mqe-gateway run --data DIR"),
        (&["strmqm", "QM1"], "mqe-gateway run"),
        (&["endmqm", "-i", "QM1"], "SIGTERM"),
        (&["runmqchi", "-m", "QM1", "-q", "INITQ"], "START CHINIT INITQ(NAME)"),
    ] {
        let output = output(&service, args);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(1) && stderr.contains(part), "{args:?}: {stderr}");
    }
}

#[test]
fn amqsput_puts_a_whole_group_or_nothing() {
    let service = Service::start(GATEWAY);
    service.mqsc("ALTER QLOCAL(DEV.QUEUE.1) MAXDEPTH(3) MAXMSGL(10)");
    let put = "gw amqsput DEV.QUEUE.1 --message-group";
    for (input, cause) in [
        ("seq 4", "line 4"),
        (r"printf 'a\nmuch too long\nc\n'", "line 2"),
        ("{ seq 2; cat /dev/zero; }", "cannot read line 3"),
    ] {
        let output = assert_shell(&service, &format!("{input} | {put} --json"), false, cause);
        assert!(output.contains("no message of the group") && !output.contains("message_id"), "{output}");
        assert_eq!(service.depth("DEV.QUEUE.1"), 0, "{input}");
    }
    assert_shell(&service, &format!("true | {put}"), true, "put 0 messages");
    assert_shell(&service, &format!("seq 3 | {put}"), true, "put 3 messages");
    let listing = stdout_of(&service, &["amqsbcg", "DEV.QUEUE.1"]);
    let flags = listing.lines().filter(|line| line.contains("MsgFlags"));
    assert_eq!(Vec::from_iter(flags.map(|line| line.contains("LAST_MSG_IN_GROUP"))), [false, false, true]);
    assert_eq!(stdout_of(&service, &["amqsget", "DEV.QUEUE.1", "--wait", "0"]), "1\n2\n3\n");
}

#[test]
fn push_checks_properties_before_it_puts() {
    let service = Service::start(GATEWAY);
    let push = "echo a | sim push --device DEV1 --to DEV.QUEUE.1 --property";
    for invalid in ["shop", "=Bern", "'<shop>=Bern'"] {
        assert_shell(&service, &format!("{push} {invalid}"), false, "--property");
    }
    assert_eq!(service.depth("DEV.QUEUE.1"), 0);
    assert_shell(&service, &format!("{push} 'shop=<Zürich>&a=b'"), true, "1 confirmed");
    let messages = json_lines(&service, &["amqsget", "DEV.QUEUE.1", "--wait", "0", "--json"]);
    assert_eq!(messages[0]["properties"]["shop"], "<Zürich>&a=b", "{messages:?}");
}
