//! Runs MQSC commands.

use mq_wire::{ObjectName, QName};
use mqsc::{
    Alter, Amq, Attribute, Attributes, Command, ComponentKind, Define, Delete, Kinds, Name, Namespace,
    ObjectKind, Outcome, RefreshConfiguration, Refusal, SetAuthority, SetChannelAuth, Start, Stop,
    UnmatchableValue, Value,
};
use store::{Batch, Commit};

use crate::admin::status::conn_name;
use crate::authority::{ObjectType, tls};
use crate::channels::ChannelStartSource;
use crate::manager::QueueManager;
use crate::mqi::verb::{ConnId, Effect, Now};
use crate::object::defaults;

impl QueueManager {
    /// Runs a command. Its changes are durable at the batch's position, and the outcome must not be reported
    /// before then. If the batch is still empty afterwards, there is nothing to wait for.
    pub fn run(&mut self, now: Now, command: &Command, batch: &mut Batch, out: &mut Vec<Effect>) -> Outcome {
        let before = self.snapshot_before_command(command);
        let outcome = self.run_one(now, command, batch, out);
        self.raise_command_events(command, before, &outcome);
        self.put_pending_events(now, batch, out);
        outcome
    }

    fn run_one(&mut self, now: Now, command: &Command, batch: &mut Batch, out: &mut Vec<Effect>) -> Outcome {
        // Refuse a record that can never match. The MQSC parser already does so, but the PCF parser does not.
        if let Command::SetChannelAuth(SetChannelAuth { profile, .. })
        | Command::SetAuthority(SetAuthority { profile, .. }) = command
            && let Some(found) = UnmatchableValue::in_command(command).filter(|found| found.is_refused)
        {
            let attribute = found.attribute.unwrap_or(Attribute::OBJNAME);
            return Outcome::Failed(Refusal::Attribute { name: *profile, attribute, why: found.to_string() });
        }
        let result = match command {
            Command::Define(define) => self.run_define(now, define, batch, out),
            Command::Alter(_) if let Some(refresh) = RefreshConfiguration::from_command(command) => {
                self.refresh_configuration(now, &refresh, batch, out);
                Ok(())
            }
            Command::Alter(alter) => self.run_alter(now, alter, batch, out),
            Command::Delete(delete) => self.run_delete(now, delete, batch, out),
            Command::Display(display) => {
                return Outcome::displayed(self.display_all(now, display), display.kinds, display.pattern);
            }
            Command::Clear { queue } => self.clear(now, &queue.queue(), batch, out),
            Command::ResetStatistics => {
                self.publish_statistics(now);
                Ok(())
            }
            Command::Move { from, to, add } => self.check_move(*from, *to, *add),
            Command::ResetQueueStatistics { pattern } => {
                let stats = self.reset_queue_stats(now, pattern);
                self.finish_step(now, batch, out);
                return Outcome::displayed(stats, Kinds::of(&[ObjectKind::QueueStatistics]), *pattern);
            }
            Command::Start(start) => self.run_start(now, start, batch, out),
            Command::Stop(stop) => self.run_stop(now, stop, batch, out),
            Command::PingChannel { channel, .. } => self.check_ping(*channel),
            Command::ResolveChannel { channel, commit } => {
                self.resolve_channel(now, *channel, *commit, batch, out)
            }
            Command::ResetChannel { channel, sequence } => self.reset_channel(*channel, *sequence, batch),
            Command::SetChannelAuth(set) => self.run_set(set.profile, batch, |manager, commit| {
                manager.set_channel_auth(now.wall_ms, set, commit)
            }),
            Command::SetAuthority(set) => {
                self.run_set(set.profile, batch, |manager, commit| manager.set_authority(set, commit))
            }
            Command::PingQueueManager
            | Command::RefreshSecurity
            | Command::NoEffect { .. }
            | Command::End => Ok(()),
        };
        self.finish_step(now, batch, out);
        result.map_or_else(Outcome::Failed, |()| Outcome::done(command))
    }

    /// Changes CHLAUTH or AUTHREC records in one commit, provided that there is enough disk space.
    fn run_set(
        &mut self,
        name: Name,
        batch: &mut Batch,
        set: impl FnOnce(&mut Self, &mut Commit) -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        self.check_disk_space(name)?;
        let mut commit = Commit::default();
        set(self, &mut commit)?;
        batch.commit(commit);
        Ok(())
    }

