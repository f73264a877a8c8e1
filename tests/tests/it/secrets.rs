//! Secrets appear in no output, and the files that hold them can change without a restart.

use std::fs;

use integration_tests::peers::{Peers, SECRET_FILE};
use integration_tests::service::Service;
use integration_tests::{linked, remote};
use mq_wire::{Mqod, ObjectType, OpenOptions, Selector};
use mqe::frame::Hello;

use crate::{GATEWAY, configure, expect_refusal, mqsc, run_tool, set_user};

#[test]
fn secrets_never_appear_in_output() {
    let mut service = Service::prepare(GATEWAY).with_config("[log]\nlevel = 'trace'");
    service.restart();
    let mut outputs = vec![mqsc(
        &service,
        "ALTER QMGR CMDEV(ENABLED) CONFIGEV(ENABLED)\n\
         ALTER QMGR SSLCRYP('GSK_PKCS11=lib;label;hush;') KEYRPWD('hush') INITKEY('hush')\n\
         DEFINE CHANNEL(OUT) CHLTYPE(SDR) CONNAME(h) XMITQ(X) PASSWORD('hush') SCYDATA('sesame') SENDDATA('a','sesame')",
    )];
    let mut app = linked::app(&service);
    let queue_manager = Mqod { object_type: ObjectType::Q_MGR, ..Mqod::default() };
    let handle = app.open_object(queue_manager, OpenOptions::INQUIRE).unwrap();
    for selector in [2051, 2054, 2055] {
        assert_eq!(app.inquire_text(handle, Selector(selector), 1024).unwrap(), "********");
    }
    for queue in ["SYSTEM.ADMIN.CONFIG.EVENT", "SYSTEM.ADMIN.COMMAND.EVENT"] {
        let events: String = app.drain(queue).iter().map(|got| String::from_utf8_lossy(&got.data)).collect();
        assert!(events.contains("OUT"), "{queue}");
        outputs.push(events);
    }
    configure(&service, "[gateway]\nundelivered_data = 'key=hush'");
    outputs.push(run_tool(&service, &["reload", "--dry-run"]));
    fs::write(service.folder().join("list"), "PUMP1;hush-hush-hush-hush;hush").unwrap();
    outputs.push(expect_refusal(&service, &["devices", "enrol", "--file", "list"]));
    outputs.push(format!("{:?}", Hello { token: "hush".into(), ..Hello::new("D".parse().unwrap()) }));
    outputs.push(format!("{:?}", mqe_exits::ExitConfig::new("mine").with_data("hush")));

    // Exit data is visible to anyone who may display the channel.
    let displayed = service.mqsc("DISPLAY QMGR ALL") + &run_tool(&service, &["dmpmqcfg"]);
    assert!(displayed.contains("SCYDATA('sesame')") && !displayed.contains("hush"), "{displayed}");
    outputs.push(service.stop().stderr);
    outputs.push(fs::read_to_string(service.data().join("audit.jsonl")).unwrap());
    for output in outputs {
        assert!(!output.contains("hush") && !output.contains("sesame"), "{output}");
    }
}

#[test]
fn source_rereads_password_on_connect() {
    let mut hq = remote::queue_manager(GATEWAY);
    set_user(&hq, "add", "gate", "first");
    hq.restart();
    let file = hq.folder().join("password");
    let mut gateway =
        remote::gateway(GATEWAY, &hq, &format!("user = 'gate'\npassword_file = '{}'", file.display()), "");
    gateway.restart();
    for (verb, state) in [("start", "RUNNING"), ("stop", "STOPPED"), ("start", "RUNNING")] {
        run_tool(&gateway, &["sources", verb, "hq"]);
        gateway.wait_until_source("remote", state);
        gateway.wait_until_source("outbox", state);
        if verb == "stop" {
            set_user(&hq, "passwd", "gate", "second");
        }
    }
    fs::remove_file(file).unwrap();
    assert!(expect_refusal(&gateway, &["reload"]).contains("password_file"));
}

#[test]
fn peers_reread_secret_on_connect() {
    let mut peers = Peers::start(GATEWAY);
    for gate in &peers.gateways {
        fs::write(gate.folder().join(SECRET_FILE), "x".repeat(32)).unwrap();
    }
    peers.gateways[1].kill();
    peers.gateways[1].restart();
    run_tool(&peers.gateways[0], &["devices", "add", "PUMP1"]);
    assert!(peers.move_device(0, "PUMP1 --to GATE2").assert_success().stdout.contains("was moved"));
}

#[test]
fn reload_reopens_file_of_unchanged_exit() {
    let mut service =
        Service::prepare(GATEWAY).with_config("[[exit]]\nkind = 'audit'\ndata = 'file=seen.jsonl'");
    service.restart();
    let file = service.folder().join("seen.jsonl");
    fs::rename(&file, service.folder().join("rotated.jsonl")).unwrap();
    run_tool(&service, &["reload"]);
    assert!(file.exists());
}
