//! The client against queue managers that differ from the embedded one, as IBM MQ does or might.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use integration_tests::fault_proxy::{Segment, start_rewriting_proxy};
use integration_tests::linked::{app, get_texts};
use integration_tests::mq::{Mq, as_dead_letter, persistent};
use integration_tests::process::Process;
use integration_tests::service::Service;
use integration_tests::{remote, wait};
use mq_client::ConnectOptions;
use mq_wire::{
    Body, Call, CompCode, GetOptions, MatchOptions, Mqmd, Mqod, ObjectType, OpenOptions, PutBody, PutOptions,
    QMgrName, Reason, ReportOptions, SegmentType, Selector, SpiVerb,
};
use pretty_assertions::assert_eq;

use crate::dead_letter_handler::tool;
use crate::ibm_mq::{device, receive};
use crate::preflight::failed_checks;
use crate::trigger_monitor::{connect_admin, put_trigger, trigger_for, wait_for_lines, write_script};
use crate::{GATEWAY, run_tool};

const TIMEOUT: Duration = Duration::from_secs(60);
const DEAD: &str = "DEV.DEAD.LETTER.QUEUE";

/// A difference in behaviour. It returns `false` to close the connection.
type Quirk = fn(&mut Segment) -> bool;

fn queue_manager() -> Service {
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    hq
}

fn server(address: SocketAddr) -> String {
    format!("DEV.ADMIN.SVRCONN/TCP/127.0.0.1({})", address.port())
}

fn numbers(count: usize) -> Vec<String> {
    (0..count).map(|number| number.to_string()).collect()
}

fn is_spi(segment: &Segment, verb: SpiVerb) -> bool {
    matches!(&segment.body, Body::Call(_, Call::Spi(spi)) if spi.header.verb == verb)
}

fn async_put(segment: &mut Segment) -> Option<&mut PutBody> {
    let Body::Call(_, Call::Put1(put1)) = &mut segment.body else { return None };
    Some(&mut put1.put).filter(|put| put.pmo.options.contains(PutOptions::ASYNC_RESPONSE))
}

/// Checks that `sources test` warns about exactly one optimisation, names its key and leaves nothing behind.
#[track_caller]
fn assert_advice(hq: &Service, gateway: &Service, key: &str) {
    let mut found = failed_checks(gateway, &[]);
    found.retain(|check| check["outcome"] == "failed" || check["fix"].to_string().contains("= false"));
    assert_eq!(found.len(), 1, "{found:#?}");
    assert_eq!(found[0]["outcome"], "warning");
    assert_eq!(found[0]["fix"][0], format!("* Set {key} = false in the source."));
    wait::until("an empty sync queue", TIMEOUT, || (hq.depth("MQE.SYNCQ") == 0).then_some(()));
}

/// Checks that the outbox delivers a batch exactly once, and reports its fallback with the text `cause`.
#[track_caller]
fn check_outbox(quirk: Quirk, cause: &str) {
    let hq = queue_manager();
    let proxy = start_rewriting_proxy(hq.mq(), quirk).unwrap();
    let mut gateway = remote::gateway_at(GATEWAY, proxy, "start = false\nqueue_manager = 'HQ'", "");
    assert_advice(&hq, &gateway, "asynchronous_puts");
    gateway.restart();
    let lines = numbers(5);
    device(&gateway).push("DEV.QUEUE.1", &lines);
    run_tool(&gateway, &["sources", "start", "hq"]);
    wait::until("an empty outbox", TIMEOUT, || (gateway.source("outbox")["waiting"] == 0).then_some(()));
    assert_eq!(hq.depth("DEV.QUEUE.1"), 5);
    assert_eq!(get_texts(&mut app(&hq), "DEV.QUEUE.1", 5), lines);
    let listed = run_tool(&gateway, &["sources", "list"]);
    assert!(listed.contains("using synchronous puts") && listed.contains(cause), "{listed}");
    assert_eq!(gateway.log().matches("an asynchronous put failed").count(), 1);
}

#[test]
fn outbox_survives_disconnect_on_query() {
    check_outbox(|segment| !is_spi(segment, SpiVerb::QUERY), "SPI QUERY");
}

#[test]
fn outbox_survives_disconnect_on_stat() {
    check_outbox(|segment| segment.header.segment_type != SegmentType::MQSTAT, "MQSTAT");
}

#[test]
fn outbox_survives_refused_reserve() {
    let refuse = |segment: &mut Segment| {
        if segment.header.segment_type.is_reply()
            && is_spi(segment, SpiVerb::RESERVE)
            && let Body::Call(api, _) = &mut segment.body
        {
            (api.comp_code, api.reason) = (CompCode::FAILED, Reason::FUNCTION_NOT_SUPPORTED);
        }
        true
    };
    check_outbox(refuse, "SPI RESERVE failed");
}

#[test]
fn outbox_survives_answered_puts() {
    let answer = |segment: &mut Segment| {
        async_put(segment).into_iter().for_each(|put| put.pmo.options -= PutOptions::ASYNC_RESPONSE);
        true
    };
    check_outbox(answer, "MQ");
}

