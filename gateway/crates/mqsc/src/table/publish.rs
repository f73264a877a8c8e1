//! Attributes of topics, subscriptions and communication information, in alphabetical order.
//!
//! Publish/subscribe is not supported. These objects are validated, stored and displayed so that scripts that
//! define them run and dumps are complete.

use Attribute::*;
use DefaultValue::{Blank, Int, Text, Word};
use ValueType::{Choice, Name};

use super::choices::{NO_YES, SWITCH};
use super::{Attribute, DefaultValue, Row, ValueType, int, read_only, set, text};
use crate::kind::{Kinds, ObjectKind};
use crate::words::Keyword as K;

const T: Kinds = Kinds::of(&[ObjectKind::Topic]);
const S: Kinds = Kinds::of(&[ObjectKind::Subscription]);
const C: Kinds = Kinds::of(&[ObjectKind::CommInfo]);

const MAX: i32 = 999_999_999;

pub(super) static TOPIC: &[Row] = &[
    read_only(T, ALTDATE, 2027, text(12)),
    read_only(T, ALTTIME, 2028, text(8)),
    set(T, CAPEXPRY, 276, EXPIRY_CAP, Int(-2)).unsupported(),
    set(T, CLROUTE, 255, Choice(&[(K::DIRECT, 0), (K::TOPICHOST, 1)]), Word(K::DIRECT)).unsupported(),
    set(T, CLUSTER, 2029, Name, Blank).unsupported(),
    set(T, COMMINFO, 2110, Name, DefaultValue::Name("SYSTEM.DEFAULT.COMMINFO.MULTICAST")).unsupported(),
    set(T, CUSTOM, 2119, text(128), Blank).unsupported(),
    set(T, DEFPRESP, 184, Choice(&[(K::ASPARENT, 0), (K::SYNC, 1), (K::ASYNC, 2)]), Word(K::ASPARENT))
        .unsupported(),
    set(T, DEFPRTY, 6, PRIORITY, Int(-2)).unsupported(),
    set(T, DEFPSIST, 185, Choice(&[(K::ASPARENT, -1), (K::NO, 0), (K::YES, 1)]), Word(K::ASPARENT))
        .unsupported(),
    set(T, DESCR, 2093, text(64), Blank),
    set(T, DURSUB, 175, PARENT_NO_YES, Word(K::ASPARENT)).unsupported(),
    set(T, MCAST, 176, MULTICAST, Word(K::ASPARENT)).unsupported(),
    set(T, MDURMDL, 2096, Name, Blank).unsupported(),
    set(T, MNDURMDL, 2097, Name, Blank).unsupported(),
    set(T, NPMSGDLV, 196, DELIVERY, Word(K::ASPARENT)).unsupported(),
    set(T, PMSGDLV, 195, DELIVERY, Word(K::ASPARENT)).unsupported(),
    set(T, PROXYSUB, 199, Choice(&[(K::FORCE, 1), (K::FIRSTUSE, 2)]), Word(K::FIRSTUSE)).unsupported(),
    set(T, PUB, 181, PARENT_SWITCH, Word(K::ASPARENT)).unsupported(),
    set(T, PUBSCOPE, 219, TOPIC_SCOPE, Word(K::ASPARENT)).unsupported(),
    set(T, SUB, 182, PARENT_SWITCH, Word(K::ASPARENT)).unsupported(),
    set(T, SUBSCOPE, 218, TOPIC_SCOPE, Word(K::ASPARENT)).unsupported(),
    set(T, TOPICSTR, 2094, text(10_240), Blank).unsupported(),
    set(T, TYPE, 208, Choice(&[(K::LOCAL, 0)]), Word(K::LOCAL)).unsupported(),
    set(T, USEDLQ, 234, Choice(&[(K::ASPARENT, 0), (K::NO, 1), (K::YES, 2)]), Word(K::ASPARENT))
        .unsupported(),
    set(T, WILDCARD, 216, Choice(&[(K::BLOCK, 1), (K::PASSTHRU, 2)]), Word(K::PASSTHRU)).unsupported(),
];

