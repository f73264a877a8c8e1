//! The default objects and rules of a new queue manager.

use mq_wire::{Chars, QName};
use mqsc::{Attribute, Attributes, Keyword, Name, ObjectKind, Value};

use crate::authority::ADMINISTRATORS;
use crate::object::Definition;
use crate::settings::Settings;

/// MAXDEPTH and MAXMSGL for queues that must not fill up, such as the gateway's transmission queue and the
/// dead-letter queue.
const DEPTH_MAX: i32 = 999_999_999;
pub(crate) const LENGTH_MAX: i32 = 104_857_600;

/// MAXHANDS of a new queue manager. Every device is a destination, and Spring keeps a handle open for each
/// destination, so IBM MQ's 256 would limit an application to as many devices.
const HANDLES_MAX: i32 = 100_000;

/// The user id of applications on a queue manager with developer objects.
pub(crate) const APP_USER: &str = "app";
/// The user id under which devices put messages.
pub const DEVICES: &str = "device";

const DEV_AUTH_INFO: &str = "DEV.AUTHINFO";
const DEV_DEAD_LETTER_QUEUE: &str = "DEV.DEAD.LETTER.QUEUE";
const SYSTEM_DEAD_LETTER_QUEUE: &str = "SYSTEM.DEAD.LETTER.QUEUE";

/// An object to create, with the attributes that differ from the defaults for its kind.
pub(crate) type DefaultObject = (ObjectKind, Name, Attributes);

const LOCAL: &[&str] = &[
    "SYSTEM.DEFAULT.LOCAL.QUEUE",
    "SYSTEM.CHANNEL.SYNCQ",
    "SYSTEM.ADMIN.COMMAND.QUEUE",
    "SYSTEM.ADMIN.QMGR.EVENT",
    "SYSTEM.ADMIN.PERFM.EVENT",
    "SYSTEM.ADMIN.CHANNEL.EVENT",
    "SYSTEM.ADMIN.COMMAND.EVENT",
    "SYSTEM.ADMIN.CONFIG.EVENT",
    "SYSTEM.ADMIN.LOGGER.EVENT",
    "SYSTEM.ADMIN.ACCOUNTING.QUEUE",
    "SYSTEM.ADMIN.STATISTICS.QUEUE",
    "SYSTEM.ADMIN.ACTIVITY.QUEUE",
    "SYSTEM.ADMIN.TRACE.ROUTE.QUEUE",
    "SYSTEM.AUTH.DATA.QUEUE",
    "SYSTEM.CHLAUTH.DATA.QUEUE",
    "SYSTEM.PENDING.DATA.QUEUE",
];
/// The default initiation queues. Their MAXMSGL can be small because a trigger message has 684 bytes.
const INITIATION: &[&str] = &["SYSTEM.DEFAULT.INITIATION.QUEUE", "SYSTEM.CICS.INITIATION.QUEUE"];
const MODEL: &[&str] =
    &["SYSTEM.DEFAULT.MODEL.QUEUE", "SYSTEM.MQSC.REPLY.QUEUE", "SYSTEM.MQEXPLORER.REPLY.MODEL"];
