//! Tests the application's view of messages with every combination of headers.

use mq_wire::{Encoding, Mqrfh2, encode_text};

use super::*;
use crate::testing::TestMessage;

/// Returns the text "Grüße" in each layout, with or without the property `shop`.
fn layouts() -> Vec<(ExitMessage, bool)> {
    let mut all = Vec::new();
    let little_endian = Vec::from_iter("Grüße".encode_utf16().flat_map(u16::to_le_bytes));
    for ccsid in [1208, 819, 500, 1200].map(Ccsid) {
        let data = if ccsid.0 == 1200 {
            little_endian.clone()
        } else {
            encode_text("Grüße", ccsid).unwrap().into()
        };
        for bits in 0..16 {
            let mut message = TestMessage::to("ORDERS", "DEV1").payload(data.clone());
            message = message.descriptor(|md| (md.ccsid, md.encoding) = (ccsid, Encoding::LITTLE));
            message = if bits & 1 > 0 { message.property("shop", 7) } else { message };
            message = if bits & 2 > 0 { message.in_group() } else { message };
            message = if bits & 4 > 0 { message.coded(Encoding::BIG, Ccsid(500)) } else { message };
            message = if bits & 8 > 0 { message.from_device("DEV2") } else { message };
            all.push((message.build(), bits & 1 > 0));
        }
    }
    all
}

#[test]
fn setters_keep_the_other_parts() {
    for (mut message, has_shop) in layouts() {
        let is_grouped =
            |message: &ExitMessage| message.xqh().unwrap().msg_desc.format == FormatName::MD_EXTENSION;
        let (was_grouped, shop) = (is_grouped(&message), has_shop.then_some(PropertyValue::Int32(7)));
        message.set_property("note", "old").unwrap();
        message.set_property("usr.note", "<a & b>").unwrap();
        assert_eq!(message.text().unwrap(), "Grüße");
        message.set_data(message.data().unwrap().repeat(2)).unwrap();
        assert_eq!(message.text().unwrap(), "GrüßeGrüße");
        message.set_text("5 €").unwrap();
        assert_eq!((&*message.text().unwrap(), message.data().unwrap()), ("5 €", "5 €".as_bytes()));
        assert_eq!(message.property("note").unwrap(), Some("<a & b>".into()));
        assert_eq!(message.properties().unwrap().len(), 1 + usize::from(has_shop));
        message.remove_property("note").unwrap();
        assert_eq!(message.property("shop").unwrap(), shop);
        message.remove_property("shop").unwrap();
        assert_eq!(message.payload_after_mqmde().unwrap().1, "5 €".as_bytes());
        assert_eq!((is_grouped(&message), message.properties().unwrap()), (was_grouped, vec![]));
    }
}

#[test]
fn header_changes_do_not_copy_data() {
    for (original, _) in layouts() {
        let mut message = original.clone();
        message.set_queue("PRICES").unwrap();
        message.set_device("/north").unwrap();
        message.set_priority(9).unwrap();
        message.set_expiry(Some(Duration::from_millis(1_001))).unwrap();
        message.remove_property("absent").unwrap();
        assert_eq!([message.queue().unwrap(), message.device().unwrap()], ["PRICES", "/north"]);
        assert_eq!((message.priority().unwrap(), message.expiry()), (9, Some(Duration::from_millis(1_100))));
        assert!(message.is_for_group() && std::ptr::eq(message.data().unwrap(), original.data().unwrap()));
    }
}

#[test]
fn other_folders_survive() {
    let folders = ["<mcd><Msd>jms_text</Msd></mcd>  ", "<psc><Topic>abc</Topic></psc>   "].map(str::to_owned);
    let (mut bytes, coding) = (BytesMut::new(), Coding::new(Encoding::BIG, Ccsid(500)));
    Mqrfh2 { folders: folders.to_vec(), ..Mqrfh2::default() }.encode(&mut Writer::new(&mut bytes, coding));
    let message = TestMessage::to("Q", "DEV1").payload([&bytes[..], b"\xC1"].concat());
    let describe =
        DataDescription { format: FormatName::RF_HEADER_2, encoding: Encoding::BIG, ccsid: coding.ccsid };
    let mut message = message.descriptor(|md| describe.apply_to(md)).build();
    let original = message.payload().unwrap().to_vec();
    message.set_property("shop", true).unwrap();
    assert!(message.payload().unwrap().ends_with(&original));
    assert_eq!((&*message.text().unwrap(), message.properties().unwrap().len()), ("A", 2));
}

#[test]
fn invalid_values_change_nothing() {
    let original = TestMessage::to("ORDERS", "DEV1").payload(*b"\xFF").build();
    let mut message = original.clone();
    let results = [
        message.text().map(drop),
        message.set_priority(10),
        message.set_queue("A B"),
        message.set_device(&"D".repeat(49)),
        message.set_property("a-b", 1),
        message.set_property("größe", 1),
    ];
    assert_eq!(results.map(|result| result.unwrap_err().reason().0), [2110, 2050, 2085, 2086, 2442, 2442]);
    assert_eq!(message.bytes(), original.bytes());
}
