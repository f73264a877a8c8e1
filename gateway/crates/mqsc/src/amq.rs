//! The numbered AMQ messages that report the result of a command.

use std::fmt;

use crate::kind::{Namespace, ObjectKind};

/// The severity of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Severity {
    /// The command succeeded.
    Information,
    /// The command failed.
    Error,
}

macro_rules! messages {
    ($($name:ident = $number:literal $severity:ident $text:literal;)+) => {
        /// An AMQ message number.
        #[derive(Clone, Copy, PartialEq, Eq, Hash)]
        pub struct Amq(u16);

        impl Amq {
            $(#[doc = concat!("AMQ", stringify!($number), ": ", $text)] pub const $name: Self = Self($number);)+

            /// Returns the message text. For an error this is only a heading, because the error value carries
            /// the details.
            pub const fn text(self) -> &'static str {
                match self.0 {
                    $($number => $text,)+
                    _ => "",
                }
            }

            /// Returns the severity of the message.
            pub const fn severity(self) -> Severity {
                match self.0 {
                    $($number => Severity::$severity,)+
                    _ => Severity::Error,
                }
            }
        }
    };
}

messages! {
    COMMAND_SERVER_STARTED = 5024 Information "The command server has started.";
    COMMAND_SERVER_ENDED = 5025 Information "The command server has ended.";
    QUEUE_MANAGER_CHANGED = 8005 Information "IBM MQ queue manager changed.";
    QUEUE_CREATED = 8006 Information "IBM MQ queue created.";
    QUEUE_DELETED = 8007 Information "IBM MQ queue deleted.";
    QUEUE_CHANGED = 8008 Information "IBM MQ queue changed.";
    PROCESS_CREATED = 8010 Information "IBM MQ process created.";
    PROCESS_DELETED = 8011 Information "IBM MQ process deleted.";
    PROCESS_CHANGED = 8012 Information "IBM MQ process changed.";
    CHANNEL_CREATED = 8014 Information "IBM MQ channel created.";
    CHANNEL_DELETED = 8015 Information "IBM MQ channel deleted.";
    CHANNEL_CHANGED = 8016 Information "IBM MQ channel changed.";
    CHANNEL_START = 8018 Information "Start IBM MQ channel accepted.";
    CHANNEL_STOP = 8019 Information "Stop IBM MQ channel accepted.";
    CHANNEL_PING = 8020 Information "Ping IBM MQ channel complete.";
    LISTENER_START = 8021 Information "Request to start IBM MQ listener accepted.";
    QUEUE_CLEARED = 8022 Information "IBM MQ queue cleared.";
    CHANNEL_RESET = 8023 Information "IBM MQ channel reset.";
    CHANNEL_INITIATOR_STARTED = 8024 Information "IBM MQ channel initiator started.";
    CHANNEL_RESOLVED = 8025 Information "IBM MQ channel resolved.";
    SUBSCRIPTION_CHANGED = 8093 Information "IBM MQ subscription changed.";
    SUBSCRIPTION_CREATED = 8094 Information "IBM MQ subscription created.";
    SUBSCRIPTION_DELETED = 8095 Information "IBM MQ subscription deleted.";
    DISPLAY_SUBSCRIPTION = 8096 Information "IBM MQ subscription inquired.";
    UNEXPECTED = 8101 Error "Unexpected error.";
    NOT_AUTHORIZED = 8135 Error "Not authorized.";
    QUEUE_NOT_EMPTY = 8143 Error "The queue is not empty.";
    NOT_FOUND = 8147 Error "Object not found.";
    IN_USE = 8148 Error "Object in use.";
    EXISTS = 8150 Error "Object already exists.";
    LIKE_OF_OTHER_TYPE = 8152 Error "The object of LIKE is of another type.";
    NO_CONNECTION_NAME = 8214 Error "CONNAME is missing.";
    CHANNEL_EXISTS = 8226 Error "Channel already exists.";
    CHANNEL_NOT_FOUND = 8227 Error "Channel not found.";
    DISPLAY_CONNECTION = 8276 Information "Display Connection details.";
    SYNTAX = 8405 Error "Syntax error.";
    END_OF_INPUT = 8406 Error "Unexpected end of input.";
    DISPLAY_PROCESS = 8407 Information "Display Process details.";
    DISPLAY_QUEUE_MANAGER = 8408 Information "Display Queue Manager details.";
    DISPLAY_QUEUE = 8409 Information "Display Queue details.";
    DUPLICATE = 8411 Error "Keyword given twice.";
    RANGE = 8412 Error "Number out of range.";
    LENGTH = 8413 Error "Text too long.";
    DISPLAY_CHANNEL = 8414 Information "Display Channel details.";
    QUEUE_MANAGER_PING = 8415 Information "Ping IBM MQ Queue Manager command complete.";
    NO_ANSWER = 8416 Error "No answer from the command server.";
    DISPLAY_CHANNEL_STATUS = 8417 Information "Display Channel Status details.";
    CHANNEL_STATUS_NOT_FOUND = 8420 Error "Channel Status not found.";
    NAME = 8424 Error "Error in a name.";
    COMMANDS = 8426 Error "Not a command.";
    DISPLAY_QUEUE_STATUS = 8450 Information "Display queue status details.";
    CONNECTION_STOP = 8457 Information "IBM MQ connection stopped.";
    DISPLAY_NAMELIST = 8550 Information "Display namelist details.";
    NAMELIST_CHANGED = 8551 Information "IBM MQ namelist changed.";
    NAMELIST_CREATED = 8552 Information "IBM MQ namelist created.";
    NAMELIST_DELETED = 8553 Information "IBM MQ namelist deleted.";
    SECURITY_REFRESHED = 8560 Information "IBM MQ security cache refreshed.";
    AUTH_INFO_CREATED = 8563 Information "IBM MQ authentication information object created.";
    AUTH_INFO_DELETED = 8564 Information "IBM MQ authentication information object deleted.";
    DISPLAY_AUTH_INFO = 8566 Information "Display authentication information details.";
    AUTH_INFO_CHANGED = 8567 Information "IBM MQ authentication information changed.";
    FILTER = 8569 Error "Error in a filter.";
    SERVICE_CREATED = 8625 Information "IBM MQ service created.";
    LISTENER_CREATED = 8626 Information "IBM MQ listener created.";
    LISTENER_CHANGED = 8627 Information "IBM MQ listener changed.";
    LISTENER_DELETED = 8628 Information "IBM MQ listener deleted.";
    DISPLAY_SERVICE = 8629 Information "Display service information details.";
    DISPLAY_LISTENER = 8630 Information "Display listener information details.";
    DISPLAY_LISTENER_STATUS = 8631 Information "Display listener status details.";
    DISPLAY_SERVICE_STATUS = 8632 Information "Display service status details.";
    DISPLAY_TOPIC = 8633 Information "Display topic details.";
    SERVICE_CHANGED = 8634 Information "IBM MQ service changed.";
    SERVICE_DELETED = 8635 Information "IBM MQ service deleted.";
    TOPIC_CREATED = 8690 Information "IBM MQ topic created.";
    TOPIC_CHANGED = 8691 Information "IBM MQ topic changed.";
    TOPIC_DELETED = 8692 Information "IBM MQ topic deleted.";
    DISPLAY_QUEUE_MANAGER_STATUS = 8705 Information "Display Queue Manager Status Details.";
    LISTENER_STOP = 8706 Information "Request to stop IBM MQ Listener accepted.";
    QUEUE_MANAGER_RESET = 8719 Information "IBM MQ queue manager reset.";
    QUEUE_MANAGER_REFRESHED = 8724 Information "Refresh IBM MQ Queue Manager accepted.";
    LISTENER_ACTIVE = 8730 Error "Listener already active.";
    LISTENER_NOT_ACTIVE = 8731 Error "Listener not active.";
    SERVICE_START = 8733 Information "Request to start Service accepted.";
    SERVICE_STOP = 8735 Information "Request to stop Service accepted.";
    SERVICE_ACTIVE = 8736 Error "Service already active.";
    SERVICE_NOT_ACTIVE = 8737 Error "Service not active.";
    QUEUE_MOVED = 8740 Information "Messages moved.";
    NO_EFFECT = 8741 Information "Accepted, not enforced: it belongs to a part of MQ that is not offered here.";
    NO_EFFECT_YET = 8742 Error "Not done by this version.";
    CHANNEL_INITIATOR_STOP = 8743 Information "Request to stop IBM MQ channel initiator accepted.";
    COMM_INFO_CREATED = 8858 Information "IBM MQ comminfo created.";
    COMM_INFO_CHANGED = 8859 Information "IBM MQ comminfo changed.";
    COMM_INFO_DELETED = 8860 Information "IBM MQ comminfo deleted.";
    DISPLAY_COMM_INFO = 8861 Information "Display comminfo details.";
    AUTHORITY_SET = 8862 Information "IBM MQ authority record set.";
    AUTHORITY_DELETED = 8863 Information "IBM MQ authority record deleted.";
    DISPLAY_AUTHORITY = 8864 Information "Display authority record details.";
    AUTHORITY_NOT_FOUND = 8865 Error "Authority record not found.";
    DISPLAY_ENTITY = 8866 Information "Display entity authority details.";
    CHANNEL_AUTH_SET = 8877 Information "IBM MQ channel authentication record set.";
    DISPLAY_CHANNEL_AUTH = 8878 Information "Display channel authentication record details.";
    CHANNEL_AUTH_EXISTS = 8879 Error "Channel authentication record already exists.";
    CHANNEL_AUTH_NOT_FOUND = 8884 Error "Channel authentication record not found.";
    CHANNEL_DOUBT = 9507 Error "Doubt about the last batch.";
    CHANNEL_IN_USE = 9514 Error "Channel in use.";
    CHANNEL_NOT_ACTIVE = 9533 Error "Channel not active.";
    CHANNEL_EXIT_NOT_VALID = 9535 Error "User exit not valid.";
    KEY_REPOSITORY_ERROR = 9657 Error "Certificates not loaded.";
    CHANNEL_CHECK = 9783 Information "Outcome of such a connection.";
    CHANNEL_FAILED = 9999 Error "Channel ended abnormally.";
}

