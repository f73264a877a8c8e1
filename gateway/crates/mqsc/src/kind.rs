//! The kinds of objects and sets of them. What attributes a kind has is in `table`.

use std::fmt;

use crate::words::Keyword;

/// Whose names must differ: objects in one space cannot share a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Space {
    /// The queue manager, which is alone.
    QueueManager,
    /// Queues of all types.
    Queue,
    /// Channels of all types but one.
    Channel,
    /// Client-connection channels, which have the name of a server-connection channel somewhere.
    ClientChannel,
    /// Processes.
    Process,
    /// Namelists.
    Namelist,
    /// Listeners.
    Listener,
    /// Services.
    Service,
    /// Authentication information.
    AuthInfo,
    /// Topics.
    Topic,
    /// Subscriptions.
    Subscription,
    /// Communication information for multicast.
    CommInfo,
    /// Channel authentication records, which are found by more than a name.
    ChannelAuth,
    /// Authority records.
    Authority,
    /// What is shown of things that are at work.
    Status,
}

/// What is known about a kind.
struct Facts {
    kind: ObjectKind,
    space: Space,
    noun: &'static str,
    name_word: &'static str,
    type_words: Option<(&'static str, &'static str)>,
    type_number: Option<i32>,
    default_object: Option<&'static str>,
    text: &'static str,
}

