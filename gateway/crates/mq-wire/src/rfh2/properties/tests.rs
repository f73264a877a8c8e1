//! Tests for reading, adding and removing message properties.

use proptest::prelude::*;

use super::*;

const TEXT: DataDescription =
    DataDescription { format: FormatName::STRING, encoding: Encoding::BIG, ccsid: Ccsid::UTF_8 };
const EBCDIC: DataDescription =
    DataDescription { format: FormatName::RF_HEADER_2, encoding: Encoding::BIG, ccsid: Ccsid(500) };

fn header(folders: &[&str], next: DataDescription) -> Mqrfh2 {
    let folders = folders.iter().map(|&folder| folder.to_owned()).collect();
    Mqrfh2 { encoding: next.encoding, ccsid: next.ccsid, format: next.format, folders, ..Mqrfh2::default() }
}

fn encoded(description: DataDescription, headers: &[Mqrfh2], body: &[u8]) -> Bytes {
    let mut out = BytesMut::new();
    for header in headers {
        header.encode(&mut Writer::new(&mut out, Coding::new(description.encoding, description.ccsid)));
    }
    out.extend_from_slice(body);
    out.freeze()
}

const JMS: [&str; 3] = [
    "<mcd><Msd>jms_text</Msd></mcd>",
    "<jms><Dst>queue:///Q1</Dst><Pri>4</Pri></jms>",
    "<usr><size dt='i8'>7</size><dim><w dt='r4'>1.5</w></dim></usr>",
];

#[test]
fn rejects_malformed_property_folders() {
    let check = |folder: &str| check_folders(EBCDIC, &encoded(EBCDIC, &[header(&[folder], TEXT)], b"body"));
    for valid in ["<usr><a>1</a></usr>", "<usr/>", "<psc>anything <goes</psc>", "<users><a></users>"] {
        assert_eq!(check(valid), Ok(()), "{valid}");
    }
    for invalid in ["<usr><a>1</usr>", "<jms", "<mcd><Msd>jms_text</Msd>", "<usr >a & b</usr>"] {
        assert_eq!(check(invalid), Err(Reason::RFH_FORMAT_ERROR), "{invalid}");
    }
}

#[test]
fn parses_jms_message_properties() {
    let data = encoded(EBCDIC, &[header(&JMS, TEXT)], b"body");
    let properties = parse_properties(EBCDIC, &data);
    assert_eq!(properties.len(), 5);
    for (name, value) in [
        ("mcd.Msd", PropertyValue::String("jms_text".to_owned())),
        ("jms.Pri", PropertyValue::String("4".to_owned())),
        ("size", PropertyValue::Int64(7)),
        ("usr.size", PropertyValue::Int64(7)),
        ("dim.w", PropertyValue::Float32(1.5)),
    ] {
        assert_eq!(properties.get(name), Some(&value), "{name}");
    }
    assert_eq!(properties.get("none"), None);
    assert!(has_compat_property(EBCDIC, &data));
    assert!(!has_compat_property(EBCDIC, &encoded(EBCDIC, &[header(&["<usr/>"], TEXT)], b"body")));
    assert_eq!(properties_length(EBCDIC, &data), data.len() - 4);
    let (description, rest) = without_properties(EBCDIC, &data);
    assert_eq!((description, &rest[..]), (TEXT, &b"body"[..]));
    // The data is not copied.
    assert_eq!(rest.as_ptr(), data[data.len() - 4..].as_ptr());
}

#[test]
fn removal_resolves_inherited_ccsid() {
    let next = DataDescription { ccsid: Ccsid::INHERIT, ..TEXT };
    let data = encoded(EBCDIC, &[header(&JMS, next)], b"\x82");
    let (description, rest) = without_properties(EBCDIC, &data);
    assert_eq!((description, &rest[..]), (DataDescription { ccsid: Ccsid(500), ..TEXT }, &b"\x82"[..]));
}

