//! Decides which user an MQCONN through a channel acts as, or why it is refused (IBM MQ, "Determining which
//! user is used for authorization").
//!
//! 1. A blocked address is refused.
//! 2. Credentials that cannot be verified are refused, unless CHCKCLNT(NONE). While no user is defined, they
//!    are ignored.
//! 3. The user is chosen from these, each overriding the previous one: the name that the client asserts; the
//!    channel's MCAUSER; the user of valid credentials, with ADOPTCTX(YES); the MCAUSER of the applicable
//!    mapping. A developer queue manager admits guests: a local client with only an asserted name, which is
//!    unknown here, acts as `app`.
//! 4. If the queue manager, the mapping, or a listener that other hosts can reach requires credentials, a
//!    connection without valid ones is refused. A certificate that SSLPEER or an SSLPEERMAP record names
//!    satisfies the listener's requirement, provided that MCAUSER gives it a user.
//! 5. A user that is blocked, or that lacks the authority to connect, is refused.

use std::net::IpAddr;
use std::time::Duration;

use mq_wire::{ChannelName, UserId};
use mqsc::{Attribute, Keyword, Name, ObjectKind, Space};

use super::channels::{ChannelRule, ChannelRules, Shown};
use super::granted::{Granted, ObjectType};
use super::records::SELF;
use super::{Refused, RefusedCall, Rights, TlsSession};
use crate::manager::QueueManager;
use crate::mqi::verb::Connect;
use crate::object::defaults;

/// The result of checking a client's user name and password.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Login {
    /// The client sent no password.
    None,
    /// The user is not defined.
    Unknown,
    /// The password is correct.
    Right,
    /// The password is incorrect.
    Wrong,
}

/// How a client connected, and the result of its authentication.
#[derive(Debug, Clone, Copy)]
pub struct Arrival {
    /// The channel that the client connected through.
    pub channel: ChannelName,
    /// The client's address.
    pub address: IpAddr,
    /// The result of checking the client's credentials.
    pub login: Login,
    /// Whether other hosts can reach the listener, in which case credentials are required.
    pub exposed: bool,
    /// The user that the channel's security exit assigned, if any.
    pub exit_user: Option<UserId>,
}

/// The CONNAUTH settings that apply to clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Wanted {
    /// The effective CHCKCLNT.
    pub(crate) check: Keyword,
    /// Whether ADOPTCTX is enabled.
    adopts: bool,
    /// FAILDLAY in seconds.
    pub(crate) delay_s: u32,
}

/// The result of a connection check, and the records that led to it.
#[derive(Debug)]
pub(crate) struct Decision<'a> {
    /// The user that the connection acts as, or would act as.
    pub(crate) user: UserId,
    /// The record that maps or blocks the connection.
    pub(crate) record: Option<&'a ChannelRule>,
    /// The reason, if the connection is refused.
    pub(crate) refused: Option<Box<Refused>>,
    /// The refusals by records that only warn.
    pub(crate) warned: Vec<Refused>,
}

impl QueueManager {
    /// Returns the effective CONNAUTH settings. If CONNAUTH names an object that does not exist, credentials
    /// are required.
    pub(crate) fn wanted_of_clients(&self, exposed: bool) -> Wanted {
        let name = self.this.attributes.name(Attribute::CONNAUTH).unwrap_or_default();
        let object = self.others.get(&(Space::AuthInfo, Name::from(mq_wire::QName(name.0))));
        let object = object.filter(|object| matches!(object.kind, ObjectKind::IdpwOs | ObjectKind::IdpwLdap));
        let keyword = |attribute| object.and_then(|object| object.attributes.keyword(attribute));
        let check = match keyword(Attribute::CHCKCLNT) {
            _ if self.are_credentials_required(exposed) => Keyword::REQUIRED,
            Some(check) => check,
            None if name.0.trimmed().is_empty() => Keyword::NONE,
            None => Keyword::REQUIRED,
        };
        let delay = object.and_then(|object| object.attributes.int(Attribute::FAILDLAY)).unwrap_or(1);
        Wanted {
            check,
            adopts: keyword(Attribute::ADOPTCTX) != Some(Keyword::NO),
            delay_s: delay.try_into().unwrap_or_default(),
        }
    }

