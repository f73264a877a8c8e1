//! Sets of authorities, and the authorities that apply to each object type (IBM MQ reference, "setmqaut").

use std::fmt;
use std::ops::BitOr;

use mqsc::{Keyword, ObjectKind, Value};

/// A set of authorities for an object.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct AuthoritySet(u32);

macro_rules! authorities {
    ($($name:ident = $bit:literal)+) => {
        impl AuthoritySet {
            $(pub(crate) const $name: Self = Self(1 << $bit);)+
        }

        /// Each authority with its keyword, in display order. The bits are stored in records, so they must
        /// never change.
        const KEYWORDS: &[(AuthoritySet, Keyword)] = &[$((AuthoritySet::$name, Keyword::$name)),+];
    };
}

authorities! {
    ALTUSR = 0
    BROWSE = 1
    CHG = 2
    CLR = 3
    CONNECT = 4
    CRT = 5
    CTRL = 6
    CTRLX = 7
    DLT = 8
    DSP = 9
    GET = 10
    INQ = 11
    PUB = 12
    PUT = 13
    PASSALL = 14
    PASSID = 15
    RESUME = 16
    SET = 17
    SETALL = 18
    SETID = 19
    SUB = 20
    SYSTEM = 21
}

impl AuthoritySet {
    pub(crate) const NONE: Self = Self(0);
    pub(crate) const EVERYTHING: Self = Self(u32::MAX);
    const CONTEXT: Self = Self(Self::PASSALL.0 | Self::PASSID.0 | Self::SETALL.0 | Self::SETID.0);
    const ADMINISTRATION: Self = Self(Self::CHG.0 | Self::CRT.0 | Self::DLT.0 | Self::DSP.0);

    pub(crate) fn bits(self) -> u32 {
        self.0
    }

    pub(crate) fn from_bits(bits: u32) -> Self {
        Self(bits)
    }

    pub(crate) fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    pub(crate) fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    /// Parses a list of authority keywords. `ALL`, `ALLMQI` and `ALLADM` expand to the authorities of the
    /// object type.
    pub(crate) fn from_keywords(object_type: ObjectType, keywords: &[Value]) -> Self {
        let parse_one = |value: &Value| match value {
            Value::Keyword(Keyword::ALL) => object_type.all_mqi() | object_type.all_admin(),
            Value::Keyword(Keyword::ALLMQI) => object_type.all_mqi(),
            Value::Keyword(Keyword::ALLADM) => object_type.all_admin(),
            Value::Keyword(keyword) => KEYWORDS
                .iter()
                .find(|(_, known)| known == keyword)
                .map_or(Self::NONE, |(granted, _)| *granted),
            _ => Self::NONE,
        };
        keywords.iter().map(parse_one).fold(Self::NONE, Self::bitor)
    }

    /// Returns the keywords that AUTHLIST shows.
    pub(crate) fn to_keywords(self) -> Value {
        let keywords = KEYWORDS.iter().filter(|(granted, _)| self.contains(*granted));
        let mut list: Vec<Value> = keywords.map(|(_, keyword)| Value::Keyword(*keyword)).collect();
        if list.is_empty() {
            list.push(Value::Keyword(Keyword::NONE));
        }
        Value::List(list)
    }
}

impl BitOr for AuthoritySet {
    type Output = Self;
    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

impl fmt::Display for AuthoritySet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let keywords: Vec<_> = KEYWORDS
            .iter()
            .filter(|(granted, _)| self.contains(*granted))
            .map(|(_, keyword)| keyword.word())
            .collect();
        f.write_str(if keywords.is_empty() { "NONE" } else { "" })?;
        f.write_str(&keywords.join(","))
    }
}

impl fmt::Debug for AuthoritySet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The OBJTYPE of an authority record.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ObjectType(pub(crate) Keyword);

impl ObjectType {
    pub(crate) const QUEUE: Self = Self(Keyword::QUEUE);
    pub(crate) const QMGR: Self = Self(Keyword::QMGR);
    pub(crate) const PROCESS: Self = Self(Keyword::PROCESS);
    pub(crate) const NAMELIST: Self = Self(Keyword::NAMELIST);

    /// Returns the object type whose records protect objects of this kind.
    pub(crate) fn for_kind(kind: ObjectKind) -> Self {
        Self(match kind {
            kind if kind.is_queue() => Keyword::QUEUE,
            ObjectKind::QueueStatus | ObjectKind::QueueHandle | ObjectKind::QueueStatistics => Keyword::QUEUE,
            ObjectKind::ClientConnection => Keyword::CLNTCONN,
            kind if kind.is_channel() || kind == ObjectKind::ChannelStatus => Keyword::CHANNEL,
            ObjectKind::Process => Keyword::PROCESS,
            ObjectKind::Namelist => Keyword::NAMELIST,
            ObjectKind::Listener | ObjectKind::ListenerStatus => Keyword::LISTENER,
            ObjectKind::Service | ObjectKind::ServiceStatus => Keyword::SERVICE,
            ObjectKind::CrlLdap | ObjectKind::Ocsp | ObjectKind::IdpwOs | ObjectKind::IdpwLdap => {
                Keyword::AUTHINFO
            }
            ObjectKind::Topic | ObjectKind::Subscription => Keyword::TOPIC,
            ObjectKind::CommInfo => Keyword::COMMINFO,
            _ => Keyword::QMGR,
        })
    }

    /// Returns the authorities that ALLMQI grants.
    fn all_mqi(self) -> AuthoritySet {
        use AuthoritySet as G;
        match self.0 {
            Keyword::QUEUE => G::CONTEXT | G::BROWSE | G::GET | G::INQ | G::PUT | G::SET,
            Keyword::QMGR => G::ALTUSR | G::CONNECT | G::INQ | G::SET | G::SETALL | G::SETID | G::SYSTEM,
            Keyword::PROCESS | Keyword::NAMELIST => G::INQ | G::SET,
            Keyword::TOPIC => G::CONTEXT | G::PUB | G::SUB | G::RESUME,
            Keyword::RQMNAME => G::CONTEXT | G::PUT,
            _ => G::INQ,
        }
    }

    /// Returns the authorities that ALLADM grants.
    fn all_admin(self) -> AuthoritySet {
        use AuthoritySet as G;
        match self.0 {
            Keyword::QUEUE => G::ADMINISTRATION | G::CLR,
            Keyword::CHANNEL => G::ADMINISTRATION | G::CTRL | G::CTRLX,
            Keyword::LISTENER | Keyword::SERVICE | Keyword::TOPIC => G::ADMINISTRATION | G::CTRL,
            Keyword::RQMNAME => G::NONE,
            _ => G::ADMINISTRATION,
        }
    }
}

impl fmt::Display for ObjectType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0.word())
    }
}

impl fmt::Debug for ObjectType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
