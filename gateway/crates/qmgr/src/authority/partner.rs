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
use mqsc::{Attribute, Name, Space};

use super::channels::{ChannelRule, Shown};
use super::connect::Decision;
use super::{Arrival, Login, Refused, TlsSession};
use crate::channels::{CallRefusal, PartnerCall};
use crate::manager::QueueManager;

impl QueueManager {
    /// Authorizes a partner, and returns the user that its messages are put as. Blank means the queue
    /// manager. `agent` is the channel's MCAUSER.
    pub(crate) fn admit_partner(
        &mut self,
        call: &PartnerCall,
        tls: Option<&TlsSession>,
        agent: UserId,
    ) -> Result<UserId, CallRefusal> {
        let mut decision = Decision::of(agent);
        let refused = self
            .recheck_tls(agent, &arrival(call), tls)
            .and_then(|()| self.judge_partner(&arrival(call), tls, &call.partner.to_string(), &mut decision))
            .err();
        let Decision { user, warned, .. } = decision;
        let outcome = if refused.is_some() { Err(CallRefusal::Blocked) } else { Ok(user) };
        for refused in warned.into_iter().chain(refused.map(|refused| *refused)) {
            self.refused(refused);
        }
        outcome
    }

    /// Checks a partner before the security exit has run. Records a refusal, but no warnings.
    pub(crate) fn preview_partner(
        &mut self,
        call: &PartnerCall,
        tls: Option<&TlsSession>,
        agent: UserId,
    ) -> Result<(), CallRefusal> {
        let Err(refused) =
            self.judge_partner(&arrival(call), tls, &call.partner.to_string(), &mut Decision::of(agent))
        else {
            return Ok(());
        };
        self.refused(*refused);
        Err(CallRefusal::Blocked)
    }

    /// Returns whether a client may cause a channel to be defined automatically. It has sent no password yet,
    /// so only its address can be checked.
    pub(crate) fn may_have_defined(&self, channel: ChannelName, address: IpAddr, exposed: bool) -> bool {
        let arrival = Arrival { channel, address, login: Login::None, exposed, exit_user: None };
        let (rules, mut decision) = (self.channel_rules(), Decision::of(UserId::BLANK));
        if rules.and_then(|rules| rules.blocked_address(address)).is_some_and(|rule| !rule.warns()) {
            return false;
        }
        let mapping =
            decision.mapping(rules, &Shown { channel, address, user: "", q_mgr: None, tls: None }, &arrival);
        self.is_expected(&arrival, mapping.unwrap_or_default())
    }

    /// Returns whether the partner is admitted without a certificate (step 3 in the module documentation).
    fn is_expected(&self, arrival: &Arrival, mapping: Option<&ChannelRule>) -> bool {
        let definition = self.others.get(&(Space::Channel, Name::from(arrival.channel)));
        let exit = definition.and_then(|definition| definition.attributes.text(Attribute::SCYEXIT));
        !self.are_credentials_required(arrival.exposed)
            || mapping.is_some_and(ChannelRule::names_caller)
            || exit.is_some_and(|exit| !exit.is_empty())
    }

    pub(super) fn judge_partner<'a>(
        &'a self,
        arrival: &Arrival,
        tls: Option<&TlsSession>,
        partner: &str,
        decision: &mut Decision<'a>,
    ) -> Result<(), Box<Refused>> {
        let rules = self.channel_rules();
        if let Some(rule) = rules.and_then(|rules| rules.blocked_address(arrival.address)) {
            decision.blocked(rule, arrival)?;
        }
        let Arrival { channel, address, .. } = *arrival;
        let mapping = decision.mapping(
            rules,
            &Shown { channel, address, user: "", q_mgr: Some(partner), tls },
            arrival,
        )?;
        decision.user = arrival.exit_user.or(mapping.and_then(ChannelRule::user)).unwrap_or(decision.user);
        let user = decision.user;
        if !self.is_expected(arrival, mapping) && !self.is_certified(channel, tls, mapping) {
            let rule = "other machines can reach the listener, and neither an active CHLAUTH record nor SCYEXIT authenticates the partner";
            let remedy = format!(
                "SET CHLAUTH('{channel}') TYPE(QMGRMAP) QMNAME('{partner}') ADDRESS('{address}') USERSRC(CHANNEL)"
            );
            return Err(arrival.refused(user, rule.to_owned(), remedy));
        }
        let blocked = rules.filter(|_| !user.is_blank());
        match blocked.and_then(|rules| rules.blocked_user(channel, user, self.is_administrator(user))) {
            Some(rule) => decision.blocked(rule, arrival),
            None => Ok(()),
        }
    }
}

fn arrival(call: &PartnerCall) -> Arrival {
    let address = call.connection.parse().unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
    Arrival {
        channel: call.channel,
        address,
        login: Login::None,
        exposed: call.exposed,
        exit_user: call.exit_user,
    }
}
