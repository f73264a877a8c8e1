//! Object kinds and sets of kinds. The attributes of each kind are defined in `table`.

use std::fmt;

use crate::words::Keyword;

/// An object namespace. Objects in the same namespace cannot share a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Namespace {
    /// The queue manager, of which there is only one.
    QueueManager,
    /// Queues of all types.
    Queue,
    /// Channels of all types except client-connection.
    Channel,
    /// Client-connection channels, which share their name with a server-connection channel.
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
    /// Channel authentication records, whose key is more than a name.
    ChannelAuth,
    /// Authority records.
    Authority,
    /// Runtime status, which can only be displayed.
    Status,
}

/// The static properties of an object kind.
struct KindInfo {
    kind: ObjectKind,
    namespace: Namespace,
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
        $kind:ident: $namespace:ident, $noun:literal, $name_word:literal, $type_words:expr, $number:expr, $default:expr, $text:literal;
    )+) => {
        /// The kind of an object.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum ObjectKind {
            $($(#[$meta])* $kind),+
        }

        /// The properties of each kind, in the order of the `ObjectKind` variants.
        static KIND_INFO: &[KindInfo] = &[$(KindInfo {
            kind: ObjectKind::$kind,
            namespace: Namespace::$namespace,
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

// The type numbers are MQQT, MQCHT, MQAIT and MQCAUT values. Status kinds use PCF's type values.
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
    /// The result of DISPLAY CHLAUTH MATCH(RUNCHECK).
    ChannelCheck: Status, "CHLAUTH", "CHLAUTH", None, None, None, "outcome of a connection";
    /// QSTATUS TYPE(QUEUE)
    QueueStatus: Status, "QSTATUS", "QUEUE", queue("QUEUE"), Some(1105), None, "status of a queue";
    /// QSTATUS TYPE(HANDLE)
    QueueHandle: Status, "QSTATUS", "QUEUE", queue("HANDLE"), Some(1104), None, "handle of a queue";
    /// The result of RESET QSTATS.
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
    fn info(self) -> &'static KindInfo {
        let info = &KIND_INFO[self as usize];
        debug_assert!(info.kind == self);
        info
    }

    /// Returns the namespace that objects of this kind belong to.
    pub fn namespace(self) -> Namespace {
        self.info().namespace
    }

    /// Returns the MQSC noun for this kind, such as QLOCAL.
    pub fn noun(self) -> &'static str {
        self.info().noun
    }

    /// Returns the keyword that labels the object's name in DISPLAY output.
    pub fn name_word(self) -> &'static str {
        self.info().name_word
    }

    /// Returns the keyword and value that show the type in DISPLAY output, such as TYPE(QLOCAL).
    pub fn type_words(self) -> Option<(&'static str, &'static str)> {
        self.info().type_words
    }

    /// Returns the type number used by MQINQ and PCF.
    pub fn type_number(self) -> Option<i32> {
        self.info().type_number
    }

    /// Returns the name of the object that a DEFINE without LIKE copies its attributes from.
    pub fn default_object(self) -> Option<&'static str> {
        self.info().default_object
    }

    /// Returns `true` if DEFINE creates objects of this kind. It does not create the queue manager, records
    /// or statuses.
    pub fn is_defined(self) -> bool {
        !matches!(
            self.namespace(),
            Namespace::QueueManager | Namespace::ChannelAuth | Namespace::Authority | Namespace::Status
        )
    }

    /// Returns `true` for every queue type. All queues share one namespace.
    pub const fn is_queue(self) -> bool {
        Kinds::QUEUES.contains(self)
    }

    /// Returns `true` for every channel type.
    pub const fn is_channel(self) -> bool {
        Kinds::CHANNELS.contains(self)
    }
}

impl fmt::Display for ObjectKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.info().text)
    }
}

/// A set of kinds, such as those that a noun covers or those that have a given attribute.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Kinds(u64);

impl Kinds {
    /// The empty set.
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
    /// All authentication information objects.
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

    /// Creates a set from a list of kinds.
    pub const fn of(kinds: &[ObjectKind]) -> Self {
        let (mut bits, mut at) = (0, 0);
        while at < kinds.len() {
            bits |= 1 << kinds[at] as u32;
            at += 1;
        }
        Self(bits)
    }

    /// Returns the union of the two sets.
    pub const fn and(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Returns the kinds in this set that are not in `other`.
    pub const fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    /// Returns `true` if the set contains `kind`.
    pub const fn contains(self, kind: ObjectKind) -> bool {
        self.0 & (1 << kind as u32) != 0
    }

    /// Returns `true` if the set is empty.
    pub const fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Iterates over the kinds in the order of [`ObjectKind::ALL`].
    pub fn iter(self) -> impl Iterator<Item = ObjectKind> {
        ObjectKind::ALL.iter().copied().filter(move |kind| self.contains(*kind))
    }

    /// Returns the kind if the set has exactly one.
    pub fn single(self) -> Option<ObjectKind> {
        let mut kinds = self.iter();
        kinds.next().filter(|_| kinds.next().is_none())
    }

    /// Returns the kind in this set with the given type keyword, such as SVRCONN among the channels.
    pub fn of_type(self, word: &str) -> Option<ObjectKind> {
        self.iter().find(|kind| kind.type_words().is_some_and(|(_, known)| known == word))
    }

    /// Returns the set's type keywords as a comma-separated list for error messages.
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

/// Parses the queue type in `DISPLAY QUEUE(x) TYPE(..)`.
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
    fn kind_info_follows_variant_order() {
        for (index, kind) in ObjectKind::ALL.iter().enumerate() {
            assert_eq!((KIND_INFO[index].kind, *kind as usize), (*kind, index));
        }
    }
}
