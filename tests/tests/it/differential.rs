//! Makes the same calls with IBM's Java client and with `mq-client` through a recording relay, and compares
//! the bytes that they send field by field. Covers an ASCII, a UTF-8 and an EBCDIC code page.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use integration_tests::relay::CapturingProxy;
use integration_tests::service::Service;
use mq_client::{ConnectOptions, Connection, Password};
use mq_wire::{
    Chars, CloseOptions, FieldInfo, Fopa, FormatName, GetOptions, InitialData, Mqgmo, Mqmd, Mqod, Mqpmo,
    ObjectName, OpenOptions, Persistence, PutOptions, Reader, SegmentHeader, SegmentType, Selector,
    UserIdData,
};

use crate::GATEWAY;
use crate::ibm_mq::add_user;
use crate::interop::java;

const CHANNEL: &str = "DEV.ADMIN.SVRCONN";
const USER: &str = "mqegate";
const PASSWORD: &str = "pässwörd!";

/// The fields that may differ, matched by substrings of their names, each with the reason.
const ALLOWED_DIFFERENCES: &[(&[&str], &str)] = &[
    (
        &[
            "ID.product_id",
            "ID.process_id",
            "ID.thread_id",
            "ID.trace_id",
            "0 INITIAL_DATA ID.q_mgr_id",
            "MQCONN appl_type",
        ],
        "each client describes itself",
    ),
    (
        &["0 INITIAL_DATA TSH.order", "TSH.encoding"],
        "each client's native byte order, until the reply sets it",
    ),
    (
        &[
            "0 INITIAL_DATA ID.fap_level",
            "0 INITIAL_DATA TSH.length",
            "ID.efl_length",
            "ID.password_algorithms",
            "ID.random",
        ],
        "we stop at FAP 12, because later levels protect the password in an unpublished way",
    ),
    (
        &["0 INITIAL_DATA ID.cap_flags_2", "ID.cap_flags_3", "0 INITIAL_DATA ID.conv_per_socket"],
        "we do not offer XA, connection tags or shared sockets",
    ),
    (&["0 INITIAL_DATA ID.msg_comp_list"], "the Java program asks for compression, to see it refused"),
    (
        &["CCSID 1208, 3 CONAUTH_INFO"],
        "Java writes the password in ISO 8859-1 although the segment announces UTF-8",
    ),
    (&["API.handle"], "Java has opened other objects before"),
];

/// Fields that the queue manager does not read. Java clears them, whereas `mq-client` sends the caller's
/// values.
const OUTPUT_ONLY: &[&str] =
    &["MQGET MQMD.", "MQGMO.group_status", "MQGMO.segment", "MQGMO.reserved", ".resolved_", "MQPMO.timeout"];

/// The fields of one segment, keyed by name.
type Fields = BTreeMap<String, Vec<u8>>;

