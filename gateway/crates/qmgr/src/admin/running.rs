//! Tracks running listeners, services and channel initiators. The caller starts and stops them on request,
//! and reports the result.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use mq_wire::Reason;
use mqsc::{
    Amq, Attribute, Attributes, ComponentKind, Display, DisplayedObject, Keyword, Name, Namespace,
    ObjectKind, Refusal, Start, Value,
};

use crate::clock::definition_date_time;
use crate::manager::QueueManager;
use crate::monitoring::events::Event;
use crate::mqi::verb::{Effect, Now};

/// IBM MQ's name for a listener that was started without a LISTENER object.
const UNNAMED_LISTENER: &str = "SYSTEM.LISTENER.TCP.1";

/// The state of a listener or service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RunState {
    /// A start was requested.
    Starting,
    /// The listener or service is running.
    Running,
    /// A stop was requested.
    Stopping,
}

/// A request for the caller to start or stop an object, with the object's current definition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunRequest {
    /// The kind of object: a listener, a service, or a local queue to denote the channel initiator that reads
    /// it.
    pub kind: ObjectKind,
    /// The object's name.
    pub name: Name,
    /// The attributes to start the object with, or `None` to stop it.
    pub start: Option<Box<Attributes>>,
}

/// A running listener, service or channel initiator.
#[derive(Debug)]
pub(crate) struct RunningObject {
    state: RunState,
    since_ms: u64,
    pid: u32,
    /// The object's attributes at the time it was started.
    attributes: Attributes,
}

/// The running objects, by name.
pub(crate) type RunningObjects = BTreeMap<(Namespace, Name), RunningObject>;

impl QueueManager {
    /// Returns whether SERVICE objects start their programs.
    pub fn starts_services(&self) -> bool {
        self.settings.services
    }

    /// Returns whether other hosts can reach the caller's listener or a running LISTENER object.
    pub fn is_reachable(&self) -> bool {
        let is_loopback = |running: &RunningObject| {
            let address = running.attributes.text(Attribute::IPADDR).unwrap_or_default();
            address.parse::<std::net::IpAddr>().is_ok_and(|address| address.is_loopback())
        };
        self.settings.exposed
            || self
                .running
                .iter()
                .any(|((namespace, _), running)| *namespace == Namespace::Listener && !is_loopback(running))
    }

    pub(crate) fn start_listener_or_service(
        &mut self,
        now: Now,
        start: &Start,
        out: &mut Vec<Effect>,
    ) -> Result<(), Refusal> {
        let (kind, active) = match start.what {
            ComponentKind::Listener => (ObjectKind::Listener, Amq::LISTENER_ACTIVE),
            _ => (ObjectKind::Service, Amq::SERVICE_ACTIVE),
        };
        let name = start.name;
        let definition = self.definition(kind, name).ok_or(Refusal::NotFound { kind, name })?;
        let attributes = definition.attributes.clone();
        if !attributes.is(Attribute::TRPTYPE, Keyword::TCP) && kind == ObjectKind::Listener {
            let why = "listeners support only TCP".to_owned();
            return Err(Refusal::Attribute { name, attribute: Attribute::TRPTYPE, why });
        }
        if kind == ObjectKind::Service && !self.settings.services {
            return Ok(());
        }
        // A command service runs once and exits, so it is not tracked.
        if kind == ObjectKind::Service && !attributes.is(Attribute::SERVTYPE, Keyword::SERVER) {
            let request = RunRequest { kind, name, start: Some(Box::new(attributes)) };
            out.push(Effect::Run(Box::new(request)));
            return Ok(());
        }
        if self.running.contains_key(&(kind.namespace(), name)) {
            if start.ignore_state {
                return Ok(());
            }
            let why = format!("the {kind} is already running");
            return Err(Refusal::State { name, message: active, why });
        }
        self.request_start(now, kind, name, attributes, out);
        Ok(())
    }

    /// Marks an object as starting, and requests the caller to start it.
    pub(crate) fn request_start(
        &mut self,
        now: Now,
        kind: ObjectKind,
        name: Name,
        attributes: Attributes,
        out: &mut Vec<Effect>,
    ) {
        let (state, since_ms) = (RunState::Starting, now.wall_ms);
        let running = RunningObject { state, since_ms, pid: 0, attributes: attributes.clone() };
        self.running.insert((kind.namespace(), name), running);
        out.push(Effect::Run(Box::new(RunRequest { kind, name, start: Some(Box::new(attributes)) })));
    }

    pub(crate) fn stop_listener_or_service(
        &mut self,
        runnable: ComponentKind,
        name: Name,
        ignore_state: bool,
        out: &mut Vec<Effect>,
    ) -> Result<(), Refusal> {
        let (kind, not_active) = match runnable {
            ComponentKind::Listener => (ObjectKind::Listener, Amq::LISTENER_NOT_ACTIVE),
            _ => (ObjectKind::Service, Amq::SERVICE_NOT_ACTIVE),
        };
        let is_defined = self.definition(kind, name).is_some();
        match self.running.get_mut(&(kind.namespace(), name)) {
            Some(running) => {
                running.state = RunState::Stopping;
                out.push(Effect::Run(Box::new(RunRequest { kind, name, start: None })));
                Ok(())
            }
            None if !is_defined => Err(Refusal::NotFound { kind, name }),
            None if ignore_state => Ok(()),
            None => {
                let why = format!("the {kind} is not running");
                Err(Refusal::State { name, message: not_active, why })
            }
        }
    }

