//! Attributes of channels, in alphabetical order. Those for clusters, telemetry and AMQP are only stored and
//! displayed.

use Attribute::*;
use DefaultValue::{Blank, Int, KeywordList, Text, Word};
use ValueType::{Choice, List, Name};

use super::choices::{NO_YES, QMGR_LEVEL};
use super::{Attribute, DefaultValue, Row, ValueType, int, read_only, set, text};
use crate::kind::{Kinds, ObjectKind as O};
use crate::words::Keyword as K;

const CLUSTER_CHANNELS: Kinds = Kinds::of(&[O::ClusterSender, O::ClusterReceiver]);
/// The channel types that read from a transmission queue.
const SENDING: Kinds = Kinds::of(&[O::Sender, O::Server]);
const RECEIVING: Kinds = Kinds::of(&[O::Receiver, O::Requester]);
const MESSAGE_CHANNELS: Kinds = SENDING.and(RECEIVING).and(CLUSTER_CHANNELS);
const SENDERS: Kinds = SENDING.and(CLUSTER_CHANNELS);
const RECEIVERS: Kinds = RECEIVING.and(Kinds::of(&[O::ClusterReceiver]));
/// The channel types that can initiate a connection.
const CALLERS: Kinds = SENDERS.and(Kinds::of(&[O::Requester, O::ClientConnection]));
/// The channel types that have USERID and PASSWORD, for logging in to the channel partner.
const WITH_CREDENTIALS: Kinds =
    SENDING.and(Kinds::of(&[O::Requester, O::ClientConnection, O::ClusterSender]));
const SVRCONN: Kinds = Kinds::of(&[O::ServerConnection]);
const CLNTCONN: Kinds = Kinds::of(&[O::ClientConnection]);
const MQI: Kinds = SVRCONN.and(CLNTCONN);
/// The channel types that use MQ's native protocol.
const NATIVE: Kinds = MESSAGE_CHANNELS.and(MQI);
const MQTT: Kinds = Kinds::of(&[O::TelemetryChannel]);
const AMQP: Kinds = Kinds::of(&[O::AmqpChannel]);
const NON_NATIVE: Kinds = MQTT.and(AMQP);
const ALL: Kinds = Kinds::CHANNELS;
/// The channel types whose MCATYPE defaults to PROCESS rather than THREAD.
const PROCESS_AGENTS: Kinds = SENDING.and(Kinds::of(&[O::Requester]));
const CLUSTER_RECEIVER: Kinds = Kinds::of(&[O::ClusterReceiver]);
const RESPONDERS: Kinds =
    Kinds::of(&[O::Server, O::Receiver, O::Requester, O::ServerConnection, O::ClusterReceiver]);

const MAX: i32 = 999_999_999;

/// Up to eight exit names. `EXIT_DATA` holds their data at the same positions.
const EXITS: ValueType = List { of: &text(128), max: 8 };
const EXIT_DATA: ValueType = List { of: &text(32), max: 8 };

