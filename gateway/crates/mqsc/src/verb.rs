//! The MQSC verbs and nouns, their abbreviations, and their valid combinations.

use std::fmt;

use crate::kind::{Kinds, ObjectKind};

macro_rules! verbs {
    ($($variant:ident = $word:literal $(, $short:literal)*;)+) => {
        /// An MQSC verb. Verbs without their own [`Command`](crate::Command) variant are included so that
        /// messages can name them.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        pub enum Verb {
            $(#[doc = concat!("`", $word, "`")] $variant),+
        }

        impl Verb {
            /// The full keywords of all verbs.
            pub(crate) const WORDS: &'static [&'static str] = &[$($word),+];

            /// Returns the full keyword.
            pub const fn word(self) -> &'static str {
                match self { $(Self::$variant => $word),+ }
            }

            /// Parses an upper-case verb. Only the documented abbreviations are accepted.
            pub fn from_word(word: &str) -> Option<Self> {
                match word {
                    $($word $(| $short)* => Some(Self::$variant),)+
                    _ => None,
                }
            }
        }
    };
}

verbs! {
    Alter = "ALTER", "ALT";
    Clear = "CLEAR";
    Define = "DEFINE", "DEF";
    Delete = "DELETE";
    Display = "DISPLAY", "DIS";
    End = "END", "EXIT", "QUIT";
    Move = "MOVE";
    Ping = "PING";
    Refresh = "REFRESH", "REF";
    Reset = "RESET";
    Resolve = "RESOLVE";
    Resume = "RESUME";
    Set = "SET";
    Start = "START", "STA";
    Stop = "STOP";
    Suspend = "SUSPEND";
}

impl fmt::Display for Verb {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.word())
    }
}

/// An MQSC noun, which names the type of object that a command acts on.
#[derive(Debug)]
pub(crate) struct Noun {
    /// The full keyword.
    pub(crate) word: &'static str,
    /// The abbreviation, or an empty string if there is none.
    short: &'static str,
    /// The verbs that IBM MQ accepts with this noun.
    pub(crate) verbs: &'static [Verb],
    /// The object kinds that the noun covers.
    pub(crate) kinds: Kinds,
    /// The maximum length of the object name, or 0 if the noun takes no name.
    pub(crate) name_length_max: usize,
}

impl Noun {
    /// Returns the keywords of the nouns that `verb` accepts.
    pub(crate) fn words_for(verb: Verb) -> Vec<&'static str> {
        NOUNS.iter().filter(|noun| noun.verbs.contains(&verb)).map(|noun| noun.word).collect()
    }

    /// Looks up a noun by its upper-case keyword or abbreviation.
    pub(crate) fn from_word(word: &str) -> Option<&'static Self> {
        NOUNS.iter().find(|noun| noun.word == word || (!noun.short.is_empty() && noun.short == word))
    }
}

/// The verbs for objects that can be defined but not started.
const DEFINABLE: &[Verb] = &[Verb::Define, Verb::Alter, Verb::Delete, Verb::Display];
/// The verbs for objects that can also be started and stopped.
const RUNNABLE: &[Verb] = &[Verb::Define, Verb::Alter, Verb::Delete, Verb::Display, Verb::Start, Verb::Stop];
const DISPLAY_ONLY: &[Verb] = &[Verb::Display];

const fn noun(
    word: &'static str,
    short: &'static str,
    verbs: &'static [Verb],
    kinds: &[ObjectKind],
    name_length_max: usize,
) -> Noun {
    Noun { word, short, verbs, kinds: Kinds::of(kinds), name_length_max }
}

