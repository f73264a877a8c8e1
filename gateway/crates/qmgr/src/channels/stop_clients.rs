//! STOP CHANNEL for the clients of a server-connection channel (IBM MQ, "Stopping MQI channels").
//!
//! MODE(QUIESCE) gives clients a grace period to end their units of work, and then breaks their connections.
//! IBM documents 2202 or 2009 for a call during that time. Its Kafka connectors treat 2202 as fatal, and a
//! client cannot commit after 2009, so calls fail with 2161 instead, which has neither drawback.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use mq_wire::{ChannelName, GetOptions, Reason};
use mqsc::{StopChannel, StopMode};
use store::Batch;

use super::ChannelRequest;
use super::stop::matches_conname;
use crate::manager::{QueueManager, failure_reply};
use crate::mqi::verb::{CallId, ConnId, Effect, Now};
use crate::mqi::waiting::Waiter;

const GRACE_PERIOD: Duration = Duration::from_secs(5);

impl QueueManager {
    /// Quiesces or disconnects the clients that a command selects. Returns whether there were any.
    pub(super) fn stop_clients(
        &mut self,
        now: Now,
        stop: &StopChannel,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> bool {
        let channel = stop.name.channel();
        let is_selected = |(client_channel, address): &(ChannelName, IpAddr)| {
            *client_channel == channel
                && stop.queue_manager.is_none()
                && stop.connection.as_ref().is_none_or(|wanted| matches_conname(&address.to_string(), wanted))
        };
        let (clients, addresses): (BTreeSet<ConnId>, BTreeSet<IpAddr>) = self
            .connections
            .iter()
            .filter_map(|(conn, client)| Some((*conn, client.origin.filter(is_selected)?.1)))
            .unzip();
        if clients.is_empty() {
            return false;
        }
        if stop.mode == StopMode::Quiesce {
            self.quiesce_clients(now, &clients, out);
        } else {
            self.break_connections(now, &clients, batch, out);
            let hang_up = |address| Effect::Channel(Box::new(ChannelRequest::HangUp { channel, address }));
            out.extend(addresses.into_iter().map(hang_up));
        }
        true
    }

    /// Returns the reason that a client gets for a call that has failed with `reason`. A message listener
    /// keeps 2202, because the channel withholds 2161 from listeners until it closes the socket, and this
    /// socket may stay open.
    pub(crate) fn reason_for_client(&self, conn: ConnId, is_listener: bool, reason: Reason) -> Reason {
        let is_replaced = reason == Reason::CONNECTION_QUIESCING
            && !is_listener
            && self.connections.get(&conn).is_some_and(|client| client.grace_ends_at.is_some());
        if is_replaced { Reason::Q_MGR_QUIESCING } else { reason }
    }

    /// Breaks the connections whose grace period has ended, and asks for their sockets to be closed.
    pub(crate) fn end_grace_periods(&mut self, now: Now, batch: &mut Batch, out: &mut Vec<Effect>) {
        let mut due = BTreeSet::new();
        while let Some((at, conn)) = self.grace_periods.first().copied().filter(|(at, _)| *at <= now.instant)
        {
            self.grace_periods.pop_first();
            if self.connections.get(&conn).is_some_and(|client| client.grace_ends_at == Some(at)) {
                due.insert(conn);
            }
        }
        if due.is_empty() {
            return;
        }
        let sockets: Vec<_> =
            due.iter().filter_map(|conn| Some((*conn, self.client_sockets.get(conn)?.job))).collect();
        self.break_connections(now, &due, batch, out);
        // If the channel was restarted meanwhile, a socket may also carry a newer connection, and stays open.
        let live = self.client_sockets.iter().filter(|(conn, _)| self.connections.contains_key(conn));
        let mut skipped: BTreeSet<u64> = live.map(|(_, socket)| socket.job).collect();
        for (conn, _) in sockets.into_iter().filter(|(_, job)| skipped.insert(*job)) {
            let reply = failure_reply(Reason::CONNECTION_BROKEN);
            out.push(Effect::Answer { conn, call: CallId::HANG_UP, needs: None, reply });
        }
    }

    fn quiesce_clients(&mut self, now: Now, clients: &BTreeSet<ConnId>, out: &mut Vec<Effect>) {
        for conn in clients {
            if let Some(client) = self.connections.get_mut(conn) {
                client.quiescing = true;
                let at = *client.grace_ends_at.get_or_insert(now.instant + GRACE_PERIOD);
                self.grace_periods.insert((at, *conn));
            }
        }
        for (is_listener, reason) in [(false, Reason::Q_MGR_QUIESCING), (true, Reason::CONNECTION_QUIESCING)]
        {
            let fails = |waiter: &Waiter| {
                clients.contains(&waiter.conn)
                    && waiter.plan.has_option(GetOptions::FAIL_IF_QUIESCING)
                    && waiter.plan.listener_round.is_some() == is_listener
            };
            self.fail_waiting_gets_if(|waiter, _| fails(waiter), reason, out);
        }
    }

    /// Closes connections whose sockets are still open. Their units of work are backed out, and their pending
    /// and later calls fail with 2009.
    pub(crate) fn break_connections(
        &mut self,
        now: Now,
        conns: &BTreeSet<ConnId>,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) {
        // Fail the waiting gets of all connections before backing out any of them. Otherwise a backed-out
        // message could be delivered to the next one's get, and be lost with that connection.
        self.fail_waiting_gets_if(|waiter, _| conns.contains(&waiter.conn), Reason::CONNECTION_BROKEN, out);
        for &(conn, call) in self.pending_reads.keys().filter(|(conn, _)| conns.contains(conn)) {
            out.push(Effect::Answer {
                conn,
                call,
                needs: None,
                reply: failure_reply(Reason::CONNECTION_BROKEN),
            });
        }
        for &conn in conns {
            self.closed(now, conn, batch, out);
            self.stopped_connections.insert(conn);
        }
    }
}
