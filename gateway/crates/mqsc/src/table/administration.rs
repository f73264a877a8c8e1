//! Attributes of processes, namelists, listeners and services, in alphabetical order.

use Attribute::*;
use DefaultValue::{Blank, Int, Word};
use ValueType::{Choice, List, Name};

use super::{Attribute, DefaultValue, Row, ValueType, int, optional_row, read_only, set, text};
use crate::kind::{Kinds, ObjectKind};
use crate::words::{ADAPTER, COMMANDS, Keyword as K, LOCLNAME, NTBNAMES, SESSIONS, SOCKET};

const P: Kinds = Kinds::of(&[ObjectKind::Process]);
const N: Kinds = Kinds::of(&[ObjectKind::Namelist]);
const L: Kinds = Kinds::of(&[ObjectKind::Listener]);
const S: Kinds = Kinds::of(&[ObjectKind::Service]);

const MAX: i32 = 999_999_999;

pub(super) static PROCESS: &[Row] = &[
    read_only(P, ALTDATE, 2027, text(12)),
    read_only(P, ALTTIME, 2028, text(8)),
    set(P, APPLICID, 2001, text(256), Blank),
    set(P, APPLTYPE, 1, APPLICATION_TYPE, Int(6)),
    set(P, DESCR, 2011, text(64), Blank),
    set(P, ENVRDATA, 2007, text(128), Blank),
    set(P, USERDATA, 2021, text(128), Blank),
];

pub(super) static NAMELIST: &[Row] = &[
    read_only(N, ALTDATE, 2027, text(12)),
    read_only(N, ALTTIME, 2028, text(8)),
    set(N, DESCR, 2009, text(64), Blank),
    read_only(N, NAMCOUNT, 19, int(0, 256)),
    set(N, NAMES, 2020, List { of: &Name, max: 256 }, Blank),
    set(
        N,
        NLTYPE,
        72,
        Choice(&[(K::NONE, 0), (K::QUEUE, 1), (K::CLUSTER, 2), (K::AUTHINFO, 4)]),
        Word(K::NONE),
    )
    .unsupported(),
];

pub(super) static LISTENER: &[Row] = &[
    optional_row(L, ADAPTER, 1519, int(0, MAX)),
    read_only(L, ALTDATE, 2027, text(12)),
    read_only(L, ALTTIME, 2028, text(8)),
    set(L, BACKLOG, 1602, int(0, MAX), Int(0)),
    optional_row(L, COMMANDS, 1520, int(0, MAX)),
    set(L, CONTROL, 1601, START_CONTROL, Word(K::MANUAL)),
    set(L, DESCR, 3555, text(64), Blank),
    set(L, IPADDR, 3552, text(48), Blank),
    optional_row(L, LOCLNAME, 3521, text(48)),
    optional_row(L, NTBNAMES, 1513, int(0, MAX)),
    set(L, PORT, 1522, int(0, 65_535), Int(0)),
    optional_row(L, SESSIONS, 1518, int(0, MAX)),
    optional_row(L, SOCKET, 1521, int(0, MAX)),
    optional_row(L, ("TPNAME", TPNAME), 3504, text(64)),
    set(L, TRPTYPE, 1501, Choice(&[(K::TCP, 2), (K::LU62, 1), (K::NETBIOS, 3), (K::SPX, 4)]), Word(K::TCP)),
];

pub(super) static SERVICE: &[Row] = &[
    read_only(S, ALTDATE, 2027, text(12)),
    read_only(S, ALTTIME, 2028, text(8)),
    set(S, CONTROL, 139, START_CONTROL, Word(K::MANUAL)).config_dependent(),
    set(S, DESCR, 2078, text(64), Blank),
    set(S, SERVTYPE, 121, Choice(&[(K::COMMAND, 0), (K::SERVER, 1)]), Word(K::COMMAND)).config_dependent(),
    set(S, STARTARG, 2080, text(255), Blank).config_dependent(),
    set(S, STARTCMD, 2079, text(255), Blank).config_dependent(),
    set(S, STDERR, 2084, text(255), Blank).config_dependent(),
    set(S, STDOUT, 2083, text(255), Blank).config_dependent(),
    set(S, STOPARG, 2082, text(255), Blank).config_dependent(),
    set(S, STOPCMD, 2081, text(255), Blank).config_dependent(),
];

/// MQAT: a keyword, or the number of a user-defined type. If several keywords share a number, the first is
/// printed.
const APPLICATION_TYPE: ValueType = ValueType::Int {
    min: 0,
    max: MAX,
    words: &[
        (K::UNIX, 6),
        (K::CICS, 1),
        (K::DEF, 6),
        (K::DOS, 5),
        (K::IMS, 3),
        (K::MVS, 2),
        (K::NOTESAGENT, 22),
        (K::NSK, 13),
        (K::OS2, 4),
        (K::OS400, 8),
        (K::WINDOWS, 9),
        (K::WINDOWSNT, 11),
    ],
};
/// MQSVC_CONTROL
const START_CONTROL: ValueType = Choice(&[(K::QMGR, 0), (K::STARTONLY, 1), (K::MANUAL, 2)]);