macro_rules! kinds {
    ($(
        $(#[$meta:meta])*
        $kind:ident: $space:ident, $noun:literal, $name_word:literal, $type_words:expr, $number:expr, $default:expr, $text:literal;
    )+) => {
        /// What an object is.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum ObjectKind {
            $($(#[$meta])* $kind),+
        }

        /// In the order of the variants.
        static FACTS: &[Facts] = &[$(Facts {
            kind: ObjectKind::$kind,
            space: Space::$space,
            noun: $noun,
            name_word: $name_word,
            type_words: $type_words,
            type_number: $number,
            default_object: $default,
            text: $text,
        }),+];

        impl ObjectKind {
            /// Every kind.
            pub const ALL: &'static [Self] = &[$(Self::$kind),+];
        }
    };
}

const fn channel(word: &'static str) -> Option<(&'static str, &'static str)> {
    Some(("CHLTYPE", word))
}

const fn queue(word: &'static str) -> Option<(&'static str, &'static str)> {
    Some(("TYPE", word))
}

const fn auth(word: &'static str) -> Option<(&'static str, &'static str)> {
    Some(("AUTHTYPE", word))
}

// Numbers of types: MQQT, MQCHT, MQAIT, MQCAUT; of what is at work the types of PCF.
kinds! {
    /// The queue manager itself.
    QueueManager: QueueManager, "QMGR", "QMNAME", None, None, None, "queue manager";
    /// QLOCAL
    LocalQueue: Queue, "QLOCAL", "QUEUE", queue("QLOCAL"), Some(1), Some("SYSTEM.DEFAULT.LOCAL.QUEUE"), "local queue";
    /// QMODEL
    ModelQueue: Queue, "QMODEL", "QUEUE", queue("QMODEL"), Some(2), Some("SYSTEM.DEFAULT.MODEL.QUEUE"), "model queue";
    /// QALIAS
    AliasQueue: Queue, "QALIAS", "QUEUE", queue("QALIAS"), Some(3), Some("SYSTEM.DEFAULT.ALIAS.QUEUE"), "alias queue";
    /// QREMOTE
    RemoteQueue: Queue, "QREMOTE", "QUEUE", queue("QREMOTE"), Some(6), Some("SYSTEM.DEFAULT.REMOTE.QUEUE"), "remote queue";
    /// CHANNEL CHLTYPE(SDR)
    Sender: Channel, "CHANNEL", "CHANNEL", channel("SDR"), Some(1), Some("SYSTEM.DEF.SENDER"), "sender channel";
    /// CHANNEL CHLTYPE(SVR)
    Server: Channel, "CHANNEL", "CHANNEL", channel("SVR"), Some(2), Some("SYSTEM.DEF.SERVER"), "server channel";
    /// CHANNEL CHLTYPE(RCVR)
    Receiver: Channel, "CHANNEL", "CHANNEL", channel("RCVR"), Some(3), Some("SYSTEM.DEF.RECEIVER"), "receiver channel";
    /// CHANNEL CHLTYPE(RQSTR)
    Requester: Channel, "CHANNEL", "CHANNEL", channel("RQSTR"), Some(4), Some("SYSTEM.DEF.REQUESTER"), "requester channel";
    /// CHANNEL CHLTYPE(SVRCONN)
    ServerConnection: Channel, "CHANNEL", "CHANNEL", channel("SVRCONN"), Some(7), Some("SYSTEM.DEF.SVRCONN"), "server-connection channel";
    /// CHANNEL CHLTYPE(CLNTCONN)
    ClientConnection: ClientChannel, "CHANNEL", "CHANNEL", channel("CLNTCONN"), Some(6), Some("SYSTEM.DEF.CLNTCONN"), "client-connection channel";
    /// CHANNEL CHLTYPE(CLUSRCVR)
    ClusterReceiver: Channel, "CHANNEL", "CHANNEL", channel("CLUSRCVR"), Some(8), Some("SYSTEM.DEF.CLUSRCVR"), "cluster-receiver channel";
    /// CHANNEL CHLTYPE(CLUSSDR)
    ClusterSender: Channel, "CHANNEL", "CHANNEL", channel("CLUSSDR"), Some(9), Some("SYSTEM.DEF.CLUSSDR"), "cluster-sender channel";
    /// CHANNEL CHLTYPE(MQTT)
    TelemetryChannel: Channel, "CHANNEL", "CHANNEL", channel("MQTT"), Some(10), None, "telemetry channel";
    /// CHANNEL CHLTYPE(AMQP)
    AmqpChannel: Channel, "CHANNEL", "CHANNEL", channel("AMQP"), Some(11), Some("SYSTEM.DEF.AMQP"), "AMQP channel";
    /// PROCESS
    Process: Process, "PROCESS", "PROCESS", None, None, Some("SYSTEM.DEFAULT.PROCESS"), "process";
    /// NAMELIST
    Namelist: Namelist, "NAMELIST", "NAMELIST", None, None, Some("SYSTEM.DEFAULT.NAMELIST"), "namelist";
    /// LISTENER
    Listener: Listener, "LISTENER", "LISTENER", None, None, Some("SYSTEM.DEFAULT.LISTENER.TCP"), "listener";
    /// SERVICE
    Service: Service, "SERVICE", "SERVICE", None, None, Some("SYSTEM.DEFAULT.SERVICE"), "service";
    /// AUTHINFO AUTHTYPE(CRLLDAP)
    CrlLdap: AuthInfo, "AUTHINFO", "AUTHINFO", auth("CRLLDAP"), Some(1), Some("SYSTEM.DEFAULT.AUTHINFO.CRLLDAP"), "authentication information object for revocation lists";
    /// AUTHINFO AUTHTYPE(OCSP)
    Ocsp: AuthInfo, "AUTHINFO", "AUTHINFO", auth("OCSP"), Some(2), Some("SYSTEM.DEFAULT.AUTHINFO.OCSP"), "authentication information object for OCSP";
    /// AUTHINFO AUTHTYPE(IDPWOS)
    IdpwOs: AuthInfo, "AUTHINFO", "AUTHINFO", auth("IDPWOS"), Some(3), Some("SYSTEM.DEFAULT.AUTHINFO.IDPWOS"), "authentication information object for users of this queue manager";
    /// AUTHINFO AUTHTYPE(IDPWLDAP)
    IdpwLdap: AuthInfo, "AUTHINFO", "AUTHINFO", auth("IDPWLDAP"), Some(4), Some("SYSTEM.DEFAULT.AUTHINFO.IDPWLDAP"), "authentication information object for users of a directory";
    /// TOPIC
    Topic: Topic, "TOPIC", "TOPIC", None, None, Some("SYSTEM.DEFAULT.TOPIC"), "topic";
    /// SUB
    Subscription: Subscription, "SUB", "SUB", None, None, Some("SYSTEM.DEFAULT.SUB"), "subscription";
    /// COMMINFO
    CommInfo: CommInfo, "COMMINFO", "COMMINFO", None, None, Some("SYSTEM.DEFAULT.COMMINFO.MULTICAST"), "communication information object";
    /// CHLAUTH TYPE(BLOCKADDR)
    BlockAddress: ChannelAuth, "CHLAUTH", "CHLAUTH", queue("BLOCKADDR"), Some(2), None, "record of addresses that are blocked";
    /// CHLAUTH TYPE(BLOCKUSER)
    BlockUser: ChannelAuth, "CHLAUTH", "CHLAUTH", queue("BLOCKUSER"), Some(1), None, "record of users that are blocked";
    /// CHLAUTH TYPE(SSLPEERMAP)
    SslPeerMap: ChannelAuth, "CHLAUTH", "CHLAUTH", queue("SSLPEERMAP"), Some(3), None, "record for certificates";
    /// CHLAUTH TYPE(ADDRESSMAP)
    AddressMap: ChannelAuth, "CHLAUTH", "CHLAUTH", queue("ADDRESSMAP"), Some(4), None, "record for addresses";
    /// CHLAUTH TYPE(USERMAP)
    UserMap: ChannelAuth, "CHLAUTH", "CHLAUTH", queue("USERMAP"), Some(5), None, "record for users";
    /// CHLAUTH TYPE(QMGRMAP)
    QueueManagerMap: ChannelAuth, "CHLAUTH", "CHLAUTH", queue("QMGRMAP"), Some(6), None, "record for queue managers";
    /// AUTHREC
    AuthorityRecord: Authority, "AUTHREC", "PROFILE", None, None, None, "authority record";
    /// ENTAUTH
    EntityAuthority: Status, "ENTAUTH", "OBJNAME", None, None, None, "authority of somebody";
    /// What DISPLAY CHLAUTH MATCH(RUNCHECK) ends with.
    ChannelCheck: Status, "CHLAUTH", "CHLAUTH", None, None, None, "outcome of a connection";
    /// QSTATUS TYPE(QUEUE)
    QueueStatus: Status, "QSTATUS", "QUEUE", queue("QUEUE"), Some(1105), None, "status of a queue";
    /// QSTATUS TYPE(HANDLE)
    QueueHandle: Status, "QSTATUS", "QUEUE", queue("HANDLE"), Some(1104), None, "handle of a queue";
    /// What RESET QSTATS answers.
    QueueStatistics: Status, "QSTATS", "QUEUE", None, None, None, "statistics of a queue";
    /// CONN TYPE(CONN)
    Connection: Status, "CONN", "CONN", queue("CONN"), Some(1111), None, "connection";
    /// CONN TYPE(HANDLE)
    ConnectionHandle: Status, "CONN", "CONN", queue("HANDLE"), Some(1112), None, "handle of a connection";
    /// CHSTATUS
    ChannelStatus: Status, "CHSTATUS", "CHANNEL", None, None, None, "status of a channel";
    /// LSSTATUS
    ListenerStatus: Status, "LSSTATUS", "LISTENER", None, None, None, "status of a listener";
    /// SVSTATUS
    ServiceStatus: Status, "SVSTATUS", "SERVICE", None, None, None, "status of a service";
    /// QMSTATUS
    QueueManagerStatus: Status, "QMSTATUS", "QMNAME", None, None, None, "status of the queue manager";
}

impl ObjectKind {
    fn facts(self) -> &'static Facts {
        let facts = &FACTS[self as usize];
        debug_assert!(facts.kind == self);
        facts
    }

    /// Whose names it must not share.
    pub fn space(self) -> Space {
        self.facts().space
    }

    /// The noun that defines it.
    pub fn noun(self) -> &'static str {
        self.facts().noun
    }

    /// The word before the name when it is displayed.
    pub fn name_word(self) -> &'static str {
        self.facts().name_word
    }

    /// The word and value that say the type when it is displayed, such as TYPE(QLOCAL).
    pub fn type_words(self) -> Option<(&'static str, &'static str)> {
        self.facts().type_words
    }

    /// The number of the type in MQINQ and PCF.
    pub fn type_number(self) -> Option<i32> {
        self.facts().type_number
    }

    /// The object that lends its attributes to a DEFINE without LIKE.
    pub fn default_object(self) -> Option<&'static str> {
        self.facts().default_object
    }

    /// Whether it is made by DEFINE: not the queue manager, records and statuses.
    pub fn is_defined(self) -> bool {
        !matches!(self.space(), Space::QueueManager | Space::ChannelAuth | Space::Authority | Space::Status)
    }

    /// Whether it is a queue of any type. All queues share one name space.
    pub const fn is_queue(self) -> bool {
        Kinds::QUEUES.contains(self)
    }

    /// Whether it is a channel of any type.
    pub const fn is_channel(self) -> bool {
        Kinds::CHANNELS.contains(self)
    }
}

