//! End-to-end checks of basic guarantees: expiry, deduplication of repeated puts, and unchanged headers and
//! bodies.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::{Bytes, BytesMut};
use device_sim::device::{Device, DeviceOptions, NewPut, Received};
use integration_tests::frames::FrameClient;
use integration_tests::mq::{Mq, persistent};
use integration_tests::service::Service;
use integration_tests::wait;
use mq_client::GetResult;
use mq_wire::{
    AccountingToken, ApplType, Ccsid, Chars, Coding, CorrelId, Encoding, Feedback, FormatName, GetOptions,
    Mqmd, Mqxqh, MsgType, OpenOptions, Persistence, PutOptions, QMgrName, QName, ReportOptions, Writer,
};
use mqe::frame::{ErrorCode, Frame, Limits, PutOutcome};
use mqe::{DeviceMessage, Incarnation, SessionId};
use pretty_assertions::assert_eq;

use crate::GATEWAY;

const TIMEOUT: Duration = Duration::from_secs(30);
const DEVICE: &str = "DEV00001";
const ADDRESS: &str = "ORDERS%DEV00001";
const UPLINK_QUEUE: &str = "DEV.QUEUE.1";

fn app(service: &Service) -> Mq {
    Mq::connect(&service.connect_options("DEV.ADMIN.SVRCONN")).unwrap()
}

/// Receives `count` messages as the device, and puts each back unchanged.
fn echo(service: &Service, count: usize) -> Vec<Received> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let options = DeviceOptions::new(service.devices().to_string(), DEVICE.parse().unwrap());
    let queue = QName::new(UPLINK_QUEUE).unwrap();
    runtime.block_on(async {
        let mut device = Device::open(options).await.unwrap();
        let mut all = Vec::new();
        while all.len() < count {
            let received = device.next(TIMEOUT).await.unwrap().expect("a message");
            let message = DeviceMessage { queue, ..received.message.clone() };
            let put = NewPut { queue, queue_manager: QMgrName::BLANK, message };
            device.answer(&[received.uid], vec![put]).await.unwrap();
            all.push(received);
        }
        assert_eq!(device.flush(TIMEOUT).await.unwrap().open, 0);
        device.close(TIMEOUT).await.unwrap();
        all
    })
}

/// Waits for `count` messages from the device, and returns them.
fn wait_for_echoes(app: &mut Mq, count: usize) -> Vec<GetResult> {
    let mut all = Vec::new();
    wait::until("the echoed messages", TIMEOUT, || {
        all.extend(app.drain(UPLINK_QUEUE));
        (all.len() == count).then_some(())
    });
    all
}

fn unix_time_ms() -> u64 {
    u64::try_from(SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis()).unwrap()
}

#[test]
fn expiry_counts_down_at_every_hop() {
    const DAY: i32 = 24 * 3600 * 10;
    let service = Service::start(GATEWAY);
    let mut app = app(&service);
    let tool = |args: &[&str]| crate::run_tool(&service, args);
    let put = |app: &mut Mq, expiry: i32, text: &str| {
        app.put_md(ADDRESS, "GATE1", Mqmd { expiry, ..persistent() }, text.to_owned()).unwrap();
    };
    // On the transmission queue, the remaining lifetime counts down, and expired messages are not
    // transferred.
    tool(&["sources", "pause", "local"]);
    wait::until("a pause", TIMEOUT, || (service.status()["sources"][0]["state"] == "PAUSED").then_some(()));
    let started = unix_time_ms();
    for (expiry, text) in [(2, "short"), (600, "a minute"), (30 * DAY, "thirty days"), (-1, "for ever")] {
        put(&mut app, expiry, text);
    }
    let queue = app.open("GATE1", "", OpenOptions::BROWSE).unwrap();
    let remaining = wait::until("the first message to expire and the second to count down", TIMEOUT, || {
        let first = app.get(queue, GetOptions::BROWSE_FIRST, Duration::ZERO).unwrap()?;
        (first.data.ends_with(b"a minute") && first.md.expiry < 598).then_some(first.md.expiry)
    });
    tool(&["sources", "resume", "local"]);
    let received = echo(&service, 3);
    let texts: Vec<&[u8]> = received.iter().map(|received| &received.message.payload[..]).collect();
    assert_eq!(texts, [&b"a minute"[..], b"thirty days", b"for ever"]);
    // The device sees an absolute time, even beyond the range of a signed 32-bit millisecond count (24.8
    // days).
    let at: Vec<Option<u64>> = received.iter().map(|received| received.message.expiry_ms).collect();
    let expected = |tenths: i32| started + 100 * u64::try_from(tenths).unwrap();
    let is_about = |at: Option<u64>, tenths| {
        at.is_some_and(|at| (expected(tenths)..expected(tenths) + 30_000).contains(&at))
    };
    assert!(is_about(at[0], 600) && is_about(at[1], 30 * DAY) && at[2].is_none(), "{started} {at:?}");
    // Back in MQ, the expiry is in tenths of a second again, and has decreased.
    let back: Vec<i32> = wait_for_echoes(&mut app, 3).iter().map(|got| got.md.expiry).collect();
    assert!((1..=remaining).contains(&back[0]), "{remaining} {back:?}");
    assert!((30 * DAY - 300..30 * DAY).contains(&back[1]) && back[2] == -1, "{back:?}");
    // The device message store does not deliver expired messages. It sends the remaining lifetime along with
    // the absolute time, for devices whose clock differs.
    put(&mut app, 2, "over while it waits");
    put(&mut app, 600, "a minute again");
    service.wait_until_transferred();
    let expired_at = unix_time_ms() + 200;
    wait::until("the first message to expire", TIMEOUT, || (unix_time_ms() > expired_at).then_some(()));
    let mut device = FrameClient::connect(service.devices(), DEVICE, Incarnation(0), SessionId(0));
    device.send(&Frame::Get { messages: 10, bytes: 1 << 20, wait_ms: 0 });
    let frame = device.receive();
    let Frame::Message(head, ..) = frame else { panic!("{frame:?}") };
    assert!(head.remaining_ms.is_some_and(|remaining| (30_000..=60_000).contains(&remaining)), "{head:?}");
    assert!(matches!(device.receive(), Frame::End { given: 1, waiting: 0, .. }));
    assert_eq!(service.status()["area"]["ends"]["expired"], 1);
}