static NOUNS: &[Noun] = {
    use ObjectKind as O;
    use Verb::*;
    &[
        noun("QLOCAL", "QL", &[Define, Alter, Delete, Display, Clear, Move], &[O::LocalQueue], 48),
        noun("QMODEL", "QM", DEFINABLE, &[O::ModelQueue], 48),
        noun("QALIAS", "QA", DEFINABLE, &[O::AliasQueue], 48),
        noun("QREMOTE", "QR", DEFINABLE, &[O::RemoteQueue], 48),
        Noun { word: "QUEUE", short: "Q", verbs: DISPLAY_ONLY, kinds: Kinds::QUEUES, name_length_max: 48 },
        noun("QMGR", "", &[Alter, Display, Ping, Refresh, Reset, Resume, Suspend], &[O::QueueManager], 0),
        Noun {
            word: "CHANNEL",
            short: "CHL",
            verbs: &[Define, Alter, Delete, Display, Start, Stop, Ping, Reset, Resolve],
            kinds: Kinds::CHANNELS,
            name_length_max: 20,
        },
        noun("PROCESS", "PRO", DEFINABLE, &[O::Process], 48),
        noun("NAMELIST", "NL", DEFINABLE, &[O::Namelist], 48),
        noun("LISTENER", "LSTR", RUNNABLE, &[O::Listener], 48),
        noun("SERVICE", "", RUNNABLE, &[O::Service], 48),
        Noun { word: "AUTHINFO", short: "", verbs: DEFINABLE, kinds: Kinds::AUTH_INFOS, name_length_max: 48 },
        noun("TOPIC", "", DEFINABLE, &[O::Topic], 48),
        noun("SUB", "", DEFINABLE, &[O::Subscription], 48),
        noun("COMMINFO", "", DEFINABLE, &[O::CommInfo], 48),
        Noun {
            word: "CHLAUTH",
            short: "",
            verbs: &[Set, Display],
            kinds: Kinds::CHANNEL_AUTHS,
            name_length_max: 20,
        },
        noun("AUTHREC", "", &[Set, Delete, Display], &[O::AuthorityRecord], 0),
        noun("ENTAUTH", "", DISPLAY_ONLY, &[O::EntityAuthority], 0),
        noun("SECURITY", "SEC", &[Refresh], &[], 0),
        noun("CLUSTER", "", &[Refresh, Reset], &[], 48),
        noun("CHINIT", "CHI", &[Start, Stop], &[], 0),
        noun("CMDSERV", "", &[Start, Stop], &[], 0),
        noun("QSTATS", "", &[Reset], &[O::QueueStatistics], 48),
        noun("CONN", "", &[Display, Stop], &[O::Connection, O::ConnectionHandle], 48),
        noun("QSTATUS", "QS", DISPLAY_ONLY, &[O::QueueStatus, O::QueueHandle], 48),
        noun("CHSTATUS", "CHS", DISPLAY_ONLY, &[O::ChannelStatus], 20),
        noun("LSSTATUS", "", DISPLAY_ONLY, &[O::ListenerStatus], 48),
        noun("SVSTATUS", "", DISPLAY_ONLY, &[O::ServiceStatus], 48),
        noun("QMSTATUS", "", DISPLAY_ONLY, &[O::QueueManagerStatus], 0),
        // Nouns of unsupported MQ features. DISPLAY never finds anything for them.
        noun("APSTATUS", "", DISPLAY_ONLY, &[], 48),
        noun("AUTHSERV", "", DISPLAY_ONLY, &[], 0),
        noun("CLUSQMGR", "", DISPLAY_ONLY, &[], 48),
        noun("LOG", "", &[Set], &[], 0),
        noun("POLICY", "", &[Set, Delete, Display], &[], 48),
        noun("PUBSUB", "", DISPLAY_ONLY, &[], 0),
        noun("QCLUSTER", "QC", DISPLAY_ONLY, &[], 48),
        noun("SBSTATUS", "", DISPLAY_ONLY, &[], 48),
        noun("TCLUSTER", "", DISPLAY_ONLY, &[], 48),
        noun("TOPICSTR", "", &[Clear], &[], 48),
        noun("TPSTATUS", "TPS", DISPLAY_ONLY, &[], 48),
    ]
};
