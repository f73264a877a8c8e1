//! MQGET: validates the call and finds the message. `hand_out` delivers it, and `offer` serves waiting gets.

mod logical;
mod options;

use std::time::Duration;

use mq_wire::{CompCode, GetOptions, MatchOptions, Mqgmo, MsgToken, OpenOptions, Reason};
use store::{Batch, Id, Position};

pub(crate) use self::logical::Progress;
use crate::error::reason;
use crate::manager::{Answer, QueueManager, done};
use crate::mqi::connection::{Route, Target};
use crate::mqi::marks::Owner;
use crate::mqi::scan::Search;
use crate::mqi::verb::{
    CallExtras, CallId, ConnId, Effect, GetRequest, Got, IdCheck, NotGot, Now, ReadFirst, Reply,
};
use crate::mqi::waiting::Waiter;
use crate::queue::index::{Key, Want};
use crate::queue::needs;

/// A validated get request.
#[derive(Debug, Clone)]
pub(crate) struct Plan {
    pub(crate) handle: i32,
    pub(crate) queue: u64,
    /// The object number of the definition that was named at open.
    pub(crate) named: u64,
    pub(crate) want: Want,
    pub(crate) which: Which,
    pub(crate) unit: InUnit,
    pub(crate) buffer_length: u32,
    pub(crate) md_version: i32,
    pub(crate) gmo: Mqgmo,
    pub(crate) check: Option<IdCheck>,
    /// The MsgId and CorrelId hashes that the next message in logical order must have (2247).
    pub(crate) must: [Option<u64>; 2],
    /// Only messages after this key match.
    pub(crate) after: Option<Key>,
    /// Only messages that are not marked for these mark owners match.
    pub(crate) unmarked_for: Vec<Owner>,
    /// The newest message that must be examined before the get can finish. Set only if the handle's selector
    /// applies.
    pub(crate) horizon: Option<Id>,
    /// See [`CallExtras`].
    pub(crate) listener_round: Option<u64>,
    pub(crate) read_ahead: bool,
}

/// Which message a get addresses, and whether it browses or removes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Which {
    Take,
    TakeUnderCursor,
    BrowseFirst,
    BrowseNext,
    BrowseUnderCursor,
    /// Releases the handle's lock without returning a message.
    Unlock,
}

impl Which {
    pub(crate) fn browses(self) -> bool {
        matches!(self, Self::BrowseFirst | Self::BrowseNext | Self::BrowseUnderCursor)
    }

    pub(crate) fn under_cursor(self) -> bool {
        matches!(self, Self::TakeUnderCursor | Self::BrowseUnderCursor)
    }
}

/// Whether a get belongs to the unit of work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum InUnit {
    No,
    Yes,
    IfPersistent,
}

impl InUnit {
    pub(crate) fn is(self, persistent: bool) -> bool {
        match self {
            Self::No => false,
            Self::Yes => true,
            Self::IfPersistent => persistent,
        }
    }
}

impl Plan {
    pub(crate) fn browses(&self) -> bool {
        self.which.browses()
    }

    pub(crate) fn has(&self, option: GetOptions) -> bool {
        self.gmo.options.contains(option)
    }

    /// Returns whether the get needs the message exclusively, because it removes or locks it.
    pub(crate) fn takes(&self) -> bool {
        !self.browses() || self.has(GetOptions::LOCK)
    }

    /// Returns whether the get must search the queue when a message arrives, because its match may be a
    /// different message.
    pub(crate) fn looks_around(&self) -> bool {
        !self.want.select().1 || !self.unmarked_for.is_empty() || self.horizon.is_some()
    }

    /// Returns whether the get waits if no message is available.
    pub(crate) fn waits(&self) -> bool {
        self.has(GetOptions::WAIT) && self.gmo.wait_interval != 0 && !self.which.under_cursor()
    }
}