#[test]
fn repeated_put_is_stored_once() {
    let mut service = Service::start(GATEWAY);
    let queue = QName::new(UPLINK_QUEUE).unwrap();
    let message = |text: &str| {
        let mut message = DeviceMessage::new(queue, Bytes::from(text.to_owned()));
        message.descriptor.persistence = Persistence::PERSISTENT;
        message
    };
    let mut device = FrameClient::connect(service.devices(), DEVICE, Incarnation(0), SessionId(0));
    let nowhere = DeviceMessage::new(QName::new("NO.SUCH.QUEUE").unwrap(), Bytes::from_static(b"two"));
    assert_eq!(device.put(1, &message("one")), PutOutcome::Taken);
    let refused = device.put(2, &nowhere);
    assert!(matches!(refused, PutOutcome::Refused(_)), "{refused:?}");
    // Repeat the put immediately, and again after a full credit window.
    assert_eq!(device.put(1, &message("one")), PutOutcome::Taken);
    let last = u64::from(Limits::default().put_credit);
    for sequence in 3..=last {
        assert_eq!(device.put(sequence, &message("another")), PutOutcome::Taken);
    }
    assert_eq!(device.put(1, &message("one")), PutOutcome::Taken);
    // Repeat the put on another connection, and after a crash.
    let mut device = device.reconnect(service.devices(), DEVICE);
    assert_eq!(device.put(1, &message("one")), PutOutcome::Taken);
    service.kill();
    service.restart();
    let mut device = device.reconnect(service.devices(), DEVICE);
    for (sequence, text) in [(1, "one"), (last, "another"), (3, "another")] {
        assert_eq!(device.put(sequence, &message(text)), PutOutcome::Taken);
    }
    service.mqsc("DEFINE QLOCAL(NO.SUCH.QUEUE)");
    assert_eq!(device.put(2, &nowhere), refused);
    // A repeat this late gets a sequence error, because a device that respects its credit must have seen the
    // response.
    let far = 8 * last;
    for sequence in last + 1..=far {
        assert_eq!(device.put(sequence, &message("another")), PutOutcome::Taken);
    }
    let late = device.put_frame(1, &message("one"));
    assert!(matches!(late, Frame::Error { code: ErrorCode::SEQUENCE, .. }), "{late:?}");
    let texts: Vec<Bytes> = app(&service).drain(UPLINK_QUEUE).into_iter().map(|got| got.data).collect();
    let mut expected = vec!["one"];
    expected.resize(usize::try_from(far).unwrap() - 1, "another");
    assert_eq!(texts, expected);
}

