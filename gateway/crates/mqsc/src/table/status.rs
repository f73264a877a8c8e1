//! The read-only status attributes of queues, handles, connections, channels, listeners, services and the
//! queue manager. Each table is in alphabetical order.

use Attribute::*;
use ValueType::{Choice, List, Name};

use super::choices::{NO_YES, QMGR_LEVEL};
use super::{Attribute, Row, UNNUMBERED, ValueType, file_size, int, shown, text};
use crate::kind::{Kinds, ObjectKind as O};
use crate::words::{ARCHSZ, CURFSIZE, CURMAXFS, Keyword as K, MEDIASZ, RECSZ, REUSESZ};

const MAX: i32 = i32::MAX;

const DATE: ValueType = text(12);
const TIME: ValueType = text(8);
/// The id of a unit of work or a connection, in hexadecimal.
const HEX: ValueType = text(64);
const RUN_STATE: ValueType =
    Choice(&[(K::STOPPED, 0), (K::STARTING, 1), (K::RUNNING, 2), (K::STOPPING, 3), (K::RETRYING, 4)]);
const CONTROL_OF: ValueType = Choice(&[(K::QMGR, 0), (K::STARTONLY, 1), (K::MANUAL, 2)]);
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
    shown(Q, CURDEPTH, 3, int(0, MAX)),
    file_size(Q, CURFSIZE, 1437),
    file_size(Q, CURMAXFS, 1438),
    shown(Q, IPPROCS, 17, int(0, MAX)),
    shown(Q, LGETDATE, 3130, DATE),
    shown(Q, LGETTIME, 3131, TIME),
    shown(Q, LPUTDATE, 3128, DATE),
    shown(Q, LPUTTIME, 3129, TIME),
    shown(Q, MEDIALOG, 3073, text(32)),
    shown(Q, MONQ, 123, QMGR_LEVEL),
    shown(Q, MSGAGE, 1227, ValueType::Int { min: 0, max: MAX, words: &[] }),
    shown(Q, OPPROCS, 18, int(0, MAX)),
    shown(Q, QTIME, 1226, List { of: &int(0, MAX), max: 2 }),
    shown(Q, UNCOM, 1027, NO_YES),
];

const R: Kinds = Kinds::of(&[O::QueueStatistics]);

/// The statistics since the last reset: the peak depth, the numbers of puts and gets, and the interval in
/// seconds.
pub(super) static QUEUE_STATISTICS: &[Row] = &[
    shown(R, HIQDEPTH, 36, int(0, MAX)),
    shown(R, MSGSIN, 37, int(0, MAX)),
    shown(R, MSGSOUT, 38, int(0, MAX)),
    shown(R, RESETINT, 35, int(0, MAX)),
];

const H: Kinds = Kinds::of(&[O::QueueHandle]);

pub(super) static QUEUE_HANDLE: &[Row] = &[
    shown(H, APPLDESC, 3174, text(64)),
    shown(H, APPLTAG, 3058, text(28)),
    shown(H, APPLTYPE, 1, APPLICATION),
    shown(H, ASTATE, 1308, ASYNCHRONOUS),
    shown(H, BROWSE, 1102, NO_YES),
    shown(H, CHANNEL, 3501, text(20)),
    shown(H, CONNAME, 3506, text(264)),
    shown(H, HSTATE, 1028, HANDLE_STATE),
    shown(H, INPUT, 1098, Choice(&[(K::NO, 0), (K::SHARED, 1), (K::EXCL, 2)])),
    shown(H, INQUIRE, 1101, NO_YES),
    shown(H, OUTPUT, 1099, NO_YES),
    shown(H, PID, 1024, int(0, MAX)),
    shown(H, QMURID, 7009, HEX),
    shown(H, SET, 1100, NO_YES),
    shown(H, TID, 1025, ValueType::Int { min: 0, max: MAX, words: &[] }),
    shown(H, URID, 7005, HEX),
    shown(H, URTYPE, 1132, Choice(&[(K::QMGR, 0), (K::XA, 4)])),
    shown(H, USERID, 3025, text(64)),
];

