//! Privilege escalation attempts by a restricted user, through puts that the queue manager makes on the
//! user's behalf and through command output.

use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use integration_tests::mq::{Mq, dead_letter};
use integration_tests::service::Service;
use mq_wire::pcf::{CommandId, Header, Message, Parameter, ParameterId};
use mq_wire::{Coding, Encoding, FormatName, Mqmd, MsgType, OpenOptions, PutOptions, Reason, ReportOptions};

use crate::{GATEWAY, command, mqsc, run_tool};

const COMMANDS: &str = "SYSTEM.ADMIN.COMMAND.QUEUE";
const TIMEOUT: Duration = Duration::from_secs(30);

/// Starts a service and connects as Eve, who may use her own queue, send to devices and issue commands, but
/// may not put to PAYMENTS.
fn start_with_restricted_user() -> (Service, Mq) {
    let service = Service::start(GATEWAY);
    mqsc(
        &service,
        "def ql(eve)\ndef ql(payments)\ndef chl(eve) chltype(svrconn) mcauser('eve')
         set authrec objtype(qmgr) principal('eve') authadd(connect)
         set authrec profile(eve) objtype(queue) principal('eve') authadd(put,get,chg)
         set authrec profile(gate1) objtype(queue) principal('eve') authadd(put)
         set authrec profile(system.admin.command.queue) objtype(queue) principal('eve') authadd(put)",
    );
    let eve = Mq::connect(&service.connect_options("EVE")).unwrap();
    (service, eve)
}

fn send_command(eve: &mut Mq, id: CommandId, parameters: Vec<Parameter>, reply_to: &str) {
    let (msg_type, format, reply_to_q) = (MsgType::REQUEST, FormatName::ADMIN, reply_to.parse().unwrap());
    let md = Mqmd { msg_type, format, reply_to_q, encoding: Encoding::NATIVE, ..Mqmd::default() };
    eve.put_md(COMMANDS, "", md, Message { header: Header::command(id), parameters }.encode(Coding::NATIVE))
        .unwrap();
}

#[test]
fn indirect_puts_require_put_authority() {
    let (service, mut eve) = start_with_restricted_user();
    let mut admin = Mq::connect(&service.connect_options("DEV.ADMIN.SVRCONN")).unwrap();
    let letters = admin.open("DEV.DEAD.LETTER.QUEUE", "", OpenOptions::INPUT_SHARED).unwrap();
    let mut assert_refused = |case: &str| {
        assert_eq!(dead_letter(&admin.get_one(letters, TIMEOUT)).0.reason, Reason::NOT_AUTHORIZED, "{case}");
        assert_eq!(service.depth("PAYMENTS"), 0, "{case}");
    };
    let own = eve.open("EVE", "", OpenOptions::OUTPUT).unwrap();
    let md = Mqmd {
        report: ReportOptions::COA_WITH_FULL_DATA,
        reply_to_q: "PAYMENTS".parse().unwrap(),
        ..Mqmd::default()
    };
    for context in [PutOptions::DEFAULT_CONTEXT, PutOptions::NO_CONTEXT] {
        eve.put(own, md.clone(), PutOptions::NO_SYNCPOINT | context, "pay eve").unwrap();
        assert_refused("a report");
    }
    send_command(&mut eve, CommandId::PING_Q_MGR, Vec::new(), "PAYMENTS");
    assert_refused("a reply of the command server");
    eve.put_one("PAYMENTS", "GATE1", "pay eve").unwrap();
    assert_refused("a put routed through the gateway");
}

#[test]
fn description_cannot_inject_commands_into_dump() {
    let (service, mut eve) = start_with_restricted_user();
    let parameters = vec![
        Parameter::text(ParameterId::CA_Q_NAME, "EVE"),
        Parameter::int(ParameterId::IA_Q_TYPE, 1),
        // MQCA_Q_DESC
        Parameter::text(ParameterId(2013), "x\nALTER QMGR CHLAUTH(DISABLED)\nx"),
    ];
    send_command(&mut eve, CommandId::CHANGE_Q, parameters, "EVE");
    let replies = eve.open("EVE", "", OpenOptions::INPUT_SHARED).unwrap();
    eve.get_one(replies, TIMEOUT);
    let dump = run_tool(&service, &["dmpmqcfg", "-t", "queue", "-n", "EVE"]);
    assert!(dump.contains("QLOCAL('EVE')") && !dump.contains("\nALTER QMGR"), "{dump}");
}

#[test]
fn passwords_are_not_disclosed() {
    let service = Service::start(GATEWAY);
    service.mqsc("def chl(p) chltype(sdr) conname(h) xmitq(x) password('hush')");
    let guess = |prefix: &str| service.try_mqsc(&format!("dis chl(p) where(password lk '{prefix}*')"));
    assert_eq!(guess("h"), guess("x"));
    let script =
        "* password('hush')\nalt chl(p) chltype(sdr) password=hush\nalt qmgr keyrpwd('hush')\ndis qmgr\n";
    std::fs::write(service.folder().join("in"), script).unwrap();
    let output = String::from_utf8(command(&service, &["runmqsc", "-f", "in"]).stdout).unwrap()
        + &std::fs::read_to_string(service.data().join("audit.jsonl")).unwrap();
    assert!(output.contains("3 MQSC commands read") && !output.contains("hush"), "{output}");
    assert_eq!(std::fs::metadata(service.data().join("journal")).unwrap().permissions().mode() & 0o077, 0);
}