#[test]
fn non_property_folders_are_kept() {
    let commands = "<psc><Command>RegPub</Command></psc> ";
    let data = encoded(EBCDIC, &[header(&[JMS[0], commands, JMS[2]], TEXT)], b"body");
    assert_eq!(properties_length(EBCDIC, &data), 0);
    assert_eq!(parse_properties(EBCDIC, &data).len(), 3);
    let (description, rest) = without_properties(EBCDIC, &data);
    assert_eq!((description, rest), (EBCDIC, encoded(EBCDIC, &[header(&[commands], TEXT)], b"body")));
    for folders in [&[commands][..], &[], &["<own><a>1</a></own>"]] {
        let data = encoded(EBCDIC, &[header(folders, TEXT)], b"body");
        let (description, rest) = without_properties(EBCDIC, &data);
        assert_eq!((description, rest.as_ptr()), (EBCDIC, data.as_ptr()));
        assert_eq!((properties_length(EBCDIC, &data), parse_properties(EBCDIC, &data).is_empty()), (0, true));
    }
}

#[test]
fn handles_chained_rfh2_headers() {
    let commands = "<psc><Command>RegPub</Command></psc> ";
    let custom = "<own content='properties'><a>1</a></own>";
    let chain = [header(&JMS, EBCDIC), header(&[commands], EBCDIC), header(&[custom], TEXT)];
    let data = encoded(EBCDIC, &chain, b"body");
    assert_eq!(parse_properties(EBCDIC, &data).len(), 6);
    let first = encoded(EBCDIC, &chain[..1], b"").len();
    assert_eq!(properties_length(EBCDIC, &data), first);
    // Only the middle header remains, and it now describes the data.
    let (description, rest) = without_properties(EBCDIC, &data);
    assert_eq!((description, rest), (EBCDIC, encoded(EBCDIC, &[header(&[commands], TEXT)], b"body")));
    let chain = [header(&JMS, EBCDIC), header(&[custom], TEXT)];
    let data = encoded(EBCDIC, &chain, b"body");
    assert_eq!(properties_length(EBCDIC, &data), data.len() - 4);
    assert_eq!(without_properties(EBCDIC, &data), (TEXT, Bytes::from_static(b"body")));
}

#[test]
fn undecodable_header_is_treated_as_data() {
    let data = encoded(EBCDIC, &[header(&JMS, TEXT)], b"");
    for length in 0..data.len() {
        let truncated = data.slice(..length);
        assert_eq!(properties_length(EBCDIC, &truncated), 0, "{length}");
        assert!(parse_properties(EBCDIC, &truncated).is_empty(), "{length}");
        assert_eq!(without_properties(EBCDIC, &truncated), (EBCDIC, truncated.clone()), "{length}");
    }
    for folder in ["<usr><a dt='i4'>x</a></usr>", "<usr>", "usr", ""] {
        let data = encoded(EBCDIC, &[header(&[folder], TEXT)], b"body");
        assert_eq!(without_properties(EBCDIC, &data), (EBCDIC, data.clone()), "{folder}");
    }
    // A header is not parsed if the declared format or byte order is incorrect. An incorrect code page is
    // tolerated, because it is detected from the header's identifier.
    assert_eq!(properties_length(TEXT, &data), 0);
    assert_eq!(properties_length(DataDescription { encoding: Encoding::LITTLE, ..EBCDIC }, &data), 0);
    assert_eq!(properties_length(DataDescription { ccsid: Ccsid(870), ..EBCDIC }, &data), data.len());
}

#[test]
fn properties_serialize_to_expected_folders() {
    let mut properties = Properties::default();
    properties.set("a", PropertyValue::String("<1>".to_owned())).unwrap();
    properties.set("usr.d", PropertyValue::Bytes(vec![1, 0xAB])).unwrap();
    properties.set("app.b.c", PropertyValue::Null).unwrap();
    properties.set("a", PropertyValue::Boolean(true)).unwrap();
    let (description, data) = prepend_properties(&properties, TEXT, &Bytes::from_static(b"body"));
    assert_eq!(
        description,
        DataDescription { format: FormatName::RF_HEADER_2, encoding: Encoding::LITTLE, ccsid: Ccsid::UTF_8 }
    );
    let nil = "xmlns:xsi='http://www.w3.org/2001/XMLSchema-instance'";
    let custom = format!("<app {nil} content='properties'><b><c xsi:nil='true'></c></b></app>");
    let expected = header(&["<usr><a dt='boolean'>1</a><d dt='bin.hex'>01AB</d></usr>", &custom], TEXT);
    assert_eq!(data, encoded(description, &[expected], b"body"));
    assert_eq!(parse_properties(description, &data), properties);
    assert_eq!(without_properties(description, &data), (TEXT, Bytes::from_static(b"body")));
    let none = prepend_properties(&Properties::default(), TEXT, &data);
    assert_eq!(none, (TEXT, data));
}