impl fmt::Display for ObjectKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.facts().text)
    }
}

/// A set of kinds: what a noun covers, or which objects have an attribute.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Kinds(u64);

impl Kinds {
    /// No kind.
    pub const NONE: Self = Self(0);
    /// The queue manager.
    pub const QUEUE_MANAGER: Self = Self::of(&[ObjectKind::QueueManager]);
    /// All queues.
    pub const QUEUES: Self = Self::of(&[
        ObjectKind::LocalQueue,
        ObjectKind::ModelQueue,
        ObjectKind::AliasQueue,
        ObjectKind::RemoteQueue,
    ]);
    /// All channels.
    pub const CHANNELS: Self = Self::of(&[
        ObjectKind::Sender,
        ObjectKind::Server,
        ObjectKind::Receiver,
        ObjectKind::Requester,
        ObjectKind::ServerConnection,
        ObjectKind::ClientConnection,
        ObjectKind::ClusterReceiver,
        ObjectKind::ClusterSender,
        ObjectKind::TelemetryChannel,
        ObjectKind::AmqpChannel,
    ]);
    /// All authentication information.
    pub const AUTH_INFOS: Self =
        Self::of(&[ObjectKind::CrlLdap, ObjectKind::Ocsp, ObjectKind::IdpwOs, ObjectKind::IdpwLdap]);

