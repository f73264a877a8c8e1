//! The read-only status attributes of queues, handles, connections, channels, listeners, services and the
//! queue manager. Each table is in print order, which is mostly alphabetical.

use Attribute::*;
use ValueType::{Choice, List, Name};

use super::choices::{NO_YES, QMGR_LEVEL};
use super::{Attribute, Row, UNNUMBERED, ValueType, file_size, int, read_only, text};
use crate::kind::{Kinds, ObjectKind as O};
use crate::words::{ARCHSZ, CURFSIZE, CURMAXFS, Keyword as K, MEDIASZ, RECSZ, REUSESZ};

const MAX: i32 = i32::MAX;

const DATE: ValueType = text(12);
const TIME: ValueType = text(8);
/// The id of a unit of work or a connection, in hexadecimal.
const HEX: ValueType = text(64);
const RUN_STATE: ValueType =
    Choice(&[(K::STOPPED, 0), (K::STARTING, 1), (K::RUNNING, 2), (K::STOPPING, 3), (K::RETRYING, 4)]);
const START_CONTROL: ValueType = Choice(&[(K::QMGR, 0), (K::STARTONLY, 1), (K::MANUAL, 2)]);
const TRANSPORT: ValueType = Choice(&[(K::TCP, 2), (K::LU62, 1), (K::NETBIOS, 3), (K::SPX, 4)]);
const APPLICATION: ValueType =
    Choice(&[(K::USER, 25), (K::QMGR, 7), (K::CHINIT, 30), (K::SYSTEM, 0), (K::SYSTEMEXT, 35)]);
const HANDLE_STATE: ValueType = Choice(&[(K::INACTIVE, 0), (K::ACTIVE, 1)]);
const ASYNCHRONOUS: ValueType = Choice(&[
    (K::NONE, 0),
    (K::STARTED, 1),
    (K::STARTWAIT, 2),
    (K::STOPPED, 3),
    (K::SUSPENDED, 4),
    (K::SUSPTEMP, 5),
    (K::ACTIVE, 6),
    (K::INACTIVE, 7),
]);

const Q: Kinds = Kinds::of(&[O::QueueStatus]);

pub(super) static QUEUE: &[Row] = &[
    read_only(Q, CURDEPTH, 3, int(0, MAX)),
    file_size(Q, CURFSIZE, 1437),
    file_size(Q, CURMAXFS, 1438),
    read_only(Q, IPPROCS, 17, int(0, MAX)),
    read_only(Q, LGETDATE, 3130, DATE),
    read_only(Q, LGETTIME, 3131, TIME),
    read_only(Q, LPUTDATE, 3128, DATE),
    read_only(Q, LPUTTIME, 3129, TIME),
    read_only(Q, MEDIALOG, 3073, text(32)),
    read_only(Q, MONQ, 123, QMGR_LEVEL),
    read_only(Q, MSGAGE, 1227, ValueType::Int { min: 0, max: MAX, words: &[] }),
    read_only(Q, OPPROCS, 18, int(0, MAX)),
    read_only(Q, QTIME, 1226, List { of: &int(0, MAX), max: 2 }),
    read_only(Q, UNCOM, 1027, NO_YES),
];

const R: Kinds = Kinds::of(&[O::QueueStatistics]);

/// The statistics since the last reset: the peak depth, the numbers of puts and gets, and the interval in
/// seconds.
pub(super) static QUEUE_STATISTICS: &[Row] = &[
    read_only(R, HIQDEPTH, 36, int(0, MAX)),
    read_only(R, MSGSIN, 37, int(0, MAX)),
    read_only(R, MSGSOUT, 38, int(0, MAX)),
    read_only(R, RESETINT, 35, int(0, MAX)),
];

const H: Kinds = Kinds::of(&[O::QueueHandle]);

pub(super) static QUEUE_HANDLE: &[Row] = &[
    read_only(H, APPLDESC, 3174, text(64)),
    read_only(H, APPLTAG, 3058, text(28)),
    read_only(H, APPLTYPE, 1, APPLICATION),
    read_only(H, ASTATE, 1308, ASYNCHRONOUS),
    read_only(H, BROWSE, 1102, NO_YES),
    read_only(H, CHANNEL, 3501, text(20)),
    read_only(H, CONNAME, 3506, text(264)),
    read_only(H, HSTATE, 1028, HANDLE_STATE),
    read_only(H, INPUT, 1098, Choice(&[(K::NO, 0), (K::SHARED, 1), (K::EXCL, 2)])),
    read_only(H, INQUIRE, 1101, NO_YES),
    read_only(H, OUTPUT, 1099, NO_YES),
    read_only(H, PID, 1024, int(0, MAX)),
    read_only(H, QMURID, 7009, HEX),
    read_only(H, SET, 1100, NO_YES),
    read_only(H, TID, 1025, ValueType::Int { min: 0, max: MAX, words: &[] }),
    read_only(H, URID, 7005, HEX),
    read_only(H, URTYPE, 1132, Choice(&[(K::QMGR, 0), (K::XA, 4)])),
    read_only(H, USERID, 3025, text(64)),
];