/// The success messages for one object kind.
struct KindMessages {
    displayed: Amq,
    created: Amq,
    changed: Amq,
    deleted: Amq,
}

fn messages_for(kind: ObjectKind) -> KindMessages {
    let (displayed, created, changed, deleted) = match kind.namespace() {
        Namespace::QueueManager => (
            Amq::DISPLAY_QUEUE_MANAGER,
            Amq::QUEUE_MANAGER_CHANGED,
            Amq::QUEUE_MANAGER_CHANGED,
            Amq::QUEUE_MANAGER_CHANGED,
        ),
        Namespace::Queue => (Amq::DISPLAY_QUEUE, Amq::QUEUE_CREATED, Amq::QUEUE_CHANGED, Amq::QUEUE_DELETED),
        Namespace::Channel | Namespace::ClientChannel => {
            (Amq::DISPLAY_CHANNEL, Amq::CHANNEL_CREATED, Amq::CHANNEL_CHANGED, Amq::CHANNEL_DELETED)
        }
        Namespace::Process => {
            (Amq::DISPLAY_PROCESS, Amq::PROCESS_CREATED, Amq::PROCESS_CHANGED, Amq::PROCESS_DELETED)
        }
        Namespace::Namelist => {
            (Amq::DISPLAY_NAMELIST, Amq::NAMELIST_CREATED, Amq::NAMELIST_CHANGED, Amq::NAMELIST_DELETED)
        }
        Namespace::Listener => {
            (Amq::DISPLAY_LISTENER, Amq::LISTENER_CREATED, Amq::LISTENER_CHANGED, Amq::LISTENER_DELETED)
        }
        Namespace::Service => {
            (Amq::DISPLAY_SERVICE, Amq::SERVICE_CREATED, Amq::SERVICE_CHANGED, Amq::SERVICE_DELETED)
        }
        Namespace::AuthInfo => {
            (Amq::DISPLAY_AUTH_INFO, Amq::AUTH_INFO_CREATED, Amq::AUTH_INFO_CHANGED, Amq::AUTH_INFO_DELETED)
        }
        Namespace::Topic => (Amq::DISPLAY_TOPIC, Amq::TOPIC_CREATED, Amq::TOPIC_CHANGED, Amq::TOPIC_DELETED),
        Namespace::Subscription => (
            Amq::DISPLAY_SUBSCRIPTION,
            Amq::SUBSCRIPTION_CREATED,
            Amq::SUBSCRIPTION_CHANGED,
            Amq::SUBSCRIPTION_DELETED,
        ),
        Namespace::CommInfo => {
            (Amq::DISPLAY_COMM_INFO, Amq::COMM_INFO_CREATED, Amq::COMM_INFO_CHANGED, Amq::COMM_INFO_DELETED)
        }
        Namespace::ChannelAuth => {
            let set = Amq::CHANNEL_AUTH_SET;
            (Amq::DISPLAY_CHANNEL_AUTH, set, set, set)
        }
        Namespace::Authority => {
            (Amq::DISPLAY_AUTHORITY, Amq::AUTHORITY_SET, Amq::AUTHORITY_SET, Amq::AUTHORITY_DELETED)
        }
        Namespace::Status => {
            let displayed = match kind {
                ObjectKind::Connection | ObjectKind::ConnectionHandle => Amq::DISPLAY_CONNECTION,
                ObjectKind::ChannelStatus => Amq::DISPLAY_CHANNEL_STATUS,
                ObjectKind::EntityAuthority => Amq::DISPLAY_ENTITY,
                ObjectKind::ChannelCheck => Amq::CHANNEL_CHECK,
                ObjectKind::ListenerStatus => Amq::DISPLAY_LISTENER_STATUS,
                ObjectKind::ServiceStatus => Amq::DISPLAY_SERVICE_STATUS,
                ObjectKind::QueueManagerStatus => Amq::DISPLAY_QUEUE_MANAGER_STATUS,
                _ => Amq::DISPLAY_QUEUE_STATUS,
            };
            (displayed, displayed, displayed, displayed)
        }
    };
    KindMessages { displayed, created, changed, deleted }
}