pub(super) static ROWS: &[Row] = &[
    set(CLNTCONN, AFFINITY, 1621, Choice(&[(K::PREFERRED, 1), (K::NONE, 0)]), Word(K::PREFERRED))
        .unsupported(),
    read_only(ALL, ALTDATE, 2027, text(12)),
    read_only(ALL, ALTTIME, 2028, text(8)),
    set(AMQP, AMQPKA, 1644, KEEP_ALIVE, Int(-1)).unsupported(),
    set(MQTT, BACKLOG, 1602, int(0, MAX), Int(4_096)).unsupported(),
    set(SENDERS, BATCHHB, 1567, int(0, 999_999), Int(0)),
    set(SENDERS, BATCHINT, 1564, int(0, MAX), Int(0)),
    set(SENDERS, BATCHLIM, 1624, int(0, 999_999), Int(5_000)),
    set(MESSAGE_CHANNELS, BATCHSZ, 1502, int(1, 9_999), Int(50)),
    set(ALL, CERTLABL, 2121, text(64), Blank).not_implemented(),
    set(CLNTCONN, CLNTWGHT, 1620, int(0, 99), Int(0)).unsupported(),
    set(CLUSTER_CHANNELS, CLUSNL, 2030, Name, Blank).unsupported(),
    set(CLUSTER_CHANNELS, CLUSTER, 2029, Name, Blank).unsupported(),
    set(CLUSTER_CHANNELS, CLWLPRTY, 1578, int(0, 9), Int(0)).unsupported(),
    set(CLUSTER_CHANNELS, CLWLRANK, 1577, int(0, 9), Int(0)).unsupported(),
    set(CLUSTER_CHANNELS, CLWLWGHT, 1579, int(1, 99), Int(50)).unsupported(),
    set(NATIVE, COMPHDR, 1575, HEADER_COMPRESSION, KeywordList(K::NONE)).unsupported(),
    set(NATIVE, COMPMSG, 1576, MESSAGE_COMPRESSION, KeywordList(K::NONE)).unsupported(),
    set(CALLERS, CONNAME, 3506, text(264), Blank),
    set(SENDERS, CONVERT, 1515, NO_YES, Word(K::NO)),
    set(CLNTCONN, DEFRECON, 1640, RECONNECT, Word(K::NO)).unsupported(),
    set(ALL, DESCR, 3502, text(64), Blank),
    set(SVRCONN, DISCINT, 1503, int(0, 999_999), Int(0)),
    set(SENDERS, DISCINT, 1503, int(0, 999_999), Int(6_000)),
    set(NATIVE, HBINT, 1563, int(0, 999_999), Int(300)),
    set(MQTT, JAASCFG, 3563, text(1024), Blank).unsupported(),
    set(NATIVE, KAINT, 1566, KEEP_ALIVE, Int(-1)),
    set(CALLERS.and(NON_NATIVE), LOCLADDR, 3520, text(48), Blank),
    set(SENDERS, LONGRTY, 1507, int(0, MAX), Int(MAX)),
    set(SENDERS, LONGTMR, 1506, int(0, MAX), Int(1_200)),
    set(SVRCONN.and(AMQP), MAXINST, 1618, int(0, MAX), Int(MAX)),
    set(SVRCONN, MAXINSTC, 1619, int(0, MAX), Int(MAX)),
    set(NATIVE.and(AMQP), MAXMSGL, 1510, int(0, 104_857_600), Int(4_194_304)),
    set(PROCESS_AGENTS.and(CLUSTER_CHANNELS), MCANAME, 3507, text(20), Blank).unsupported(),
    set(PROCESS_AGENTS, MCATYPE, 1517, AGENT, Word(K::PROCESS)).unsupported(),
    set(CLUSTER_CHANNELS, MCATYPE, 1517, AGENT, Word(K::THREAD)).unsupported(),
    set(MESSAGE_CHANNELS.and(SVRCONN).and(NON_NATIVE), MCAUSER, 3527, text(64), Blank),
    set(CALLERS, MODENAME, 3503, text(8), Blank).unsupported(),
    set(MESSAGE_CHANNELS.and(SVRCONN), MONCHL, 122, QMGR_LEVEL, Word(K::QMGR)).not_implemented(),
    set(RECEIVERS, MRDATA, 3535, text(32), Blank),
    set(RECEIVERS, MREXIT, 3534, text(128), Blank),
    set(RECEIVERS, MRRTY, 1544, int(0, MAX), Int(10)),
    set(RECEIVERS, MRTMR, 1545, int(0, MAX), Int(1_000)),
    set(MESSAGE_CHANNELS, MSGDATA, 3514, EXIT_DATA, Blank),
    set(MESSAGE_CHANNELS, MSGEXIT, 3509, EXITS, Blank),
    set(CLUSTER_RECEIVER, NETPRTY, 1565, int(0, 9), Int(0)).unsupported(),
    set(MESSAGE_CHANNELS, NPMSPEED, 1562, Choice(&[(K::NORMAL, 1), (K::FAST, 2)]), Word(K::FAST)),
    set(WITH_CREDENTIALS, PASSWORD, 3518, text(12), Blank).unsupported().secret(),
    set(NON_NATIVE, PORT, 1522, int(0, 65_535), Int(0)).unsupported(),
    set(SENDERS, PROPCTL, 190, PROPERTIES, Word(K::COMPAT)).not_implemented(),
    set(MQTT, PROTOCOL, 1643, TELEMETRY_PROTOCOLS, KeywordList(K::MQTTV3)).unsupported(),
    set(RECEIVERS, PUTAUT, 1508, AUTHORITY, Word(K::DEF)),
    set(CLNTCONN, QMNAME, 2015, Name, Blank).unsupported(),
    set(NATIVE, RCVDATA, 3516, EXIT_DATA, Blank),
    set(NATIVE, RCVEXIT, 3511, EXITS, Blank),
    read_only(MESSAGE_CHANNELS, RESETSEQ, 1623, RESET_PENDING),
    set(NATIVE, SCYDATA, 3513, text(32), Blank),
    set(NATIVE, SCYEXIT, 3508, text(128), Blank),
    set(NATIVE, SENDDATA, 3515, EXIT_DATA, Blank),
    set(NATIVE, SENDEXIT, 3510, EXITS, Blank),
    set(MESSAGE_CHANNELS, SEQWRAP, 1509, int(100, MAX), Int(MAX)),
    set(MQI, SHARECNV, 1615, int(0, MAX), Int(10)),
    set(SENDERS, SHORTRTY, 1505, int(0, MAX), Int(10)),
    set(SENDERS, SHORTTMR, 1504, int(0, MAX), Int(60)),
    set(RESPONDERS.and(AMQP), SSLCAUTH, 1568, CLIENT_CERTIFICATE, Word(K::REQUIRED)),
    set(MQTT, SSLCAUTH, 1568, CLIENT_CERTIFICATE, Word(K::OPTIONAL)).unsupported(),
    set(ALL, SSLCIPH, 3544, text(32), Blank),
    set(MQTT, SSLKEYP, 3565, text(256), Blank).unsupported().secret(),
    set(MQTT, SSLKEYR, 2049, text(1024), Blank).unsupported(),
    set(NATIVE.and(AMQP), SSLPEER, 3545, text(1024), Blank),
    set(MESSAGE_CHANNELS, STATCHL, 129, QMGR_LEVEL, Word(K::QMGR)),
    set(AMQP, TMPMODEL, 3572, Name, DefaultValue::Name("SYSTEM.DEFAULT.MODEL.QUEUE")).unsupported(),
    set(AMQP, TMPQPRFX, 3573, text(32), Text("AMQP.*")).unsupported(),
    set(CALLERS, TPNAME, 3504, text(64), Blank).unsupported(),
    set(AMQP, TPROOT, 3571, Name, Blank).unsupported(),
    set(NATIVE, TRPTYPE, 1501, TRANSPORT, Word(K::TCP)),
    set(MQTT, TRPTYPE, 1501, Choice(&[(K::TCP, 2)]), Word(K::TCP)).unsupported(),
    set(NON_NATIVE, USECLTID, 1629, NO_YES, Word(K::NO)).unsupported(),
    set(MESSAGE_CHANNELS, USEDLQ, 234, Choice(&[(K::NO, 1), (K::YES, 2)]), Word(K::YES)),
    set(WITH_CREDENTIALS, USERID, 3517, text(12), Blank).unsupported(),
    set(SENDING, XMITQ, 3505, Name, Blank),
];

