//! The `mqe_` properties in each place where a client or queue manager can put them, and requests that have no effect.

use bytes::{Bytes, BytesMut};
use integration_tests::linked::app;
use integration_tests::mq::persistent;
use integration_tests::remote;
use integration_tests::service::Service;
use mq_wire::{Ccsid, Coding, Encoding, FormatName, Mqmd, Mqrfh2, Mqxqh, Writer};

use crate::GATEWAY;
use crate::groups::{start, wait_for_copies};
use crate::written_bytes::pull;

const ONE_DEVICE: &str = "[devices]\nlisted = ['DEV1']\n";
const IN_MQ: &str = "<mq><mqe_replace>list</mqe_replace></mq>";

/// A descriptor, and the data that it describes.
pub(crate) type Message = (Mqmd, Bytes);

pub(crate) fn text(data: &str) -> Message {
    (Mqmd { format: FormatName::STRING, ccsid: Ccsid::UTF_8, ..persistent() }, data.to_owned().into())
}

pub(crate) fn with_folders(folders: &[&str], (md, data): Message) -> Message {
    let folders = folders.iter().map(ToString::to_string).collect();
    let header =
        Mqrfh2 { folders, format: md.format, encoding: md.encoding, ccsid: md.ccsid, ..Mqrfh2::default() };
    let mut bytes = BytesMut::new();
    header.encode(&mut Writer::new(&mut bytes, Coding::NATIVE));
    bytes.extend_from_slice(&data);
    (
        Mqmd { format: FormatName::RF_HEADER_2, encoding: Encoding::NATIVE, ccsid: Ccsid::UTF_8, ..md },
        bytes.freeze(),
    )
}

/// Prepends an MQXQH for `address` at GATE1, in this code page.
pub(crate) fn with_xqh(address: &str, ccsid: Ccsid, (md, data): Message) -> Message {
    let header = Mqxqh {
        remote_q_name: address.parse().unwrap(),
        remote_q_mgr_name: "GATE1".parse().unwrap(),
        msg_desc: Mqmd { version: 1, priority: 0, ..md },
        ..Mqxqh::default()
    };
    let mut bytes = BytesMut::new();
    header.encode(&mut Writer::new(&mut bytes, Coding::new(Encoding::BIG, ccsid)));
    bytes.extend_from_slice(&data);
    (
        Mqmd { format: FormatName::XMIT_Q_HEADER, encoding: Encoding::BIG, ccsid, ..persistent() },
        bytes.freeze(),
    )
}

fn send(gateway: &Service, (md, data): Message) {
    app(gateway).put_md("PRICES%DEV1", "GATE1", md, data).unwrap();
    gateway.wait_until_transferred();
}

#[test]
fn options_work_in_every_folder() {
    let gateway = start(&[ONE_DEVICE]);
    let in_usr = "<usr><mqe_replace>list</mqe_replace></usr>";
    let long = format!("<usr><long>{}</long></usr>", "x".repeat(40_000));
    for folders in [
        &[in_usr][..],
        &[IN_MQ],
        &["<mq_usr><mqe_replace>list</mqe_replace></mq_usr>"],
        &["<own content='properties'><mqe_replace>list</mqe_replace></own>"],
        // The headers of these stay in the data.
        &[in_usr, "<psc><Command>Publish</Command></psc>"],
        &[IN_MQ, &long],
        &[IN_MQ, IN_MQ],
    ] {
        send(&gateway, with_folders(folders, text("old")));
    }
    send(&gateway, with_folders(&[IN_MQ], text("new")));
    assert_eq!(pull(&gateway, "DEV1", 1), ["new"]);
    assert!(!gateway.problems().contains("was accepted"), "{}", gateway.problems());
}

#[test]
fn requests_without_effect_are_delivered_and_reported() {
    let gateway = start(&[ONE_DEVICE]);
    let mut truncated = with_folders(&[IN_MQ], text(""));
    // The length of the folder exceeds that of the header.
    truncated.1 = [&truncated.1[..36], &[0xFF, 0xFF, 0, 0], &truncated.1[40..]].concat().into();
    let cases = [
        (with_folders(&["<mq><mqe_replce>list</mqe_replce></mq>"], text("")), "mq.mqe_replce"),
        (with_folders(&["<usr><MQE_SUMMARY>true</MQE_SUMMARY></usr>"], text("")), "MQE_SUMMARY"),
        (with_folders(&["<own><mqe_replace>list</mqe_replace></own>"], text("")), "own.mqe_replace"),
        (with_folders(&["<mq><mqe_replace>list</mq>"], text("")), "cannot be parsed"),
        (truncated, "the last of 2 such cases"),
    ];
    let count = cases.len() as u64;
    for (message, problem) in cases {
        send(&gateway, message);
        gateway.wait_until_problem(problem);
    }
    wait_for_copies(&gateway, count);
}

#[test]
fn sources_accept_properties_on_either_side_of_the_transmission_header() {
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    let mut gateway = remote::gateway(GATEWAY, &hq, "", ONE_DEVICE);
    gateway.restart();
    let large = "new".repeat(400_000);
    for (queue_manager, ccsid) in [(&gateway, Ccsid::UTF_8), (&hq, Ccsid(500))] {
        let after = with_xqh("PRICES%DEV1", ccsid, with_folders(&[IN_MQ], text("old")));
        let before = with_folders(&[IN_MQ], with_xqh("PRICES%DEV1", ccsid, text(&large)));
        for (md, data) in [after, before, with_xqh("PRICES%DEV1", ccsid, text("last"))] {
            app(queue_manager).put_md("GATE1", "", md, data).unwrap();
        }
        integration_tests::wait::until("the transfer", std::time::Duration::from_secs(60), || {
            (queue_manager.depth("GATE1") == 0).then_some(())
        });
        wait_for_copies(&gateway, 2);
        assert!(pull(&gateway, "DEV1", 2) == [large.as_str(), "last"]);
    }
}