const C: Kinds = Kinds::of(&[O::Connection]);
const CH: Kinds = Kinds::of(&[O::ConnectionHandle]);
const BOTH: Kinds = Kinds::of(&[O::Connection, O::ConnectionHandle]);

pub(super) static CONNECTION: &[Row] = &[
    shown(BOTH, EXTCONN, UNNUMBERED, text(48)),
    shown(C, APPLDESC, 3174, text(64)),
    shown(C, APPLTAG, 3058, text(28)),
    shown(C, APPLTYPE, 1, APPLICATION),
    shown(C, CHANNEL, 3501, text(20)),
    shown(C, CONNAME, 3506, text(264)),
    shown(C, CONNOPTS, 1108, List { of: &text(48), max: 16 }),
    shown(C, EXTURID, 7005, HEX),
    shown(C, PID, 1024, int(0, MAX)),
    shown(C, QMURID, 7009, HEX),
    shown(C, TID, 1025, int(0, MAX)),
    shown(C, UOWLOGDA, 3062, DATE),
    shown(C, UOWLOGTI, 3063, TIME),
    shown(C, UOWSTATE, 1128, Choice(&[(K::NONE, 0), (K::ACTIVE, 1), (K::PREPARED, 2), (K::UNRESOLVED, 3)])),
    shown(C, UOWSTDA, 3060, DATE),
    shown(C, UOWSTTI, 3061, TIME),
    shown(C, URTYPE, 1132, Choice(&[(K::QMGR, 0), (K::XA, 4)])),
    shown(C, USERID, 3025, text(64)),
    shown(CH, ASTATE, 1308, ASYNCHRONOUS),
    shown(CH, HSTATE, 1028, HANDLE_STATE),
    shown(CH, OBJNAME, 3046, Name),
    shown(CH, OBJTYPE, 1016, Choice(&[(K::QUEUE, 1), (K::NAMELIST, 2), (K::PROCESS, 3), (K::QMGR, 5)])),
    shown(CH, OPENOPTS, 1022, List { of: &text(48), max: 32 }),
    shown(CH, READA, 189, Choice(&[(K::NO, 0), (K::YES, 1), (K::INHIBITED, 3)])),
];

const S: Kinds = Kinds::of(&[O::ChannelStatus]);