const AGENT: ValueType = Choice(&[(K::PROCESS, 1), (K::THREAD, 2)]);
const AUTHORITY: ValueType = Choice(&[(K::DEF, 1), (K::CTX, 2), (K::ALTMCA, 3), (K::ONLYMCA, 4)]);
const CLIENT_CERTIFICATE: ValueType = Choice(&[(K::REQUIRED, 0), (K::OPTIONAL, 1)]);
const PROPERTIES: ValueType = Choice(&[(K::COMPAT, 0), (K::NONE, 1), (K::ALL, 2)]);
const RECONNECT: ValueType = Choice(&[(K::NO, 0), (K::YES, 1), (K::QMGR, 2), (K::DISABLED, 3)]);
const RESET_PENDING: ValueType = ValueType::Int { min: 1, max: MAX, words: &[(K::NO, 0)] };
const TELEMETRY_PROTOCOLS: ValueType =
    List { of: &Choice(&[(K::MQTTV3, 1), (K::HTTP, 2), (K::MQTTV311, 4)]), max: 3 };
const TRANSPORT: ValueType = Choice(&[(K::TCP, 2), (K::LU62, 1), (K::NETBIOS, 3), (K::SPX, 4)]);
const KEEP_ALIVE: ValueType = ValueType::Int { min: 0, max: 99_999, words: &[(K::AUTO, -1)] };
const HEADER_COMPRESSION: ValueType = List { of: &Choice(&[(K::NONE, 0), (K::SYSTEM, 8)]), max: 2 };
const MESSAGE_COMPRESSION: ValueType = List { of: &COMPRESSION, max: 16 };
pub(super) const COMPRESSION: ValueType =
    Choice(&[(K::NONE, 0), (K::RLE, 1), (K::ZLIBFAST, 2), (K::ZLIBHIGH, 4), (K::ANY, 0x0FFF_FFFF)]);
