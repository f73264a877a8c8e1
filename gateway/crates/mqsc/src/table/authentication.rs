//! Attributes of authentication information, of channel authentication records, and of authority records, in
//! alphabetical order.

use Attribute::*;
use DefaultValue::{Blank, Int, Word};
use ValueType::{Choice, List};

use super::choices::NO_YES;
use super::{Attribute, DefaultValue, Row, UNNUMBERED, ValueType, int, read_only, set, text};
use crate::kind::{Kinds, ObjectKind as O};
use crate::words::Keyword as K;

const CRL: Kinds = Kinds::of(&[O::CrlLdap]);
const OCSP: Kinds = Kinds::of(&[O::Ocsp]);
const OS: Kinds = Kinds::of(&[O::IdpwOs]);
const LDAP: Kinds = Kinds::of(&[O::IdpwLdap]);
const IDPW: Kinds = OS.and(LDAP);
const DIRECTORY: Kinds = CRL.and(LDAP);
const ALL: Kinds = Kinds::AUTH_INFOS;

pub(super) static AUTH_INFO: &[Row] = &[
    set(IDPW, ADOPTCTX, 260, NO_YES, Word(K::YES)),
    read_only(ALL, ALTDATE, 2027, text(12)),
    read_only(ALL, ALTTIME, 2028, text(8)),
    set(OS, AUTHENMD, 266, Choice(&[(K::OS, 0), (K::PAM, 1)]), Word(K::OS)).unsupported(),
    set(LDAP, AUTHORMD, 263, GROUPS, Word(K::OS)).unsupported(),
    set(LDAP, BASEDNG, 2132, text(1024), Blank).unsupported(),
    set(LDAP, BASEDNU, 2126, text(1024), Blank).unsupported(),
    set(IDPW, CHCKCLNT, 258, CHECK, Word(K::REQDADM)),
    set(IDPW, CHCKLOCL, 257, CHECK_LOCAL, Word(K::OPTIONAL)).unsupported(),
    set(LDAP, CLASSGRP, 2133, text(128), Blank).unsupported(),
    set(LDAP, CLASSUSR, 2128, text(128), Blank).unsupported(),
    set(DIRECTORY, CONNAME, 2053, text(264), Blank).unsupported(),
    set(ALL, DESCR, 2046, text(64), Blank),
    set(IDPW, FAILDLAY, 259, int(0, 60), Int(1)),
    set(LDAP, FINDGRP, 2135, text(128), Blank).unsupported(),
    set(LDAP, GRPFIELD, 2134, text(128), Blank).unsupported(),
    set(DIRECTORY, LDAPPWD, 2048, text(32), Blank).unsupported().secret(),
    set(DIRECTORY, LDAPUSER, 2047, text(1024), Blank).unsupported(),
    set(LDAP, NESTGRP, 264, NO_YES, Word(K::NO)).unsupported(),
    set(OCSP, OCSPURL, 2109, text(256), Blank).unsupported(),
    set(LDAP, SECCOMM, 261, Choice(&[(K::NO, 0), (K::YES, 1), (K::ANON, 2)]), Word(K::NO)).unsupported(),
    set(LDAP, SHORTUSR, 2127, text(128), Blank).unsupported(),
    set(LDAP, USRFIELD, 2129, text(128), Blank).unsupported(),
];

const BLOCK_ADDRESS: Kinds = Kinds::of(&[O::BlockAddress]);
const BLOCK_USER: Kinds = Kinds::of(&[O::BlockUser]);
const PEERS: Kinds = Kinds::of(&[O::SslPeerMap]);
const USERS: Kinds = Kinds::of(&[O::UserMap]);
const QMGRS: Kinds = Kinds::of(&[O::QueueManagerMap]);
const MAPS: Kinds = Kinds::of(&[O::AddressMap, O::SslPeerMap, O::UserMap, O::QueueManagerMap]);
const RECORDS: Kinds = MAPS.and(BLOCK_ADDRESS).and(BLOCK_USER);

pub(super) static CHANNEL_AUTH: &[Row] = &[
    set(MAPS, ADDRESS, 3506, text(264), Blank),
    set(BLOCK_ADDRESS, ADDRLIST, 3566, List { of: &text(48), max: 256 }, Blank),
    read_only(RECORDS, ALTDATE, 2027, text(12)),
    read_only(RECORDS, ALTTIME, 2028, text(8)),
    set(MAPS, CHCKCLNT, 258, CHECK_RECORD, Word(K::ASQMGR)),
    set(USERS, CLNTUSER, 3567, text(64), Blank),
    set(RECORDS, CUSTOM, 2119, text(128), Blank).unsupported(),
    set(RECORDS, DESCR, 2118, text(64), Blank),
    set(MAPS, MCAUSER, 3527, text(64), Blank),
    set(QMGRS, QMNAME, 2017, text(48), Blank),
    set(PEERS, SSLCERTI, 3550, text(1024), Blank),
    set(PEERS, SSLPEER, 3545, text(1024), Blank),
    set(BLOCK_USER, USERLIST, 3568, List { of: &text(64), max: 256 }, Blank),
    set(MAPS, USERSRC, 1638, Choice(&[(K::MAP, 0), (K::NOACCESS, 1), (K::CHANNEL, 2)]), Word(K::MAP)),
    set(RECORDS, WARN, 1639, NO_YES, Word(K::NO)),
];

