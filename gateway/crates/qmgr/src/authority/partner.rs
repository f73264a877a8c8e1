//! Authorizes a queue manager that connects through a message channel. It uses the same records as clients,
//! but no passwords.
//!
//! 1. A blocked address is refused.
//! 2. Messages are put as the user that the security exit names, else as the MCAUSER of the applicable
//!    mapping, else as the channel's MCAUSER. Without any of these, they are put as the queue manager itself,
//!    which no record can name.
//! 3. If clients need credentials because other hosts can reach the listener, then a mapping must name the
//!    partner or its address, its certificate must be named, or the channel must have a security exit.
//!    Otherwise, the name of any receiver channel would bypass all passwords.
//! 4. A blocked user is refused.

use std::net::{IpAddr, Ipv4Addr};

use mq_wire::{ChannelName, UserId};
use mqsc::{Attribute, Name, Namespace};

use super::channels::{ChannelRule, PeerInfo};
use super::connect::Decision;
use super::{AccessRefusal, ConnectionOrigin, Login, TlsSession};
use crate::channels::{PartnerConnectError, PartnerConnectRequest};
use crate::manager::QueueManager;

impl QueueManager {
    /// Authorizes a partner, and returns the user that its messages are put as. Blank means the queue
    /// manager. `mca_user` is the channel's MCAUSER.
    pub(crate) fn admit_partner(
        &mut self,
        call: &PartnerConnectRequest,
        tls: Option<&TlsSession>,
        mca_user: UserId,
    ) -> Result<UserId, PartnerConnectError> {
        let mut decision = Decision::new(mca_user);
        let refusal = self
            .recheck_tls(mca_user, &partner_origin(call), tls)
            .and_then(|()| {
                self.check_partner(&partner_origin(call), tls, &call.partner.to_string(), &mut decision)
            })
            .err();
        let Decision { user, warnings, .. } = decision;
        let outcome = if refusal.is_some() { Err(PartnerConnectError::Blocked) } else { Ok(user) };
        for refusal in warnings.into_iter().chain(refusal.map(|refusal| *refusal)) {
            self.record_refusal(refusal);
        }
        outcome
    }

    /// Checks a partner before the security exit has run. Records a refusal, but no warnings.
    pub(crate) fn precheck_partner(
        &mut self,
        call: &PartnerConnectRequest,
        tls: Option<&TlsSession>,
        mca_user: UserId,
    ) -> Result<(), PartnerConnectError> {
        let Err(refusal) = self.check_partner(
            &partner_origin(call),
            tls,
            &call.partner.to_string(),
            &mut Decision::new(mca_user),
        ) else {
            return Ok(());
        };
        self.record_refusal(*refusal);
        Err(PartnerConnectError::Blocked)
    }

    /// Returns whether a client may cause a channel to be defined automatically. It has sent no password yet,
    /// so only its address can be checked.
    pub(crate) fn may_auto_define(&self, channel: ChannelName, address: IpAddr, exposed: bool) -> bool {
        let origin = ConnectionOrigin { channel, address, login: Login::None, exposed, exit_user: None };
        let (rules, mut decision) = (self.channel_rules(), Decision::new(UserId::BLANK));
        if rules.and_then(|rules| rules.blocked_address(address)).is_some_and(|rule| !rule.is_warn_only()) {
            return false;
        }
        let mapping = decision.apply_mapping(
            rules,
            &PeerInfo { channel, address, user: "", q_mgr: None, tls: None },
            &origin,
        );
        mapping.is_ok_and(|mapping| self.is_partner_trusted(&origin, mapping))
    }

    /// Returns whether the partner is admitted without a certificate (step 3 in the module documentation).
    fn is_partner_trusted(&self, origin: &ConnectionOrigin, mapping: Option<&ChannelRule>) -> bool {
        let definition = self.other_definitions.get(&(Namespace::Channel, Name::from(origin.channel)));
        let exit = definition.and_then(|definition| definition.attributes.text(Attribute::SCYEXIT));
        !self.are_credentials_required(origin.exposed)
            || mapping.is_some_and(ChannelRule::identifies_peer)
            || exit.is_some_and(|exit| !exit.is_empty())
    }

    pub(super) fn check_partner<'a>(
        &'a self,
        origin: &ConnectionOrigin,
        tls: Option<&TlsSession>,
        partner: &str,
        decision: &mut Decision<'a>,
    ) -> Result<(), Box<AccessRefusal>> {
        let rules = self.channel_rules();
        if let Some(rule) = rules.and_then(|rules| rules.blocked_address(origin.address)) {
            decision.apply_block(rule, origin)?;
        }
        let ConnectionOrigin { channel, address, .. } = *origin;
        let mapping = decision.apply_mapping(
            rules,
            &PeerInfo { channel, address, user: "", q_mgr: Some(partner), tls },
            origin,
        )?;
        decision.user = origin.exit_user.or(mapping.and_then(ChannelRule::user)).unwrap_or(decision.user);
        let user = decision.user;
        if !self.is_partner_trusted(origin, mapping) && !self.has_named_certificate(channel, tls, mapping) {
            let rule = "other machines can reach the listener, and neither an active CHLAUTH record nor SCYEXIT authenticates the partner";
            let remedy = format!(
                "SET CHLAUTH('{channel}') TYPE(QMGRMAP) QMNAME('{partner}') ADDRESS('{address}') USERSRC(CHANNEL)"
            );
            return Err(origin.refusal(user, rule.to_owned(), remedy));
        }
        let blocked = rules.filter(|_| !user.is_blank());
        match blocked.and_then(|rules| rules.blocked_user(channel, user, self.is_administrator(user))) {
            Some(rule) => decision.apply_block(rule, origin),
            None => Ok(()),
        }
    }
}

fn partner_origin(call: &PartnerConnectRequest) -> ConnectionOrigin {
    let address = call.connection.parse().unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
    ConnectionOrigin {
        channel: call.channel,
        address,
        login: Login::None,
        exposed: call.exposed,
        exit_user: call.exit_user,
    }
}
