//! DISPLAY QSTATUS, CONN and QMSTATUS. As in MQ, values that only MONQ measures are blank while it is off.

use std::ops::Bound;

use mq_wire::{ApplType, ObjectName, OpenOptions};
use mqsc::{Attribute, Display, DisplayedObject, Keyword, Name, ObjectKind, Value};

use crate::clock::definition_date_time;
use crate::manager::QueueManager;
use crate::mqi::connection::{Connection, Handle, Target};
use crate::mqi::marks::HandleId;
use crate::mqi::verb::{ConnId, Now};
use crate::queue::{LocalQueue, QueueObject};

/// The names of the MQOPEN options, for OPENOPTS.
const OPEN_OPTIONS: &[(OpenOptions, &str)] = &[
    (OpenOptions::INPUT_AS_Q_DEF, "MQOO_INPUT_AS_Q_DEF"),
    (OpenOptions::INPUT_SHARED, "MQOO_INPUT_SHARED"),
    (OpenOptions::INPUT_EXCLUSIVE, "MQOO_INPUT_EXCLUSIVE"),
    (OpenOptions::BROWSE, "MQOO_BROWSE"),
    (OpenOptions::OUTPUT, "MQOO_OUTPUT"),
    (OpenOptions::INQUIRE, "MQOO_INQUIRE"),
    (OpenOptions::SET, "MQOO_SET"),
    (OpenOptions::FAIL_IF_QUIESCING, "MQOO_FAIL_IF_QUIESCING"),
];

/// Returns whether the attribute is the size of a queue file or of log extents, neither of which exists here.
fn is_file_size(kind: ObjectKind, attribute: Attribute) -> bool {
    let keyword = mqsc::row(kind, attribute).map(mqsc::Row::word);
    matches!(keyword, Some("CURFSIZE" | "CURMAXFS" | "ARCHSZ" | "MEDIASZ" | "RECSZ" | "REUSESZ"))
}

impl QueueManager {
    /// Returns the requested status objects, except for queues and handles, which `display` returns in steps.
    pub(crate) fn display_status(&self, now: Now, display: &Display) -> Vec<DisplayedObject> {
        let mut objects = Vec::new();
        let matches_pattern = |name: Name| display.pattern.matches(name);
        if display.kinds.contains(ObjectKind::Connection) {
            objects.extend(
                self.connections.iter().filter(|(id, _)| matches_pattern(conn_name(**id))).filter_map(
                    |(id, connection)| {
                        display.object(ObjectKind::Connection, conn_name(*id), |attribute| {
                            self.connection_status(connection, attribute)
                        })
                    },
                ),
            );
        }
        if display.kinds.contains(ObjectKind::QueueManagerStatus) {
            let name = Name::from(self.settings.name);
            let value = |attribute| self.queue_manager_status(now, attribute);
            objects.extend(display.object(ObjectKind::QueueManagerStatus, name, value));
        }
        objects
    }

    /// Returns the open handles of all connections, from the start or after the handle `after`.
    pub(super) fn handles_after(
        &self,
        after: Option<HandleId>,
    ) -> impl Iterator<Item = (HandleId, &Connection, &Handle)> {
        // Handle numbers start at 1.
        let (first_conn, last_number) = after.unwrap_or((ConnId(0), 0));
        self.connections.range(first_conn..).flat_map(move |(conn, connection)| {
            let start = Bound::Excluded(if *conn == first_conn { last_number } else { 0 });
            let handles = connection.handles.range((start, Bound::Unbounded));
            handles.map(move |(number, handle)| ((*conn, *number), connection, handle))
        })
    }

    /// Returns what a DISPLAY shows of a handle, as a handle of its queue and of its connection.
    pub(super) fn display_handle(
        &self,
        display: &Display,
        (conn, number): HandleId,
        connection: &Connection,
        handle: &Handle,
    ) -> impl Iterator<Item = DisplayedObject> {
        let (mut of_queue, mut of_connection) = (None, None);
        if display.kinds.contains(ObjectKind::QueueHandle)
            && let Target::Queue(route) = &handle.target
            && let Some(queue) = self.directory.get(route.local_queue)
            && display.pattern.matches(queue.definition.name)
        {
            let value = |attribute| self.handle_status(connection, number, handle, attribute);
            of_queue = display.object(ObjectKind::QueueHandle, queue.definition.name, value);
        }
        if display.kinds.contains(ObjectKind::ConnectionHandle) && display.pattern.matches(conn_name(conn)) {
            let value = |attribute| self.object_status(connection, number, handle, attribute);
            of_connection = display.object(ObjectKind::ConnectionHandle, conn_name(conn), value);
        }
        of_queue.into_iter().chain(of_connection)
    }

