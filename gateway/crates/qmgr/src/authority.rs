//! Who may do what. Decided when somebody connects and when an object is opened, as in MQ: the handle keeps it, and puts
//! and gets look at no rule.
//!
//! ```text
//! MQCONN ──> connect: address and user against CHLAUTH and CONNAUTH ──> the user that the connection acts as
//! MQOPEN, MQPUT1 ──> open: options as authorities ──> records: what AUTHREC gives this user and its groups
//! a command of somebody ──> command: what it needs of which object ──> records
//! ```
//!
//! | module | what |
//! |---|---|
//! | `granted` | authorities as a set, and which there are for which type of object |
//! | `profile` | names with wildcards: what they are about, and which is more specific |
//! | `records` | AUTHREC: records, and what they come to for a user |
//! | `channels` | CHLAUTH: records, and which of them counts for a connection |
//! | `connect`, `partner`, `open`, `command` | what is asked for, and the answer |
//! | `tls` | SSLCIPH, SSLCAUTH and SSLPEER of a channel |
//! | `refused` | what an operator is told about a refusal |
//! | `set`, `show` | SET, DELETE and DISPLAY of both kinds of records |
//!
//! Users, their groups and their passwords are the owner's ([`Accounts`]): a password never comes here.

mod channels;
mod command;
mod connect;
mod granted;
mod on_behalf;
mod open;
mod partner;
mod profile;
mod records;
mod refused;
mod set;
mod show;
pub(crate) mod tls;

use std::fmt;

use mq_wire::pcf::ParameterId;
use mq_wire::{Reason, UserId};
use mqsc::{Attribute, Keyword, Unmatchable};
use store::Commit;

pub(crate) use self::channels::{ChannelRules, PREFIX as CHANNELS};
pub(crate) use self::connect::self_name;
pub use self::connect::{Arrival, Login};
pub(crate) use self::granted::ObjectType;
pub(crate) use self::open::{Asked, is_system};
pub(crate) use self::records::{Authorities, PREFIX as RECORDS};
pub use self::refused::{Refused, RefusedCall};
pub(crate) use self::set::recover as recover_rule;
pub use self::tls::{TlsRefusal, TlsSession, check_tls, tls_of_channel};

use crate::manager::QueueManager;
use crate::monitoring::events::{Event, Qualifier};

/// Who acts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rights {
    /// The owner itself, and administrators that it knows: everything.
    Admin,
    /// What nobody in particular puts, such as reports: everything but SYSTEM and transmission queues.
    Device,
    /// A device that acts as this user: what that user may put, and of it only what is neither a SYSTEM nor a transmission queue,
    /// by whatever name.
    DeviceAs(UserId),
    /// An application that acts as this user: what the authority records say.
    User(UserId),
}

/// Users as the owner knows them.
pub trait Accounts: fmt::Debug + Send + Sync {
    /// The groups of a user; none for one that is not defined.
    fn groups(&self, user: &UserId) -> Vec<String>;

    /// Whether the user is defined.
    fn is_defined(&self, user: &UserId) -> bool;

    /// Whether no user is defined.
    fn is_empty(&self) -> bool;

    /// Another number whenever something has changed.
    fn version(&self) -> u64;
}

/// Nobody is defined.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoAccounts;

impl Accounts for NoAccounts {
    fn groups(&self, _: &UserId) -> Vec<String> {
        Vec::new()
    }

    fn is_defined(&self, _: &UserId) -> bool {
        false
    }

    fn is_empty(&self) -> bool {
        true
    }

    fn version(&self) -> u64 {
        0
    }
}

/// The user that is an administrator without being defined, and the group whose members are.
pub(crate) const ADMINISTRATORS: &str = "mqm";
/// The group that everybody is in (IBM MQ reference, MQZ_CHECK_AUTHORITY).
pub(crate) const EVERYBODY: &str = "nobody";

/// The rules in force.
#[derive(Debug, Default)]
pub(crate) struct Rules {
    pub(crate) authorities: Authorities,
    pub(crate) channels: ChannelRules,
    /// What was refused in this step and not told yet.
    pub(crate) refused: Vec<Refused>,
}

impl QueueManager {
    /// Every refusal comes here: the owner is told with the effects of this step, and administrators who ask for events. Those of
    /// opens and closes come from `events`, which knows the call.
    pub(crate) fn refused(&mut self, refused: Refused) {
        let qualifier = match refused.call {
            RefusedCall::Connect => Some(Qualifier::ConnectNotAuthorized),
            RefusedCall::Command => Some(Qualifier::CommandNotAuthorized),
            RefusedCall::Open | RefusedCall::Close => None,
        };
        if let Some(qualifier) = qualifier.filter(|_| !refused.only_warned) {
            let event = Event::new(Attribute::AUTHOREV, Reason::NOT_AUTHORIZED).qualified(qualifier);
            let event = event.chars(ParameterId::CACF_USER_IDENTIFIER, refused.user);
            self.tell(event.chars(ParameterId::CACF_APPL_NAME, refused.appl_name));
        }
        self.rules.refused.push(refused);
    }

    /// Describes the first few stored records that can never match, and counts the rest.
    pub fn unmatchable_rules(&self) -> Vec<String> {
        const LISTED_MAX: usize = 10;
        let channels = self.rules.channels.by_number.values().filter_map(|rule| {
            let found = rule.unmatchable.as_ref()?;
            let name = rule.definition.name;
            Some(format!("CHLAUTH({name}) is not enforced: {found}; remove it with ACTION(REMOVE)"))
        });
        let authorities = self.rules.authorities.iter().filter_map(|(key, _)| {
            let of =
                if key.entity.word() == Keyword::GROUP { Attribute::GROUP } else { Attribute::PRINCIPAL };
            let found = Unmatchable::in_authority(key.profile, key.of.0, of, key.entity.name())?;
            Some(format!("AUTHREC {} is not enforced: {found}; remove it with DELETE AUTHREC", key.profile))
        });
        let mut all = channels.chain(authorities);
        let mut listed: Vec<String> = all.by_ref().take(LISTED_MAX).collect();
        let rest = all.count();
        listed.extend((rest > 0).then(|| format!("{rest} more CHLAUTH and AUTHREC records can never match")));
        listed
    }

    /// The records of a new queue manager, or of one that an older version has made.
    pub(crate) fn add_default_rules(&mut self, now_ms: u64, has: u8, commit: &mut Commit) {
        for command in crate::object::defaults::rules(self.settings.dev_objects, has) {
            // They are ours: a test runs all of them.
            if let Ok(command) = mqsc::read_command(command) {
                let _ = match command {
                    mqsc::Command::SetAuthority(set) => self.set_authority(&set, commit),
                    mqsc::Command::SetChannelAuth(set) => self.set_channel_auth(now_ms, &set, commit),
                    _ => Ok(()),
                };
            }
        }
    }
}