/// The result of one attempt to get a message.
pub(crate) enum Outcome {
    Got {
        got: Box<Got>,
        needs: Option<Position>,
    },
    /// The message's record must be read before the get can complete.
    Read {
        first: Box<ReadFirst>,
        needs: Option<Position>,
    },
    Nothing,
    /// Messages have to be examined for the selector first.
    NeedsScan,
    Failed(Reason),
}

impl QueueManager {
    /// Gets a message. Returns `None` if the get has to wait.
    #[expect(clippy::too_many_arguments, reason = "a call, and where its effects go")]
    pub(crate) fn get(
        &mut self,
        now: Now,
        conn: ConnId,
        call: CallId,
        (request, extras): (&GetRequest, &CallExtras),
        after: Option<Key>,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> Result<Option<Answer>, Reason> {
        let mut plan = self.plan(conn, request)?;
        plan.after = plan.after.max(after);
        (plan.listener_round, plan.read_ahead) = (extras.listener_round, extras.read_ahead);
        if plan.which == Which::Unlock {
            let locked = self.unlock_browsed(now, (conn, plan.handle), batch, out);
            let reply = Reply::Plain { cc: CompCode::WARNING, reason: Reason::NO_MSG_LOCKED };
            return Ok(Some(Answer::now(if locked { done() } else { reply })));
        }
        self.serve(now, conn, call, plan, batch, out)
    }

    /// Runs a validated get. Returns `None` if it has to wait.
    pub(crate) fn serve(
        &mut self,
        now: Now,
        conn: ConnId,
        call: CallId,
        plan: Plan,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> Result<Option<Answer>, Reason> {
        let round = self.connections.get(&conn).map(|connection| connection.listener_round);
        if plan.listener_round.is_some() && plan.listener_round < round {
            return Ok(Some(Answer::now(Reply::NotGot(Box::new(NotGot {
                reason: Reason::XWAIT_CANCELED,
                gmo: plan.gmo,
            })))));
        }
        self.end_marks_of(now, plan.queue, batch, out);
        let locked = self.show_locked(now, conn, &plan);
        let outcome = self.attempt(now, conn, call, &plan, batch);
        if !locked.is_empty() {
            self.settle_lock(now, conn, &plan, locked, &outcome, batch, out);
        }
        if matches!(outcome, Outcome::Got { .. } | Outcome::Read { .. }) {
            self.end_round(conn, &plan, out);
        }
        let needs_scan = matches!(outcome, Outcome::NeedsScan);
        match outcome {
            Outcome::Got { got, needs } => {
                if plan.gmo.options.intersects(options::UNMARK) {
                    self.unmarked(now, plan.queue, vec![place_of(got.token).1], batch, out);
                }
                return Ok(Some(Answer::at(needs, Reply::Got(got))));
            }
            Outcome::Read { first, needs } => return Ok(Some(Answer::at(needs, Reply::ReadFirst(first)))),
            Outcome::Failed(reason) => return Err(reason),
            Outcome::Nothing | Outcome::NeedsScan => {}
        }
        let under_cursor = plan.which.under_cursor();
        if plan.waits() || needs_scan {
            let ms = u64::try_from(plan.gmo.wait_interval).ok().filter(|_| plan.waits());
            let deadline = ms.and_then(|ms| now.instant.checked_add(Duration::from_millis(ms)));
            self.wait(Waiter { conn, call, plan, deadline }, needs_scan);
            return Ok(None);
        }
        let reason = if under_cursor { Reason::NO_MSG_UNDER_CURSOR } else { Reason::NO_MSG_AVAILABLE };
        Ok(Some(self.nothing(plan, reason)))
    }

    fn plan(&self, conn: ConnId, request: &GetRequest) -> Result<Plan, Reason> {
        let connection = self.connections.get(&conn).ok_or(Reason::HCONN_ERROR)?;
        let handle = connection.handle(request.handle)?;
        let gmo = &request.gmo;
        let which = options::which(gmo)?;
        let Target::Queue(route) = &handle.target else { return Err(Reason::NOT_OPEN_FOR_INPUT) };
        let browse_open = handle.options.contains(OpenOptions::BROWSE);
        if (which.browses() || which == Which::TakeUnderCursor) && !browse_open {
            return Err(Reason::NOT_OPEN_FOR_BROWSE);
        }
        if matches!(which, Which::Take | Which::TakeUnderCursor) && handle.input.is_none() {
            return Err(Reason::NOT_OPEN_FOR_INPUT);
        }
        let co_op = handle.options.contains(OpenOptions::CO_OP);
        if gmo.options.intersects(options::CO_OP) && !co_op {
            return Err(Reason::OPTIONS_ERROR);
        }
        if gmo.options.contains(GetOptions::WAIT) && gmo.wait_interval < -1 {
            return Err(Reason::WAIT_INTERVAL_ERROR);
        }
        let matching = options::matching(gmo, request.md_version)?;
        self.check_quiescing(conn, gmo.options.contains(GetOptions::FAIL_IF_QUIESCING))?;
        route.check(&self.directory)?;
        if which != Which::Unlock {
            self.check_get(route)?;
        }
        let unit = match gmo.options {
            options if options.contains(GetOptions::SYNCPOINT) => InUnit::Yes,
            options if options.contains(GetOptions::SYNCPOINT_IF_PERSISTENT) => InUnit::IfPersistent,
            _ => InUnit::No,
        };
        let (mut want, check) = self.want(route.used, request, matching);
        let (mut must, mut after) = ([None; 2], None);
        if which == Which::BrowseNext {
            after = handle.cursor;
            let logical = gmo.options.contains(GetOptions::LOGICAL_ORDER);
            if handle.browsed_logically.is_some_and(|before| before != logical) {
                return Err(reason::INCONSISTENT_BROWSE);
            }
        }
        if which.under_cursor() {
            want = Want::default();
        } else if gmo.options.contains(GetOptions::LOGICAL_ORDER) {
            let order = logical::order(handle, which, request, matching, want)?;
            (want, must, after) = (order.want, order.must, order.after);
        } else {
            want.ready = logical::ready(gmo.options);
        }
        let selections = self.directory.local(route.used).map(|local| &local.selections);
        let selection =
            selections.and_then(|all| all.get(&(conn, request.handle))).filter(|_| !which.under_cursor());
        if let Some(Want { msg_id, correl_id, .. }) = selection.map(|selection| selection.ids) {
            for (wanted, required) in [(&mut want.msg_id, msg_id), (&mut want.correl_id, correl_id)] {
                if required.is_some_and(|required| *wanted.get_or_insert(required) != required) {
                    want.at = Some(NOWHERE);
                }
            }
        }
        let mut unmarked_for = Vec::new();
        if gmo.options.contains(GetOptions::UNMARKED_BROWSE_MSG) {
            unmarked_for.push(Owner::Handle((conn, request.handle)));
            unmarked_for.extend(co_op.then_some(Owner::CoOp));
        }
        Ok(Plan {
            handle: request.handle,
            queue: route.used,
            named: route.first,
            want,
            which,
            unit,
            buffer_length: request.buffer_length,
            md_version: request.md_version,
            gmo: gmo.clone(),
            // Ids are not matched for the message under the cursor.
            check: check.filter(|_| !which.under_cursor()),
            must,
            after,
            unmarked_for,
            horizon: selection.map(|_| self.highest_id),
            listener_round: None,
            read_ahead: false,
        })
    }

    /// Fails with 2016 if the queue or an alias of it has GET(DISABLED).
    fn check_get(&self, route: &Route) -> Result<(), Reason> {
        let inhibited =
            |(number, _): &(u64, u32)| self.directory.get(*number).is_some_and(|object| !object.facts.get);
        if route.path.iter().any(inhibited) { Err(Reason::GET_INHIBITED) } else { Ok(()) }
    }

    /// Builds the match criteria of a get. An id of all zeros matches any message.
    fn want(&self, queue: u64, request: &GetRequest, matching: MatchOptions) -> (Want, Option<IdCheck>) {
        let on = |option| matching.contains(option);
        let msg_id = Some(request.msg_id).filter(|id| on(MatchOptions::MSG_ID) && !id.is_none());
        let correl_id = Some(request.correl_id).filter(|id| on(MatchOptions::CORREL_ID) && !id.is_none());
        let want = Want {
            at: on(MatchOptions::MSG_TOKEN).then(|| match place_of(request.gmo.msg_token) {
                (number, key) if number == queue => key,
                _ => NOWHERE,
            }),
            msg_id: msg_id.map(|id| self.tag(&id.0)),
            correl_id: correl_id.map(|id| self.tag(&id.0)),
            group_id: Some(request.group_id).filter(|id| on(MatchOptions::GROUP_ID) && !id.is_none()),
            seq_number: on(MatchOptions::MSG_SEQ_NUMBER).then_some(request.msg_seq_number),
            offset: on(MatchOptions::OFFSET).then_some(request.offset),
            ready: None,
        };
        let check = IdCheck { msg_id, correl_id };
        (want, Some(check).filter(|check| check.msg_id.is_some() || check.correl_id.is_some()))
    }

    /// Finds the requested message, and delivers it if there is one.
    pub(crate) fn attempt(
        &mut self,
        now: Now,
        conn: ConnId,
        call: CallId,
        plan: &Plan,
        batch: &mut Batch,
    ) -> Outcome {
        let cursor = match plan.which.under_cursor() {
            true => self.connections.get(&conn).and_then(|c| c.handles.get(&plan.handle)?.cursor),
            false => None,
        };
        let want = Want { at: cursor.or(plan.want.at), ..plan.want };
        let own_puts = self.show_own_puts(now, conn, plan, &want);
        let Some(local) = self.directory.local_mut(plan.queue) else {
            return Outcome::Failed(Reason::Q_DELETED);
        };
        let mut expired = Vec::new();
        let found = match (plan.which.under_cursor(), cursor) {
            (true, None) => Search::Nothing,
            (true, Some(_)) => {
                let found = local.find(&want, &plan.unmarked_for, None, now.wall_ms, &mut expired);
                found.map_or(Search::Nothing, Search::Found)
            }
            _ => local.select((conn, plan.handle), plan, now.wall_ms, &mut expired),
        };
        self.expired.take(plan.queue, local, &expired);
        let outcome = match found {
            Search::Found(key) => self.hand_out(now, conn, call, plan, key, batch),
            Search::Nothing => Outcome::Nothing,
            Search::NeedsScan => {
                self.scans.want(plan.queue, (conn, plan.handle));
                Outcome::NeedsScan
            }
        };
        self.hide_own_puts(own_puts);
        outcome
    }

    pub(crate) fn nothing(&self, plan: Plan, reason: Reason) -> Answer {
        let changed = self.directory.local(plan.queue).map_or(Position::default(), |local| local.changed);
        Answer::at(needs(changed), Reply::NotGot(Box::new(NotGot { reason, gmo: plan.gmo })))
    }
}

/// A key that matches no message.
const NOWHERE: Key = Key { class: u8::MAX, order: u64::MAX };

/// Returns a message's token, which encodes its queue and key. No other message ever has the same token.
pub(crate) fn token(queue: u64, key: Key) -> MsgToken {
    let mut token = [0; 16];
    token[..8].copy_from_slice(&key.order.to_be_bytes());
    token[8] = key.class + 1;
    token[9..].copy_from_slice(&queue.to_be_bytes()[1..]);
    MsgToken(token)
}

/// Decodes the queue and key from a message token.
pub(crate) fn place_of(token: MsgToken) -> (u64, Key) {
    let (mut order, mut queue) = ([0; 8], [0; 8]);
    order.copy_from_slice(&token.0[..8]);
    queue[1..].copy_from_slice(&token.0[9..]);
    let key = Key { class: token.0[8].wrapping_sub(1), order: u64::from_be_bytes(order) };
    (u64::from_be_bytes(queue), key)
}