pub(super) static CHANNEL_STATUS: &[Row] = &[
    shown(S, BATCHES, 1537, int(0, MAX)),
    shown(S, BATCHSZ, 1502, int(0, 9_999)),
    shown(S, BUFSRCVD, 1539, int(0, MAX)),
    shown(S, BUFSSENT, 1538, int(0, MAX)),
    shown(S, BYTSRCVD, 1536, int(0, MAX)),
    shown(S, BYTSSENT, 1535, int(0, MAX)),
    shown(S, CHLTYPE, 1511, CHANNEL_TYPE),
    shown(S, CHSTADA, 3529, DATE),
    shown(S, CHSTATI, 3528, TIME),
    shown(S, CONNAME, 3506, text(264)),
    shown(S, CURLUWID, 3532, text(16)),
    shown(S, CURMSGS, 1531, int(0, MAX)),
    shown(S, CURRENT, UNNUMBERED, ValueType::Flag),
    shown(S, CURSEQNO, 1532, int(0, MAX)),
    shown(S, CURSHCNV, 1617, int(0, MAX)),
    shown(S, HBINT, 1563, int(0, 999_999)),
    shown(S, INDOUBT, 1528, NO_YES),
    shown(S, JOBNAME, 3530, text(28)),
    shown(S, LONGRTS, 1540, int(0, MAX)),
    shown(S, LSTLUWID, 3531, text(16)),
    shown(S, LSTMSGDA, 3525, DATE),
    shown(S, LSTMSGTI, 3524, TIME),
    shown(S, LSTSEQNO, 1529, int(0, MAX)),
    shown(S, MAXMSGL, 1510, int(0, MAX)),
    shown(S, MAXSHCNV, 1616, int(0, MAX)),
    shown(S, MCASTAT, 1542, Choice(&[(K::STOPPED, 0), (K::RUNNING, 3)])),
    shown(S, MCAUSER, 3527, text(64)),
    shown(S, MSGS, 1534, int(0, MAX)),
    shown(S, NPMSPEED, 1562, Choice(&[(K::NORMAL, 1), (K::FAST, 2)])),
    shown(S, RAPPLTAG, 3548, text(28)),
    shown(S, RPRODUCT, 3561, text(4)),
    shown(S, RQMNAME, 2017, text(48)),
    shown(S, RVERSION, 3560, text(8)),
    shown(S, SAVED, UNNUMBERED, ValueType::Flag),
    shown(S, SHORTRTS, 1541, int(0, MAX)),
    shown(S, SSLCERTI, 3550, text(1024)),
    shown(S, SSLCIPH, 3544, text(32)),
    shown(S, SSLPEER, 3547, text(1024)),
    shown(S, STATUS, 1527, CHANNEL_STATE),
    shown(S, STOPREQ, 1543, NO_YES),
    shown(S, SUBSTATE, 1609, SUBSTATE_OF),
    shown(S, XMITQ, 3505, text(48)),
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
const SUBSTATE_OF: ValueType = Choice(&[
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
    shown(L, BACKLOG, 1602, int(0, MAX)),
    shown(L, CONTROL, 1601, CONTROL_OF),
    shown(L, DESCR, 3555, text(64)),
    shown(L, IPADDR, 3552, text(48)),
    shown(L, PID, 1024, int(0, MAX)),
    shown(L, PORT, 1522, int(0, 65_535)),
    shown(L, STARTDA, 3556, DATE),
    shown(L, STARTTI, 3557, TIME),
    shown(L, STATUS, 1599, RUN_STATE),
    shown(L, TRPTYPE, 1501, TRANSPORT),
];

const V: Kinds = Kinds::of(&[O::ServiceStatus]);

pub(super) static SERVICE: &[Row] = &[
    shown(V, CONTROL, 139, CONTROL_OF),
    shown(V, DESCR, 2078, text(64)),
    shown(V, PID, 1024, int(0, MAX)),
    shown(V, SERVTYPE, 121, Choice(&[(K::COMMAND, 0), (K::SERVER, 1)])),
    shown(V, STARTARG, 2080, text(255)),
    shown(V, STARTCMD, 2079, text(255)),
    shown(V, STARTDA, 3144, DATE),
    shown(V, STARTTI, 3145, TIME),
    shown(V, STATUS, 1260, RUN_STATE),
    shown(V, STDERR, 2084, text(255)),
    shown(V, STDOUT, 2083, text(255)),
    shown(V, STOPARG, 2082, text(255)),
    shown(V, STOPCMD, 2081, text(255)),
];

const M: Kinds = Kinds::of(&[O::QueueManagerStatus]);

pub(super) static QUEUE_MANAGER: &[Row] = &[
    file_size(M, ARCHSZ, 1416),
    shown(M, CHINIT, 1232, RUN_STATE),
    shown(M, CMDSERV, 1233, RUN_STATE),
    shown(M, CONNS, 1230, int(0, MAX)),
    shown(M, CURRLOG, 3071, text(32)),
    shown(M, HOSTNAME, 3191, text(256)),
    shown(M, INSTDESC, 2115, text(64)),
    shown(M, INSTNAME, 2116, text(48)),
    shown(M, INSTPATH, 2117, text(256)),
    shown(M, LOGPATH, 3074, text(256)),
    shown(M, MEDIALOG, 3073, text(32)),
    file_size(M, MEDIASZ, 1417),
    shown(M, PERMSTBY, 1325, NO_YES),
    shown(M, RECLOG, 3072, text(32)),
    file_size(M, RECSZ, 1418),
    file_size(M, REUSESZ, 1419),
    shown(M, STANDBY, UNNUMBERED, Choice(&[(K::NOPERMIT, 0), (K::PERMIT, 1)])),
    shown(M, STARTDA, 3175, DATE),
    shown(M, STARTTI, 3176, TIME),
    shown(M, STATUS, 1149, Choice(&[(K::STARTING, 1), (K::RUNNING, 2), (K::QUIESCING, 3)])),
    shown(M, UPTIME, UNNUMBERED, int(0, MAX)),
];