#[suite::java]
#[test]
fn mq_client_matches_java_client_bytes() {
    let java = java();
    let mut service = Service::prepare(GATEWAY);
    add_user(&service, USER, PASSWORD, &["--group", "mqm"]);
    service.restart();
    service.mqsc("DEFINE QLOCAL(CALLS)");
    let relay = CapturingProxy::start(service.mq(), &service.folder().join("calls.pcap")).unwrap();
    let port = relay.address().port();
    let (mut unjustified, mut used) = (Vec::new(), vec![false; ALLOWED_DIFFERENCES.len()]);
    for ccsid in [850, 1208, 500] {
        service.mqsc(&format!("ALTER QMGR CCSID({ccsid})"));
        let java_sent = segments(&relay.record(|| {
            let args = [port.to_string(), CHANNEL.to_owned(), USER.to_owned()];
            java.run("Differential", &args, service.folder(), Duration::from_secs(120)).assert_success();
        }));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let ours = segments(&relay.record(|| runtime.block_on(make_calls(port)).unwrap()));
        assert_eq!(ours.len(), 15);
        // The Java client inserts calls of its own. Skip them by matching on the segment type and the object
        // name.
        let mut java_sent = java_sent.iter();
        let mut in_calls = false;
        for (index, (kind, ours)) in ours.iter().enumerate() {
            let is_same = |(other, fields): &&(SegmentType, Fields)| {
                other == kind && (in_calls || fields.get("MQOD.object_name") == ours.get("MQOD.object_name"))
            };
            let (_, java_sent) = java_sent.find(is_same).unwrap_or_else(|| panic!("Java sent no {kind}"));
            in_calls |= *kind == SegmentType::MQOPEN;
            for field in ours.keys().chain(java_sent.keys().filter(|field| !ours.contains_key(*field))) {
                let (ours, java_sent) = (ours.get(field), java_sent.get(field));
                let name = format!("CCSID {ccsid}, {index} {} {field}", kind.name().unwrap());
                let is_cleared = java_sent.is_some_and(|bytes| bytes.iter().all(|byte| *byte == 0))
                    && OUTPUT_ONLY.iter().any(|part| name.contains(part));
                // Java writes its first segment big-endian.
                let is_swapped = index == 0
                    && ours.zip(java_sent).is_some_and(|(a, b)| a.len() <= 4 && a.iter().eq(b.iter().rev()));
                match ALLOWED_DIFFERENCES
                    .iter()
                    .position(|(parts, _)| parts.iter().any(|part| name.contains(part)))
                {
                    _ if ours == java_sent || is_cleared || is_swapped => {}
                    Some(entry) => used[entry] = true,
                    None => unjustified.push(format!("{name}: {ours:02X?}, Java {java_sent:02X?}")),
                }
            }
        }
    }
    assert!(unjustified.is_empty(), "{}", unjustified.join("\n"));
    let stale: Vec<_> = ALLOWED_DIFFERENCES.iter().zip(used).filter(|(_, used)| !used).collect();
    assert!(stale.is_empty(), "no longer different: {stale:?}");
}

/// Makes the same calls as `Differential.java`.
async fn make_calls(port: u16) -> Result<(), mq_client::ClientError> {
    let mut connection = Connection::connect(&ConnectOptions {
        qmgr_name: "QM1".parse().unwrap(),
        user: USER.to_owned(),
        password: Some(Password::new(PASSWORD)),
        heartbeat_s: 1,
        appl_name: Chars::truncated("Differential"),
        ..ConnectOptions::new(CHANNEL.parse().unwrap(), "127.0.0.1", port)
    })
    .await?;
    let od = Mqod {
        object_name: "CALLS".parse().unwrap(),
        dynamic_q_name: ObjectName(Chars::truncated("AMQ.*")),
        ..Mqod::default()
    };
    let md = Mqmd {
        version: 2,
        format: FormatName::STRING,
        persistence: Persistence::NOT_PERSISTENT,
        appl_identity_data: Chars::truncated("Grüße"),
        ..Mqmd::default()
    };
    let options = OpenOptions::INPUT_SHARED
        | OpenOptions::OUTPUT
        | OpenOptions::INQUIRE
        | OpenOptions::SET
        | OpenOptions::SET_ALL_CONTEXT;
    let queue = connection.open(od.clone(), options).await?.handle;
    connection.inquire(queue, vec![Selector::IA_CURRENT_Q_DEPTH, Selector::CA_Q_NAME], 48).await?;
    connection.set(queue, vec![Selector::IA_INHIBIT_PUT], vec![0], Vec::new()).await?;
    let (pmo, data) = (
        Mqpmo { options: PutOptions::SYNCPOINT | PutOptions::SET_ALL_CONTEXT, ..Mqpmo::default() },
        Bytes::from(vec![b'x'; 3000]),
    );
    connection.put(queue, md.clone(), pmo.clone(), data.clone()).await?;
    connection.put1(od, md.clone(), pmo, data).await?;
    connection.commit().await?;
    let options = GetOptions::SYNCPOINT | GetOptions::WAIT | GetOptions::PROPERTIES_FORCE_MQRFH2;
    connection
        .get(queue, md, Mqgmo { version: 2, options, wait_interval: 1000, ..Mqgmo::default() }, 4096)
        .await?;
    connection.back().await?;
    connection.close(queue, CloseOptions::empty()).await?;
    connection.disconnect().await
}

