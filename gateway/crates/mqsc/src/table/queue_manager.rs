//! Attributes of the queue manager, in alphabetical order.

use Attribute::*;
use DefaultValue::{Blank, Int, Word};
use ValueType::{Choice, Name};

use super::choices::{NO_YES, NONE_LEVEL, OFF_ON, OFF_ON_NONE, SWITCH};
use super::{Attribute, DefaultValue, Row, UNNUMBERED, ValueType, int, optional_row, read_only, set, text};
use crate::kind::Kinds;
use crate::words::{AUTHEVSC, Keyword as K, OTELPCTL, OTELTRAC};

const Q: Kinds = Kinds::QUEUE_MANAGER;

const MAX: i32 = 999_999_999;

pub(super) static ROWS: &[Row] = &[
    set(Q, ACCTCONO, 136, SWITCH, Word(K::DISABLED)).unsupported(),
    set(Q, ACCTINT, 135, int(0, 604_800), Int(1_800)),
    set(Q, ACCTMQI, 133, OFF_ON, Word(K::OFF)),
    set(Q, ACCTQ, 134, OFF_ON_NONE, Word(K::OFF)),
    set(Q, ACTIVREC, 138, RECORDING, Word(K::MSG)).unsupported(),
    set(Q, ACTVCONO, 239, SWITCH, Word(K::DISABLED)).unsupported(),
    set(Q, ACTVTRC, 240, OFF_ON, Word(K::OFF)).unsupported(),
    read_only(Q, ALTDATE, 2027, text(12)),
    read_only(Q, ALTTIME, 2028, text(8)),
    optional_row(Q, AUTHEVSC, UNNUMBERED, EVENT_SCOPE),
    set(Q, AUTHOREV, 47, SWITCH, Word(K::DISABLED)),
    set(Q, CCSID, 2, int(1, 65_535), Int(819)),
    set(Q, CERTLABL, 2121, text(64), Blank).not_implemented(),
    set(Q, CERTVPOL, 252, Choice(&[(K::ANY, 0), (K::RFC5280, 1), (K::NONE, 2)]), Word(K::ANY)).unsupported(),
    set(Q, CHAD, 55, SWITCH, Word(K::DISABLED)),
    set(Q, CHADEV, 56, SWITCH, Word(K::DISABLED)),
    set(Q, CHADEXIT, 2026, text(128), Blank),
    set(Q, CHLAUTH, 248, SWITCH, Word(K::ENABLED)),
    set(Q, CHLEV, 73, Choice(&[(K::ENABLED, 1), (K::DISABLED, 0), (K::EXCEPTION, 2)]), Word(K::DISABLED)),
    set(Q, CLWLDATA, 2034, text(32), Blank).unsupported(),
    set(Q, CLWLEXIT, 2033, text(128), Blank).unsupported(),
    set(Q, CLWLLEN, 58, int(0, MAX), Int(100)).unsupported(),
    set(Q, CLWLMRUC, 97, int(1, MAX), Int(MAX)).unsupported(),
    set(Q, CLWLUSEQ, 98, Choice(&[(K::LOCAL, 0), (K::ANY, 1)]), Word(K::LOCAL)).unsupported(),
    set(Q, CMDEV, 99, COMMAND_EVENTS, Word(K::DISABLED)),
    read_only(Q, CMDLEVEL, 31, int(0, MAX)),
    read_only(Q, COMMANDQ, 2003, Name),
    set(Q, CONFIGEV, 51, SWITCH, Word(K::DISABLED)),
    set(Q, CONNAUTH, 2125, Name, DefaultValue::Name("SYSTEM.DEFAULT.AUTHINFO.IDPWOS")),
    read_only(Q, CRDATE, 2004, text(12)),
    read_only(Q, CRTIME, 2005, text(8)),
    set(Q, CUSTOM, 2119, text(128), Blank).unsupported(),
    set(Q, DEADQ, 2006, Name, Blank),
    set(Q, DEFCLXQ, 250, Choice(&[(K::SCTQ, 0), (K::CHANNEL, 1)]), Word(K::SCTQ)).unsupported(),
    set(Q, DEFXMITQ, 2025, Name, Blank),
    set(Q, DESCR, 2014, text(64), Blank),
    read_only(Q, DISTL, 34, NO_YES),
    set(Q, IMGINTVL, 269, NUMBER_OR_OFF, Int(60)).unsupported(),
    set(Q, IMGLOGLN, 270, NUMBER_OR_OFF, Int(0)).unsupported(),
    set(Q, IMGRCOVO, 271, NO_YES, Word(K::YES)).unsupported(),
    set(Q, IMGRCOVQ, 272, NO_YES, Word(K::YES)).unsupported(),
    set(Q, IMGSCHED, 268, Choice(&[(K::MANUAL, 0), (K::AUTO, 1)]), Word(K::MANUAL)).unsupported(),
    set(Q, INHIBTEV, 48, SWITCH, Word(K::DISABLED)),
    set(Q, INITKEY, 2054, text(256), Blank).unsupported().secret(),
    set(Q, IPADDRV, 93, Choice(&[(K::IPV4, 0), (K::IPV6, 1)]), Word(K::IPV4)).unsupported(),
    set(Q, KEYRPWD, 2055, text(1024), Blank).unsupported().secret(),
    set(Q, LOCALEV, 49, SWITCH, Word(K::DISABLED)),
    set(Q, LOGGEREV, 94, SWITCH, Word(K::DISABLED)).unsupported(),
    set(Q, MARKINT, 68, ValueType::Int { min: 0, max: MAX, words: &[(K::NOLIMIT, -1)] }, Int(5_000)),
    set(Q, MAXHANDS, 11, int(0, MAX), Int(256)),
    set(Q, MAXMSGL, 13, int(32_768, 104_857_600), Int(4_194_304)),
    set(Q, MAXPROPL, 192, PROPERTIES_LENGTH, Int(-1)),
    read_only(Q, MAXPRTY, 14, int(0, 9)),
    set(Q, MAXUMSGS, 33, int(1, MAX), Int(10_000)),
    set(Q, MONACLS, 124, CLUSTER_LEVEL, Word(K::QMGR)).unsupported(),
    set(Q, MONCHL, 122, NONE_LEVEL, Word(K::OFF)).not_implemented(),
    set(Q, MONQ, 123, NONE_LEVEL, Word(K::OFF)),
    optional_row(Q, OTELPCTL, UNNUMBERED, Choice(&[(K::MANUAL, 1), (K::AUTO, 2)])),
    optional_row(Q, OTELTRAC, UNNUMBERED, OFF_ON_NONE),
    set(Q, PARENT, 2102, Name, Blank).unsupported(),
    set(Q, PERFMEV, 53, SWITCH, Word(K::DISABLED)),
    read_only(Q, PLATFORM, 32, ValueType::Int { min: 0, max: MAX, words: &[(K::UNIX, 3)] }),
    set(Q, PSCLUS, 249, SWITCH, Word(K::ENABLED)).unsupported(),
    set(Q, PSMODE, 187, PUBLISH_MODE, Word(K::ENABLED)).unsupported(),
    set(Q, PSNPMSG, 203, UNDELIVERED, Word(K::DISCARD)).unsupported(),
    set(Q, PSNPRES, 205, UNDELIVERED, Word(K::NORMAL)).unsupported(),
    set(Q, PSRTYCNT, 206, int(0, MAX), Int(5)).unsupported(),
    set(Q, PSSYNCPT, 207, Choice(&[(K::YES, 0), (K::IFPER, 1)]), Word(K::IFPER)).unsupported(),
    read_only(Q, QMID, 2032, text(48)),
    set(Q, REMOTEEV, 50, SWITCH, Word(K::DISABLED)),
    set(Q, REPOS, 2035, Name, Blank).unsupported(),
    set(Q, REPOSNL, 2036, Name, Blank).unsupported(),
    set(Q, REVDNS, 254, Choice(&[(K::ENABLED, 0), (K::DISABLED, 1)]), Word(K::ENABLED)).unsupported(),
    set(Q, ROUTEREC, 137, RECORDING, Word(K::MSG)).unsupported(),
    set(Q, SCHINIT, 119, CONTROL, Word(K::QMGR)),
    set(Q, SCMDSERV, 120, CONTROL, Word(K::QMGR)),
    set(Q, SSLCRLNL, 2050, Name, Blank).unsupported(),
    set(Q, SSLCRYP, 2051, text(256), Blank).unsupported().secret(),
    set(Q, SSLEV, 75, SWITCH, Word(K::DISABLED)).unsupported(),
    set(Q, SSLFIPS, 92, NO_YES, Word(K::NO)).unsupported(),
    set(Q, SSLKEYR, 2049, text(256), Blank).not_implemented(),
    set(Q, SSLRKEYC, 76, int(0, MAX), Int(0)).unsupported(),
    set(Q, STATACLS, 130, CLUSTER_LEVEL, Word(K::QMGR)).unsupported(),
    set(Q, STATCHL, 129, NONE_LEVEL, Word(K::OFF)),
    set(Q, STATINT, 131, int(0, 604_800), Int(1_800)),
    set(Q, STATMQI, 127, OFF_ON, Word(K::OFF)),
    set(Q, STATQ, 128, OFF_ON_NONE, Word(K::OFF)),
    set(Q, STRSTPEV, 52, SWITCH, Word(K::ENABLED)),
    set(Q, SUITEB, 247, ValueType::List { of: &SUITE_B, max: 4 }, DefaultValue::KeywordList(K::NONE))
        .unsupported(),
    read_only(Q, SYNCPT, 30, ValueType::Flag),
    set(Q, TREELIFE, 183, int(0, 604_000), Int(1_800)).unsupported(),
    set(Q, TRIGINT, 25, int(0, MAX), Int(MAX)),
    read_only(Q, VERSION, 2120, text(8)),
];