const C: Kinds = Kinds::of(&[O::Connection]);
const CH: Kinds = Kinds::of(&[O::ConnectionHandle]);
const BOTH: Kinds = Kinds::of(&[O::Connection, O::ConnectionHandle]);

pub(super) static CONNECTION: &[Row] = &[
    read_only(BOTH, EXTCONN, UNNUMBERED, text(48)),
    read_only(C, APPLDESC, 3174, text(64)),
    read_only(C, APPLTAG, 3058, text(28)),
    read_only(C, APPLTYPE, 1, APPLICATION),
    read_only(C, CHANNEL, 3501, text(20)),
    read_only(C, CONNAME, 3506, text(264)),
    read_only(C, CONNOPTS, 1108, List { of: &text(48), max: 16 }),
    read_only(C, EXTURID, 7005, HEX),
    read_only(C, PID, 1024, int(0, MAX)),
    read_only(C, QMURID, 7009, HEX),
    read_only(C, TID, 1025, int(0, MAX)),
    read_only(C, UOWLOGDA, 3062, DATE),
    read_only(C, UOWLOGTI, 3063, TIME),
    read_only(
        C,
        UOWSTATE,
        1128,
        Choice(&[(K::NONE, 0), (K::ACTIVE, 1), (K::PREPARED, 2), (K::UNRESOLVED, 3)]),
    ),
    read_only(C, UOWSTDA, 3060, DATE),
    read_only(C, UOWSTTI, 3061, TIME),
    read_only(C, URTYPE, 1132, Choice(&[(K::QMGR, 0), (K::XA, 4)])),
    read_only(C, USERID, 3025, text(64)),
    read_only(CH, ASTATE, 1308, ASYNCHRONOUS),
    read_only(CH, HSTATE, 1028, HANDLE_STATE),
    read_only(CH, OBJNAME, 3046, Name),
    read_only(CH, OBJTYPE, 1016, Choice(&[(K::QUEUE, 1), (K::NAMELIST, 2), (K::PROCESS, 3), (K::QMGR, 5)])),
    read_only(CH, OPENOPTS, 1022, List { of: &text(48), max: 32 }),
    read_only(CH, READA, 189, Choice(&[(K::NO, 0), (K::YES, 1), (K::INHIBITED, 3)])),
];

const S: Kinds = Kinds::of(&[O::ChannelStatus]);

pub(super) static CHANNEL_STATUS: &[Row] = &[
    read_only(S, BATCHES, 1537, int(0, MAX)),
    read_only(S, BATCHSZ, 1502, int(0, 9_999)),
    read_only(S, BUFSRCVD, 1539, int(0, MAX)),
    read_only(S, BUFSSENT, 1538, int(0, MAX)),
    read_only(S, BYTSRCVD, 1536, int(0, MAX)),
    read_only(S, BYTSSENT, 1535, int(0, MAX)),
    read_only(S, CHLTYPE, 1511, CHANNEL_TYPE),
    read_only(S, CHSTADA, 3529, DATE),
    read_only(S, CHSTATI, 3528, TIME),
    read_only(S, CONNAME, 3506, text(264)),
    read_only(S, CURLUWID, 3532, text(16)),
    read_only(S, CURMSGS, 1531, int(0, MAX)),
    read_only(S, CURRENT, UNNUMBERED, ValueType::Flag),
    read_only(S, CURSEQNO, 1532, int(0, MAX)),
    read_only(S, CURSHCNV, 1617, int(0, MAX)),
    read_only(S, HBINT, 1563, int(0, 999_999)),
    read_only(S, INDOUBT, 1528, NO_YES),
    read_only(S, JOBNAME, 3530, text(28)),
    read_only(S, LONGRTS, 1540, int(0, MAX)),
    read_only(S, LSTLUWID, 3531, text(16)),
    read_only(S, LSTMSGDA, 3525, DATE),
    read_only(S, LSTMSGTI, 3524, TIME),
    read_only(S, LSTSEQNO, 1529, int(0, MAX)),
    read_only(S, MAXMSGL, 1510, int(0, MAX)),
    read_only(S, MAXSHCNV, 1616, int(0, MAX)),
    read_only(S, MCASTAT, 1542, Choice(&[(K::STOPPED, 0), (K::RUNNING, 3)])),
    read_only(S, MCAUSER, 3527, text(64)),
    read_only(S, MSGS, 1534, int(0, MAX)),
    read_only(S, NPMSPEED, 1562, Choice(&[(K::NORMAL, 1), (K::FAST, 2)])),
    read_only(S, RAPPLTAG, 3548, text(28)),
    read_only(S, RPRODUCT, 3561, text(4)),
    read_only(S, RQMNAME, 2017, text(48)),
    read_only(S, RVERSION, 3560, text(8)),
    read_only(S, SAVED, UNNUMBERED, ValueType::Flag),
    read_only(S, SHORTRTS, 1541, int(0, MAX)),
    read_only(S, SSLCERTI, 3550, text(1024)),
    read_only(S, SSLCIPH, 3544, text(32)),
    read_only(S, SSLPEER, 3547, text(1024)),
    read_only(S, STATUS, 1527, CHANNEL_STATE),
    read_only(S, STOPREQ, 1543, NO_YES),
    read_only(S, SUBSTATE, 1609, CHANNEL_SUBSTATE),
    read_only(S, XMITQ, 3505, text(48)),
];

