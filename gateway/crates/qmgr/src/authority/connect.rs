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
use mqsc::{Attribute, Keyword, Name, Namespace, ObjectKind};

use super::authority_set::{AuthoritySet, ObjectType};
use super::channels::{ChannelRule, ChannelRules, PeerInfo};
use super::records::SELF;
use super::{AccessRefusal, RefusedCall, Rights, TlsSession};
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
pub struct ConnectionOrigin {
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
pub(crate) struct ConnAuthPolicy {
    /// The effective CHCKCLNT.
    pub(crate) check: Keyword,
    /// Whether ADOPTCTX is enabled.
    adopt_context: bool,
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
    pub(crate) refusal: Option<Box<AccessRefusal>>,
    /// The refusals by records that only warn.
    pub(crate) warnings: Vec<AccessRefusal>,
}

impl QueueManager {
    /// Returns the effective CONNAUTH settings. If CONNAUTH names an object that does not exist, credentials
    /// are required.
    pub(crate) fn conn_auth_policy(&self, exposed: bool) -> ConnAuthPolicy {
        let name = self.qmgr_definition.attributes.name(Attribute::CONNAUTH).unwrap_or_default();
        let object = self.other_definitions.get(&(Namespace::AuthInfo, Name::from(mq_wire::QName(name.0))));
        let object = object.filter(|object| matches!(object.kind, ObjectKind::IdpwOs | ObjectKind::IdpwLdap));
        let keyword = |attribute| object.and_then(|object| object.attributes.keyword(attribute));
        let check = match keyword(Attribute::CHCKCLNT) {
            _ if self.are_credentials_required(exposed) => Keyword::REQUIRED,
            Some(check) => check,
            None if name.0.trimmed().is_empty() => Keyword::NONE,
            None => Keyword::REQUIRED,
        };
        let delay = object.and_then(|object| object.attributes.int(Attribute::FAILDLAY)).unwrap_or(1);
        ConnAuthPolicy {
            check,
            adopt_context: keyword(Attribute::ADOPTCTX) != Some(Keyword::NO),
            delay_s: delay.try_into().unwrap_or_default(),
        }
    }

    /// Returns how long the response to invalid credentials is delayed (FAILDLAY).
    pub fn fail_delay(&self) -> Duration {
        Duration::from_secs(self.conn_auth_policy(false).delay_s.into())
    }

    /// Returns whether a developer queue manager treats the client as a guest, because it is local and its
    /// asserted name is unknown.
    fn is_guest(&self, user: UserId, origin: &ConnectionOrigin) -> bool {
        self.settings.dev_objects
            && origin.address.to_canonical().is_loopback()
            && !origin.channel.trimmed().starts_with(b"SYSTEM.")
            && !self.is_administrator(user)
            && !self.settings.accounts.is_defined(&user)
            && !self.rules.authorities.has_principal(user)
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
        origin: &ConnectionOrigin,
        tls: Option<&TlsSession>,
    ) -> Option<Rights> {
        let Decision { user, refusal, warnings, .. } = self.decide_admission(connect.user, origin, tls);
        let refusal = self.recheck_tls(user, origin, tls).err().or(refusal);
        let is_refused = refusal.is_some();
        for refusal in warnings.into_iter().chain(refusal.map(|refusal| *refusal)) {
            self.record_refusal(AccessRefusal { appl_name: connect.appl_name, ..refusal });
        }
        (!is_refused).then_some(Rights::User(user))
    }

    pub(crate) fn decide_admission(
        &self,
        asserted_user: UserId,
        origin: &ConnectionOrigin,
        tls: Option<&TlsSession>,
    ) -> Decision<'_> {
        let mut decision = Decision::new(asserted_user);
        decision.refusal = self.check_client(origin, tls, &mut decision).err();
        decision
    }

    /// Returns the CHLAUTH records if CHLAUTH is enabled.
    pub(super) fn channel_rules(&self) -> Option<&ChannelRules> {
        let is_enabled = self.qmgr_definition.attributes.is(Attribute::CHLAUTH, Keyword::ENABLED);
        is_enabled.then_some(&self.rules.channels)
    }