impl Amq {
    /// Returns the message that heads a displayed object of this kind.
    pub fn displayed(kind: ObjectKind) -> Self {
        messages_for(kind).displayed
    }

    /// Returns the message for a successful DEFINE of this kind.
    pub(crate) fn created(kind: ObjectKind) -> Self {
        messages_for(kind).created
    }

    /// Returns the message for a successful ALTER of this kind.
    pub(crate) fn changed(kind: ObjectKind) -> Self {
        messages_for(kind).changed
    }

    /// Returns the message for a successful DELETE of this kind.
    pub(crate) fn deleted(kind: ObjectKind) -> Self {
        messages_for(kind).deleted
    }

    /// Returns the "not found" message for this kind.
    pub(crate) fn not_found(kind: ObjectKind) -> Self {
        match kind.namespace() {
            Namespace::Channel | Namespace::ClientChannel => Self::CHANNEL_NOT_FOUND,
            Namespace::ChannelAuth => Self::CHANNEL_AUTH_NOT_FOUND,
            Namespace::Authority => Self::AUTHORITY_NOT_FOUND,
            Namespace::Status if kind == ObjectKind::ChannelStatus => Self::CHANNEL_STATUS_NOT_FOUND,
            _ => Self::NOT_FOUND,
        }
    }
}

impl Amq {
    /// Returns the message with this number, if this crate defines it.
    pub fn from_number(number: u16) -> Option<Self> {
        Some(Self(number)).filter(|message| !message.text().is_empty())
    }

    /// Returns the number without the `AMQ` prefix.
    pub const fn number(self) -> u16 {
        self.0
    }

    /// Formats the number with its severity letter, such as `AMQ8006I`, as IBM MQ 9.1 and later do.
    pub fn with_letter(self) -> String {
        let letter = match self.severity() {
            Severity::Information => 'I',
            Severity::Error => 'E',
        };
        format!("AMQ{:04}{letter}", self.0)
    }
}

impl fmt::Display for Amq {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "AMQ{:04}", self.0)
    }
}

impl fmt::Debug for Amq {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