    pub(crate) fn queue_status(
        &self,
        now: Now,
        object: &QueueObject,
        local: &LocalQueue,
        attribute: Attribute,
    ) -> Option<Value> {
        let is_monitored = self.monitoring.queue_monitoring.is_on(object.attrs.monitoring);
        let stats = &local.stats;
        let count = |number: u64| Value::Int(i32::try_from(number).unwrap_or(i32::MAX));
        Some(match attribute {
            Attribute::CURDEPTH => count(local.depth()),
            Attribute::IPPROCS => count(local.open_input.into()),
            Attribute::OPPROCS => count(local.open_output.into()),
            Attribute::UNCOM => yes_no(local.uncommitted() > 0),
            Attribute::MONQ => Value::Keyword(self.monitoring_level(object)),
            _ if is_file_size(ObjectKind::QueueStatus, attribute) => Value::Int(0),
            _ if !is_monitored => blank(),
            Attribute::LPUTDATE => date(stats.last_put_ms),
            Attribute::LPUTTIME => time(stats.last_put_ms),
            Attribute::LGETDATE => date(stats.last_get_ms),
            Attribute::LGETTIME => time(stats.last_get_ms),
            Attribute::MSGAGE => match local.index.oldest() {
                Some(oldest) => match self.ages.age(now, oldest) {
                    Some(us) => count(us / 1_000_000),
                    None => blank(),
                },
                None => Value::Int(0),
            },
            Attribute::QTIME => match stats.time_on_queue {
                Some((short, long)) => Value::List(vec![count(short), count(long)]),
                None => blank(),
            },
            _ => blank(),
        })
    }

    fn connection_status(&self, connection: &Connection, attribute: Attribute) -> Option<Value> {
        let unit = &connection.unit;
        // A unit that has only got messages writes nothing to the journal before it commits.
        let (since_ms, logged_ms) = (unit.since_ms, unit.id.and(unit.since_ms));
        Some(match attribute {
            Attribute::EXTCONN => Value::Text(self.external_name()),
            Attribute::APPLTAG => Value::Text(connection.appl_name.to_string()),
            Attribute::APPLTYPE => appl_type_value(connection),
            Attribute::USERID => Value::Text(connection.user.to_string()),
            Attribute::CHANNEL | Attribute::CONNAME => origin_value(connection, attribute),
            Attribute::UOWSTATE => {
                let state = if since_ms.is_some() { Keyword::ACTIVE } else { Keyword::NONE };
                Value::Keyword(state)
            }
            Attribute::UOWSTDA => date(since_ms),
            Attribute::UOWSTTI => time(since_ms),
            // The unit first appears in the journal with its first put.
            Attribute::UOWLOGDA => date(logged_ms),
            Attribute::UOWLOGTI => time(logged_ms),
            Attribute::URTYPE => Value::Keyword(Keyword::QMGR),
            // Every client connection is shared between the client's threads.
            Attribute::CONNOPTS => Value::List(vec![Value::Text("MQCNO_SHARED_BINDING".to_owned())]),
            Attribute::PID | Attribute::TID => Value::Int(0),
            _ => blank(),
        })
    }

    fn object_status(
        &self,
        connection: &Connection,
        number: i32,
        handle: &Handle,
        attribute: Attribute,
    ) -> Option<Value> {
        let (kind, name) = match &handle.target {
            Target::QueueManager => (Keyword::QMGR, ObjectName(self.settings.name.0)),
            Target::Other(namespace, name) if *namespace == mqsc::Namespace::Process => {
                (Keyword::PROCESS, name.object())
            }
            Target::Other(_, name) => (Keyword::NAMELIST, name.object()),
            Target::Queue(route) => {
                let object = self.directory.get(route.named_object)?;
                (Keyword::QUEUE, object.definition.name.object())
            }
        };
        Some(match attribute {
            Attribute::EXTCONN => Value::Text(self.external_name()),
            Attribute::OBJNAME => Value::Name(name),
            Attribute::OBJTYPE => Value::Keyword(kind),
            Attribute::OPENOPTS => {
                let set = OPEN_OPTIONS.iter().filter(|(option, _)| handle.options.contains(*option));
                Value::List(set.map(|(_, name)| Value::Text((*name).to_owned())).collect())
            }
            Attribute::ASTATE => Value::Keyword(Keyword::NONE),
            Attribute::HSTATE => self.handle_state(connection, number),
            Attribute::READA => Value::Keyword(Keyword::NO),
            _ => return None,
        })
    }

