//! The user that group senders, cancellation and exits see is one that the gateway has verified.

use integration_tests::linked::{Channel, ChannelKind, app};
use integration_tests::mq::Mq;
use integration_tests::service::Service;
use mq_wire::{Ccsid, Chars, Mqmd, OpenOptions, PutOptions, Reason};

use crate::groups::start;
use crate::mqtt::dead_letters;
use crate::requests::{Message, text, with_folders, with_xqh};
use crate::written_bytes::pull;
use crate::{GATEWAY, mqsc, run_tool};

const CONFIG: &str = "[devices]\nlisted = ['DEV1']\ngroup_senders = ['boss', 'eve']\n";
const GRANT_SETID: &str = "set authrec objtype(qmgr) principal('ann') authadd(setid)
    set authrec profile(gate1) objtype(queue) principal('ann') authadd(put,setid)";

/// Starts a gateway where Ann and Eve may put to the transmission queue, but Ann may not send to groups.
fn start_with_users() -> Service {
    let gateway = start(&[CONFIG]);
    mqsc(
        &gateway,
        "def chl(ann) chltype(svrconn) mcauser('ann')\ndef chl(eve) chltype(svrconn) mcauser('eve')
         def qa(side.door) target(gate1)
         set authrec objtype(qmgr) principal('ann','eve','boss') authadd(connect)
         set authrec profile('**') objtype(queue) principal('ann','eve') authadd(put)",
    );
    gateway
}

fn claim(user: &str, data: &str) -> Message {
    let (md, data) = text(data);
    (Mqmd { user_identifier: Chars::truncated(user), ..md }, data)
}

fn to_all(user: &str, data: &str) -> Message {
    with_xqh("PRICES%/all", Ccsid::UTF_8, claim(user, data))
}

fn put(gateway: &Service, channel: &str, queue: &str, context: PutOptions, (md, data): Message) {
    let mut user = Mq::connect(&gateway.connect_options(channel)).unwrap();
    let handle = user.open(queue, "", OpenOptions::OUTPUT).unwrap();
    user.put(handle, md, PutOptions::NO_SYNCPOINT | context, data).unwrap();
}

#[track_caller]
fn assert_refused(gateway: &Service, count: usize) {
    let reasons = Vec::from_iter(dead_letters(gateway, count as u64).into_iter().map(|(reason, _)| reason));
    assert_eq!(reasons, vec![Reason::NOT_AUTHORIZED; count]);
}

#[test]
fn own_transmission_header_cannot_name_another_user() {
    let gateway = start_with_users();
    let default = PutOptions::DEFAULT_CONTEXT;
    let forgeries = [
        ("GATE1", default, to_all("boss", "forged")),
        ("GATE1", PutOptions::NO_CONTEXT, to_all("boss", "forged")),
        ("SIDE.DOOR", default, to_all("boss", "forged")),
        ("GATE1", default, to_all("boss", &"large".repeat(300_000))),
        ("GATE1", default, with_xqh("PRICES%/all", Ccsid(500), claim("boss", "forged"))),
        ("GATE1", default, with_folders(&["<usr><a>b</a></usr>"], to_all("boss", "forged"))),
    ];
    let count = forgeries.len();
    for (queue, context, message) in forgeries {
        put(&gateway, "ANN", queue, context, message);
    }
    let (md, data) = to_all("boss", "forged with MQPUT1");
    Mq::connect(&gateway.connect_options("ANN")).unwrap().put_md("GATE1", "", md, data).unwrap();
    assert_refused(&gateway, count + 1);
    gateway.wait_until_problem("lacks the authority to put to GATE1 as user");

    put(&gateway, "EVE", "GATE1", default, to_all("eve", "own name"));
    put(&gateway, "EVE", "GATE1", PutOptions::NO_CONTEXT, to_all("eve", "no context"));
    put(&gateway, "EVE", "GATE1", default, to_all("", "no name"));
    put(&gateway, "DEV.ADMIN.SVRCONN", "GATE1", default, to_all("boss", "administrator"));
    mqsc(&gateway, GRANT_SETID);
    put(&gateway, "ANN", "GATE1", default, to_all("boss", "authorised"));
    assert_eq!(
        pull(&gateway, "DEV1", 5),
        ["own name", "no context", "no name", "administrator", "authorised"]
    );
}

