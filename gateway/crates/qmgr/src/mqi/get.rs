//! MQGET: validates the call and finds the message. The `delivery` module delivers it, and the `offer` module
//! serves waiting gets.

mod logical;
mod options;

use std::time::Duration;

use mq_wire::{CompCode, GetOptions, MatchOptions, Mqgmo, MsgToken, OpenOptions, Reason};
use store::{Batch, Id, Position};

pub(crate) use self::logical::GroupProgress;
use crate::error::reason;
use crate::manager::{QueueManager, Response, success_reply};
use crate::mqi::connection::{Route, Target};
use crate::mqi::marks::MarkScope;
use crate::mqi::scan::SearchResult;
use crate::mqi::verb::{
    CallExtras, CallId, ConnId, Effect, GetRequest, GetResult, IdCheck, NoMessage, Now, RecordReadRequest,
    Reply,
};
use crate::mqi::waiting::Waiter;
use crate::queue::index::{Key, MatchCriteria};
use crate::queue::position_to_await;

/// A validated get request.
#[derive(Debug, Clone)]
pub(crate) struct GetPlan {
    pub(crate) handle: i32,
    pub(crate) queue: u64,
    /// The object number of the definition that was named at open.
    pub(crate) named_object: u64,
    pub(crate) criteria: MatchCriteria,
    pub(crate) action: GetAction,
    pub(crate) syncpoint: SyncpointMode,
    pub(crate) buffer_length: u32,
    pub(crate) md_version: i32,
    pub(crate) gmo: Mqgmo,
    pub(crate) id_check: Option<IdCheck>,
    /// The MsgId and CorrelId hashes that the next message in logical order must have (2247).
    pub(crate) required_hashes: [Option<u64>; 2],
    /// Only messages after this key match.
    pub(crate) start_after: Option<Key>,
    /// The browse mark scopes to skip. A message that is marked in any of them does not match.
    pub(crate) skip_mark_scopes: Vec<MarkScope>,
    /// The newest message that must be examined before the get can finish. Set only if the handle's selector
    /// applies.
    pub(crate) max_scan_id: Option<Id>,
    /// The number shared by the gets that a message listener issues together. See [`CallExtras`].
    pub(crate) listener_round: Option<u64>,
    pub(crate) read_ahead: bool,
}

/// Which message a get addresses, and whether it browses or removes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum GetAction {
    Take,
    TakeUnderCursor,
    BrowseFirst,
    BrowseNext,
    BrowseUnderCursor,
    /// Releases the handle's lock without returning a message.
    Unlock,
}

impl GetAction {
    pub(crate) fn is_browse(self) -> bool {
        matches!(self, Self::BrowseFirst | Self::BrowseNext | Self::BrowseUnderCursor)
    }

    pub(crate) fn is_under_cursor(self) -> bool {
        matches!(self, Self::TakeUnderCursor | Self::BrowseUnderCursor)
    }
}

/// Whether a get belongs to the unit of work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SyncpointMode {
    No,
    Yes,
    IfPersistent,
}

impl SyncpointMode {
    pub(crate) fn applies_to(self, persistent: bool) -> bool {
        match self {
            Self::No => false,
            Self::Yes => true,
            Self::IfPersistent => persistent,
        }
    }
}

impl GetPlan {
    pub(crate) fn is_browse(&self) -> bool {
        self.action.is_browse()
    }

    pub(crate) fn has_option(&self, option: GetOptions) -> bool {
        self.gmo.options.contains(option)
    }

    /// Returns whether the get needs the message exclusively, because it removes or locks it.
    pub(crate) fn is_exclusive(&self) -> bool {
        !self.is_browse() || self.has_option(GetOptions::LOCK)
    }

    /// Returns whether the get must search the queue when a message arrives, because its match may be a
    /// different message.
    pub(crate) fn needs_search(&self) -> bool {
        !self.criteria.match_key().1 || !self.skip_mark_scopes.is_empty() || self.max_scan_id.is_some()
    }

    /// Returns whether the get waits if no message is available.
    pub(crate) fn should_wait(&self) -> bool {
        self.has_option(GetOptions::WAIT) && self.gmo.wait_interval != 0 && !self.action.is_under_cursor()
    }
}