    /// Records that a listener, service or channel initiator is running with this process id, or that it has
    /// stopped if `pid` is `None`.
    pub fn set_running_process(&mut self, now: Now, kind: ObjectKind, name: Name, pid: Option<u32>) {
        let key = (kind.namespace(), name);
        let Some(pid) = pid else {
            self.running.remove(&key);
            return;
        };
        let since_ms = now.wall_ms;
        match self.running.entry(key) {
            Entry::Occupied(mut running) => {
                let running = running.get_mut();
                if running.state == RunState::Starting {
                    running.state = RunState::Running;
                }
                (running.pid, running.since_ms) = (pid, since_ms);
            }
            // The object was already running before this queue manager was recovered.
            Entry::Vacant(vacant) => {
                let found = self.other_definitions.get(&key).map(|definition| definition.attributes.clone());
                let attributes = found.unwrap_or_default();
                vacant.insert(RunningObject { state: RunState::Running, since_ms, pid, attributes });
            }
        }
    }

    /// Raises the start event and starts everything that starts with the queue manager: the channel
    /// initiator, and listeners and services with CONTROL(QMGR) or CONTROL(STARTONLY).
    pub fn start_with_queue_manager(&mut self, now: Now, out: &mut Vec<Effect>) {
        self.raise_event(Event::new(Attribute::STRSTPEV, Reason::Q_MGR_ACTIVE));
        self.start_default_initiator(now, out);
        self.channels.reached_initiator_startup = true;
        let controlled = |attributes: &Attributes| {
            attributes.is(Attribute::CONTROL, Keyword::QMGR)
                || attributes.is(Attribute::CONTROL, Keyword::STARTONLY)
        };
        let found: Vec<_> = self
            .other_definitions
            .iter()
            .filter(|((namespace, _), definition)| {
                matches!(namespace, Namespace::Listener | Namespace::Service)
                    && controlled(&definition.attributes)
            })
            .map(|((namespace, name), _)| {
                (
                    if *namespace == Namespace::Listener {
                        ComponentKind::Listener
                    } else {
                        ComponentKind::Service
                    },
                    *name,
                )
            })
            .collect();
        for (runnable, name) in found {
            // Ignore errors. An object that cannot start is shown as not running.
            let _ =
                self.start_listener_or_service(now, &Start { what: runnable, name, ignore_state: true }, out);
        }
    }

    /// Runs DISPLAY LSSTATUS and DISPLAY SVSTATUS, which list only running objects.
    pub(crate) fn display_running(&self, display: &Display) -> Vec<DisplayedObject> {
        let mut objects = Vec::new();
        for (kind, namespace) in [
            (ObjectKind::ListenerStatus, Namespace::Listener),
            (ObjectKind::ServiceStatus, Namespace::Service),
        ] {
            if !display.kinds.contains(kind) {
                continue;
            }
            let matching = self.running.iter().filter(|((object_namespace, name), _)| {
                *object_namespace == namespace && display.pattern.matches(*name)
            });
            objects.extend(matching.filter_map(|((_, name), running)| {
                display.object(kind, *name, |attribute| running.value(attribute))
            }));
        }
        let (kind, name) = (
            ObjectKind::ListenerStatus,
            Name::from(mq_wire::QName(mq_wire::Chars::truncated(UNNAMED_LISTENER))),
        );
        if let Some(address) =
            self.settings.listener.filter(|_| display.kinds.contains(kind) && display.pattern.matches(name))
        {
            let mut attributes = Attributes::defaults(ObjectKind::Listener);
            attributes.set(Attribute::CONTROL, Value::Keyword(Keyword::QMGR));
            attributes.set(Attribute::IPADDR, Value::Text(address.ip().to_string()));
            attributes.set(Attribute::PORT, Value::Int(address.port().into()));
            let running =
                RunningObject { state: RunState::Running, since_ms: self.started_ms, pid: 0, attributes };
            objects.extend(display.object(kind, name, |attribute| running.value(attribute)));
        }
        objects
    }
}

impl RunningObject {
    fn value(&self, attribute: Attribute) -> Option<Value> {
        let (date, time) = definition_date_time(self.since_ms);
        Some(match attribute {
            Attribute::STATUS => Value::Keyword(match self.state {
                RunState::Starting => Keyword::STARTING,
                RunState::Running => Keyword::RUNNING,
                RunState::Stopping => Keyword::STOPPING,
            }),
            Attribute::PID => Value::Int(i32::try_from(self.pid).unwrap_or(i32::MAX)),
            Attribute::STARTDA => Value::Text(date),
            Attribute::STARTTI => Value::Text(time),
            other => return self.attributes.get(other).cloned(),
        })
    }
}
