//! What an operator is told about a refusal: who asked for what, which rule refused it, and the command that would allow it.

use std::fmt;

use mq_wire::{ApplName, ChannelName, UserId};

/// The call that was refused with 2035. Events tell them apart (MQRQ_CONN_NOT_AUTHORIZED and others).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RefusedCall {
    /// MQCONN
    Connect,
    /// MQOPEN or MQPUT1
    Open,
    /// MQCLOSE with an option to delete
    Close,
    /// A command
    Command,
}

/// Something that was refused with 2035, or would have been but for WARN(YES).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refused {
    /// Which call.
    pub call: RefusedCall,
    /// Who asked, as far as it was known then.
    pub user: UserId,
    /// The application.
    pub appl_name: ApplName,
    /// The channel through which it came; blank if through none.
    pub channel: ChannelName,
    /// What was asked for, such as "open queue A for PUT".
    pub asked: String,
    /// The rule that decided.
    pub rule: String,
    /// The command that would allow it, or what else to do.
    pub remedy: String,
    /// Whether it was let through all the same: the rule only warns.
    pub only_warned: bool,
}

impl Refused {
    pub(crate) fn new(call: RefusedCall, user: UserId, asked: String, rule: String, remedy: String) -> Self {
        let (appl_name, channel) = (ApplName::default(), ChannelName::BLANK);
        Self { call, user, appl_name, channel, asked, rule, remedy, only_warned: false }
    }
}

impl fmt::Display for Refused {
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
