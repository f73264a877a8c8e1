//! Secrets appear in no output, and the files that hold them can change without a restart.

use std::fs;

use integration_tests::peers::{Peers, SECRET_FILE};
use integration_tests::service::Service;
use integration_tests::{linked, remote};
use mq_wire::{Mqod, ObjectType, OpenOptions, Selector};
use mqe::frame::Hello;

use crate::{GATEWAY, configure, mqsc, refused, tool, user};

#[test]
fn no_output_shows_a_secret() {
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
        assert_eq!(app.characters(handle, Selector(selector), 1024).unwrap(), "********");
    }
    for queue in ["SYSTEM.ADMIN.CONFIG.EVENT", "SYSTEM.ADMIN.COMMAND.EVENT"] {
        let events: String = app.drain(queue).iter().map(|got| String::from_utf8_lossy(&got.data)).collect();
        assert!(events.contains("OUT"), "{queue}");
        outputs.push(events);
    }
    configure(&service, "[gateway]\nundelivered_data = 'key=hush'");
    outputs.push(tool(&service, &["reload", "--dry-run"]));
    fs::write(service.folder().join("list"), "PUMP1;hush-hush-hush-hush;hush").unwrap();
    outputs.push(refused(&service, &["devices", "enrol", "--file", "list"]));
    outputs.push(format!("{:?}", Hello { token: "hush".into(), ..Hello::new("D".parse().unwrap()) }));
    outputs.push(format!("{:?}", mqe_exits::ExitConfig::new("mine").with_data("hush")));

    // Exit data is visible to anyone who may display the channel.
    let displayed = service.mqsc("DISPLAY QMGR ALL") + &tool(&service, &["dmpmqcfg"]);
    assert!(displayed.contains("SCYDATA('sesame')") && !displayed.contains("hush"), "{displayed}");
    outputs.push(service.stop().stderr);
    outputs.push(fs::read_to_string(service.data().join("audit.jsonl")).unwrap());
    for output in outputs {
        assert!(!output.contains("hush") && !output.contains("sesame"), "{output}");
    }
}

#[test]
fn a_source_reads_its_password_file_at_each_connection() {
    let mut hq = remote::queue_manager(GATEWAY);
    user(&hq, "add", "gate", "first");
    hq.restart();
    let file = hq.folder().join("password");
    let mut gateway =
        remote::gateway(GATEWAY, &hq, &format!("user = 'gate'\npassword_file = '{}'", file.display()), "");
    gateway.restart();
    for (act, state) in [("start", "RUNNING"), ("stop", "STOPPED"), ("start", "RUNNING")] {
        tool(&gateway, &["sources", act, "hq"]);
        gateway.wait_until_source("remote", state);
        gateway.wait_until_source("outbox", state);
        if act == "stop" {
            user(&hq, "passwd", "gate", "second");
        }
    }
    fs::remove_file(file).unwrap();
    assert!(refused(&gateway, &["reload"]).contains("password_file"));
}

#[test]
fn peers_read_their_secret_for_each_link() {
    let mut peers = Peers::start(GATEWAY);
    for gate in &peers.gates {
        fs::write(gate.folder().join(SECRET_FILE), "x".repeat(32)).unwrap();
    }
    peers.gates[1].kill();
    peers.gates[1].restart();
    tool(&peers.gates[0], &["devices", "add", "PUMP1"]);
    assert!(peers.move_device(0, "PUMP1 --to GATE2").succeeded().stdout.contains("was moved"));
}

#[test]
fn reload_opens_the_file_of_an_unchanged_exit_again() {
    let mut service =
        Service::prepare(GATEWAY).with_config("[[exit]]\nkind = 'audit'\ndata = 'file=seen.jsonl'");
    service.restart();
    let file = service.folder().join("seen.jsonl");
    fs::rename(&file, service.folder().join("rotated.jsonl")).unwrap();
    tool(&service, &["reload"]);
    assert!(file.exists());
}