    /// All channel authentication records.
    pub const CHANNEL_AUTHS: Self = Self::of(&[
        ObjectKind::BlockAddress,
        ObjectKind::BlockUser,
        ObjectKind::SslPeerMap,
        ObjectKind::AddressMap,
        ObjectKind::UserMap,
        ObjectKind::QueueManagerMap,
    ]);

    /// The set of these kinds.
    pub const fn of(kinds: &[ObjectKind]) -> Self {
        let (mut bits, mut at) = (0, 0);
        while at < kinds.len() {
            bits |= 1 << kinds[at] as u32;
            at += 1;
        }
        Self(bits)
    }

    /// Those in this set and those in the other.
    pub const fn and(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Those in this set that are not in the other.
    pub const fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    /// Whether the kind is in it.
    pub const fn contains(self, kind: ObjectKind) -> bool {
        self.0 & (1 << kind as u32) != 0
    }

    /// Whether nothing is in it.
    pub const fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// The kinds, in the order of [`ObjectKind::ALL`].
    pub fn iter(self) -> impl Iterator<Item = ObjectKind> {
        ObjectKind::ALL.iter().copied().filter(move |kind| self.contains(*kind))
    }

    /// The only kind in it.
    pub fn single(self) -> Option<ObjectKind> {
        let mut kinds = self.iter();
        kinds.next().filter(|_| kinds.next().is_none())
    }

    /// The kind in it that has this word for its type, such as SVRCONN of the channels.
    pub fn of_type(self, word: &str) -> Option<ObjectKind> {
        self.iter().find(|kind| kind.type_words().is_some_and(|(_, known)| known == word))
    }

    /// The words of the types in it, for people.
    pub(crate) fn type_list(self) -> String {
        let words: Vec<_> = self.iter().filter_map(|kind| Some(kind.type_words()?.1)).collect();
        words.join(", ")
    }
}

impl fmt::Debug for Kinds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.iter()).finish()
    }
}

/// A type of queue in `DISPLAY QUEUE(x) TYPE(..)`.
pub(crate) fn queue_type(word: &str) -> Option<Kinds> {
    if word == Keyword::ALL.word() {
        return Some(Kinds::QUEUES);
    }
    if word == "QCLUSTER" {
        return Some(Kinds::NONE);
    }
    Kinds::QUEUES.of_type(word).map(|kind| Kinds::of(&[kind]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn facts_stand_in_the_order_of_the_kinds() {
        for (index, kind) in ObjectKind::ALL.iter().enumerate() {
            assert_eq!((FACTS[index].kind, *kind as usize), (*kind, index));
        }
    }
}