/// The result of one attempt to get a message.
pub(crate) enum Outcome {
    Got {
        got: Box<GetResult>,
        after_durable: Option<Position>,
    },
    /// The message's record must be read before the get can complete.
    Read {
        first: Box<RecordReadRequest>,
        after_durable: Option<Position>,
    },
    Nothing,
    /// Messages have to be examined for the selector first.
    NeedsScan,
    Failed(Reason),
}

/// An MQGET call and its arguments.
pub(crate) struct GetCall<'a> {
    pub(crate) conn: ConnId,
    pub(crate) call: CallId,
    pub(crate) request: &'a GetRequest,
    pub(crate) extras: &'a CallExtras,
}

impl QueueManager {
    /// Gets a message. Returns `None` if the get has to wait.
    pub(crate) fn get(
        &mut self,
        now: Now,
        GetCall { conn, call, request, extras }: GetCall<'_>,
        after: Option<Key>,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> Result<Option<Response>, Reason> {
        let mut plan = self.plan_get(conn, request)?;
        plan.start_after = plan.start_after.max(after);
        (plan.listener_round, plan.read_ahead) = (extras.listener_round, extras.read_ahead);
        if plan.action == GetAction::Unlock {
            let locked = self.unlock_browsed(now, (conn, plan.handle), batch, out);
            let reply = Reply::Plain { cc: CompCode::WARNING, reason: Reason::NO_MSG_LOCKED };
            return Ok(Some(Response::immediate(if locked { success_reply() } else { reply })));
        }
        self.run_get(now, conn, call, plan, batch, out)
    }

    /// Runs a validated get. Returns `None` if it has to wait.
    pub(crate) fn run_get(
        &mut self,
        now: Now,
        conn: ConnId,
        call: CallId,
        plan: GetPlan,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> Result<Option<Response>, Reason> {
        let round = self.connections.get(&conn).map(|connection| connection.listener_round);
        if plan.listener_round.is_some() && plan.listener_round < round {
            return Ok(Some(Response::immediate(Reply::NotGot(Box::new(NoMessage {
                reason: Reason::XWAIT_CANCELED,
                gmo: plan.gmo,
            })))));
        }
        self.expire_queue_marks(now, plan.queue, batch, out);
        let locked = self.reindex_locked_messages(now, conn, &plan);
        let outcome = self.try_get(now, conn, call, &plan, batch);
        if !locked.is_empty() {
            self.relock_or_release(now, conn, &plan, locked, &outcome, batch, out);
        }
        if matches!(outcome, Outcome::Got { .. } | Outcome::Read { .. }) {
            self.cancel_other_listener_gets(conn, &plan, out);
        }
        let needs_scan = matches!(outcome, Outcome::NeedsScan);
        match outcome {
            Outcome::Got { got, after_durable } => {
                if plan.gmo.options.intersects(options::UNMARK) {
                    self.dispatch_unmarked_messages(
                        now,
                        plan.queue,
                        vec![decode_token(got.token).1],
                        batch,
                        out,
                    );
                }
                return Ok(Some(Response::deferred(after_durable, Reply::Got(got))));
            }
            Outcome::Read { first, after_durable } => {
                return Ok(Some(Response::deferred(after_durable, Reply::ReadFirst(first))));
            }
            Outcome::Failed(reason) => return Err(reason),
            Outcome::Nothing | Outcome::NeedsScan => {}
        }
        let under_cursor = plan.action.is_under_cursor();
        if plan.should_wait() || needs_scan {
            let ms = u64::try_from(plan.gmo.wait_interval).ok().filter(|_| plan.should_wait());
            let deadline = ms.and_then(|ms| now.instant.checked_add(Duration::from_millis(ms)));
            self.add_waiter(Waiter { conn, call, plan, deadline }, needs_scan);
            return Ok(None);
        }
        let reason = if under_cursor { Reason::NO_MSG_UNDER_CURSOR } else { Reason::NO_MSG_AVAILABLE };
        Ok(Some(self.no_message_response(plan, reason)))
    }

    fn plan_get(&self, conn: ConnId, request: &GetRequest) -> Result<GetPlan, Reason> {
        let connection = self.connections.get(&conn).ok_or(Reason::HCONN_ERROR)?;
        let handle = connection.handle(request.handle)?;
        let gmo = &request.gmo;
        let action = options::parse_action(gmo)?;
        let Target::Queue(route) = &handle.target else { return Err(Reason::NOT_OPEN_FOR_INPUT) };
        let browse_open = handle.options.contains(OpenOptions::BROWSE);
        if (action.is_browse() || action == GetAction::TakeUnderCursor) && !browse_open {
            return Err(Reason::NOT_OPEN_FOR_BROWSE);
        }
        if matches!(action, GetAction::Take | GetAction::TakeUnderCursor) && handle.input.is_none() {
            return Err(Reason::NOT_OPEN_FOR_INPUT);
        }
        let co_op = handle.options.contains(OpenOptions::CO_OP);
        if gmo.options.intersects(options::CO_OP) && !co_op {
            return Err(Reason::OPTIONS_ERROR);
        }
        if gmo.options.contains(GetOptions::WAIT) && gmo.wait_interval < -1 {
            return Err(Reason::WAIT_INTERVAL_ERROR);
        }
        let matching = options::match_options(gmo, request.md_version)?;
        self.check_quiescing(conn, gmo.options.contains(GetOptions::FAIL_IF_QUIESCING))?;
        route.check(&self.directory)?;
        if action != GetAction::Unlock {
            self.check_get(route)?;
        }
        let syncpoint = match gmo.options {
            options if options.contains(GetOptions::SYNCPOINT) => SyncpointMode::Yes,
            options if options.contains(GetOptions::SYNCPOINT_IF_PERSISTENT) => SyncpointMode::IfPersistent,
            _ => SyncpointMode::No,
        };
        let (mut criteria, id_check) = self.match_criteria(route.local_queue, request, matching);
        let (mut required_hashes, mut start_after) = ([None; 2], None);
        if action == GetAction::BrowseNext {
            start_after = handle.cursor;
            let logical = gmo.options.contains(GetOptions::LOGICAL_ORDER);
            if handle.last_browse_in_logical_order.is_some_and(|before| before != logical) {
                return Err(reason::INCONSISTENT_BROWSE);
            }
        }
        if action.is_under_cursor() {
            criteria = MatchCriteria::default();
        } else if gmo.options.contains(GetOptions::LOGICAL_ORDER) {
            let order = logical::apply_order(handle, action, request, matching, criteria)?;
            (criteria, required_hashes, start_after) =
                (order.criteria, order.required_hashes, order.start_after);
        } else {
            criteria.ready = logical::required_readiness(gmo.options);
        }
        let selections = self.directory.local(route.local_queue).map(|local| &local.selector_caches);
        let selection =
            selections.and_then(|all| all.get(&(conn, request.handle))).filter(|_| !action.is_under_cursor());
        if let Some(MatchCriteria { msg_id, correl_id, .. }) = selection.map(|selection| selection.ids) {
            for (wanted, required) in [(&mut criteria.msg_id, msg_id), (&mut criteria.correl_id, correl_id)] {
                if required.is_some_and(|required| *wanted.get_or_insert(required) != required) {
                    criteria.token_key = Some(UNMATCHABLE_KEY);
                }
            }
        }
        let mut skip_mark_scopes = Vec::new();
        if gmo.options.contains(GetOptions::UNMARKED_BROWSE_MSG) {
            skip_mark_scopes.push(MarkScope::Handle((conn, request.handle)));
            skip_mark_scopes.extend(co_op.then_some(MarkScope::CoOp));
        }
        Ok(GetPlan {
            handle: request.handle,
            queue: route.local_queue,
            named_object: route.named_object,
            criteria,
            action,
            syncpoint,
            buffer_length: request.buffer_length,
            md_version: request.md_version,
            gmo: gmo.clone(),
            // Ids are not matched for the message under the cursor.
            id_check: id_check.filter(|_| !action.is_under_cursor()),
            required_hashes,
            start_after,
            skip_mark_scopes,
            max_scan_id: selection.map(|_| self.highest_id),
            listener_round: None,
            read_ahead: false,
        })
    }

    /// Fails with 2016 if the queue or an alias of it has GET(DISABLED).
    fn check_get(&self, route: &Route) -> Result<(), Reason> {
        let inhibited = |(number, _): &(u64, u32)| {
            self.directory.get(*number).is_some_and(|object| !object.attrs.get_enabled)
        };
        if route.path.iter().any(inhibited) { Err(Reason::GET_INHIBITED) } else { Ok(()) }
    }

    /// Builds the match criteria of a get. An id of all zeros matches any message.
    fn match_criteria(
        &self,
        queue: u64,
        request: &GetRequest,
        matching: MatchOptions,
    ) -> (MatchCriteria, Option<IdCheck>) {
        let is_set = |option| matching.contains(option);
        let msg_id = Some(request.msg_id).filter(|id| is_set(MatchOptions::MSG_ID) && !id.is_none());
        let correl_id = Some(request.correl_id).filter(|id| is_set(MatchOptions::CORREL_ID) && !id.is_none());
        let criteria = MatchCriteria {
            token_key: is_set(MatchOptions::MSG_TOKEN).then(|| match decode_token(request.gmo.msg_token) {
                (number, key) if number == queue => key,
                _ => UNMATCHABLE_KEY,
            }),
            msg_id: msg_id.map(|id| self.hash_id(&id.0)),
            correl_id: correl_id.map(|id| self.hash_id(&id.0)),
            group_id: Some(request.group_id).filter(|id| is_set(MatchOptions::GROUP_ID) && !id.is_none()),
            seq_number: is_set(MatchOptions::MSG_SEQ_NUMBER).then_some(request.msg_seq_number),
            offset: is_set(MatchOptions::OFFSET).then_some(request.offset),
            ready: None,
        };
        let id_check = IdCheck { msg_id, correl_id };
        (
            criteria,
            Some(id_check).filter(|id_check| id_check.msg_id.is_some() || id_check.correl_id.is_some()),
        )
    }

    /// Finds the requested message, and delivers it if there is one.
    pub(crate) fn try_get(
        &mut self,
        now: Now,
        conn: ConnId,
        call: CallId,
        plan: &GetPlan,
        batch: &mut Batch,
    ) -> Outcome {
        let cursor = match plan.action.is_under_cursor() {
            true => self.connections.get(&conn).and_then(|c| c.handles.get(&plan.handle)?.cursor),
            false => None,
        };
        let criteria = MatchCriteria { token_key: cursor.or(plan.criteria.token_key), ..plan.criteria };
        let own_puts = self.expose_uncommitted_puts(now, conn, plan, &criteria);
        let Some(local) = self.directory.local_mut(plan.queue) else {
            return Outcome::Failed(Reason::Q_DELETED);
        };
        let mut expired = Vec::new();
        let found = match (plan.action.is_under_cursor(), cursor) {
            (true, None) => SearchResult::Nothing,
            (true, Some(_)) => {
                let found = local.find(&criteria, &plan.skip_mark_scopes, None, now.wall_ms, &mut expired);
                found.map_or(SearchResult::Nothing, SearchResult::Found)
            }
            _ => local.select((conn, plan.handle), plan, now.wall_ms, &mut expired),
        };
        self.expired.expire(plan.queue, local, &expired);
        let outcome = match found {
            SearchResult::Found(key) => self.deliver_message(now, conn, call, plan, key, batch),
            SearchResult::Nothing => Outcome::Nothing,
            SearchResult::NeedsScan => {
                self.scans.request(plan.queue, (conn, plan.handle));
                Outcome::NeedsScan
            }
        };
        self.hide_uncommitted_puts(own_puts);
        outcome
    }

    pub(crate) fn no_message_response(&self, plan: GetPlan, reason: Reason) -> Response {
        let changed =
            self.directory.local(plan.queue).map_or(Position::default(), |local| local.last_change_position);
        Response::deferred(
            position_to_await(changed),
            Reply::NotGot(Box::new(NoMessage { reason, gmo: plan.gmo })),
        )
    }
}

/// A key that matches no message.
const UNMATCHABLE_KEY: Key = Key { class: u8::MAX, order: u64::MAX };

/// Returns a message's token, which encodes its queue and key. No other message ever has the same token.
pub(crate) fn encode_token(queue: u64, key: Key) -> MsgToken {
    let mut token = [0; 16];
    token[..8].copy_from_slice(&key.order.to_be_bytes());
    token[8] = key.class + 1;
    token[9..].copy_from_slice(&queue.to_be_bytes()[1..]);
    MsgToken(token)
}

/// Decodes the queue and key from a message token.
pub(crate) fn decode_token(token: MsgToken) -> (u64, Key) {
    let (mut order, mut queue) = ([0; 8], [0; 8]);
    order.copy_from_slice(&token.0[..8]);
    queue[1..].copy_from_slice(&token.0[9..]);
    let key = Key { class: token.0[8].wrapping_sub(1), order: u64::from_be_bytes(order) };
    (u64::from_be_bytes(queue), key)
}