    fn queue_manager_status(&self, now: Now, attribute: Attribute) -> Option<Value> {
        Some(match attribute {
            Attribute::STATUS if self.quiescing => Value::Keyword(Keyword::QUIESCING),
            Attribute::STATUS => Value::Keyword(Keyword::RUNNING),
            Attribute::CONNS => Value::Int(i32::try_from(self.connections.len()).unwrap_or(i32::MAX)),
            Attribute::CHINIT if self.has_initiator() => Value::Keyword(Keyword::RUNNING),
            Attribute::CMDSERV if self.command_server_running => Value::Keyword(Keyword::RUNNING),
            Attribute::CHINIT | Attribute::CMDSERV => Value::Keyword(Keyword::STOPPED),
            Attribute::STANDBY => Value::Keyword(Keyword::NOPERMIT),
            _ if is_file_size(ObjectKind::QueueManagerStatus, attribute) => Value::Int(0),
            Attribute::PERMSTBY => yes_no(false),
            Attribute::STARTDA => date(Some(self.started_ms)),
            Attribute::STARTTI => time(Some(self.started_ms)),
            Attribute::UPTIME => {
                let seconds = now.wall_ms.saturating_sub(self.started_ms) / 1_000;
                Value::Int(seconds.try_into().unwrap_or(i32::MAX))
            }
            _ => blank(),
        })
    }

    fn handle_status(
        &self,
        connection: &Connection,
        number: i32,
        handle: &Handle,
        attribute: Attribute,
    ) -> Option<Value> {
        let opened = |option| yes_no(handle.options.contains(option));
        Some(match attribute {
            Attribute::APPLTAG => Value::Text(connection.appl_name.to_string()),
            Attribute::APPLTYPE => appl_type_value(connection),
            Attribute::USERID => Value::Text(connection.user.to_string()),
            Attribute::CHANNEL | Attribute::CONNAME => origin_value(connection, attribute),
            Attribute::BROWSE => opened(OpenOptions::BROWSE),
            Attribute::INQUIRE => opened(OpenOptions::INQUIRE),
            Attribute::OUTPUT => opened(OpenOptions::OUTPUT),
            Attribute::SET => opened(OpenOptions::SET),
            Attribute::INPUT => Value::Keyword(match handle.input {
                None => Keyword::NO,
                Some(true) => Keyword::EXCL,
                Some(false) => Keyword::SHARED,
            }),
            Attribute::ASTATE => Value::Keyword(Keyword::NONE),
            Attribute::HSTATE => self.handle_state(connection, number),
            Attribute::URTYPE => Value::Keyword(Keyword::QMGR),
            Attribute::PID | Attribute::TID => Value::Int(0),
            _ => blank(),
        })
    }

    /// Returns HSTATE, which is ACTIVE while a call on the handle is waiting.
    fn handle_state(&self, connection: &Connection, number: i32) -> Value {
        let waits = connection.waiting_gets.iter().any(|(queue, turn)| {
            let waiter = self.directory.local(*queue).and_then(|local| local.waiting.get(*turn));
            waiter.is_some_and(|waiter| waiter.plan.handle == number)
        });
        Value::Keyword(if waits { Keyword::ACTIVE } else { Keyword::INACTIVE })
    }

    /// Returns the 24-byte connection identifier that applications see.
    pub(crate) fn connection_id(&self, id: ConnId) -> [u8; 24] {
        let mut bytes = [b' '; 24];
        bytes[..4].copy_from_slice(b"AMQC");
        bytes[4..16].copy_from_slice(&self.settings.name.0.as_bytes()[..12]);
        bytes[16..].copy_from_slice(&id.0.to_be_bytes());
        bytes
    }

    /// Returns EXTCONN, the prefix of all connection identifiers: `AMQC` and the start of the queue manager's
    /// name.
    fn external_name(&self) -> String {
        hex::encode_upper(&self.connection_id(ConnId(0))[..16])
    }
}

/// Returns the connection identifier that DISPLAY CONN shows and STOP CONN accepts.
pub(crate) fn conn_name(id: ConnId) -> Name {
    Name::from(mq_wire::QName(mq_wire::Chars::truncated(&format!("{:016X}", id.0))))
}

/// Returns a client's channel or address, or an empty text for an in-process connection.
fn origin_value(connection: &Connection, attribute: Attribute) -> Value {
    let text = connection.origin.map(|(channel, address)| match attribute {
        Attribute::CHANNEL => channel.to_string(),
        _ => address.to_string(),
    });
    Value::Text(text.unwrap_or_default())
}

fn appl_type_value(connection: &Connection) -> Value {
    Value::Keyword(match connection.appl_type {
        ApplType::QMGR => Keyword::QMGR,
        _ => Keyword::USER,
    })
}

fn date(wall_ms: Option<u64>) -> Value {
    Value::Text(wall_ms.map(|wall_ms| definition_date_time(wall_ms).0).unwrap_or_default())
}

fn time(wall_ms: Option<u64>) -> Value {
    Value::Text(wall_ms.map(|wall_ms| definition_date_time(wall_ms).1).unwrap_or_default())
}

fn yes_no(yes: bool) -> Value {
    Value::Keyword(if yes { Keyword::YES } else { Keyword::NO })
}

fn blank() -> Value {
    Value::Text(String::new())
}
