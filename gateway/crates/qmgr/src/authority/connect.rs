//! MQCONN through a channel: who the connection acts as, or why it is refused
//! (IBM MQ, "Determining which user is used for authorization").
//!
//! 1. An address that is blocked is refused.
//! 2. Credentials that cannot be verified are refused, unless CHCKCLNT(NONE). While no user is defined, they are ignored.
//! 3. The user is, each overriding the one before: the client's word; MCAUSER of the channel; the user of right credentials, with
//!    ADOPTCTX(YES); MCAUSER of the mapping that counts.
//!    Developer queue managers let in whom nobody vouches for: a client of this machine that comes by its own word alone, with a
//!    name that nothing here knows, acts as `app`.
//! 4. Where credentials are required, by the queue manager, the mapping, or a listener that other machines can reach, a
//!    connection without right ones is refused. For the listener's requirement, a certificate that SSLPEER or an SSLPEERMAP
//!    record names takes their place, provided that MCAUSER gives it a user.
//! 5. A user that is blocked is refused, and one that may not connect.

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

/// What came of user and password.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Login {
    /// There was no password.
    None,
    /// The user is not defined.
    Unknown,
    /// The password is that of the user.
    Right,
    /// It is not.
    Wrong,
}

/// How a client came.
#[derive(Debug, Clone, Copy)]
pub struct Arrival {
    /// Through which channel.
    pub channel: ChannelName,
    /// From where.
    pub address: IpAddr,
    /// What came of its credentials.
    pub login: Login,
    /// Whether its listener can be reached from other machines: credentials are required there.
    pub exposed: bool,
    /// As whom the security exit of the channel wants it to act.
    pub exit_user: Option<UserId>,
}

/// What the queue manager wants of clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Wanted {
    /// CHCKCLNT in force.
    pub(crate) check: Keyword,
    /// ADOPTCTX
    adopts: bool,
    /// FAILDLAY in seconds.
    pub(crate) delay_s: u32,
}

/// The answer, and how it came about.
#[derive(Debug)]
pub(crate) struct Decision<'a> {
    /// As whom it acts, or would.
    pub(crate) user: UserId,
    /// The record that maps it, or blocks it.
    pub(crate) record: Option<&'a ChannelRule>,
    /// Why it is refused.
    pub(crate) refused: Option<Box<Refused>>,
    /// What would have refused it, but only warns.
    pub(crate) warned: Vec<Refused>,
}

impl QueueManager {
    /// CONNAUTH as it is in force. One that names nothing lets nobody in without credentials, which nobody can have.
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

    /// What a client waits for the answer to wrong credentials (FAILDLAY).
    pub fn fail_delay(&self) -> Duration {
        Duration::from_secs(self.wanted_of_clients(false).delay_s.into())
    }

    /// Whether a name that a client gives itself is nobody's, on a queue manager for developers.
    fn is_guest(&self, user: UserId, arrival: &Arrival) -> bool {
        self.settings.dev_objects
            && arrival.address.to_canonical().is_loopback()
            && !arrival.channel.trimmed().starts_with(b"SYSTEM.")
            && !self.is_administrator(user)
            && !self.settings.accounts.is_defined(&user)
            && !self.rules.authorities.names(user)
    }

    /// Whether they are, since others can reach the listener. With `--insecure` they are as soon as anybody can have some.
    pub(crate) fn are_credentials_required(&self, exposed: bool) -> bool {
        exposed && !(self.settings.insecure && self.settings.accounts.is_empty())
    }

    /// Decides, and notes what was refused.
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

    /// The records of channels, if they are in force.
    pub(super) fn channel_rules(&self) -> Option<&ChannelRules> {
        let in_force = self.this.attributes.is(Attribute::CHLAUTH, Keyword::ENABLED);
        in_force.then_some(&self.rules.channels)
    }

    /// The steps of this module's text, up to the one that refuses.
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

/// The name of the queue manager's own records.
pub(crate) fn self_name() -> Name {
    Name::from(mq_wire::QName(mq_wire::Chars::cut(SELF)))
}

impl<'a> Decision<'a> {
    /// Nothing is said yet.
    pub(super) fn of(user: UserId) -> Self {
        Self { user, record: None, refused: None, warned: Vec::new() }
    }

    /// The mapping that counts, if one does.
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
            // One that only warns leaves it to the next.
            self.blocked(rule, arrival)?;
        }
        Ok(None)
    }

    /// A rule says no. Whether that is the end of it: some only warn.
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