const AUTHORITY_RECORD: Kinds = Kinds::of(&[O::AuthorityRecord]);
const AUTHORITY_SHOWN: Kinds = AUTHORITY_RECORD.and(Kinds::of(&[O::EntityAuthority]));

/// The attributes of authority records. The displayed ones are listed first, in IBM MQ's order.
pub(super) static AUTHORITY: &[Row] = &[
    read_only(AUTHORITY_SHOWN, ENTITY, 3068, text(64)),
    read_only(AUTHORITY_SHOWN, ENTTYPE, 1118, Choice(&[(K::PRINCIPAL, 1), (K::GROUP, 2)])),
    set(AUTHORITY_SHOWN, OBJTYPE, 1016, OBJECT_TYPE, Word(K::QUEUE)),
    read_only(AUTHORITY_SHOWN, AUTHLIST, 1115, AUTHORITIES),
    set(AUTHORITY_RECORD, AUTHADD, 1116, AUTHORITIES, Blank),
    set(AUTHORITY_RECORD, AUTHRMV, 1117, AUTHORITIES, Blank),
    set(AUTHORITY_SHOWN, GROUP, 3066, List { of: &text(1024), max: 256 }, Blank),
    set(AUTHORITY_SHOWN, PRINCIPAL, 3065, List { of: &text(1024), max: 256 }, Blank),
    set(AUTHORITY_RECORD, SERVCOMP, UNNUMBERED, text(48), Blank).unsupported(),
];

/// The result of MATCH(RUNCHECK), shown after the matching record: the user that the connection would run as,
/// or the reason it would be refused.
pub(super) static CHANNEL_CHECK: &[Row] = &[
    read_only(Kinds::of(&[O::ChannelCheck]), MCAUSER, 3527, text(64)),
    read_only(Kinds::of(&[O::ChannelCheck]), DESCR, 2118, text(1024)),
];

/// MQCHK
const CHECK: ValueType = Choice(&[(K::NONE, 1), (K::OPTIONAL, 0), (K::REQUIRED, 3), (K::REQDADM, 2)]);
const CHECK_LOCAL: ValueType = CHECK;
const CHECK_RECORD: ValueType = Choice(&[(K::ASQMGR, 4), (K::REQUIRED, 3), (K::REQDADM, 2)]);
const GROUPS: ValueType = Choice(&[(K::OS, 0), (K::SEARCHGRP, 1), (K::SEARCHUSR, 2), (K::SRCHGRPSN, 3)]);
/// MQAUTH values, including the keywords for groups of authorities.
const AUTHORITIES: ValueType = List {
    of: &Choice(&[
        (K::ALTUSR, 1),
        (K::BROWSE, 2),
        (K::CHG, 3),
        (K::CLR, 4),
        (K::CONNECT, 5),
        (K::CRT, 6),
        (K::DLT, 7),
        (K::DSP, 8),
        (K::GET, 9),
        (K::INQ, 10),
        (K::PUT, 11),
        (K::PASSALL, 12),
        (K::PASSID, 13),
        (K::SET, 14),
        (K::SETALL, 15),
        (K::SETID, 16),
        (K::CTRL, 17),
        (K::CTRLX, 18),
        (K::PUB, 19),
        (K::SUB, 20),
        (K::RESUME, 21),
        (K::SYSTEM, 22),
        (K::ALL, -1),
        (K::ALLADM, -2),
        (K::ALLMQI, -3),
        (K::NONE, 0),
    ]),
    max: 32,
};
/// MQOT
const OBJECT_TYPE: ValueType = Choice(&[
    (K::AUTHINFO, 7),
    (K::CHANNEL, 6),
    (K::CLNTCONN, 1014),
    (K::COMMINFO, 9),
    (K::LISTENER, 11),
    (K::NAMELIST, 2),
    (K::PROCESS, 3),
    (K::QUEUE, 1),
    (K::QMGR, 5),
    (K::RQMNAME, 16),
    (K::SERVICE, 12),
    (K::TOPIC, 8),
]);