/// The default channels: the templates for DEFINE, and others that IBM MQ has. The number is the [`VERSION`]
/// that added the channel.
const CHANNELS: &[(ObjectKind, &str, u8)] = &[
    (ObjectKind::ServerConnection, "SYSTEM.DEF.SVRCONN", 1),
    (ObjectKind::ServerConnection, "SYSTEM.ADMIN.SVRCONN", 1),
    (ObjectKind::Sender, "SYSTEM.DEF.SENDER", 2),
    (ObjectKind::Server, "SYSTEM.DEF.SERVER", 2),
    (ObjectKind::Receiver, "SYSTEM.DEF.RECEIVER", 2),
    (ObjectKind::Requester, "SYSTEM.DEF.REQUESTER", 2),
    (ObjectKind::ClientConnection, "SYSTEM.DEF.CLNTCONN", 2),
    (ObjectKind::ClusterSender, "SYSTEM.DEF.CLUSSDR", 2),
    (ObjectKind::ClusterReceiver, "SYSTEM.DEF.CLUSRCVR", 2),
    (ObjectKind::AmqpChannel, "SYSTEM.DEF.AMQP", 2),
];
const OTHER_OBJECTS: &[(ObjectKind, &str)] = &[
    (ObjectKind::Process, "SYSTEM.DEFAULT.PROCESS"),
    (ObjectKind::Namelist, "SYSTEM.DEFAULT.NAMELIST"),
    (ObjectKind::Listener, "SYSTEM.DEFAULT.LISTENER.TCP"),
    (ObjectKind::Service, "SYSTEM.DEFAULT.SERVICE"),
    (ObjectKind::CrlLdap, "SYSTEM.DEFAULT.AUTHINFO.CRLLDAP"),
    (ObjectKind::Ocsp, "SYSTEM.DEFAULT.AUTHINFO.OCSP"),
    (ObjectKind::IdpwOs, "SYSTEM.DEFAULT.AUTHINFO.IDPWOS"),
    (ObjectKind::IdpwLdap, "SYSTEM.DEFAULT.AUTHINFO.IDPWLDAP"),
    (ObjectKind::Topic, "SYSTEM.DEFAULT.TOPIC"),
    (ObjectKind::Subscription, "SYSTEM.DEFAULT.SUB"),
    (ObjectKind::CommInfo, "SYSTEM.DEFAULT.COMMINFO.MULTICAST"),
];

/// The rest of IBM MQ's default objects, each name without `SYSTEM.`. Scripts and dumps refer to them.
const ADDED_IN_V4: &[(ObjectKind, &str)] = &[
    (
        ObjectKind::LocalQueue,
        "ADMIN.PUBSUB.EVENT ADMIN.TRACE.ACTIVITY.QUEUE AMQP.COMMAND.QUEUE BROKER.ADMIN.STREAM BROKER.CONTROL.QUEUE \
         BROKER.DEFAULT.STREAM BROKER.INTER.BROKER.COMMUNICATIONS CLUSTER.COMMAND.QUEUE CLUSTER.HISTORY.QUEUE \
         CLUSTER.REPOSITORY.QUEUE CLUSTER.TRANSMIT.QUEUE DDELAY.LOCAL.QUEUE DOTNET.XARECOVERY.QUEUE \
         DURABLE.SUBSCRIBER.QUEUE HIERARCHY.STATE INTER.QMGR.CONTROL INTER.QMGR.FANREQ INTER.QMGR.PUBS \
         INTERNAL.REPLY.QUEUE PROTECTION.ERROR.QUEUE PROTECTION.POLICY.QUEUE RETAINED.PUB.QUEUE \
         SELECTION.EVALUATION.QUEUE SELECTION.VALIDATION.QUEUE",
    ),
    (
        ObjectKind::ModelQueue,
        "CLUSTER.TRANSMIT.MODEL.QUEUE DURABLE.MODEL.QUEUE JMS.TEMPQ.MODEL NDURABLE.MODEL.QUEUE REST.REPLY.QUEUE",
    ),
    (
        ObjectKind::Topic,
        "ADMIN.TOPIC BASE.TOPIC BROKER.ADMIN.STREAM BROKER.DEFAULT.STREAM BROKER.DEFAULT.SUBPOINT",
    ),
    (ObjectKind::Namelist, "QPUBSUB.QUEUE.NAMELIST QPUBSUB.SUBPOINT.NAMELIST"),
    (ObjectKind::Listener, "DEFAULT.LISTENER.LU62 DEFAULT.LISTENER.NETBIOS DEFAULT.LISTENER.SPX"),
    (ObjectKind::Service, "AMQP.SERVICE"),
];

