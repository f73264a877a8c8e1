//! Non-ASCII text, and headers whose code page differs from the one declared in their descriptor.

mod jdk;
mod text;

use bytes::{Bytes, BytesMut};
use integration_tests::linked::{self, QueueManagerPair};
use integration_tests::mq::{dead_letter, persistent};
use integration_tests::service::Service;
use mq_wire::{
    ByteOrder, Ccsid, Chars, Coding, Encoding, FormatName, Mqmd, Mqtm, Mqxqh, OpenOptions, PutOptions,
    Reader, Reason, Selector, Writer,
};
use pretty_assertions::assert_eq;

use crate::GATEWAY;
use crate::ibm_mq::{device, receive};

const EBCDIC: Coding = Coding { order: ByteOrder::Big, ccsid: Ccsid(500) };

/// Returns a message for the transmission queue GATE1 whose header is encoded in `coding`, but whose
/// descriptor declares `ccsid`.
pub(crate) fn xmitq_message(queue: &str, msg_desc: Mqmd, coding: Coding, ccsid: i32) -> (Mqmd, Bytes) {
    let (remote_q_name, remote_q_mgr_name) = (queue.parse().unwrap(), "GATE1".parse().unwrap());
    let mut data = BytesMut::new();
    Mqxqh { remote_q_name, remote_q_mgr_name, msg_desc, ..Mqxqh::default() }
        .encode(&mut Writer::new(&mut data, coding));
    data.extend_from_slice(b"payload");
    let encoding = if coding.order == ByteOrder::Big { Encoding::BIG } else { Encoding::LITTLE };
    (Mqmd { format: FormatName::XMIT_Q_HEADER, encoding, ccsid: Ccsid(ccsid), ..persistent() }, data.freeze())
}

#[test]
fn xqh_code_page_is_detected_or_rejected() {
    let service = Service::start(GATEWAY);
    let mut app = linked::app(&service);
    for (coding, ccsid) in [(Coding::NATIVE, 500), (EBCDIC, 870), (EBCDIC, 1025)] {
        let (md, data) = xmitq_message("ORDERS%DEV1", persistent(), coding, ccsid);
        app.put_md("GATE1", "", md, data).unwrap();
    }
    assert!(
        device(&service).pull(3).iter().all(|got| got["payload"] == "payload" && got["queue"] == "ORDERS")
    );

    let (md, ascii) = xmitq_message("ORDERS%DEV1", persistent(), Coding::NATIVE, 500);
    let (_, ebcdic) = xmitq_message("ORDERS%DEV1", persistent(), EBCDIC, 500);
    let mixed = [&ascii[..8], &ebcdic[8..104], &ascii[104..]].concat();
    app.put_md("GATE1", "", md, mixed.clone()).unwrap();
    let (header, data) = dead_letter(&receive(&mut app, "DEV.DEAD.LETTER.QUEUE", 1)[0]);
    assert_eq!((header.reason, &data[..]), (Reason::XQH_ERROR, &mixed[..]));
}

#[test]
fn converts_text_in_every_code_page() {
    let pair = QueueManagerPair::new(GATEWAY);
    let service = &pair.one;
    pair.restart_channel_with("", "");
    service.mqsc("DEFINE QLOCAL(INIT)");
    service.mqsc("DEFINE PROCESS(P) APPLICID('/opt/prüfen') USERDATA('Größe')");
    service.mqsc("DEFINE QLOCAL(Q) DESCR('Bücher €') TRIGGER TRIGTYPE(EVERY) INITQ(INIT) PROCESS(P)");
    for ccsid in [819, 850, 1208, 500] {
        service.mqsc(&format!("ALTER QMGR CCSID({ccsid})"));
        service.mqsc("ALTER QLOCAL(Q) TRIGDATA('für dich')");
        let mut app = linked::app(service);
        let queue = app.open("Q", "", OpenOptions::INQUIRE).unwrap();
        let texts = [2013, 2023].map(|selector| app.inquire_text(queue, Selector(selector), 64).unwrap());
        assert_eq!(texts, [if ccsid == 1208 { "Bücher €" } else { "Bücher ?" }, "für dich"], "{ccsid}");

        let init = app.open("INIT", "", OpenOptions::INPUT_SHARED).unwrap();
        app.put_one("Q", "", "work").unwrap();
        let got = app.get_one(init, std::time::Duration::from_secs(30));
        let text = mq_wire::decode_text(&got.data[172..428], got.md.ccsid).unwrap();
        assert_eq!(text.trim_end(), "/opt/prüfen", "{ccsid}");
        let trigger =
            Mqtm::decode(&mut Reader::new(&got.data, Coding::new(got.md.encoding, got.md.ccsid))).unwrap();
        let argument = String::from_utf8(trigger.to_mqtmc2(Default::default()).to_vec()).unwrap();
        assert!(argument.contains("Größe"), "{argument}");
        app.drain("Q");

        let remote = app
            .open("DEV.QUEUE.1", "QM.TWO", OpenOptions::OUTPUT | OpenOptions::SET_IDENTITY_CONTEXT)
            .unwrap();
        let md = Mqmd { appl_identity_data: Chars::truncated("Jürgen"), ..persistent() };
        app.put(remote, md, PutOptions::NO_SYNCPOINT | PutOptions::SET_IDENTITY_CONTEXT, "hello").unwrap();
        let got = receive(&mut linked::app(&pair.two), "DEV.QUEUE.1", 1);
        assert_eq!(got[0].md.appl_identity_data.text(), "Jürgen", "{ccsid}");
        app.disconnect().unwrap();
    }
    for command in
        ["ALTER PROCESS(P) USERDATA('5 €')", "ALTER CHANNEL(DEV.APP.SVRCONN) CHLTYPE(SVRCONN) MCAUSER('東')"]
    {
        std::fs::write(service.folder().join("refused.mqsc"), command).unwrap();
        let output = crate::command(service, &["runmqsc", "-f", "refused.mqsc"]);
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(printed.contains("ISO 8859-1"), "{printed}");
    }
}