#[test]
fn headers_and_bodies_survive_round_trip() {
    let service = Service::start(GATEWAY);
    let mut app = app(&service);
    let sent = Mqmd {
        version: 2,
        report: ReportOptions::PASS_MSG_ID | ReportOptions::PASS_CORREL_ID,
        msg_type: MsgType::REQUEST,
        feedback: Feedback(65_536),
        encoding: Encoding::BIG,
        format: Chars::truncated("MYFORMAT"),
        priority: 7,
        correl_id: CorrelId([2; 24]),
        reply_to_q: QName::new("ANSWERS").unwrap(),
        reply_to_q_mgr: QMgrName::new("QM9").unwrap(),
        user_identifier: Chars::truncated("mueller"),
        accounting_token: AccountingToken([3; 32]),
        appl_identity_data: Chars::truncated("identity"),
        put_appl_type: ApplType::JAVA,
        put_appl_name: Chars::truncated("orders.jar"),
        put_date: Chars::truncated("20261130"),
        put_time: Chars::truncated("16595999"),
        appl_origin_data: Chars::truncated("orig"),
        ..persistent()
    };
    // Every byte value, in each character set.
    let body: Vec<u8> = (0..=u8::MAX).cycle().take(1_000).collect();
    let ccsids = [1208, 819, 500, 1200, 37, 1381].map(Ccsid);
    let options = OpenOptions::OUTPUT | OpenOptions::SET_ALL_CONTEXT;
    let target = app.open(ADDRESS, "GATE1", options).unwrap();
    let mut put = Vec::new();
    for ccsid in ccsids {
        let md = Mqmd { ccsid, ..sent.clone() };
        let options = PutOptions::NO_SYNCPOINT | PutOptions::SET_ALL_CONTEXT;
        put.push(app.put(target, md, options, body.clone()).unwrap());
    }
    let received = echo(&service, ccsids.len());
    for ((sent, at_device), back) in put.iter().zip(&received).zip(wait_for_echoes(&mut app, ccsids.len())) {
        let at_device = &at_device.message;
        assert_eq!(at_device.descriptor, Mqmd { version: 2, ..sent.clone() });
        assert_eq!((&at_device.payload[..], &back.data[..]), (&body[..], &body[..]), "{:?}", sent.ccsid);
        // The gateway sets the identity and origin context, so a device cannot impersonate another user.
        let returned = back.md.clone();
        let name = Chars::truncated(DEVICE);
        assert_eq!((returned.user_identifier, returned.put_appl_name), (name, Chars::truncated(DEVICE)));
        let expected = Mqmd {
            version: 2,
            user_identifier: name,
            accounting_token: AccountingToken::NONE,
            appl_identity_data: Chars::BLANK,
            put_appl_type: ApplType::USER,
            put_appl_name: returned.put_appl_name,
            put_date: returned.put_date,
            put_time: returned.put_time,
            appl_origin_data: Chars::BLANK,
            ..sent.clone()
        };
        assert_eq!(Mqmd { version: 2, ..returned }, expected);
    }
}

/// The transmission queue header is encoded as a queue manager on z/OS would encode it.
#[test]
fn reads_ebcdic_transmission_header() {
    let service = Service::start(GATEWAY);
    let mut app = app(&service);
    let coding = Coding::new(Encoding::BIG, Ccsid(500));
    let header = Mqxqh {
        remote_q_name: QName::new(ADDRESS).unwrap(),
        remote_q_mgr_name: QMgrName::new("GATE1").unwrap(),
        msg_desc: Mqmd { ccsid: Ccsid(500), encoding: Encoding::BIG, priority: 5, ..persistent() },
        ..Mqxqh::default()
    };
    let mut bytes = BytesMut::new();
    header.encode(&mut Writer::new(&mut bytes, coding));
    let text = [0xC8, 0x81, 0x93, 0x93, 0x96];
    bytes.extend_from_slice(&text);
    let format = FormatName::XMIT_Q_HEADER;
    let md = Mqmd { format, ccsid: Ccsid(500), encoding: Encoding::BIG, ..persistent() };
    app.put_md("GATE1", "", md, bytes.freeze()).unwrap();
    let received = echo(&service, 1).remove(0).message;
    assert_eq!((received.queue.to_string(), &received.payload[..]), ("ORDERS".to_owned(), &text[..]));
    let md = &received.descriptor;
    assert_eq!((md.ccsid, md.format, md.priority), (Ccsid(500), FormatName::STRING, 5));
    let back = wait_for_echoes(&mut app, 1).remove(0);
    assert_eq!((back.md.ccsid, back.md.format, &back.data[..]), (Ccsid(500), FormatName::STRING, &text[..]));
}