pub(super) static SUBSCRIPTION: &[Row] = &[
    read_only(S, ALTDATE, 2027, text(12)),
    read_only(S, ALTTIME, 2028, text(8)),
    read_only(S, CRDATE, 2004, text(12)),
    read_only(S, CRTIME, 2005, text(8)),
    set(S, DEST, 3154, Name, Blank).unsupported(),
    set(S, DESTCLAS, 1273, Choice(&[(K::MANAGED, 1), (K::PROVIDED, 2)]), Word(K::PROVIDED)).unsupported(),
    set(S, DESTCORL, 7015, text(48), Blank).unsupported(),
    set(S, DESTQMGR, 3153, Name, Blank).unsupported(),
    set(S, DURABLE, 1274, Choice(&[(K::NO, 2), (K::YES, 1)]), Word(K::YES)).unsupported(),
    set(S, EXPIRY, 1244, UNLIMITED, Int(-1)).unsupported(),
    set(S, PSPROP, 1271, SUBSCRIPTION_PROPERTIES, Word(K::MSGPROP)).unsupported(),
    set(S, PUBACCT, 7010, text(64), Blank).unsupported(),
    set(S, PUBAPPID, 3135, text(32), Blank).unsupported(),
    set(S, PUBPRTY, 1283, SUBSCRIPTION_PRIORITY, Int(-3)).unsupported(),
    set(S, REQONLY, 1280, NO_YES, Word(K::NO)).unsupported(),
    set(S, SELECTOR, 3160, text(10_240), Blank).unsupported(),
    set(S, SELTYPE, 1321, Choice(&[(K::NONE, 0), (K::STANDARD, 1), (K::EXTENDED, 2)]), Word(K::NONE))
        .unsupported(),
    set(S, SUBLEVEL, 1307, int(0, 9), Int(1)).unsupported(),
    set(S, SUBSCOPE, 218, Choice(&[(K::ALL, 1), (K::QMGR, 4)]), Word(K::ALL)).unsupported(),
    set(S, SUBTYPE, 1289, Choice(&[(K::ADMIN, 2), (K::API, 1), (K::PROXY, 3)]), Word(K::ADMIN)).unsupported(),
    set(S, SUBUSER, 3156, text(64), Blank).unsupported(),
    set(S, TOPICOBJ, 2092, Name, Blank).unsupported(),
    set(S, TOPICSTR, 2094, text(10_240), Blank).unsupported(),
    set(S, USERDATA, 3159, text(10_240), Blank).unsupported(),
    set(S, VARUSER, 1277, Choice(&[(K::ANY, 1), (K::FIXED, 2)]), Word(K::ANY)).unsupported(),
    set(S, WSCHEMA, 1288, Choice(&[(K::CHAR, 1), (K::TOPIC, 2)]), Word(K::TOPIC)).unsupported(),
];

pub(super) static COMM_INFO: &[Row] = &[
    read_only(C, ALTDATE, 2027, text(12)),
    read_only(C, ALTTIME, 2028, text(8)),
    set(C, BRIDGE, 233, SWITCH, Word(K::ENABLED)).unsupported(),
    set(C, CCSID, 2, ValueType::Int { min: 1, max: 65_535, words: &[(K::ASPUB, -4)] }, Int(-4)).unsupported(),
    set(C, COMMEV, 232, Choice(&[(K::DISABLED, 0), (K::ENABLED, 1), (K::EXCEPTION, 2)]), Word(K::DISABLED))
        .unsupported(),
    set(C, DESCR, 2111, text(64), Blank),
    set(C, ENCODING, 1243, ENCODINGS, Int(-1)).unsupported(),
    set(C, GRPADDR, 3562, text(264), Text("239.0.0.0")).unsupported(),
    set(C, MCHBINT, 1628, int(0, 999_999), Int(2_000)).unsupported(),
    set(C, MCPROP, 1626, MULTICAST_PROPERTIES, Word(K::ALL)).unsupported(),
    set(C, MONINT, 81, int(0, 999_999), Int(60)).unsupported(),
    set(C, MSGHIST, 1625, int(-1, MAX), Int(100)).unsupported(),
    set(C, NSUBHIST, 1627, Choice(&[(K::NONE, 0), (K::ALL, -1)]), Word(K::NONE)).unsupported(),
    set(C, PORT, 1522, int(0, 65_535), Int(1_414)).unsupported(),
    set(C, TYPE, 223, Choice(&[(K::MULTICAST, 1)]), Word(K::MULTICAST)).unsupported(),
];

const EXPIRY_CAP: ValueType =
    ValueType::Int { min: 0, max: MAX, words: &[(K::NOLIMIT, -1), (K::ASPARENT, -2)] };
const PRIORITY: ValueType = ValueType::Int { min: 0, max: 9, words: &[(K::ASPARENT, -2)] };
const SUBSCRIPTION_PRIORITY: ValueType =
    ValueType::Int { min: 0, max: 9, words: &[(K::ASPUB, -3), (K::ASQDEF, -1)] };
const UNLIMITED: ValueType = ValueType::Int { min: 0, max: MAX, words: &[(K::UNLIMITED, -1)] };
const ENCODINGS: ValueType = ValueType::Int {
    min: 0,
    max: MAX,
    words: &[(K::ASPUB, -1), (K::NORMAL, 273), (K::REVERSED, 546), (K::S390, 785)],
};
const PARENT_NO_YES: ValueType = Choice(&[(K::ASPARENT, 0), (K::NO, 2), (K::YES, 1)]);
const PARENT_SWITCH: ValueType = Choice(&[(K::ASPARENT, 0), (K::DISABLED, 2), (K::ENABLED, 1)]);
const TOPIC_SCOPE: ValueType = Choice(&[(K::ASPARENT, 1), (K::ALL, 0), (K::QMGR, 4)]);
const MULTICAST: ValueType = Choice(&[(K::ASPARENT, 0), (K::DISABLED, 2), (K::ENABLED, 1), (K::ONLY, 3)]);
const DELIVERY: ValueType = Choice(&[(K::ASPARENT, 0), (K::ALL, 1), (K::ALLDUR, 2), (K::ALLAVAIL, 3)]);
const SUBSCRIPTION_PROPERTIES: ValueType =
    Choice(&[(K::NONE, 0), (K::COMPAT, 1), (K::RFH2, 2), (K::MSGPROP, 3)]);
const MULTICAST_PROPERTIES: ValueType =
    Choice(&[(K::ALL, -1), (K::REPLY, 2), (K::USER, 1), (K::NONE, 0), (K::COMPAT, -2)]);