/// The event switches that `DISPLAY QMGR EVENT` shows.
pub(super) const EVENTS: &[Attribute] = &[
    AUTHOREV, CHADEV, CHLEV, CMDEV, CONFIGEV, INHIBTEV, LOCALEV, LOGGEREV, PERFMEV, REMOTEEV, SSLEV, STRSTPEV,
];

const NUMBER_OR_OFF: ValueType = ValueType::Int { min: 1, max: MAX, words: &[(K::OFF, 0)] };
const COMMAND_EVENTS: ValueType = Choice(&[(K::ENABLED, 1), (K::DISABLED, 0), (K::NODISPLAY, 3)]);
const PROPERTIES_LENGTH: ValueType = ValueType::Int { min: 0, max: 104_857_600, words: &[(K::NOLIMIT, -1)] };
const CLUSTER_LEVEL: ValueType =
    Choice(&[(K::QMGR, -3), (K::NONE, -1), (K::OFF, 0), (K::LOW, 17), (K::MEDIUM, 33), (K::HIGH, 65)]);
const RECORDING: ValueType = Choice(&[(K::MSG, 2), (K::QUEUE, 1), (K::DISABLED, 0)]);
const PUBLISH_MODE: ValueType = Choice(&[(K::ENABLED, 2), (K::COMPAT, 1), (K::DISABLED, 0)]);
const UNDELIVERED: ValueType = Choice(&[(K::DISCARD, 2), (K::KEEP, 3), (K::NORMAL, 0), (K::SAFE, 1)]);
const CONTROL: ValueType = Choice(&[(K::QMGR, 0), (K::MANUAL, 2)]);
/// The SUITEB choices. This type and `EVENT_SCOPE` accept further keywords, which [`ValueType::extra_keywords`]
/// lists.
pub(super) const SUITE_B: ValueType = Choice(&[(K::NONE, 1)]);
pub(super) const EVENT_SCOPE: ValueType = Choice(&[]);
