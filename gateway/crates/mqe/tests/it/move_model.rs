//! An exhaustive model check of the rules in exactly-once.md#moving-a-device, over every order of events for
//! two gateways and one device. It tests the rules themselves, and uses none of the crate's code.
//!
//! The numbers of messages and moves are bounded, but faults are not. A step is one durable transaction, and
//! a batch holds one message. Ordering, tombstones, the device's puts, limits, removal and a third gateway
//! are left to the seeded schedules. The `Leaving` role is modelled as `Home`, because they differ only in
//! how they handle puts.

use std::collections::{BTreeSet, HashMap, VecDeque};

#[test]
fn rules_prevent_all_violations() {
    for (messages, moves, has_delays) in [(2, 1, false), (1, 2, false), (1, 1, true), (0, 4, true)] {
        check(Model { messages, moves, has_delays, disabled_rule: None }, None);
    }
}

#[test]
fn every_rule_is_needed() {
    for (rule, moves, violation) in [
        (Rule::AliasIsKept, 1, Violation::DeliveredTwice),
        (Rule::AliasIsForwarded, 1, Violation::DeliveredTwice),
        (Rule::AliasEndsAtResume, 2, Violation::DeliveredTwice),
        (Rule::InDoubtDoesNotExpire, 1, Violation::ExpiredAndDelivered),
        (Rule::OnlyHomeGatewayExpires, 1, Violation::ExpiredAndDelivered),
        (Rule::WithdrawalWaitsForQuery, 1, Violation::ExpiredAndDelivered),
        (Rule::SenderKeepsUntilAnswered, 1, Violation::Lost),
        (Rule::QueryResolvesLastBatch, 1, Violation::DeliveredTwice),
        (Rule::EndWaitsForMessages, 1, Violation::DeliveredTwice),
        (Rule::BeginWaitsForOwnBatch, 2, Violation::DeliveredTwice),
        (Rule::EndIsRemembered, 1, Violation::Stuck),
        (Rule::AbandonWaitsForAnswer, 1, Violation::ServedByBoth),
        (Rule::AbandonCanBeTooLate, 1, Violation::ServedByBoth),
        (Rule::LateBeginIsFenced, 1, Violation::Stuck),
    ] {
        let has_delays = rule == Rule::LateBeginIsFenced;
        check(
            Model { messages: usize::from(!has_delays), moves, has_delays, disabled_rule: Some(rule) },
            Some(violation),
        );
    }
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Rule {
    AliasIsKept,
    /// Without this rule, the second hop identifies a message by the intermediate gateway's uid, which the
    /// device never saw.
    AliasIsForwarded,
    /// Without this rule, a redelivered message is transferred under the uid of its earlier delivery.
    AliasEndsAtResume,
    InDoubtDoesNotExpire,
    OnlyHomeGatewayExpires,
    /// A halt withdraws a copy on its way to the peer only when the peer has answered for every batch.
    WithdrawalWaitsForQuery,
    SenderKeepsUntilAnswered,
    QueryResolvesLastBatch,
    EndWaitsForMessages,
    BeginWaitsForOwnBatch,
    EndIsRemembered,
    AbandonWaitsForAnswer,
    AbandonCanBeTooLate,
    /// The `NeverBegun` response stores nothing, so only fencing by the newer link rejects a BEGIN that
    /// ABANDON has overtaken.
    LateBeginIsFenced,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Violation {
    Lost,
    DeliveredTwice,
    ExpiredAndDelivered,
    ServedByBoth,
    Stuck,
}

#[derive(Debug, Clone, Copy)]
struct Model {
    messages: usize,
    /// The maximum number of moves that an operator starts. The return after an abandoned move is not
    /// counted.
    moves: u8,
    /// Whether requests and responses can cross, and outlive their link. Otherwise they arrive immediately or
    /// never, which gives fewer states.
    has_delays: bool,
    disabled_rule: Option<Rule>,
}

#[derive(Clone, Default, PartialEq, Eq, Hash)]
struct World {
    gateways: [Gateway; 2],
    /// The gateway at which the device has resumed, or `None` if it is offline.
    session: Option<usize>,
    /// The stored messages whose confirm has not been acknowledged.
    unacknowledged: BTreeSet<Uid>,
    outcomes: Vec<Outcome>,
    moves: u8,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Outcome {
    deliveries: u8,
    /// Whether it has expired or was withdrawn.
    is_expired: bool,
}

#[derive(Clone, Default, PartialEq, Eq, Hash)]
struct Gateway {
    role: Role,
    move_number: u8,
    /// The number of the last move whose END this gateway accepted.
    last_completed_move: u8,
    queue: Vec<Entry>,
    /// The sender's uid for the message in the last accepted batch.
    last_batch_uid: Option<Uid>,
    /// Whether the peer may have accepted a forwarded batch without this gateway receiving the response.
    has_unacknowledged_batch: bool,
    link: Link,
    /// A request that this gateway sent on a broken link, and that can still arrive.
    stale_request: Option<Request>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
enum Role {
    Home,
    Frozen,
    #[default]
    Away,
    Arriving,
    Abandoning,
    Returning,
    Regaining,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Link {
    has_queried_peer: bool,
    has_begun: bool,
    request: Option<Request>,
    response: Option<Response>,
}

/// A message's uid, which changes with each hop.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Uid {
    message: usize,
    hops: u8,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Entry {
    uid: Uid,
    is_in_doubt: bool,
    alias: Option<Uid>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Request {
    QueryLastBatch,
    Begin(u8),
    Batch(Entry),
    End(u8),
    Abandon(u8),
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Response {
    LastBatch(Option<Uid>),
    Begun,
    Ended,
    NeverBegun,
    Returning,
    Refused,
}

/// A callback that receives a candidate step: its name, whether it is enabled, and its effect.
type StepVisitor<'a> = dyn FnMut(&'static str, bool, &dyn Fn(&mut World)) + 'a;

impl Model {
    fn has(self, rule: Rule) -> bool {
        self.disabled_rule != Some(rule)
    }

    fn local_steps(self, at: usize, world: &World, step: &mut StepVisitor) {
        let Gateway { role, move_number, link, ref queue, .. } = world.gateways[at];
        step("put", world.outcomes.len() < self.messages, &|w| {
            let uid = Uid { message: w.outcomes.len(), hops: 0 };
            w.gateways[at].queue.push(Entry { uid, is_in_doubt: false, alias: None });
            w.outcomes.push(Outcome::default());
        });
        for (index, entry) in queue.iter().enumerate() {
            let is_kept = (role != Role::Home && self.has(Rule::OnlyHomeGatewayExpires))
                || (entry.is_in_doubt && self.has(Rule::InDoubtDoesNotExpire));
            let is_settled = link.has_queried_peer && link.request.is_none() && link.response.is_none();
            let can_withdraw = matches!(role, Role::Frozen | Role::Away)
                && !entry.is_in_doubt
                && (is_settled || !self.has(Rule::WithdrawalWaitsForQuery));
            for (name, is_enabled) in [("expire", !is_kept), ("withdraw", can_withdraw)] {
                step(name, is_enabled, &|w| {
                    w.gateways[at].queue.remove(index);
                    w.outcomes[entry.uid.message].is_expired = true;
                });
            }
        }
        step("move", role == Role::Home && world.moves < self.moves, &|w| {
            w.gateways[at].enter_role(Role::Frozen, move_number + 1);
            (w.session, w.moves) = (None, w.moves + 1);
        });
        let abandoned = if self.has(Rule::AbandonWaitsForAnswer) { Role::Abandoning } else { Role::Home };
        step("abandon", role == Role::Frozen, &|w| w.gateways[at].role = abandoned);
        step("restart", true, &|w| {
            w.gateways.iter_mut().for_each(Gateway::lose_link);
            w.gateways[1 - at].stale_request = None;
            w.gateways[at].has_unacknowledged_batch = role == Role::Away && !queue.is_empty();
            w.session.take_if(|session| *session == at);
        });
    }

    fn device_steps(self, at: usize, world: &World, step: &mut StepVisitor) {
        let Gateway { role, ref queue, .. } = world.gateways[at];
        let is_online = world.session == Some(at);
        for (name, is_acknowledged) in [("resume", true), ("resume, response lost", false)] {
            step(name, role == Role::Home, &|w| {
                w.gateways[at].resume(&world.unacknowledged, self);
                w.session = is_acknowledged.then_some(at);
                w.unacknowledged.retain(|_| !is_acknowledged);
            });
        }
        for (index, entry) in queue.iter().enumerate().filter(|_| is_online) {
            let is_noted = world.unacknowledged.contains(&entry.uid);
            step("deliver", !entry.is_in_doubt, &|w| w.gateways[at].queue[index].is_in_doubt = true);
            step("device stores", entry.is_in_doubt && !is_noted, &|w| {
                w.outcomes[entry.uid.message].deliveries += 1;
                w.unacknowledged.insert(entry.uid);
            });
            // A lost confirm is not modelled, because it is equivalent to not sending one.
            for (name, is_acknowledged) in [("confirm", true), ("confirm, response lost", false)] {
                step(name, is_noted, &|w| {
                    w.gateways[at].queue.remove(index);
                    w.unacknowledged.retain(|uid| !is_acknowledged || *uid != entry.uid);
                });
            }
        }
    }

    fn link_steps(self, at: usize, world: &World, step: &mut StepVisitor) {
        let Gateway { link, stale_request, .. } = world.gateways[at];
        step("link lost", link != Link::default(), &|w| w.gateways[at].lose_link());
        if let Some(request) = stale_request {
            step("late request arrives", true, &|w| {
                w.gateways[at].stale_request = None;
                w.gateways[1 - at].handle_request(request, self);
            });
        }
        if let Some(response) = link.response {
            step("response arrives", true, &|w| w.gateways[at].handle_response(response, self));
        } else if let Some(request) = link.request {
            let is_fenced =
                self.has(Rule::LateBeginIsFenced) || !matches!(stale_request, Some(Request::Begin(_)));
            step("request arrives", true, &|w| {
                w.gateways[at].stale_request.take_if(|_| is_fenced);
                w.gateways[at].link.request = None;
                w.gateways[at].link.response = Some(w.gateways[1 - at].handle_request(request, self));
            });
        } else if let Some((name, request)) = world.gateways[at].next_request(self) {
            step(name, self.has_delays, &|w| w.gateways[at].send(request, self));
            for (name, arrivals) in [(name, 2), ("response lost", 1), ("request lost", 0)] {
                step(name, !self.has_delays, &|w| {
                    w.gateways[at].send(request, self);
                    let arrived = w.gateways[at].link.request.take().filter(|_| arrivals > 0);
                    match arrived.map(|request| w.gateways[1 - at].handle_request(request, self)) {
                        Some(response) if arrivals > 1 => w.gateways[at].handle_response(response, self),
                        _ => w.gateways[at].lose_link(),
                    }
                });
            }
        }
    }
}

impl Gateway {
    fn enter_role(&mut self, role: Role, move_number: u8) {
        (self.role, self.move_number) = (role, move_number);
        (self.link.has_queried_peer, self.link.has_begun) = (false, false);
    }

    fn lose_link(&mut self) {
        // A late ASK has no effect, so it is not kept.
        self.stale_request =
            self.link.request.filter(|request| *request != Request::QueryLastBatch).or(self.stale_request);
        self.link = Link::default();
    }

    fn resume(&mut self, unacknowledged: &BTreeSet<Uid>, model: Model) {
        self.queue.retain(|entry| {
            let is_named = unacknowledged.iter().any(|uid| *uid == entry.uid || Some(*uid) == entry.alias);
            !(entry.is_in_doubt && is_named)
        });
        for entry in &mut self.queue {
            entry.is_in_doubt = false;
            entry.alias.take_if(|_| model.has(Rule::AliasEndsAtResume));
        }
    }

    fn next_request(&self, model: Model) -> Option<(&'static str, Request)> {
        let batch = self.queue.first().map(|entry| ("BATCH", Request::Batch(*entry)));
        let request = match self.role {
            Role::Home | Role::Arriving => None,
            Role::Regaining => Some(("ABANDON again", Request::Abandon(self.move_number - 1))),
            Role::Away => batch,
            Role::Abandoning => Some(("ABANDON", Request::Abandon(self.move_number))),
            _ if !self.link.has_begun => Some(("BEGIN", Request::Begin(self.move_number))),
            _ if batch.is_some() && model.has(Rule::EndWaitsForMessages) => batch,
            Role::Frozen | Role::Returning => Some(("END", Request::End(self.move_number))),
        }?;
        Some(if self.link.has_queried_peer { request } else { ("ASK", Request::QueryLastBatch) })
    }

    fn send(&mut self, request: Request, model: Model) {
        self.link.request = Some(request);
        if let Request::Batch(sent) = request {
            self.has_unacknowledged_batch = self.role == Role::Away;
            self.queue.retain(|entry| *entry != sent || model.has(Rule::SenderKeepsUntilAnswered));
        }
    }

    fn handle_request(&mut self, request: Request, model: Model) -> Response {
        let current = self.move_number;
        let has_ended = |id, rule| id == self.last_completed_move && model.has(rule);
        let is_open = matches!(self.role, Role::Arriving | Role::Regaining);
        match request {
            Request::QueryLastBatch => Response::LastBatch(self.last_batch_uid),
            Request::Batch(entry) if self.role != Role::Away => self.accept_batch(entry, model),
            Request::Begin(id) | Request::End(id) if has_ended(id, Rule::EndIsRemembered) => Response::Ended,
            Request::Abandon(id) if has_ended(id, Rule::AbandonCanBeTooLate) => Response::Ended,
            Request::Begin(id) if is_open && id == current => Response::Begun,
            Request::Begin(_) if self.has_unacknowledged_batch && model.has(Rule::BeginWaitsForOwnBatch) => {
                Response::Refused
            }
            Request::Begin(id) if self.role == Role::Away && id > current => {
                self.enter_role(Role::Arriving, id);
                Response::Begun
            }
            Request::End(id) if is_open && id == current => {
                (self.role, self.last_completed_move, self.last_batch_uid) = (Role::Home, id, None);
                Response::Ended
            }
            Request::Abandon(id) if self.role == Role::Arriving && id == current => {
                self.enter_role(Role::Returning, id + 1);
                Response::Returning
            }
            Request::Abandon(id) if self.role == Role::Returning && id + 1 == current => Response::Returning,
            Request::Abandon(_) => Response::NeverBegun,
            _ => Response::Refused,
        }
    }

    fn accept_batch(&mut self, entry: Entry, model: Model) -> Response {
        let known_as = entry.alias.filter(|_| model.has(Rule::AliasIsForwarded)).unwrap_or(entry.uid);
        let alias = (entry.is_in_doubt && model.has(Rule::AliasIsKept)).then_some(known_as);
        self.queue.push(Entry { uid: Uid { hops: entry.uid.hops + 1, ..entry.uid }, alias, ..entry });
        self.last_batch_uid = Some(entry.uid);
        Response::LastBatch(self.last_batch_uid)
    }

    fn handle_response(&mut self, response: Response, model: Model) {
        self.link.response = None;
        match (response, self.role) {
            (Response::LastBatch(uid), _) => {
                if self.link.has_queried_peer || model.has(Rule::QueryResolvesLastBatch) {
                    self.queue.retain(|entry| Some(entry.uid) != uid);
                }
                self.link.has_queried_peer = true;
                self.has_unacknowledged_batch = false;
            }
            (Response::Begun, Role::Frozen | Role::Returning) => self.link.has_begun = true,
            (Response::Ended, Role::Frozen | Role::Returning | Role::Abandoning) => self.role = Role::Away,
            (Response::NeverBegun, Role::Abandoning | Role::Regaining) => self.role = Role::Home,
            (Response::Returning, Role::Abandoning) => self.enter_role(Role::Regaining, self.move_number + 1),
            _ => {}
        }
    }
}

impl World {
    fn violates(&self, violation: Violation) -> bool {
        let is_queued =
            |message| self.gateways.iter().flat_map(|g| &g.queue).any(|e| e.uid.message == message);
        let mut outcomes = self.outcomes.iter();
        match violation {
            Violation::Lost => outcomes
                .enumerate()
                .any(|(message, outcome)| *outcome == Outcome::default() && !is_queued(message)),
            Violation::DeliveredTwice => outcomes.any(|outcome| outcome.deliveries > 1),
            Violation::ExpiredAndDelivered => {
                outcomes.any(|outcome| outcome.deliveries > 0 && outcome.is_expired)
            }
            Violation::ServedByBoth => self.gateways.iter().all(|gateway| gateway.role == Role::Home),
            Violation::Stuck => false,
        }
    }

    fn is_final(&self) -> bool {
        let has_idle =
            |role| self.gateways.iter().any(|gateway| gateway.role == role && gateway.queue.is_empty());
        has_idle(Role::Home) && has_idle(Role::Away) && self.unacknowledged.is_empty()
    }
}

/// A transition into a state: the source state, the step's name, and the gateway at which it happens.
type Edge = (usize, &'static str, usize);

/// Searches for the expected violation, or for any if none is expected, and prints the shortest trace to it.
fn check(model: Model, expected: Option<Violation>) {
    let mut violations = vec![
        Violation::Lost,
        Violation::DeliveredTwice,
        Violation::ExpiredAndDelivered,
        Violation::ServedByBoth,
    ];
    violations.retain(|violation| expected.is_none_or(|expected| expected == *violation));
    let mut edges = vec![Vec::new()];
    let found = explore(model, &violations, &mut edges);
    let (mut state, mut trace) = (found.map_or(0, |(_, state)| state), String::new());
    while state != 0 {
        let (from, name, at) = edges[state][0];
        (state, trace) = (from, format!("\n  {}: {name}{trace}", ["A", "B"][at]));
    }
    println!("{model:?}: {} states{trace}", edges.len());
    assert_eq!(found.map(|(violation, _)| violation), expected, "{model:?}");
}

fn explore(model: Model, violations: &[Violation], edges: &mut Vec<Vec<Edge>>) -> Option<(Violation, usize)> {
    let mut start = World::default();
    start.gateways[0].role = Role::Home;
    let mut seen = HashMap::from([(start.clone(), 0)]);
    let mut open = VecDeque::from([(start, 0)]);
    let mut final_states = Vec::new();
    while let Some((world, from)) = open.pop_front() {
        if let Some(violation) = violations.iter().find(|violation| world.violates(**violation)) {
            return Some((*violation, from));
        }
        final_states.extend(world.is_final().then_some(from));
        for at in 0..2 {
            let step: &mut StepVisitor = &mut |name, can_happen, change| {
                let Some(mut next) = can_happen.then(|| world.clone()) else { return };
                change(&mut next);
                let to = *seen.entry(next).or_insert_with_key(|next| {
                    open.push_back((next.clone(), edges.len()));
                    edges.push(Vec::new());
                    edges.len() - 1
                });
                edges[to].push((from, name, at));
            };
            model.local_steps(at, &world, step);
            model.device_steps(at, &world, step);
            model.link_steps(at, &world, step);
        }
    }
    first_stuck_state(final_states, edges).map(|state| (Violation::Stuck, state))
}

/// Returns the first state that cannot reach a final state, by searching backwards from the final states.
/// Paths that need an operator, a fault or an expiry do not count.
fn first_stuck_state(mut open: Vec<usize>, edges: &[Vec<Edge>]) -> Option<usize> {
    let is_progress = |name: &str| {
        !name.ends_with("lost")
            && !["put", "expire", "withdraw", "move", "abandon", "restart"].contains(&name)
    };
    let mut can_finish = vec![false; edges.len()];
    while let Some(state) = open.pop() {
        if !std::mem::replace(&mut can_finish[state], true) {
            open.extend(edges[state].iter().filter(|(_, name, _)| is_progress(name)).map(|(from, ..)| from));
        }
    }
    can_finish.iter().position(|can_finish| !can_finish)
}