    /// Runs the steps in the module documentation, and stops at the first refusal.
    fn check_client<'a>(
        &'a self,
        origin: &ConnectionOrigin,
        tls: Option<&TlsSession>,
        decision: &mut Decision<'a>,
    ) -> Result<(), Box<AccessRefusal>> {
        let (asserted_user, address) = (decision.user, origin.address);
        let rules = self.channel_rules();
        if let Some(rule) = rules.and_then(|rules| rules.blocked_address(address)) {
            decision.apply_block(rule, origin)?;
        }
        let policy = self.conn_auth_policy(origin.exposed);
        if origin.login == Login::Wrong && policy.check != Keyword::NONE {
            let remedy = format!(
                "use the correct password, or set a new one with `mqe-gateway users set-password {asserted_user}`"
            );
            return Err(origin.refusal(asserted_user, "the password is wrong".to_owned(), remedy));
        }
        if origin.login == Login::Unknown
            && policy.check != Keyword::NONE
            && !self.settings.accounts.is_empty()
        {
            let remedy = format!(
                "correct the user name, or create the user with `mqe-gateway users add {asserted_user}`"
            );
            return Err(origin.refusal(
                asserted_user,
                "a password was sent for a user that is not defined".to_owned(),
                remedy,
            ));
        }
        let logged_in = origin.login == Login::Right && policy.check != Keyword::NONE;
        let channel_user = self.other_definitions.get(&(Namespace::Channel, Name::from(origin.channel)));
        let channel_user = channel_user.and_then(|channel| channel.attributes.text(Attribute::MCAUSER));
        let channel_user = channel_user.filter(|user| !user.is_empty()).map(UserId::truncated);
        let mut trusted_user =
            if logged_in && policy.adopt_context { Some(asserted_user) } else { channel_user };
        decision.user = trusted_user.unwrap_or(asserted_user);
        let mut checks = vec![(policy.check, "CHCKCLNT of CONNAUTH".to_owned())];
        let text = asserted_user.to_string();
        let peer_info = PeerInfo { channel: origin.channel, address, user: &text, q_mgr: None, tls };
        let mapping = decision.apply_mapping(rules, &peer_info, origin)?;
        if let Some(rule) = mapping {
            trusted_user = rule.user().or(trusted_user);
            let check = rule.definition.attributes.keyword(Attribute::CHCKCLNT);
            checks.extend(check.map(|check| (check, format!("CHCKCLNT of {}", rule.describe()))));
        }
        let exposed = origin.exposed
            && !(trusted_user.is_some() && self.has_named_certificate(origin.channel, tls, mapping));
        checks[0].0 = self.conn_auth_policy(exposed).check;
        let user = match origin.exit_user.or(trusted_user) {
            Some(user) => user,
            None if self.is_guest(asserted_user, origin) => UserId::truncated(defaults::APP_USER),
            None => asserted_user,
        };
        decision.user = user;
        let administrator = self.is_administrator(user);
        let requires_login =
            |check: Keyword| check == Keyword::REQUIRED || (check == Keyword::REQDADM && administrator);
        if let Some((check, source)) =
            checks.into_iter().find(|(check, _)| requires_login(*check) && !logged_in)
        {
            let rule = match self.are_credentials_required(exposed) {
                true => "credentials are required because other machines can reach the listener".to_owned(),
                false => format!("credentials are required: {source} is {check}"),
            };
            let mut remedy =
                "connect with the name and password of a user created by `mqe-gateway users add`".to_owned();
            if let Some(tls) = tls.filter(|tls| exposed && !tls.peer.is_empty()) {
                let (channel, peer) = (origin.channel, tls.peer.replace('\'', "''"));
                remedy += &format!(
                    ", or SET CHLAUTH('{channel}') TYPE(SSLPEERMAP) SSLPEER('{peer}') MCAUSER('user')"
                );
            }
            return Err(origin.refusal(user, rule, remedy));
        }
        let blocked = rules.and_then(|rules| rules.blocked_user(origin.channel, user, administrator));
        if let Some(rule) = blocked {
            decision.apply_block(rule, origin)?;
        }
        let profile = queue_manager_profile();
        if !self
            .effective_authorities_uncached(user, ObjectType::QMGR, profile)
            .contains(AuthoritySet::CONNECT)
        {
            let (rule, remedy) = self.explain_refusal(user, ObjectType::QMGR, profile, AuthoritySet::CONNECT);
            return Err(origin.refusal(user, rule, remedy));
        }
        Ok(())
    }
}

impl ConnectionOrigin {
    pub(super) fn refusal(&self, user: UserId, rule: String, remedy: String) -> Box<AccessRefusal> {
        let asked = format!("connect through channel {} from {}", self.channel, self.address);
        Box::new(AccessRefusal {
            channel: self.channel,
            ..AccessRefusal::new(RefusedCall::Connect, user, asked, rule, remedy)
        })
    }
}

/// Returns the profile name of the queue manager's own authority records.
pub(crate) fn queue_manager_profile() -> Name {
    Name::from(mq_wire::QName(mq_wire::Chars::truncated(SELF)))
}

impl<'a> Decision<'a> {
    /// Creates a decision to which no record has been applied yet.
    pub(super) fn new(user: UserId) -> Self {
        Self { user, record: None, refusal: None, warnings: Vec::new() }
    }

    /// Returns the applicable mapping, if there is one, or an error if it denies access.
    pub(super) fn apply_mapping(
        &mut self,
        rules: Option<&'a ChannelRules>,
        peer_info: &PeerInfo<'_>,
        origin: &ConnectionOrigin,
    ) -> Result<Option<&'a ChannelRule>, Box<AccessRefusal>> {
        for rule in rules.map(|rules| rules.mappings(peer_info)).unwrap_or_default() {
            if !rule.definition.attributes.is(Attribute::USERSRC, Keyword::NOACCESS) {
                self.record = Some(rule);
                return Ok(Some(rule));
            }
            // A record that only warns falls through to the next one.
            self.apply_block(rule, origin)?;
        }
        Ok(None)
    }

    /// Applies a blocking record. Returns an error unless the record only warns.
    pub(super) fn apply_block(
        &mut self,
        rule: &'a ChannelRule,
        origin: &ConnectionOrigin,
    ) -> Result<(), Box<AccessRefusal>> {
        let remedy = rule.unblock_command(origin.channel, origin.address);
        let refusal = origin.refusal(self.user, rule.describe(), remedy);
        if rule.is_warn_only() {
            self.warnings.push(AccessRefusal { only_warned: true, ..*refusal });
            return Ok(());
        }
        self.record = Some(rule);
        Err(refusal)
    }
}
