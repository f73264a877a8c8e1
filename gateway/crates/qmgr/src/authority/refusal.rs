//! Describes a refusal for the operator: the user, the request, the rule that refused it, and the command
//! that would allow it.

use std::fmt;

use mq_wire::{ApplName, ChannelName, UserId};

/// The kind of call that was refused with 2035. Events distinguish these (MQRQ_CONN_NOT_AUTHORIZED and
/// others).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RefusedCall {
    /// MQCONN
    Connect,
    /// MQOPEN or MQPUT1
    Open,
    /// MQCLOSE with a delete option
    Close,
    /// A command
    Command,
}

/// A request that was refused with 2035, or that would have been without WARN(YES).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AccessRefusal {
    /// The kind of call.
    pub call: RefusedCall,
    /// The requesting user, as far as it was known at the time.
    pub user: UserId,
    /// The name of the requesting application.
    pub appl_name: ApplName,
    /// The channel that the request arrived through, or blank if there was none.
    pub channel: ChannelName,
    /// A description of the request, such as "open queue A for PUT".
    pub asked: String,
    /// A description of the deciding rule.
    pub rule: String,
    /// The command that would allow the request, or another remedy.
    pub remedy: String,
    /// Whether the request was allowed because the rule only warns.
    pub only_warned: bool,
}

impl AccessRefusal {
    pub(crate) fn new(call: RefusedCall, user: UserId, asked: String, rule: String, remedy: String) -> Self {
        let (appl_name, channel) = (ApplName::default(), ChannelName::BLANK);
        Self { call, user, appl_name, channel, asked, rule, remedy, only_warned: false }
    }
}

impl fmt::Display for AccessRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { user, asked, rule, remedy, .. } = self;
        let user = if user.is_blank() { "an unnamed user".to_owned() } else { format!("user {user}") };
        match self.appl_name.text().trim() {
            "" => write!(f, "{user} may not {asked}: {rule}")?,
            application => write!(f, "{user} ({application}) may not {asked}: {rule}")?,
        }
        if !remedy.is_empty() {
            write!(f, "; to allow it: {remedy}")?;
        }
        Ok(())
    }
}