pub(super) const CHANNEL_STATUS_ALWAYS: &[Attribute] =
    &[CHLTYPE, CONNAME, CURRENT, RQMNAME, SAVED, STATUS, SUBSTATE, XMITQ];

const CHANNEL_TYPE: ValueType = Choice(&[
    (K::SDR, 1),
    (K::SVR, 2),
    (K::RCVR, 3),
    (K::RQSTR, 4),
    (K::CLNTCONN, 6),
    (K::SVRCONN, 7),
    (K::CLUSRCVR, 8),
    (K::CLUSSDR, 9),
]);
/// MQCHS
const CHANNEL_STATE: ValueType = Choice(&[
    (K::INACTIVE, 0),
    (K::BINDING, 1),
    (K::STARTING, 2),
    (K::RUNNING, 3),
    (K::STOPPING, 4),
    (K::RETRYING, 5),
    (K::STOPPED, 6),
    (K::REQUESTING, 7),
    (K::PAUSED, 8),
    (K::INITIALIZING, 13),
]);
/// MQCHSSTATE
const CHANNEL_SUBSTATE: ValueType = Choice(&[
    (K::NONE, 0),
    (K::ENDBATCH, 100),
    (K::SEND, 200),
    (K::RECEIVE, 300),
    (K::RESYNCH, 500),
    (K::HEARTBEAT, 600),
    (K::NETCONNECT, 1250),
    (K::MQGET, 1600),
    (K::MQPUT, 1500),
    (K::MQICALL, 1700),
]);

const L: Kinds = Kinds::of(&[O::ListenerStatus]);

pub(super) static LISTENER: &[Row] = &[
    read_only(L, BACKLOG, 1602, int(0, MAX)),
    read_only(L, CONTROL, 1601, START_CONTROL),
    read_only(L, DESCR, 3555, text(64)),
    read_only(L, IPADDR, 3552, text(48)),
    read_only(L, PID, 1024, int(0, MAX)),
    read_only(L, PORT, 1522, int(0, 65_535)),
    read_only(L, STARTDA, 3556, DATE),
    read_only(L, STARTTI, 3557, TIME),
    read_only(L, STATUS, 1599, RUN_STATE),
    read_only(L, TRPTYPE, 1501, TRANSPORT),
];

const V: Kinds = Kinds::of(&[O::ServiceStatus]);

pub(super) static SERVICE: &[Row] = &[
    read_only(V, CONTROL, 139, START_CONTROL),
    read_only(V, DESCR, 2078, text(64)),
    read_only(V, PID, 1024, int(0, MAX)),
    read_only(V, SERVTYPE, 121, Choice(&[(K::COMMAND, 0), (K::SERVER, 1)])),
    read_only(V, STARTARG, 2080, text(255)),
    read_only(V, STARTCMD, 2079, text(255)),
    read_only(V, STARTDA, 3144, DATE),
    read_only(V, STARTTI, 3145, TIME),
    read_only(V, STATUS, 1260, RUN_STATE),
    read_only(V, STDERR, 2084, text(255)),
    read_only(V, STDOUT, 2083, text(255)),
    read_only(V, STOPARG, 2082, text(255)),
    read_only(V, STOPCMD, 2081, text(255)),
];

const M: Kinds = Kinds::of(&[O::QueueManagerStatus]);

pub(super) static QUEUE_MANAGER: &[Row] = &[
    file_size(M, ARCHSZ, 1416),
    read_only(M, CHINIT, 1232, RUN_STATE),
    read_only(M, CMDSERV, 1233, RUN_STATE),
    read_only(M, CONNS, 1230, int(0, MAX)),
    read_only(M, CURRLOG, 3071, text(32)),
    read_only(M, HOSTNAME, 3191, text(256)),
    read_only(M, INSTDESC, 2115, text(64)),
    read_only(M, INSTNAME, 2116, text(48)),
    read_only(M, INSTPATH, 2117, text(256)),
    read_only(M, LOGPATH, 3074, text(256)),
    read_only(M, MEDIALOG, 3073, text(32)),
    file_size(M, MEDIASZ, 1417),
    read_only(M, PERMSTBY, 1325, NO_YES),
    read_only(M, RECLOG, 3072, text(32)),
    file_size(M, RECSZ, 1418),
    file_size(M, REUSESZ, 1419),
    read_only(M, STANDBY, UNNUMBERED, Choice(&[(K::NOPERMIT, 0), (K::PERMIT, 1)])),
    read_only(M, STARTDA, 3175, DATE),
    read_only(M, STARTTI, 3176, TIME),
    read_only(M, STATUS, 1149, Choice(&[(K::STARTING, 1), (K::RUNNING, 2), (K::QUIESCING, 3)])),
    read_only(M, UPTIME, UNNUMBERED, int(0, MAX)),
];
