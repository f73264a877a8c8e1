//! Authorizes the commands of users who are not already known to be administrators, by the authorities that
//! each command requires (IBM MQ, "Authorizations for MQSC commands in escape PCFs").

use mq_wire::{Reason, UserId};
use mqsc::{
    Command, ComponentKind, Define, DisplayedObject, Name, ObjectKind, Outcome, Pattern, Refusal, Stop,
};
use store::Batch;

use super::authority_set::{AuthoritySet, ObjectType};
use super::connect::queue_manager_profile;
use super::{AccessRefusal, RefusedCall};
use crate::manager::QueueManager;
use crate::mqi::verb::{Effect, Now};

impl QueueManager {
    /// Like [`Self::run`], for a command that `user` sent in a message. A command without the required
    /// authority is refused (AMQ8135, 2035), and objects that the user may not display are omitted.
    pub fn run_as(
        &mut self,
        user: UserId,
        now: Now,
        command: &Command,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> Outcome {
        if let Err(refusal) = self.may_run(user, command) {
            self.finish_step(now, batch, out);
            return Outcome::Failed(refusal);
        }
        self.command_user = Some(user);
        match (command, self.run(now, command, batch, out)) {
            (Command::Display(display), Outcome::Displayed(objects)) => {
                Outcome::displayed(self.filter_visible(user, objects), display.kinds, display.pattern)
            }
            (_, outcome) => outcome,
        }
    }

    /// Checks whether the user may run a command. Filter the results of a DISPLAY with
    /// [`Self::filter_visible`].
    pub fn may_run(&mut self, user: UserId, command: &Command) -> Result<(), Refusal> {
        self.rules.authorities.cache_user(user, &*self.settings.accounts);
        let first = required_authority(command, |kind, name| self.definition(kind, name).is_some());
        let additional = match command {
            // LIKE copies everything that DISPLAY would show, and passwords too.
            Command::Define(Define { kind, like: Some(like), .. }) => {
                Some((ObjectType::for_kind(*kind), *like, AuthoritySet::DSP))
            }
            Command::Move { to, .. } => {
                Some((ObjectType::QUEUE, *to, AuthoritySet::PUT | AuthoritySet::PASSALL))
            }
            _ => None,
        };
        std::iter::once(first).chain(additional).try_for_each(|(object_type, name, required)| {
            self.check_command_authority(user, object_type, name, required)
        })
    }

    /// Returns whether the user of the current command may reset the statistics of a queue.
    pub(crate) fn may_reset(&self, queue: Name) -> bool {
        let granted = |user| self.rules.authorities.granted_authorities(user, ObjectType::QUEUE, queue);
        self.command_user.is_none_or(|user| granted(user).contains(AuthoritySet::DSP | AuthoritySet::CHG))
    }

    fn check_command_authority(
        &mut self,
        user: UserId,
        object_type: ObjectType,
        name: Name,
        required: AuthoritySet,
    ) -> Result<(), Refusal> {
        let granted = match required.contains(AuthoritySet::CRT) {
            true => self.rules.authorities.authorities_including_class(user, object_type, name),
            false => self.rules.authorities.granted_authorities(user, object_type, name),
        };
        let missing = required.without(granted);
        if missing == AuthoritySet::NONE {
            return Ok(());
        }
        let (rule, remedy) = self.explain_refusal(user, object_type, name, required);
        let request = format!("{required} {} {name}", object_type.to_string().to_lowercase());
        self.record_refusal(AccessRefusal::new(RefusedCall::Command, user, request, rule, remedy));
        Err(Refusal::Reason { name, reason: Reason::NOT_AUTHORIZED })
    }

    /// Filters the results of a DISPLAY down to the objects that the user may display.
    pub fn filter_visible(
        &mut self,
        user: UserId,
        mut objects: Vec<DisplayedObject>,
    ) -> Vec<DisplayedObject> {
        self.rules.authorities.cache_user(user, &*self.settings.accounts);
        let authorities = &self.rules.authorities;
        let may_see = |object: &DisplayedObject| {
            let object_type = ObjectType::for_kind(object.kind);
            let name = if object_type == ObjectType::QMGR { queue_manager_profile() } else { object.name };
            authorities.granted_authorities(user, object_type, name).contains(AuthoritySet::DSP)
        };
        objects.retain(may_see);
        objects
    }
}

/// Returns the object that a command is checked against, and the authorities that it requires.
fn required_authority(
    command: &Command,
    exists: impl Fn(ObjectKind, Name) -> bool,
) -> (ObjectType, Name, AuthoritySet) {
    let queue_manager = |granted| (ObjectType::QMGR, queue_manager_profile(), granted);
    let object = |kind: ObjectKind, name: Name, granted| match ObjectType::for_kind(kind) {
        ObjectType::QMGR => queue_manager(granted),
        object_type => (object_type, name, granted),
    };
    let start_stop_authority = |runnable: ComponentKind, name: Name| match runnable {
        ComponentKind::Channel => object(ObjectKind::Sender, name, AuthoritySet::CTRL),
        ComponentKind::Listener => object(ObjectKind::Listener, name, AuthoritySet::CTRL),
        ComponentKind::Service => object(ObjectKind::Service, name, AuthoritySet::CTRL),
        ComponentKind::ChannelInitiator | ComponentKind::CommandServer => queue_manager(AuthoritySet::CHG),
    };
    match command {
        Command::Define(define) => {
            let replaces = define.replace && exists(define.kind, define.name);
            object(define.kind, define.name, if replaces { AuthoritySet::CHG } else { AuthoritySet::CRT })
        }
        Command::Alter(alter) => object(alter.kind, alter.name, AuthoritySet::CHG),
        Command::Delete(delete) => {
            let kind = delete.kinds.iter().next().unwrap_or(ObjectKind::LocalQueue);
            object(kind, delete.name, AuthoritySet::DLT)
        }
        Command::Clear { queue } => object(ObjectKind::LocalQueue, *queue, AuthoritySet::CLR),
        Command::Move { from, .. } => object(ObjectKind::LocalQueue, *from, AuthoritySet::GET),
        Command::ResetQueueStatistics { pattern: Pattern::Specific(queue) } => {
            object(ObjectKind::LocalQueue, *queue, AuthoritySet::DSP | AuthoritySet::CHG)
        }
        Command::Start(start) => start_stop_authority(start.what, start.name),
        Command::Stop(Stop::Channel(stop)) => start_stop_authority(ComponentKind::Channel, stop.name),
        Command::Stop(Stop::Other { what: runnable, name, .. }) => start_stop_authority(*runnable, *name),
        Command::PingChannel { channel, .. } => object(ObjectKind::Sender, *channel, AuthoritySet::CTRL),
        Command::ResetChannel { channel, .. } | Command::ResolveChannel { channel, .. } => {
            object(ObjectKind::Sender, *channel, AuthoritySet::CTRLX)
        }
        // The queue manager itself, and what only its authority protects, such as CHLAUTH records.
        Command::Display(display)
            if display.kinds.iter().all(|kind| ObjectType::for_kind(kind) == ObjectType::QMGR) =>
        {
            queue_manager(AuthoritySet::DSP)
        }
        // Each object that the command finds is checked separately.
        Command::Display(_) | Command::ResetQueueStatistics { .. } | Command::End => {
            queue_manager(AuthoritySet::NONE)
        }
        Command::PingQueueManager => queue_manager(AuthoritySet::DSP),
        Command::Stop(Stop::Connection { .. })
        | Command::ResetStatistics
        | Command::RefreshSecurity
        | Command::SetChannelAuth(_)
        | Command::SetAuthority(_)
        | Command::NoEffect { .. } => queue_manager(AuthoritySet::CHG),
    }
}