/// Returns the attributes in which an object of [`ADDED_IN_V4`] differs from the defaults for its kind.
fn v4_attributes(kind: ObjectKind, name: &str) -> Vec<(Attribute, Value)> {
    let keyword_attribute = |attribute, keyword| (attribute, Value::Keyword(keyword));
    let names = |names: &[&str]| {
        let names = names.iter().map(|name| Value::Name(QName(Chars::truncated(name)).into()));
        vec![(Attribute::NAMES, Value::List(names.collect()))]
    };
    let (xmitq_usage, permanent) = (
        keyword_attribute(Attribute::USAGE, Keyword::XMITQ),
        keyword_attribute(Attribute::DEFTYPE, Keyword::PERMDYN),
    );
    match name {
        "CLUSTER.TRANSMIT.QUEUE" => vec![xmitq_usage],
        "CLUSTER.TRANSMIT.MODEL.QUEUE" => vec![xmitq_usage, permanent],
        "DURABLE.MODEL.QUEUE" | "NDURABLE.MODEL.QUEUE" => vec![permanent],
        "JMS.TEMPQ.MODEL" => shared_input().to_vec(),
        "DDELAY.LOCAL.QUEUE" => max_limits().to_vec(),
        "QPUBSUB.QUEUE.NAMELIST" => names(&["SYSTEM.BROKER.DEFAULT.STREAM", "SYSTEM.BROKER.ADMIN.STREAM"]),
        "QPUBSUB.SUBPOINT.NAMELIST" => names(&["SYSTEM.BROKER.DEFAULT.SUBPOINT"]),
        _ if kind == ObjectKind::Listener => {
            let transport = name.rsplit('.').next().and_then(Keyword::from_word);
            transport.map(|transport| keyword_attribute(Attribute::TRPTYPE, transport)).into_iter().collect()
        }
        _ => Vec::new(),
    }
}

/// Returns the attributes for shared input. JMS opens a temporary queue once to create it, and again for each
/// consumer.
fn shared_input() -> [(Attribute, Value); 2] {
    [(Attribute::SHARE, Value::Flag(true)), (Attribute::DEFSOPT, Value::Keyword(Keyword::SHARED))]
}

/// Returns `true` if DEFINE may overwrite the object without REPLACE. IBM MQ does not create
/// SYSTEM.ADMIN.SVRCONN, so scripts often define it.
pub(crate) fn is_implicitly_replaceable(definition: &Definition) -> bool {
    definition.name.object().0.trimmed() == b"SYSTEM.ADMIN.SVRCONN"
        && definition.altered_ms == definition.created_ms
        && definition.attributes == Attributes::defaults(definition.kind)
}

/// Returns `true` if DEFINE with REPLACE may change a default model queue to this kind, as the dumps of some
/// queue managers do.
pub(crate) fn may_change_kind(name: Name, kind: ObjectKind) -> bool {
    kind == ObjectKind::LocalQueue && name.object().0.trimmed() == b"SYSTEM.REST.REPLY.QUEUE"
}

/// The version of the default objects. Version 1 has queues and server-connection channels, 2 adds all other
/// kinds, 3 the authorization rules, and 4 the remaining objects of IBM MQ.
pub(crate) const VERSION: u8 = 4;