    /// Returns how long the response to invalid credentials is delayed (FAILDLAY).
    pub fn fail_delay(&self) -> Duration {
        Duration::from_secs(self.wanted_of_clients(false).delay_s.into())
    }

    /// Returns whether a developer queue manager treats the client as a guest, because it is local and its
    /// asserted name is unknown.
    fn is_guest(&self, user: UserId, arrival: &Arrival) -> bool {
        self.settings.dev_objects
            && arrival.address.to_canonical().is_loopback()
            && !arrival.channel.trimmed().starts_with(b"SYSTEM.")
            && !self.is_administrator(user)
            && !self.settings.accounts.is_defined(&user)
            && !self.rules.authorities.names(user)
    }

    /// Returns whether credentials are required because other hosts can reach the listener. With
    /// `--insecure`, they are required only once a user is defined.
    pub(crate) fn are_credentials_required(&self, exposed: bool) -> bool {
        exposed && !(self.settings.insecure && self.settings.accounts.is_empty())
    }

    /// Returns the rights of a client connection, or `None` if it is refused. Records any refusals and
    /// warnings.
    pub(crate) fn admit(
        &mut self,
        connect: &Connect,
        arrival: &Arrival,
        tls: Option<&TlsSession>,
    ) -> Option<Rights> {
        let Decision { user, refused, warned, .. } = self.decide_entrance(connect.user, arrival, tls);
        let refused = self.recheck_tls(user, arrival, tls).err().or(refused);
        let is_refused = refused.is_some();
        for refused in warned.into_iter().chain(refused.map(|refused| *refused)) {
            self.refused(Refused { appl_name: connect.appl_name, ..refused });
        }
        (!is_refused).then_some(Rights::User(user))
    }

    pub(crate) fn decide_entrance(
        &self,
        flowed: UserId,
        arrival: &Arrival,
        tls: Option<&TlsSession>,
    ) -> Decision<'_> {
        let mut decision = Decision::of(flowed);
        decision.refused = self.judge(arrival, tls, &mut decision).err();
        decision
    }

    /// Returns the CHLAUTH records if CHLAUTH is enabled.
    pub(super) fn channel_rules(&self) -> Option<&ChannelRules> {
        let in_force = self.this.attributes.is(Attribute::CHLAUTH, Keyword::ENABLED);
        in_force.then_some(&self.rules.channels)
    }

    /// Runs the steps in the module documentation, and stops at the first refusal.
    fn judge<'a>(
        &'a self,
        arrival: &Arrival,
        tls: Option<&TlsSession>,
        decision: &mut Decision<'a>,
    ) -> Result<(), Box<Refused>> {
        let (flowed, address) = (decision.user, arrival.address);
        let rules = self.channel_rules();
        if let Some(rule) = rules.and_then(|rules| rules.blocked_address(address)) {
            decision.blocked(rule, arrival)?;
        }
        let wanted = self.wanted_of_clients(arrival.exposed);
        if arrival.login == Login::Wrong && wanted.check != Keyword::NONE {
            let remedy = format!(
                "use the correct password, or set a new one with `mqe-gateway users passwd {flowed}`"
            );
            return Err(arrival.refused(flowed, "the password is wrong".to_owned(), remedy));
        }
        if arrival.login == Login::Unknown
            && wanted.check != Keyword::NONE
            && !self.settings.accounts.is_empty()
        {
            let remedy =
                format!("correct the user name, or create the user with `mqe-gateway users add {flowed}`");
            return Err(arrival.refused(
                flowed,
                "a password was sent for a user that is not defined".to_owned(),
                remedy,
            ));
        }
        let logged_in = arrival.login == Login::Right && wanted.check != Keyword::NONE;
        let of_channel = self.others.get(&(Space::Channel, Name::from(arrival.channel)));
        let of_channel = of_channel.and_then(|channel| channel.attributes.text(Attribute::MCAUSER));
        let of_channel = of_channel.filter(|user| !user.is_empty()).map(UserId::cut);
        let mut vouched = if logged_in && wanted.adopts { Some(flowed) } else { of_channel };
        decision.user = vouched.unwrap_or(flowed);
        let mut checks = vec![(wanted.check, "CHCKCLNT of CONNAUTH".to_owned())];
        let text = flowed.to_string();
        let shown = Shown { channel: arrival.channel, address, user: &text, q_mgr: None, tls };
        let mapping = decision.mapping(rules, &shown, arrival)?;
        if let Some(rule) = mapping {
            vouched = rule.user().or(vouched);
            let check = rule.definition.attributes.keyword(Attribute::CHCKCLNT);
            checks.extend(check.map(|check| (check, format!("CHCKCLNT of {}", rule.describe()))));
        }
        let exposed =
            arrival.exposed && !(vouched.is_some() && self.is_certified(arrival.channel, tls, mapping));
        checks[0].0 = self.wanted_of_clients(exposed).check;
        let user = match arrival.exit_user.or(vouched) {
            Some(user) => user,
            None if self.is_guest(flowed, arrival) => UserId::cut(defaults::APPLICATIONS),
            None => flowed,
        };
        decision.user = user;
        let administrator = self.is_administrator(user);
        let wants =
            |check: Keyword| check == Keyword::REQUIRED || (check == Keyword::REQDADM && administrator);
        if let Some((check, of)) = checks.into_iter().find(|(check, _)| wants(*check) && !logged_in) {
            let rule = match self.are_credentials_required(exposed) {
                true => "credentials are required because other machines can reach the listener".to_owned(),
                false => format!("credentials are required: {of} is {check}"),
            };
            let mut remedy =
                "connect with the name and password of a user created by `mqe-gateway users add`".to_owned();
            if let Some(tls) = tls.filter(|tls| exposed && !tls.peer.is_empty()) {
                let (channel, peer) = (arrival.channel, tls.peer.replace('\'', "''"));
                remedy += &format!(
                    ", or SET CHLAUTH('{channel}') TYPE(SSLPEERMAP) SSLPEER('{peer}') MCAUSER('user')"
                );
            }
            return Err(arrival.refused(user, rule, remedy));
        }
        let blocked = rules.and_then(|rules| rules.blocked_user(arrival.channel, user, administrator));
        if let Some(rule) = blocked {
            decision.blocked(rule, arrival)?;
        }
        let this = self_name();
        if !self.may_now(user, ObjectType::QMGR, this).contains(Granted::CONNECT) {
            let (rule, remedy) = self.why_not(user, ObjectType::QMGR, this, Granted::CONNECT);
            return Err(arrival.refused(user, rule, remedy));
        }
        Ok(())
    }
}