#[test]
fn validates_property_names() {
    for name in
        ["a", "colour", "Größe", "_a", "$a", "a1", "app.b.c", "jms.Pri", "inside", "usr.a", "mqe_replace"]
    {
        assert_eq!(check_property_name(name), Ok(()), "{name}");
    }
    use PropertyNameError::{Character, Empty, Keyword, Reserved};
    for (name, error) in [
        ("", Empty),
        ("a.", Empty),
        (".a", Empty),
        ("a..b", Empty),
        ("1a", Character { found: '1' }),
        ("a b", Character { found: ' ' }),
        ("a<", Character { found: '<' }),
        ("not", Keyword),
        ("Like", Keyword),
        ("JMSPriority", Reserved),
        ("usr.JMSXGroupID", Reserved),
        ("MQa.b", Reserved),
        ("mq.a", Reserved),
    ] {
        assert_eq!(check_property_name(name), Err(error), "{name}");
    }
    assert_eq!(check_property_name(&"a".repeat(4095)), Ok(()));
    assert!(check_property_name(&"a".repeat(4096)).is_err());
    assert!(Properties::default().set("a b", PropertyValue::Null).is_err());
}

#[test]
fn full_names_are_unambiguous() {
    let names = ["x", "k.x", "usr.k.x", "k.usr.x", "usr.usr.x", "usr.usr.k.x"];
    for first in names {
        for second in names.into_iter().filter(|second| *second != first) {
            let mut properties = Properties::default();
            properties.set(first, PropertyValue::Int8(1)).unwrap();
            properties.set(second, PropertyValue::Int8(2)).unwrap();
            let (description, data) = prepend_properties(&properties, TEXT, &Bytes::new());
            let found = parse_properties(description, &data);
            assert_eq!(found.iter().map(Property::full_name).collect::<Vec<_>>(), [first, second]);
            assert_eq!(found.get(first), Some(&PropertyValue::Int8(1)), "{first} before {second}");
            assert_eq!(found.get(second), Some(&PropertyValue::Int8(2)), "{second} after {first}");
        }
    }
}

fn value() -> impl Strategy<Value = PropertyValue> {
    prop_oneof![
        Just(PropertyValue::Null),
        any::<bool>().prop_map(PropertyValue::Boolean),
        any::<i8>().prop_map(PropertyValue::Int8),
        any::<i16>().prop_map(PropertyValue::Int16),
        any::<i32>().prop_map(PropertyValue::Int32),
        any::<i64>().prop_map(PropertyValue::Int64),
        any::<f32>().prop_map(PropertyValue::Float32),
        any::<f64>().prop_map(PropertyValue::Float64),
        prop::collection::vec(any::<u8>(), 0..8).prop_map(PropertyValue::Bytes),
        any::<String>().prop_map(PropertyValue::String),
    ]
}

proptest! {
    #[test]
    fn properties_round_trip(
        list in prop::collection::vec(("(app\\.|own\\.|usr\\.)?[a-l][a-zA-Z0-9_]{0,4}(\\.x[a-z]{0,2}){0,2}", value()), 0..8),
        ccsid in prop::sample::select(vec![819, 1208, 500, 1200, 943]),
        body in prop::collection::vec(any::<u8>(), 0..20),
    ) {
        let mut properties = Properties::default();
        for (name, value) in list {
            // Ignore errors, because a generated name may be a selector keyword.
            _ = properties.set(&name, value);
        }
        let description = DataDescription { ccsid: Ccsid(ccsid), ..TEXT };
        let body = Bytes::from(body);
        let (described, data) = prepend_properties(&properties, description, &body);
        let found = parse_properties(described, &data);
        prop_assert_eq!(found.len(), properties.len());
        for property in properties.iter() {
            prop_assert_eq!(found.get(&property.full_name()), Some(&property.value), "{}", property.full_name());
        }
        prop_assert_eq!(without_properties(described, &data), (description, body));
    }
}