/// Returns the default objects that were added after version `installed_version`, which is 0 for a new queue
/// manager.
pub(crate) fn objects(settings: &Settings, installed_version: u8) -> Vec<DefaultObject> {
    let mut objects = Vec::new();
    let mut add = |since: u8, kind, name: &str, attributes: &[(Attribute, Value)]| {
        if since > installed_version {
            let name = Name::from(QName(Chars::truncated(name)));
            objects.push((kind, name, attributes.iter().cloned().collect::<Attributes>()));
        }
    };
    for name in LOCAL {
        add(1, ObjectKind::LocalQueue, name, &[]);
    }
    for name in INITIATION {
        add(1, ObjectKind::LocalQueue, name, &[(Attribute::MAXMSGL, Value::Int(1_000))]);
    }
    let channel_initiation =
        [(Attribute::MAXDEPTH, Value::Int(1_000)), (Attribute::MAXMSGL, Value::Int(1_000))];
    add(1, ObjectKind::LocalQueue, "SYSTEM.CHANNEL.INITQ", &channel_initiation);
    add(1, ObjectKind::LocalQueue, SYSTEM_DEAD_LETTER_QUEUE, &max_limits());
    for name in MODEL {
        add(1, ObjectKind::ModelQueue, name, &[]);
    }
    add(1, ObjectKind::AliasQueue, "SYSTEM.DEFAULT.ALIAS.QUEUE", &[]);
    add(1, ObjectKind::RemoteQueue, "SYSTEM.DEFAULT.REMOTE.QUEUE", &[]);
    for (kind, name, since) in CHANNELS {
        add(*since, *kind, name, &[]);
    }
    for (kind, name) in OTHER_OBJECTS {
        add(2, *kind, name, &[]);
    }
    let auto = [(Attribute::DESCR, Value::Text("Auto-defined by".to_owned()))];
    add(1, ObjectKind::ServerConnection, "SYSTEM.AUTO.SVRCONN", &auto);
    add(2, ObjectKind::Receiver, "SYSTEM.AUTO.RECEIVER", &auto);
    for (kind, names) in ADDED_IN_V4 {
        for name in names.split_whitespace() {
            add(4, *kind, &format!("SYSTEM.{name}"), &v4_attributes(*kind, name));
        }
    }
    if settings.dev_objects {
        for name in ["DEV.QUEUE.1", "DEV.QUEUE.2", "DEV.QUEUE.3"] {
            add(1, ObjectKind::LocalQueue, name, &[]);
        }
        add(1, ObjectKind::LocalQueue, DEV_DEAD_LETTER_QUEUE, &max_limits());
        let app = [(Attribute::MCAUSER, Value::Text(APP_USER.to_owned()))];
        add(1, ObjectKind::ServerConnection, "DEV.APP.SVRCONN", &app);
        let admin = [(Attribute::MCAUSER, Value::Text(ADMINISTRATORS.to_owned()))];
        add(1, ObjectKind::ServerConnection, "DEV.ADMIN.SVRCONN", &admin);
        let optional = [(Attribute::CHCKCLNT, Value::Keyword(Keyword::OPTIONAL))];
        add(3, ObjectKind::IdpwOs, DEV_AUTH_INFO, &optional);
        add(4, ObjectKind::ModelQueue, "DEV.APP.MODEL.QUEUE", &shared_input());
    }
    objects
}

/// Returns the definition of the gateway's transmission queue.
pub(crate) fn gateway_queue(settings: &Settings) -> DefaultObject {
    let mut attributes: Attributes = max_limits().into_iter().collect();
    attributes.set(Attribute::USAGE, Value::Keyword(Keyword::XMITQ));
    // A message that uses the default persistence should still reach its device after a restart.
    attributes.set(Attribute::DEFPSIST, Value::Keyword(Keyword::YES));
    attributes.set(Attribute::DESCR, Value::Text("Messages for devices".to_owned()));
    (ObjectKind::LocalQueue, Name::from(QName(settings.gateway.0)), attributes)
}

/// Returns the attributes in which a new queue manager differs from the defaults in the attribute table.
pub(crate) fn queue_manager_attributes(settings: &Settings) -> Attributes {
    let name = if settings.dev_objects { DEV_DEAD_LETTER_QUEUE } else { SYSTEM_DEAD_LETTER_QUEUE };
    let mut attributes = Attributes::new();
    attributes.set(Attribute::DEADQ, Value::Name(QName(Chars::truncated(name)).into()));
    attributes.set(Attribute::MAXHANDS, Value::Int(HANDLES_MAX));
    if settings.dev_objects {
        attributes.set(Attribute::CONNAUTH, dev_conn_auth());
    }
    attributes
}

/// Returns the CONNAUTH value for a queue manager with developer objects.
pub(crate) fn dev_conn_auth() -> Value {
    Value::Name(QName(Chars::truncated(DEV_AUTH_INFO)).into())
}

