//! Authorizes the commands of users who are not already known to be administrators, by the authorities that
//! each command requires (IBM MQ, "Authorizations for MQSC commands in escape PCFs").

use mq_wire::{Reason, UserId};
use mqsc::{Command, Define, DisplayedObject, Name, ObjectKind, Outcome, Pattern, Refusal, Runs, Stop};
use store::Batch;

use super::connect::self_name;
use super::granted::{Granted, ObjectType};
use super::{Refused, RefusedCall};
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
            self.finish(now, batch, out);
            return Outcome::Failed(refusal);
        }
        self.giver = Some(user);
        match (command, self.run(now, command, batch, out)) {
            (Command::Display(display), Outcome::Displayed(objects)) => {
                Outcome::displayed(self.visible(user, objects), display.kinds, display.pattern)
            }
            (_, outcome) => outcome,
        }
    }

    /// Checks whether the user may run a command. Filter the results of a DISPLAY with [`Self::visible`].
    pub fn may_run(&mut self, user: UserId, command: &Command) -> Result<(), Refusal> {
        self.rules.authorities.learn(user, &*self.settings.accounts);
        let first = needs(command, |kind, name| self.definition(kind, name).is_some());
        let further = match command {
            // LIKE copies everything that DISPLAY would show, and passwords too.
            Command::Define(Define { kind, like: Some(like), .. }) => {
                Some((ObjectType::of(*kind), *like, Granted::DSP))
            }
            Command::Move { to, .. } => Some((ObjectType::QUEUE, *to, Granted::PUT | Granted::PASSALL)),
            _ => None,
        };
        std::iter::once(first).chain(further).try_for_each(|needed| self.command_needs(user, needed))
    }

    /// Returns whether the user of the current command may reset the statistics of a queue.
    pub(crate) fn may_reset(&self, queue: Name) -> bool {
        let granted = |user| self.rules.authorities.granted(user, ObjectType::QUEUE, queue);
        self.giver.is_none_or(|user| granted(user).contains(Granted::DSP | Granted::CHG))
    }

    fn command_needs(
        &mut self,
        user: UserId,
        (of, name, needs): (ObjectType, Name, Granted),
    ) -> Result<(), Refusal> {
        let granted = match needs.contains(Granted::CRT) {
            true => self.rules.authorities.granted_with_class(user, of, name),
            false => self.rules.authorities.granted(user, of, name),
        };
        let missing = needs.without(granted);
        if missing == Granted::NONE {
            return Ok(());
        }
        let (rule, remedy) = self.why_not(user, of, name, needs);
        let asked = format!("{needs} {} {name}", of.to_string().to_lowercase());
        self.refused(Refused::new(RefusedCall::Command, user, asked, rule, remedy));
        Err(Refusal::Reason { name, reason: Reason::NOT_AUTHORIZED })
    }

    /// Filters the results of a DISPLAY down to the objects that the user may display.
    pub fn visible(&mut self, user: UserId, mut objects: Vec<DisplayedObject>) -> Vec<DisplayedObject> {
        self.rules.authorities.learn(user, &*self.settings.accounts);
        let authorities = &self.rules.authorities;
        let may_see = |object: &DisplayedObject| {
            let of = ObjectType::of(object.kind);
            let name = if of == ObjectType::QMGR { self_name() } else { object.name };
            authorities.granted(user, of, name).contains(Granted::DSP)
        };
        objects.retain(may_see);
        objects
    }
}

/// Returns the object that a command is checked against, and the authorities that it requires.
fn needs(command: &Command, exists: impl Fn(ObjectKind, Name) -> bool) -> (ObjectType, Name, Granted) {
    let this = |granted| (ObjectType::QMGR, self_name(), granted);
    let object = |kind: ObjectKind, name: Name, granted| match ObjectType::of(kind) {
        ObjectType::QMGR => this(granted),
        of => (of, name, granted),
    };
    let runs = |what: Runs, name: Name| match what {
        Runs::Channel => object(ObjectKind::Sender, name, Granted::CTRL),
        Runs::Listener => object(ObjectKind::Listener, name, Granted::CTRL),
        Runs::Service => object(ObjectKind::Service, name, Granted::CTRL),
        Runs::ChannelInitiator | Runs::CommandServer => this(Granted::CHG),
    };
    match command {
        Command::Define(define) => {
            let replaces = define.replace && exists(define.kind, define.name);
            object(define.kind, define.name, if replaces { Granted::CHG } else { Granted::CRT })
        }
        Command::Alter(alter) => object(alter.kind, alter.name, Granted::CHG),
        Command::Delete(delete) => {
            let kind = delete.kinds.iter().next().unwrap_or(ObjectKind::LocalQueue);
            object(kind, delete.name, Granted::DLT)
        }
        Command::Clear { queue } => object(ObjectKind::LocalQueue, *queue, Granted::CLR),
        Command::Move { from, .. } => object(ObjectKind::LocalQueue, *from, Granted::GET),
        Command::ResetQueueStatistics { pattern: Pattern::Specific(queue) } => {
            object(ObjectKind::LocalQueue, *queue, Granted::DSP | Granted::CHG)
        }
        Command::Start(start) => runs(start.what, start.name),
        Command::Stop(Stop::Channel(stop)) => runs(Runs::Channel, stop.name),
        Command::Stop(Stop::Other { what, name, .. }) => runs(*what, *name),
        Command::PingChannel { channel, .. } => object(ObjectKind::Sender, *channel, Granted::CTRL),
        Command::ResetChannel { channel, .. } | Command::ResolveChannel { channel, .. } => {
            object(ObjectKind::Sender, *channel, Granted::CTRLX)
        }
        // Each object that the command finds is checked separately.
        Command::Display(_) | Command::ResetQueueStatistics { .. } | Command::End => this(Granted::NONE),
        Command::PingQueueManager => this(Granted::DSP),
        Command::Stop(Stop::Connection { .. })
        | Command::ResetStatistics
        | Command::RefreshSecurity
        | Command::SetChannelAuth(_)
        | Command::SetAuthority(_)
        | Command::NoEffect { .. } => this(Granted::CHG),
    }
}