#[test]
fn outbox_survives_refusal_of_asynchronous_option() {
    let invalidate = |segment: &mut Segment| {
        async_put(segment).into_iter().for_each(|put| put.pmo.options |= PutOptions::SYNC_RESPONSE);
        true
    };
    check_outbox(invalidate, "2046");
}

#[test]
fn outbox_survives_wrong_counts() {
    let miscount = |segment: &mut Segment| {
        if let Body::Call(_, Call::Stat(stat)) = &mut segment.body {
            stat.sts.put_success_count = 0;
        }
        true
    };
    check_outbox(miscount, "MQSTAT counted 0 of 5 puts");
}

#[test]
fn source_survives_disconnect_in_pipeline() {
    let hq = queue_manager();
    let lines = numbers(5);
    let mut application = app(&hq);
    for line in &lines {
        application.put_one("ORDERS%DEV1", "GATE1", line.clone()).unwrap();
    }
    // Close the connection at the reply with the message that both the probe and the source get in the middle
    // of a pipeline. The source's repetition with single gets is allowed through.
    let remaining = Mutex::new(vec!["two", "3"]);
    let close = move |segment: &mut Segment| {
        let Body::Call(_, Call::GetReply(get)) = &segment.body else { return true };
        let mut remaining = remaining.lock().unwrap();
        let before = remaining.len();
        remaining.retain(|text| !get.data.ends_with(text.as_bytes()));
        remaining.len() == before
    };
    let proxy = start_rewriting_proxy(hq.mq(), close).unwrap();
    let mut gateway = remote::gateway_at(GATEWAY, proxy, "pipelined_gets = true", "");
    assert_advice(&hq, &gateway, "pipelined_gets");
    gateway.restart();
    let pulled = device(&gateway).pull(5);
    assert_eq!(pulled.iter().map(|message| message["payload"].as_str().unwrap()).collect::<Vec<_>>(), lines);
    hq.wait_until_transferred();
    let source = gateway.source("remote");
    assert!(source["fallback"].as_str().unwrap().contains("using single gets"), "{source}");
}

/// Describes the form of a request, or the reason in the reply to a get.
fn kind_of_call(segment: &Segment) -> Option<String> {
    let Body::Call(api, call) = &segment.body else { return None };
    // Context options need authority that the gateway lacks on the sync queue, so only opens check them.
    let put = |put: &PutBody| {
        let options = put.pmo.options - PutOptions::SET_ALL_CONTEXT - PutOptions::SET_IDENTITY_CONTEXT;
        format!("MQMD {}, MQPMO {}, {options:?}", put.md.version, put.pmo.version)
    };
    let details = match call {
        Call::GetReply(_) => api.reason.to_string(),
        _ if segment.header.segment_type.is_reply() => return None,
        Call::Open(open) => {
            format!("{:?}, MQOD {}, {:?}", open.od.object_type, open.od.version, open.options)
        }
        Call::Put(body) => put(body),
        Call::Put1(body) => put(&body.put),
        Call::Get(get) => {
            // The probe adds a CorrelId to the source's get, to leave the sync messages alone.
            let is_source = get.gmo.options.contains(GetOptions::PROPERTIES_FORCE_MQRFH2);
            let matching = if is_source { MatchOptions::empty() } else { get.gmo.match_options };
            format!("MQMD {}, MQGMO {}, {:?}, {matching:?}", get.md.version, get.gmo.version, get.gmo.options)
        }
        Call::Inquire(inquire) => format!("{:?}", inquire.selectors),
        Call::Spi(spi) => format!("{:?}", spi.header.verb),
        _ => String::new(),
    };
    Some(format!("{} {details}", segment.header.segment_type))
}

#[test]
fn sources_test_makes_every_call_of_the_service() {
    let hq = queue_manager();
    let calls = Arc::new(Mutex::new(BTreeSet::new()));
    let recorded = Arc::clone(&calls);
    let record = move |segment: &mut Segment| {
        recorded.lock().unwrap().extend(kind_of_call(segment));
        true
    };
    let proxy = start_rewriting_proxy(hq.mq(), record).unwrap();
    let keys = "start = false\nqueue_manager = 'HQ'\npipelined_gets = true";
    let mut gateway = remote::gateway_at(GATEWAY, proxy, keys, "");
    let found = failed_checks(&gateway, &[]);
    assert!(found.iter().all(|check| check["outcome"] == "warning"), "{found:#?}");
    assert_eq!(hq.depth("MQE.SYNCQ"), 0);
    let tested = std::mem::take(&mut *calls.lock().unwrap());

    // Make the service get short and long messages, and put reports, dead letters, batches and single messages.
    let mut application = app(&hq);
    let md = Mqmd { report: ReportOptions::COA, reply_to_q: "DEV.QUEUE.2".parse().unwrap(), ..persistent() };
    for body in ["short".to_owned(), "long".repeat(2000)] {
        application.put_md("ORDERS%DEV1", "GATE1", md.clone(), body).unwrap();
    }
    application.put_one("NO.DEVICE", "GATE1", "undeliverable").unwrap();
    gateway.restart();
    device(&gateway).push("DEV.QUEUE.1", &numbers(3));
    run_tool(&gateway, &["sources", "start", "hq"]);
    device(&gateway).pull(2);
    receive(&mut application, "DEV.QUEUE.1", 3);
    device(&gateway).push("NO.SUCH.QUEUE", &numbers(1));
    receive(&mut application, DEAD, 2);
    gateway.stop();

    let made = calls.lock().unwrap();
    for part in ["MQSTAT", "RESERVE", "WAIT", "2033", "2080", "MQPUT1", "MQCMIT"] {
        assert!(made.iter().any(|call| call.contains(part)), "no {part} in {made:#?}");
    }
    assert_eq!(made.difference(&tested).collect::<Vec<_>>(), [] as [&String; 0], "tested: {tested:#?}");
}