/// IBM MQ's default channel rules, and the permissions of devices.
const RULES: &[&str] = &[
    "SET CHLAUTH('*') TYPE(BLOCKUSER) USERLIST('*MQADMIN') DESCR('Default rule: no administrators')",
    "SET CHLAUTH('SYSTEM.*') TYPE(ADDRESSMAP) ADDRESS('*') USERSRC(NOACCESS) DESCR('Default rule: no SYSTEM channels')",
    "SET CHLAUTH('SYSTEM.ADMIN.SVRCONN') TYPE(ADDRESSMAP) ADDRESS('*') USERSRC(CHANNEL) DESCR('Default rule: for administration')",
    "SET AUTHREC PROFILE('**') OBJTYPE(QUEUE) PRINCIPAL('device') AUTHADD(PUT)",
];

/// The rules for the developer objects. Clients of DEV.APP.SVRCONN act as `app`, which may use all queues
/// except the SYSTEM ones. Clients of DEV.ADMIN.SVRCONN have full access from this host, and otherwise act as
/// the user that they log in as.
const DEV_RULES: &[&str] = &[
    "SET CHLAUTH('DEV.APP.SVRCONN') TYPE(ADDRESSMAP) ADDRESS('*') USERSRC(MAP) MCAUSER('app') DESCR('Applications act as app')",
    "SET CHLAUTH('DEV.ADMIN.SVRCONN') TYPE(BLOCKUSER) USERLIST('nobody') DESCR('Administrators may use this one')",
    "SET CHLAUTH('DEV.ADMIN.SVRCONN') TYPE(ADDRESSMAP) ADDRESS('127.*') USERSRC(MAP) MCAUSER('mqm') DESCR('From this machine')",
    "SET CHLAUTH('DEV.ADMIN.SVRCONN') TYPE(ADDRESSMAP) ADDRESS('::1') USERSRC(MAP) MCAUSER('mqm') DESCR('From this machine')",
    "SET AUTHREC OBJTYPE(QMGR) PRINCIPAL('app') AUTHADD(CONNECT,INQ)",
    "SET AUTHREC PROFILE('**') OBJTYPE(QUEUE) PRINCIPAL('app') AUTHADD(BROWSE,GET,INQ,PUT,PASSALL,PASSID)",
    "SET AUTHREC PROFILE('SYSTEM.**') OBJTYPE(QUEUE) PRINCIPAL('app') AUTHADD(NONE)",
    "SET AUTHREC PROFILE('SYSTEM.DEFAULT.MODEL.QUEUE') OBJTYPE(QUEUE) PRINCIPAL('app') AUTHADD(BROWSE,GET,INQ,PUT,PASSALL,PASSID)",
    "SET AUTHREC PROFILE('**') OBJTYPE(PROCESS) PRINCIPAL('app') AUTHADD(INQ)",
    "SET AUTHREC PROFILE('SYSTEM.**') OBJTYPE(PROCESS) PRINCIPAL('app') AUTHADD(NONE)",
    "SET AUTHREC PROFILE('**') OBJTYPE(NAMELIST) PRINCIPAL('app') AUTHADD(INQ)",
    "SET AUTHREC PROFILE('SYSTEM.**') OBJTYPE(NAMELIST) PRINCIPAL('app') AUTHADD(NONE)",
];

const DEV_RULE_ADDED_IN_V4: &str = "SET AUTHREC PROFILE('SYSTEM.JMS.TEMPQ.MODEL') OBJTYPE(QUEUE) PRINCIPAL('app') AUTHADD(BROWSE,GET,INQ,PUT,PASSALL,PASSID)";

/// Returns the commands for the default rules that were added after version `installed_version`.
pub(crate) fn rules(dev_objects: bool, installed_version: u8) -> impl Iterator<Item = &'static str> {
    let dev = if dev_objects { DEV_RULES } else { &[] };
    RULES
        .iter()
        .chain(dev)
        .copied()
        .filter(move |_| installed_version < 3)
        .chain((dev_objects && installed_version < 4).then_some(DEV_RULE_ADDED_IN_V4))
}

fn max_limits() -> [(Attribute, Value); 2] {
    [(Attribute::MAXDEPTH, Value::Int(DEPTH_MAX)), (Attribute::MAXMSGL, Value::Int(LENGTH_MAX))]
}