#[test]
fn cancellation_cannot_name_the_sender() {
    let gateway = start_with_users();
    let id = mq_wire::MsgId([7; 24]);
    let (md, data) = text("offer");
    let mut eve = Mq::connect(&gateway.connect_options("EVE")).unwrap();
    eve.put_md("OFFERS%/all", "GATE1", Mqmd { msg_id: id, ..md }, data).unwrap();
    let cancellation = with_xqh("SYSTEM.MQE.CANCEL", Ccsid::UTF_8, claim("eve", &id.to_string()));
    put(&gateway, "ANN", "GATE1", PutOptions::DEFAULT_CONTEXT, cancellation);
    assert_refused(&gateway, 1);
    assert_eq!(pull(&gateway, "DEV1", 1), ["offer"]);
}

#[test]
fn retry_of_a_dead_letter_does_not_vouch_for_its_data() {
    let gateway = start_with_users();
    let (md, data) = to_all("boss", "forged");
    let header = mq_wire::Mqdlh {
        reason: Reason::Q_FULL,
        dest_q_name: "GATE1".parse().unwrap(),
        dest_q_mgr_name: "QM1".parse().unwrap(),
        format: md.format,
        encoding: md.encoding,
        ccsid: md.ccsid,
        ..Default::default()
    };
    let mut letter = bytes::BytesMut::new();
    header.encode(&mut mq_wire::Writer::new(&mut letter, mq_wire::Coding::NATIVE));
    letter.extend_from_slice(&data);
    let md = Mqmd { format: mq_wire::FormatName::DEAD_LETTER_HEADER, ..text("").0 };
    put(&gateway, "ANN", "DEV.DEAD.LETTER.QUEUE", PutOptions::DEFAULT_CONTEXT, (md, letter.freeze()));
    assert!(run_tool(&gateway, &["re-drive"]).contains("1 put"));
    assert_refused(&gateway, 1);
}

#[test]
fn partner_needs_authority_to_speak_for_a_local_user() {
    let gateway = start_with_users();
    let mut shop = Service::prepare(GATEWAY)
        .with_names("SHOP", "GATE2")
        .with_config("[queue_manager]\nname = 'SHOP'\n[gateway]\nname = 'GATE2'\n");
    shop.restart();
    let channel = Channel { name: "SHOP.QM1", kind: ChannelKind::SenderReceiver };
    channel.define(&shop, shop.mq(), &gateway, gateway.mq(), "");
    channel.alter(&shop, "", &gateway, "MCAUSER('ann')");
    shop.mqsc("DEFINE QREMOTE(GATE1) RQMNAME(GATE1) XMITQ(QM1)");
    channel.start(&shop, &gateway);
    let relay = |address: &str, (md, data): Message| {
        let mut admin = app(&shop);
        let handle =
            admin.open(address, "GATE1", OpenOptions::OUTPUT | OpenOptions::SET_ALL_CONTEXT).unwrap();
        admin.put(handle, md, PutOptions::NO_SYNCPOINT | PutOptions::SET_ALL_CONTEXT, data).unwrap();
    };
    relay("PRICES%DEV1", claim("clerk", "the partner's own user"));
    relay("PRICES%/all", claim("boss", "forged"));
    assert_refused(&gateway, 1);
    mqsc(&gateway, GRANT_SETID);
    relay("PRICES%/all", claim("boss", "authorised"));
    assert_eq!(pull(&gateway, "DEV1", 2), ["the partner's own user", "authorised"]);
}
