//! A minimal model of triggering, using plain lists and linear scans. It was written from IBM's documentation
//! and shares no code with the queue manager.

use std::collections::BTreeSet;

/// An operation on the queue manager. Connections are small numbers, and queues are indexes into [`QUEUES`].
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Step {
    Open {
        conn: usize,
        queue: usize,
    },
    Browse {
        conn: usize,
        queue: usize,
    },
    Close {
        conn: usize,
        queue: usize,
    },
    Put {
        conn: usize,
        queue: usize,
        priority: u8,
        in_unit: bool,
    },
    Get {
        conn: usize,
        queue: usize,
        in_unit: bool,
    },
    Commit {
        conn: usize,
    },
    Backout {
        conn: usize,
    },
    /// The connection is lost, which backs out its unit of work and closes its handles.
    ConnectionLost {
        conn: usize,
    },
    Alter {
        queue: usize,
        change: Change,
    },
    DefineProcess,
    DeleteProcess,
    TrigInt {
        ms: u64,
    },
    AdvanceTime {
        ms: u64,
    },
    Restart,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Change {
    Trigger(bool),
    Type(Type),
    Priority(u8),
    Depth(u64),
    Get(bool),
    Put(bool),
    InitQ(Option<usize>),
    Process(bool),
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Type {
    None,
    First,
    Every,
    Depth,
}

/// The queues: three for applications, two initiation queues (the second with a very small MAXDEPTH), and the
/// dead-letter queue.
pub(crate) const QUEUES: [&str; 6] = ["APP1", "APP2", "XMIT", "INIT1", "INIT2", "DEAD"];
pub(crate) const XMIT: usize = 2;
pub(crate) const INIT1: usize = 3;
pub(crate) const INIT2: usize = 4;
pub(crate) const DEAD: usize = 5;
/// The MAXDEPTH of `INIT2`.
pub(crate) const INIT2_MAX_DEPTH: usize = 2;

#[derive(Debug, Clone, Copy, PartialEq)]
enum State {
    Available,
    PutBy(usize),
    GotBy(usize),
}

#[derive(Debug, Clone, Copy, PartialEq)]
struct Message {
    priority: u8,
    state: State,
    /// For a trigger message, the queue that caused it.
    trigger_for: Option<usize>,
}

impl Message {
    fn trigger_for(queue: usize) -> Self {
        Self { priority: 0, state: State::Available, trigger_for: Some(queue) }
    }
}

#[derive(Debug, Clone)]
struct Queue {
    messages: Vec<Message>,
    trigger: bool,
    kind: Type,
    priority: u8,
    depth: u64,
    get: bool,
    put: bool,
    init_q: Option<usize>,
    /// Whether the queue's PROCESS attribute is set. The process itself may have been deleted.
    process: bool,
    last_triggered: Option<u64>,
}

/// A trigger message that is waiting for its unit of work to end.
#[derive(Debug, Clone, Copy)]
struct PendingTrigger {
    conn: usize,
    trigger_for: usize,
    init_q: usize,
    every: bool,
}

#[derive(Debug, Clone)]
pub(crate) struct Model {
    queues: Vec<Queue>,
    /// The connection and queue of each handle that is open for input.
    inputs: Vec<(usize, usize)>,
    pending: Vec<PendingTrigger>,
    process_exists: bool,
    trigger_interval: u64,
    now: u64,
    started: u64,
}

impl Model {
    pub(crate) fn new() -> Self {
        let queue = Queue {
            messages: Vec::new(),
            trigger: false,
            kind: Type::First,
            priority: 0,
            depth: 1,
            get: true,
            put: true,
            init_q: None,
            process: false,
            last_triggered: None,
        };
        let triggered =
            |init_q| Queue { trigger: true, init_q: Some(init_q), process: true, ..queue.clone() };
        Self {
            queues: vec![
                triggered(INIT1),
                triggered(INIT2),
                Queue { process: false, ..triggered(INIT1) },
                queue.clone(),
                queue.clone(),
                Queue { kind: Type::Every, ..triggered(INIT1) },
            ],
            inputs: Vec::new(),
            pending: Vec::new(),
            process_exists: true,
            trigger_interval: 999_999_999,
            now: 0,
            started: 0,
        }
    }

    /// Returns the trigger messages on `INIT1`, `INIT2` and `DEAD` in order, each as the queue that caused
    /// it.
    pub(crate) fn trigger_messages(&self) -> Vec<Vec<usize>> {
        let is_available = |message: &&Message| message.state == State::Available;
        let triggered_queues = |queue: &Queue| {
            queue.messages.iter().filter(is_available).filter_map(|message| message.trigger_for).collect()
        };
        [INIT1, INIT2, DEAD].into_iter().map(|queue| triggered_queues(&self.queues[queue])).collect()
    }

    /// Returns, for each queue, whether TRIGGER is set.
    pub(crate) fn trigger_flags(&self) -> Vec<bool> {
        self.queues.iter().map(|queue| queue.trigger).collect()
    }

    /// Returns, for each queue, whether one more message of priority 0 would trigger.
    pub(crate) fn predicted_triggers(&self) -> Vec<bool> {
        let next = |queue| {
            let before = self.qualifying_count(queue);
            let after = before + u64::from(self.queues[queue].priority == 0);
            self.should_trigger_on_put(queue, 0, before, after)
        };
        (0..QUEUES.len()).map(next).collect()
    }

    /// Applies a step. Returns `false`, and changes nothing, if the step is not possible.
    pub(crate) fn apply(&mut self, step: Step) -> bool {
        match step {
            Step::Open { conn, queue } => {
                let first = !self.inputs.iter().any(|(_, open)| *open == queue);
                self.inputs.push((conn, queue));
                if first {
                    // The first open of an initiation queue for input can trigger every queue that uses it.
                    for other in 0..self.queues.len() {
                        if self.queues[other].init_q == Some(queue) {
                            self.on_event(other);
                        }
                    }
                }
            }
            Step::Browse { .. } => {}
            Step::Close { conn, queue } => {
                let Some(at) = self.inputs.iter().position(|handle| *handle == (conn, queue)) else {
                    return false;
                };
                self.inputs.remove(at);
                self.on_close(&BTreeSet::from([queue]));
            }
            Step::Put { conn, queue, priority, in_unit } => return self.put(conn, queue, priority, in_unit),
            Step::Get { conn, queue, in_unit } => return self.get(conn, queue, in_unit),
            Step::Commit { conn } => {
                for queue in &mut self.queues {
                    queue.messages.retain(|message| message.state != State::GotBy(conn));
                    for message in
                        queue.messages.iter_mut().filter(|message| message.state == State::PutBy(conn))
                    {
                        message.state = State::Available;
                    }
                }
                self.end_unit(conn, true);
            }
            Step::Backout { conn } => self.back_out(conn),
            Step::ConnectionLost { conn } => {
                let closed =
                    self.inputs.iter().filter(|(owner, _)| *owner == conn).map(|(_, queue)| *queue).collect();
                // Close the inputs first, so that this connection does not count as a reader for the
                // resulting triggers.
                self.inputs.retain(|(owner, _)| *owner != conn);
                self.back_out(conn);
                self.on_close(&closed);
            }
            Step::Alter { queue, change } => self.alter(queue, change),
            Step::DefineProcess => self.process_exists = true,
            Step::DeleteProcess => self.process_exists = false,
            Step::TrigInt { ms } => self.trigger_interval = ms,
            Step::AdvanceTime { ms } => self.now += ms,
            Step::Restart => {
                for queue in &mut self.queues {
                    queue.messages.retain(|message| {
                        message.trigger_for.is_none() && !matches!(message.state, State::PutBy(_))
                    });
                    queue.messages.iter_mut().for_each(|message| message.state = State::Available);
                    queue.last_triggered = None;
                }
                self.inputs.clear();
                self.pending.clear();
                self.started = self.now;
            }
        }
        true
    }

    /// Delivers the unit's trigger messages. For FIRST and DEPTH, they are delivered even after a backout.
    fn end_unit(&mut self, conn: usize, committed: bool) {
        let (ended, others): (Vec<PendingTrigger>, Vec<_>) =
            self.pending.iter().partition(|pending| pending.conn == conn);
        self.pending = others;
        let due = ended.into_iter().filter(|pending| committed || !pending.every);
        self.deliver(due.map(|pending| (pending.trigger_for, pending.init_q)));
    }

    fn back_out(&mut self, conn: usize) {
        for queue in &mut self.queues {
            queue.messages.retain(|message| message.state != State::PutBy(conn));
            for message in queue.messages.iter_mut().filter(|message| message.state == State::GotBy(conn)) {
                message.state = State::Available;
            }
        }
        self.end_unit(conn, false);
    }

    /// Evaluates triggering after a close. The last close for input can trigger, except with TRIGTYPE(EVERY).
    fn on_close(&mut self, queues: &BTreeSet<usize>) {
        for queue in queues {
            let open = self.inputs.iter().any(|(_, open)| open == queue);
            if !open && self.queues[*queue].kind != Type::Every {
                self.trigger_if_ready(*queue);
            }
        }
    }

    fn put(&mut self, conn: usize, queue: usize, priority: u8, in_unit: bool) -> bool {
        if !self.queues[queue].put || (queue == INIT2 && self.current_depth(queue) >= INIT2_MAX_DEPTH) {
            return false;
        }
        let state = if in_unit { State::PutBy(conn) } else { State::Available };
        let (before, after) = self.add(queue, Message { priority, state, trigger_for: None });
        let fires = self.should_trigger_on_put(queue, priority, before, after);
        if let (true, Some(init_q)) = (fires, self.queues[queue].init_q) {
            let every = self.queues[queue].kind == Type::Every;
            self.record_trigger(queue);
            if in_unit {
                self.pending.push(PendingTrigger { conn, trigger_for: queue, init_q, every });
            } else {
                self.deliver([(queue, init_q)]);
            }
        }
        true
    }

    fn get(&mut self, conn: usize, queue: usize, in_unit: bool) -> bool {
        if !self.inputs.contains(&(conn, queue)) || !self.queues[queue].get {
            return false;
        }
        let messages = &mut self.queues[queue].messages;
        let is_visible =
            |m: &Message| m.state == State::Available || in_unit && m.state == State::PutBy(conn);
        let highest = messages.iter().filter(|m| is_visible(m)).map(|m| m.priority).max();
        let Some(at) = messages.iter().position(|m| is_visible(m) && Some(m.priority) == highest) else {
            return false;
        };
        // If a unit retrieves its own put, remove it immediately, because neither a commit nor a backout
        // would keep it.
        if in_unit && messages[at].state == State::Available {
            messages[at].state = State::GotBy(conn);
        } else {
            messages.remove(at);
        }
        true
    }

    fn alter(&mut self, number: usize, change: Change) {
        let queue = &mut self.queues[number];
        let before = (queue.trigger, queue.kind, queue.priority, queue.depth);
        let could_get = queue.get;
        match change {
            Change::Trigger(on) => queue.trigger = on,
            Change::Type(kind) => queue.kind = kind,
            Change::Priority(priority) => queue.priority = priority,
            Change::Depth(depth) => queue.depth = depth,
            Change::Get(on) => queue.get = on,
            Change::Put(on) => queue.put = on,
            Change::InitQ(init_q) => queue.init_q = init_q,
            Change::Process(named) => queue.process = named,
        }
        // Enabling triggering, changing its criteria or enabling gets can trigger.
        let criteria_changed =
            queue.trigger && before != (queue.trigger, queue.kind, queue.priority, queue.depth);
        if criteria_changed || (!could_get && queue.get) {
            self.on_event(number);
        }
    }

    /// Returns the queue's depth, which includes uncommitted puts and excludes uncommitted gets.
    fn current_depth(&self, queue: usize) -> usize {
        self.queues[queue].messages.iter().filter(|message| !matches!(message.state, State::GotBy(_))).count()
    }

    fn qualifying_count(&self, queue: usize) -> u64 {
        let queue = &self.queues[queue];
        let on_queue = queue.messages.iter().filter(|message| !matches!(message.state, State::GotBy(_)));
        on_queue.filter(|message| message.priority >= queue.priority).count() as u64
    }

    /// Adds a message, and returns the number of qualifying messages before and after.
    fn add(&mut self, queue: usize, message: Message) -> (u64, u64) {
        let before = self.qualifying_count(queue);
        self.queues[queue].messages.push(message);
        (before, self.qualifying_count(queue))
    }

    /// Returns `true` if a put triggers. Checks the priority, the message count and TRIGINT, then the
    /// remaining conditions.
    fn should_trigger_on_put(&self, number: usize, priority: u8, before: u64, after: u64) -> bool {
        let queue = &self.queues[number];
        let count_ok = match queue.kind {
            Type::None => false,
            Type::Every => true,
            Type::First => {
                before == 0
                    || self.now - queue.last_triggered.unwrap_or(self.started) >= self.trigger_interval
            }
            Type::Depth => after >= queue.depth,
        };
        priority >= queue.priority
            && count_ok
            && self.readers_allow_trigger(number)
            && self.get_setting_allows_trigger(number)
            && self.is_ready_to_trigger(number)
    }

    fn readers_allow_trigger(&self, queue: usize) -> bool {
        self.queues[queue].kind == Type::Every || !self.inputs.iter().any(|(_, open)| *open == queue)
    }

    fn get_setting_allows_trigger(&self, queue: usize) -> bool {
        queue != XMIT || self.queues[queue].get
    }

    fn is_ready_to_trigger(&self, number: usize) -> bool {
        let queue = &self.queues[number];
        let process_ok = if queue.process { self.process_exists } else { number == XMIT };
        let init_q_usable = queue
            .init_q
            .is_some_and(|init_q| init_q != XMIT && self.queues[init_q].get && self.queues[init_q].put);
        let has_monitor =
            queue.init_q.is_some_and(|init_q| self.inputs.iter().any(|(_, open)| *open == init_q));
        process_ok && init_q_usable && has_monitor && queue.trigger && queue.kind != Type::None
    }

    fn has_enough_messages(&self, queue: usize) -> bool {
        let minimum = if self.queues[queue].kind == Type::Depth { self.queues[queue].depth } else { 1 };
        self.qualifying_count(queue) >= minimum
    }

    /// Evaluates an event other than a put. It generates at most one trigger message, however many messages
    /// are waiting.
    fn on_event(&mut self, queue: usize) {
        if self.get_setting_allows_trigger(queue) && self.readers_allow_trigger(queue) {
            self.trigger_if_ready(queue);
        }
    }

    fn trigger_if_ready(&mut self, queue: usize) {
        if let (true, Some(init_q)) =
            (self.has_enough_messages(queue) && self.is_ready_to_trigger(queue), self.queues[queue].init_q)
        {
            self.record_trigger(queue);
            self.deliver([(queue, init_q)]);
        }
    }

    /// Records that a trigger message was generated. This restarts TRIGINT, and sets NOTRIGGER for
    /// TRIGTYPE(DEPTH).
    fn record_trigger(&mut self, queue: usize) {
        self.queues[queue].last_triggered = Some(self.now);
        if self.queues[queue].kind == Type::Depth {
            self.queues[queue].trigger = false;
        }
    }

    /// Delivers trigger messages, each given as (triggered queue, initiation queue). They are already
    /// generated, so they precede any that their dead letters cause.
    fn deliver(&mut self, generated: impl IntoIterator<Item = (usize, usize)>) {
        let mut follow_ups = Vec::new();
        for (triggered_queue, init_q) in generated {
            if self.put_trigger_message(triggered_queue, init_q) || !self.queues[DEAD].put {
                continue;
            }
            // Dead-letter the trigger message. This can trigger the dead-letter queue, but does not recurse
            // further.
            let (before, after) = self.add(DEAD, Message::trigger_for(triggered_queue));
            if self.should_trigger_on_put(DEAD, 0, before, after) {
                self.record_trigger(DEAD);
                follow_ups.extend(self.queues[DEAD].init_q);
            }
        }
        for init_q in follow_ups {
            self.put_trigger_message(DEAD, init_q);
        }
    }

    /// Puts a trigger message on an initiation queue, and returns whether it was accepted.
    fn put_trigger_message(&mut self, triggered_queue: usize, init_q: usize) -> bool {
        let full = init_q == INIT2 && self.current_depth(init_q) >= INIT2_MAX_DEPTH;
        let accepted = self.queues[init_q].put && !full;
        if accepted {
            self.queues[init_q].messages.push(Message::trigger_for(triggered_queue));
        }
        accepted
    }
}
