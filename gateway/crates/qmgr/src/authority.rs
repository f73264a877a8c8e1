//! Authentication and authorization. As in MQ, access is decided at connect and at open. The handle keeps the
//! result, so puts and gets check no rules.
//!
//! ```text
//! MQCONN ──> connect: address and user against CHLAUTH and CONNAUTH ──> the user that the connection acts as
//! MQOPEN, MQPUT1 ──> open: options as authorities ──> records: what AUTHREC gives this user and its groups
//! a user's command ──> command: the authorities that it requires ──> records
//! ```
//!
//! | Module | Contents |
//! |---|---|
//! | `authority_set` | Sets of authorities, and those that apply to each object type |
//! | `profile` | Matching and ranking names with wildcards |
//! | `records` | AUTHREC records, and a user's effective authorities |
//! | `channels` | CHLAUTH records, and which one applies to a connection |
//! | `connect`, `partner`, `open`, `command` | The check for each kind of request |
//! | `on_behalf` | The check for puts whose destination a user's message names |
//! | `tls` | SSLCIPH, SSLCAUTH and SSLPEER of a channel |
//! | `refusal` | The explanation of a refusal for the operator |
//! | `identity` | the user of a message that is put to a transmission queue |
//! | `set`, `show` | SET, DELETE and DISPLAY of both kinds of records |
//!
//! The caller manages users, groups and passwords ([`Accounts`]). Passwords never reach this crate.

mod authority_set;
mod channels;
mod command;
mod connect;
mod identity;
mod on_behalf;
mod open;
mod partner;
mod profile;
mod records;
mod refusal;
mod set;
mod show;
pub(crate) mod tls;

use std::fmt;

use mq_wire::pcf::ParameterId;
use mq_wire::{Reason, UserId};
use mqsc::{Attribute, Keyword, UnmatchableValue};
use store::Commit;

pub(crate) use self::authority_set::ObjectType;
pub(crate) use self::channels::{ChannelRules, PREFIX as CHANNELS};
pub(crate) use self::connect::queue_manager_profile;
pub use self::connect::{ConnectionOrigin, Login};
pub(crate) use self::open::{AccessRequest, is_system_name};
pub(crate) use self::records::{Authorities, PREFIX as RECORDS};
pub use self::refusal::{AccessRefusal, RefusedCall};
pub(crate) use self::set::recover as recover_rule;
pub use self::tls::{TlsRefusal, TlsSession, check_tls, tls_of_channel};

use crate::manager::QueueManager;
use crate::monitoring::events::{Event, Qualifier};

/// The identity that an operation is authorized against.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rights {
    /// The gateway itself, or an administrator that it has identified. Everything is allowed.
    Admin,
    /// A put without a particular user, such as a report. Everything but SYSTEM and transmission queues is
    /// allowed.
    Device,
    /// A device that acts as this user. It may put where the user may, but never to a SYSTEM or transmission
    /// queue, under any name.
    DeviceAs(UserId),
    /// An application that acts as this user. The authority records decide.
    User(UserId),
}

/// The caller's user database.
pub trait Accounts: fmt::Debug + Send + Sync {
    /// Returns the user's groups, or none if the user is not defined.
    fn groups(&self, user: &UserId) -> Vec<String>;

    /// Returns whether the user is defined.
    fn is_defined(&self, user: &UserId) -> bool;

    /// Returns whether no users are defined.
    fn is_empty(&self) -> bool;

    /// Returns a number that changes whenever the accounts change.
    fn version(&self) -> u64;
}

/// An empty user database.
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

/// The name of the built-in administrator user, and of the group whose members are administrators.
pub(crate) const ADMINISTRATORS: &str = "mqm";
/// The group that contains every user (IBM MQ reference, MQZ_CHECK_AUTHORITY).
pub(crate) const PUBLIC_GROUP: &str = "nobody";

/// The AUTHREC and CHLAUTH records.
#[derive(Debug, Default)]
pub(crate) struct Rules {
    pub(crate) authorities: Authorities,
    pub(crate) channels: ChannelRules,
    /// The access refusals from the current call that have not been reported yet.
    pub(crate) refusals: Vec<AccessRefusal>,
    /// The last put whose user was replaced, until the caller takes it.
    replaced_user: Option<AccessRefusal>,
}

impl QueueManager {
    /// Records a refusal, which the caller receives with the effects of this step, and raises an authority
    /// event if enabled. Every refusal passes through here. The events for opens and closes are raised by
    /// `events`, which knows the call.
    pub(crate) fn record_refusal(&mut self, refusal: AccessRefusal) {
        let qualifier = match refusal.call {
            RefusedCall::Connect => Some(Qualifier::ConnectNotAuthorized),
            RefusedCall::Command => Some(Qualifier::CommandNotAuthorized),
            RefusedCall::Open | RefusedCall::Close => None,
        };
        if let Some(qualifier) = qualifier.filter(|_| !refusal.only_warned) {
            let event = Event::new(Attribute::AUTHOREV, Reason::NOT_AUTHORIZED).qualified(qualifier);
            let event = event.chars(ParameterId::CACF_USER_IDENTIFIER, refusal.user);
            self.raise_event(event.chars(ParameterId::CACF_APPL_NAME, refusal.appl_name));
        }
        self.rules.refusals.push(refusal);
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
            let entity_attribute =
                if key.entity.keyword() == Keyword::GROUP { Attribute::GROUP } else { Attribute::PRINCIPAL };
            let found = UnmatchableValue::in_authority(
                key.profile,
                key.object_type.0,
                entity_attribute,
                key.entity.name(),
            )?;
            Some(format!("AUTHREC {} is not enforced: {found}; remove it with DELETE AUTHREC", key.profile))
        });
        let mut all = channels.chain(authorities);
        let mut listed: Vec<String> = all.by_ref().take(LISTED_MAX).collect();
        let rest = all.count();
        listed.extend((rest > 0).then(|| format!("{rest} more CHLAUTH and AUTHREC records can never match")));
        listed
    }

    /// Adds the default records that the store lacks. `installed_version` is the version of the default
    /// objects that it already contains.
    pub(crate) fn add_default_rules(&mut self, now_ms: u64, installed_version: u8, commit: &mut Commit) {
        for command in crate::object::defaults::rules(self.settings.dev_objects, installed_version) {
            // Errors are ignored because these commands are built in, and a test runs all of them.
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