/// IBM MQ's reply to MQCONN repeats the requested name, which is blank unless the command line gives one.
#[test]
fn tools_learn_name_although_connect_reply_is_blank() {
    let service = Service::start(GATEWAY);
    let blank = |segment: &mut Segment| {
        if let Body::Call(_, Call::Connect(connect)) = &mut segment.body {
            connect.q_mgr_name = QMgrName::BLANK;
        }
        true
    };
    let server = server(start_rewriting_proxy(service.mq(), blank).unwrap());
    let mut admin = connect_admin(&service);

    let (md, data) = as_dead_letter(Reason::Q_FULL, "ORDERS", persistent(), b"letter");
    admin.put_md(DEAD, "", md, data).unwrap();
    let rules = format!("WAIT(NO)\nACTION(FWD) FWDQ({DEAD}) FWDQM(QM1)\n");
    std::fs::write(service.folder().join("rules"), rules).unwrap();
    let output = tool(&service, &["runmqdlq", "-f", "rules", "--connect", &server]);
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(text.contains("is the handler's own input queue"), "{text}");

    let program =
        write_script(&service, "serve", "printf '%s\\n' \"$1\" | cut -c685-732 | tr -d ' ' >> name");
    put_trigger(&mut admin, &trigger_for(&program, ""));
    let mut command = Command::new(GATEWAY);
    command.args(["runmqtrm", "--connect", &server]).current_dir(service.folder());
    let _monitor = Process::start("monitor", command, service.folder());
    assert_eq!(wait_for_lines(&service.folder().join("name"), 1), ["QM1"]);
}

/// Only the operating system's user is admitted, and a model queue needs a name for its dynamic queue.
#[test]
fn tools_send_defaults_of_ibm_clients() {
    let service = Service::start(GATEWAY);
    let id = Command::new("id").arg("-un").output().unwrap().stdout;
    service.mqsc("DEFINE CHANNEL(MAPPED) CHLTYPE(SVRCONN) MCAUSER('nobody')");
    service.mqsc(&format!(
        "SET CHLAUTH(MAPPED) TYPE(USERMAP) CLNTUSER('{}') MCAUSER('app')",
        String::from_utf8(id).unwrap().trim()
    ));
    service.mqsc("DEFINE QMODEL(DEV.MODEL)");
    service.mqsc("SET AUTHREC PROFILE('AMQ.**') OBJTYPE(QUEUE) PRINCIPAL('app') AUTHADD(ALL)");
    let output = tool(&service, &["amqsput", "DEV.MODEL", "--connect", &service.server("MAPPED")]);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn queue_manager_describes_itself_as_ibm_mq_does() {
    let service = Service::start(GATEWAY);
    let seen = Arc::new(Mutex::new(Vec::new()));
    let recorded = Arc::clone(&seen);
    let record = move |segment: &mut Segment| {
        recorded.lock().unwrap().push(segment.body.clone());
        true
    };
    let proxy = start_rewriting_proxy(service.mq(), record).unwrap();
    let mut mq = Mq::connect(&ConnectOptions::parse(&server(proxy)).unwrap()).unwrap();
    let od = Mqod { version: 2, object_type: ObjectType::Q_MGR, ..Mqod::default() };
    let handle = mq.open_object(od, OpenOptions::INQUIRE).unwrap();
    let Some(Body::Call(_, Call::Open(open))) = seen.lock().unwrap().pop() else {
        panic!("no reply to MQOPEN")
    };
    let fopa = open.fopa.unwrap();
    let defaults = [fopa.def_persistence, fopa.def_put_response, fopa.def_read_ahead, fopa.property_control];
    assert_eq!((open.od.known_dest_count, defaults), (1, [-1; 4]));

    let level = mq.inquire_integers(handle, &[Selector::IA_COMMAND_LEVEL]).unwrap()[0];
    let Body::InitialData(offer) = seen.lock().unwrap().remove(1) else { panic!("no initial data") };
    assert_eq!(
        offer.product_id.text(),
        format!("MQMM{:02}{:02}{:02}00", level / 100, level / 10 % 10, level % 10)
    );
}