    fn run_define(
        &mut self,
        now: Now,
        define: &Define,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> Result<(), Refusal> {
        let (kind, name) = (define.kind, define.name);
        let kind_of = |name: Name| match kind.is_queue() {
            true => self.queue_kind(name.queue()),
            false => self.other_definitions.get(&(kind.namespace(), name)).map(|definition| definition.kind),
        };
        let mut attributes = match define.like {
            Some(like) if kind_of(like).is_some_and(|other| other != kind) => {
                return Err(Refusal::Unlike { kind, name: like });
            }
            Some(like) => {
                let template = self.definition(kind, like).ok_or(Refusal::NotFound { kind, name: like })?;
                template.attributes.clone()
            }
            None => self.inherited_attributes(kind),
        };
        attributes.merge(&define.attributes);
        let outdated = self
            .definition(ObjectKind::ModelQueue, name)
            .filter(|_| define.replace && defaults::may_change_kind(name, kind));
        let outdated = outdated.map(|model| model.number);
        let existing = kind_of(name).filter(|_| outdated.is_none());
        let replace =
            define.replace || self.definition(kind, name).is_some_and(defaults::is_implicitly_replaceable);
        if existing.is_some_and(|other| !replace || other != kind) {
            return Err(Refusal::Exists { kind, name });
        }
        check_required_attributes(kind, name, &attributes)?;
        tls::check_definition(kind, name, &attributes)?;
        self.settings.exits.check_definition(name, &attributes)?;
        match existing {
            None => {
                self.check_disk_space(name)?;
                if let Some(number) = outdated {
                    self.delete_queue_with(now, number, Commit::default(), batch, out);
                }
                let mut commit = Commit::default();
                self.add_definition(now, kind, name, attributes, batch.position(), &mut commit);
                batch.commit(commit);
                Ok(())
            }
            Some(_) => self.change_object(now, kind, name, false, &attributes, batch, out),
        }
    }

    fn run_alter(
        &mut self,
        now: Now,
        alter: &Alter,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> Result<(), Refusal> {
        let Alter { kind, name, force, ref attributes } = *alter;
        if kind == ObjectKind::QueueManager {
            let name = Name::from(QName(self.settings.name.0));
            self.settings.exits.check_definition(name, attributes)?;
            self.check_disk_space(name)?;
            self.alter_queue_manager(now, attributes, batch);
            return Ok(());
        }
        let definition = self.definition(kind, name).ok_or(Refusal::NotFound { kind, name })?;
        let mut altered = definition.attributes.clone();
        altered.merge(attributes);
        check_required_attributes(kind, name, &altered)?;
        tls::check_definition(kind, name, attributes)?;
        self.settings.exits.check_definition(name, attributes)?;
        self.change_object(now, kind, name, force, attributes, batch, out)
    }

    /// Changes an existing object. The routing of a queue that is in use changes only with `force`.
    #[expect(clippy::too_many_arguments, reason = "shared by DEFINE REPLACE and ALTER")]
    fn change_object(
        &mut self,
        now: Now,
        kind: ObjectKind,
        name: Name,
        force: bool,
        attributes: &Attributes,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> Result<(), Refusal> {
        self.check_disk_space(name)?;
        if !kind.is_queue() {
            self.alter_non_queue(now, kind.namespace(), name, attributes, batch);
            return Ok(());
        }
        let number = self.directory.number(name.queue()).ok_or(Refusal::NotFound { kind, name })?;
        if !force && self.changes_route(number, attributes) && self.is_in_use(number) {
            return Err(Refusal::InUse { name });
        }
        self.alter_queue(now, number, attributes, batch, out);
        Ok(())
    }

    fn check_disk_space(&self, name: Name) -> Result<(), Refusal> {
        self.check_space_for_definition().map_err(|reason| Refusal::Reason { name, reason })
    }

    fn run_delete(
        &mut self,
        now: Now,
        delete: &Delete,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> Result<(), Refusal> {
        let name = delete.name;
        let Some(definition) = delete.kinds.iter().find_map(|kind| self.definition(kind, name)) else {
            let kind = delete.kinds.iter().next().unwrap_or(ObjectKind::LocalQueue);
            return if delete.ignore_state { Ok(()) } else { Err(Refusal::NotFound { kind, name }) };
        };
        let kind = definition.kind;
        if !kind.is_queue() {
            let is_channel = kind.namespace() == Namespace::Channel;
            if self.running.contains_key(&(kind.namespace(), name))
                || is_channel && self.is_channel_in_use(name)
            {
                return Err(Refusal::InUse { name });
            }
            let mut commit = Commit::default();
            commit.remove(definition.key());
            self.delete_authority_records(delete, kind, &mut commit);
            if is_channel {
                self.remove_channel_state(name, &mut commit);
            }
            batch.commit(commit);
            self.other_definitions.remove(&(kind.namespace(), name));
            return Ok(());
        }
        let number = definition.number;
        if self.is_in_use(number) {
            return Err(Refusal::InUse { name });
        }
        if !delete.purge && self.directory.local(number).is_some_and(|local| local.depth() > 0) {
            return Err(Refusal::NotEmpty { name });
        }
        let mut commit = Commit::default();
        self.delete_authority_records(delete, kind, &mut commit);
        self.delete_queue_with(now, number, commit, batch, out);
        Ok(())
    }

    fn delete_authority_records(&mut self, delete: &Delete, kind: ObjectKind, commit: &mut Commit) {
        // Kinds without an object type of their own are protected by the queue manager's records.
        let object_type = ObjectType::for_kind(kind);
        if !delete.keep_authority && object_type != ObjectType::QMGR {
            self.remove_object_authorities(object_type, delete.name, commit);
        }
    }

    /// Checks whether MOVE QLOCAL is allowed. The caller performs the move, because only it can read
    /// messages.
    fn check_move(&self, from: Name, to: Name, add: bool) -> Result<(), Refusal> {
        for name in [from, to] {
            let kind = ObjectKind::LocalQueue;
            let found = self.definition(kind, name).ok_or(Refusal::NotFound { kind, name })?;
            let local = self.directory.local(found.number);
            if local.is_some_and(|local| local.exclusive || local.uncommitted() > 0) || from == to {
                return Err(Refusal::InUse { name });
            }
            if name == to && !add && local.is_some_and(|local| local.depth() > 0) {
                return Err(Refusal::NotEmpty { name });
            }
        }
        Ok(())
    }

    fn run_start(
        &mut self,
        now: Now,
        start: &Start,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> Result<(), Refusal> {
        match start.what {
            ComponentKind::Channel => {
                let started_by = if start.ignore_state {
                    ChannelStartSource::Partner
                } else {
                    ChannelStartSource::Operator
                };
                self.start_channel(now, start.name, started_by, batch, out)
            }
            ComponentKind::ChannelInitiator => self.start_initiator(now, start, out),
            ComponentKind::CommandServer => {
                self.set_command_server_running(true, out);
                Ok(())
            }
            ComponentKind::Listener | ComponentKind::Service => {
                self.start_listener_or_service(now, start, out)
            }
        }
    }

    /// Runs STOP CONN. The connection's unit of work is backed out and its handles are closed, as if its
    /// socket had closed. Its later calls fail with 2009.
    fn stop_connection(
        &mut self,
        now: Now,
        connection: &str,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> Result<(), Refusal> {
        let is_named = |conn: &&ConnId| conn_name(**conn).to_string().eq_ignore_ascii_case(connection);
        let Some(conn) = self.connections.keys().find(is_named).copied() else {
            let name = Name::from(self.settings.name);
            let why = format!("there is no connection {connection}; DISPLAY CONN(*) lists the connections");
            return Err(Refusal::State { name, message: Amq::NOT_FOUND, why });
        };
        self.break_connections(now, &[conn].into(), batch, out);
        Ok(())
    }

    fn run_stop(
        &mut self,
        now: Now,
        stop: &Stop,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> Result<(), Refusal> {
        match stop {
            Stop::Connection { connection } => self.stop_connection(now, connection, batch, out),
            Stop::Channel(stop) => self.stop_channel(now, stop, batch, out),
            Stop::Other { what: ComponentKind::ChannelInitiator, name, ignore_state } => {
                self.stop_initiator(*name, *ignore_state, out)
            }
            Stop::Other { what: ComponentKind::CommandServer, .. } => {
                self.set_command_server_running(false, out);
                Ok(())
            }
            Stop::Other { what: runnable, name, ignore_state } => {
                self.stop_listener_or_service(*runnable, *name, *ignore_state, out)
            }
        }
    }
}

/// Checks the required attributes that have no default value.
fn check_required_attributes(kind: ObjectKind, name: Name, attributes: &Attributes) -> Result<(), Refusal> {
    let required: &[Attribute] = match kind {
        ObjectKind::Sender => &[Attribute::CONNAME, Attribute::XMITQ],
        ObjectKind::Server => &[Attribute::XMITQ],
        ObjectKind::Requester | ObjectKind::ClientConnection | ObjectKind::ClusterSender => {
            &[Attribute::CONNAME]
        }
        _ => &[],
    };
    // A default object is only a template, so it may leave these attributes blank.
    if kind.default_object().is_some_and(|default| name.to_string() == default) {
        return Ok(());
    }
    let is_blank = |attribute: &Attribute| match attributes.get(*attribute) {
        Some(Value::Text(text)) => text.is_empty(),
        Some(Value::Name(name)) => *name == ObjectName::BLANK,
        _ => true,
    };
    match required.iter().copied().find(is_blank) {
        Some(attribute) => Err(Refusal::Missing { kind, name, attribute }),
        None => Ok(()),
    }
}