impl Arrival {
    pub(super) fn refused(&self, user: UserId, rule: String, remedy: String) -> Box<Refused> {
        let asked = format!("connect through channel {} from {}", self.channel, self.address);
        Box::new(Refused {
            channel: self.channel,
            ..Refused::new(RefusedCall::Connect, user, asked, rule, remedy)
        })
    }
}

/// Returns the profile name of the queue manager's own authority records.
pub(crate) fn self_name() -> Name {
    Name::from(mq_wire::QName(mq_wire::Chars::cut(SELF)))
}

impl<'a> Decision<'a> {
    /// Creates a decision to which no record has been applied yet.
    pub(super) fn of(user: UserId) -> Self {
        Self { user, record: None, refused: None, warned: Vec::new() }
    }

    /// Returns the applicable mapping, if there is one, or an error if it denies access.
    pub(super) fn mapping(
        &mut self,
        rules: Option<&'a ChannelRules>,
        shown: &Shown<'_>,
        arrival: &Arrival,
    ) -> Result<Option<&'a ChannelRule>, Box<Refused>> {
        for rule in rules.map(|rules| rules.mappings(shown)).unwrap_or_default() {
            if !rule.definition.attributes.is(Attribute::USERSRC, Keyword::NOACCESS) {
                self.record = Some(rule);
                return Ok(Some(rule));
            }
            // A record that only warns falls through to the next one.
            self.blocked(rule, arrival)?;
        }
        Ok(None)
    }

    /// Applies a blocking record. Returns an error unless the record only warns.
    pub(super) fn blocked(&mut self, rule: &'a ChannelRule, arrival: &Arrival) -> Result<(), Box<Refused>> {
        let remedy = rule.lifted_for(arrival.channel, arrival.address);
        let refused = arrival.refused(self.user, rule.describe(), remedy);
        if rule.warns() {
            self.warned.push(Refused { only_warned: true, ..*refused });
            return Ok(());
        }
        self.record = Some(rule);
        Err(refused)
    }
}