/// Splits a recording into segments, up to MQDISC.
fn segments(mut bytes: &[u8]) -> Vec<(SegmentType, Fields)> {
    let mut all: Vec<(SegmentType, Fields)> = Vec::new();
    while all.last().is_none_or(|(kind, _)| *kind != SegmentType::MQDISC) {
        let (header, length) = SegmentHeader::peek(bytes, usize::MAX).unwrap().unwrap();
        all.push((header.segment_type, fields(&header, &bytes[..length])));
        bytes = &bytes[length..];
    }
    all
}

/// Splits a whole segment into named fields. Bytes outside the known structures become four-byte fields named
/// by position (`word N`).
fn fields(header: &SegmentHeader, segment: &[u8]) -> Fields {
    const TSH: &[(&str, usize)] = &[
        ("TSH.StrucId", 4),
        ("TSH.length", 4),
        ("TSH.order", 1),
        ("TSH.type_and_flags", 3),
        ("TSH.luwid", 8),
        ("TSH.encoding", 4),
        ("TSH.ccsid", 2),
        ("TSH.reserved", 2),
    ];
    const API: &[(&str, usize)] = &[("API.reply_length", 4), ("API.codes", 8), ("API.handle", 4)];
    const CONNECT: &[(&str, usize)] = &[
        ("q_mgr_name", 48),
        ("appl_name", 28),
        ("appl_type", 4),
        ("accounting_token", 32),
        ("options", 8),
        ("FCNO.StrucId", 4),
        ("FCNO.version_and_flags", 8),
        ("FCNO.conn_tag", 128),
    ];
    const VERSIONED: &[(&str, [u8; 4], &[FieldInfo])] = &[
        (Mqod::TITLE, Mqod::ID, Mqod::FIELDS),
        (Mqmd::TITLE, Mqmd::ID, Mqmd::FIELDS),
        (Mqpmo::TITLE, Mqpmo::ID, Mqpmo::FIELDS),
        (Mqgmo::TITLE, Mqgmo::ID, Mqgmo::FIELDS),
        (InitialData::TITLE, InitialData::ID, InitialData::FIELDS),
        (UserIdData::TITLE, UserIdData::ID, UserIdData::FIELDS),
        (Fopa::TITLE, Fopa::ID, Fopa::FIELDS),
    ];
    let api = if header.segment_type.is_call() { API } else { &[] };
    let connect = if header.segment_type == SegmentType::MQCONN { CONNECT } else { &[] };
    let mut next: Vec<_> =
        [TSH, api, connect].concat().iter().map(|(name, length)| ((*name).to_owned(), *length)).collect();
    let (mut fields, mut rest) = (Fields::new(), segment);
    for word in 0.. {
        for (name, length) in next {
            let (field, remainder) = rest.split_at(length.min(rest.len()));
            fields.extend((!field.is_empty()).then(|| (name, field.to_vec())));
            rest = remainder;
        }
        if rest.is_empty() {
            break;
        }
        let mut reader = Reader::new(rest, header.coding());
        next = match VERSIONED.iter().find(|(_, id, _)| reader.struc_id("", *id).is_ok()) {
            Some((title, _, all)) => {
                // In a structure without a version, every field is listed with version 0.
                let version = reader.field::<i32>("", "").unwrap().max(0);
                let present = all.iter().filter(|field| field.version <= version);
                present.map(|field| (format!("{title}.{}", field.name), field.length)).collect()
            }
            None => vec![(format!("word {word}"), 4)],
        };
    }
    fields
}
