//! Routes responses from the queue manager and the device message store to their connection tasks. No
//! response reaches a client before the writes it depends on are durable.

use std::collections::HashSet;

use mq_wire::{PutOptions, QName};
use mqe::area::AreaEffect;
use mqe::frame::Frame;
use mqe::frame::download::WHOLE_BYTES_MAX;
use qmgr::{AccessRefusal, CallId, ChannelRequest, ConnId, Effect, QueueManager, Reply, RunRequest, Verb};
use store::Batch;

use super::TransferRules;
use super::channels::ChannelStarterRequest;
use super::command::{DeviceOutput, MqReply, MqResponse};
use super::event_loop::{Core, Turn};
use super::storage::bodies::MessageRecords;
use crate::audit::{Actor, Audit, Entry};

impl Core {
    pub(super) fn try_send_immediately(&self, effect: &Effect, batch: &Batch, moved: bool) -> bool {
        match effect {
            Effect::Answer { needs: Some(_), .. }
            | Effect::Answer { reply: Reply::ReadFirst(_), .. }
            | Effect::ReadExpired { .. } => false,
            Effect::Answer { reply: Reply::Got(_), .. } if moved => false,
            Effect::Answer { conn, call, needs: None, reply: Reply::Got(got) } => {
                if let Some(out) = self.mq.get(conn) {
                    let body = |id, location| batch.body(id).unwrap_or_else(|| self.store.body(id, location));
                    let records = MessageRecords::locate(got.id, got.place, &got.parts, body);
                    let reply = MqReply::Message(got.clone(), records);
                    let _ = out.send(MqResponse { call: *call, after_durable: None, reply });
                }
                true
            }
            Effect::Answer { conn, call, needs: None, reply } => {
                if let Some(out) = self.mq.get(conn) {
                    let _ = out.send(MqResponse {
                        call: *call,
                        after_durable: None,
                        reply: MqReply::Plain(reply.clone()),
                    });
                }
                true
            }
            Effect::Arrived { queue } => {
                self.notify_arrival(*queue);
                true
            }
            Effect::Run(request) => {
                self.forward_run_request(request);
                true
            }
            Effect::Warn(warning) => {
                tracing::warn!("{warning}");
                true
            }
            Effect::Channel(request) => {
                self.forward_channel_request(request);
                true
            }
            Effect::Refused(refused) => {
                log_refused(refused, &self.context.audit);
                true
            }
        }
    }

    pub(super) fn dispatch_mq_effect(&mut self, effect: Effect, async_puts: &HashSet<(ConnId, CallId)>) {
        match effect {
            Effect::Answer { conn, call, reply: Reply::ReadFirst(first), .. } => {
                self.reads.queue_get(conn, call, &first);
            }
            Effect::ReadExpired { id, .. } => self.reads.expired(id),
            Effect::Answer { conn, call, needs: after_durable, reply } => {
                if !self.mq.contains_key(&conn) {
                    return;
                }
                let reply = match reply {
                    Reply::Got(got) => {
                        let body = |id, location| self.store.body(id, location);
                        let records = MessageRecords::locate(got.id, got.place, &got.parts, body);
                        MqReply::Message(got, records)
                    }
                    reply => MqReply::Plain(reply),
                };
                let response = MqResponse { call, after_durable, reply };
                let waits = after_durable.is_some_and(|after_durable| after_durable > self.store.durable());
                if waits && !async_puts.contains(&(conn, call)) {
                    self.waiting_replies.push((conn, response));
                } else {
                    self.send_to_mq(conn, response);
                }
            }
            Effect::Arrived { queue } => self.notify_arrival(queue),
            Effect::Run(request) => self.forward_run_request(&request),
            Effect::Warn(warning) => tracing::warn!("{warning}"),
            Effect::Channel(request) => self.forward_channel_request(&request),
            Effect::Refused(refused) => log_refused(&refused, &self.context.audit),
        }
    }

    fn notify_arrival(&self, queue: QName) {
        let waits = match queue {
            _ if queue == QueueManager::command_queue() => &self.context.commands,
            _ if queue == super::redrive_queue() => &self.context.redrive_arrived,
            _ => &self.context.message_arrived,
        };
        waits.notify_one();
    }

    /// Forwards a request to start or stop a listener or service. The send fails only during shutdown.
    fn forward_run_request(&self, request: &RunRequest) {
        let _ = self.context.run_requests.send(request.clone());
    }

    /// Forwards a request to the task that starts channels. The send fails only during shutdown.
    fn forward_channel_request(&self, request: &ChannelRequest) {
        let _ = self.context.channels.send(ChannelStarterRequest::Request(request.clone()));
    }

    /// Sends the waiting responses whose positions have become durable.
    pub(super) fn send_durable_replies(&mut self) {
        let durable = self.store.durable();
        if self.waiting_replies.is_empty() || durable == self.replies_checked_at {
            return;
        }
        self.replies_checked_at = durable;
        let waiting = std::mem::take(&mut self.waiting_replies);
        for (conn, response) in waiting {
            match response.after_durable {
                Some(after_durable) if after_durable > durable => self.waiting_replies.push((conn, response)),
                _ => self.send_to_mq(conn, response),
            }
        }
    }

    /// Sends a response. A failure is ignored, because a closed connection notifies the core separately.
    fn send_to_mq(&self, conn: ConnId, response: MqResponse) {
        if let Some(out) = self.mq.get(&conn) {
            let _ = out.send(response);
        }
    }

    pub(super) fn dispatch_area_effect(&mut self, effect: AreaEffect) {
        if let AreaEffect::Frame { conn, frame: Frame::Welcome(_), .. } = effect {
            self.send_transfer_rules(conn, |_| TransferRules::DEFAULT);
        }
        match effect {
            AreaEffect::Frame { conn, needs: after_durable, frame: Frame::Welcome(_), .. }
                if let Some(joined) = self.area.take_session_snapshot(conn) =>
            {
                let topics = self.area.device_of(conn).map(|device| self.topic_rules(&device));
                // If the connection has lost its session in the meantime, the next effect reports that.
                if let Some(topics) = topics {
                    if !joined.subscriptions.is_empty() {
                        self.send_candidates(conn, None);
                    }
                    self.send_to_device(
                        conn,
                        DeviceOutput::SessionOpened { after_durable, joined: Box::new(joined), topics },
                    );
                }
            }
            AreaEffect::Frame { conn, needs: after_durable, request, frame } => {
                if matches!(frame, Frame::End { waiting: 1.., .. }) {
                    self.send_candidates(conn, Some(request));
                }
                self.send_to_device(conn, DeviceOutput::Frame { after_durable, request, frame });
            }
            AreaEffect::Message { conn, needs: after_durable, request, head, id, place: location, bytes } => {
                let body = self.store.body(id, location);
                let is_download =
                    self.area.on_message_effect(conn, request, bytes).unwrap_or(bytes > WHOLE_BYTES_MAX);
                self.send_to_device(
                    conn,
                    DeviceOutput::Message { after_durable, request, head, body, bytes, is_download },
                );
            }
            AreaEffect::Close { conn, why: code } => self.send_to_device(conn, DeviceOutput::Close { code }),
            AreaEffect::Owes { id, place: location, device, owed: pending } => {
                let body = self.store.body(id, location);
                self.read_for_pending_report(id, device, pending, body);
            }
            AreaEffect::DeadLetter { device, uid, place: location, reason } => {
                let body = self.store.body(uid.id, location);
                self.read_rejected_message(device, uid, body, reason);
            }
        }
    }

    /// Sends a WELCOME that is the only effect since `before`, if it does not depend on the open batch.
    pub(super) fn send_welcome_early(&mut self, turn: &mut Turn, before: usize) {
        if let [AreaEffect::Frame { needs: after_durable, frame: Frame::Welcome(_), .. }] =
            &turn.area_effects[before..]
            && *after_durable < Some(turn.batch.position())
            // A session's first candidates cannot be read from locations in the open batch.
            && !turn.has_relocations
            && let Some(welcome) = turn.area_effects.pop()
        {
            self.dispatch_area_effect(welcome);
        }
    }

    /// Sends the messages that a connection must check, at the end of a request or when its session opens.
    fn send_candidates(&mut self, conn: mqe::ConnId, request: Option<mqe::RequestId>) {
        let unchecked = self.area.unchecked_messages(conn, request.is_none());
        if unchecked.is_empty() {
            return;
        }
        let candidates = unchecked.into_iter().map(|message| super::Candidate {
            body: self.store.body(message.id, message.location),
            bytes: message.bytes as usize,
        });
        let (request, candidates) = (request.unwrap_or(mqe::RequestId(0)), candidates.collect());
        self.send_to_device(conn, DeviceOutput::Candidates { request, candidates });
    }

    pub(super) fn send_to_device(&self, conn: mqe::ConnId, message: DeviceOutput) {
        if let Some(out) = self.devices.get(&conn) {
            let _ = out.send(Box::new(message));
        }
    }
}

/// Logs one line for each 2035 (NOT_AUTHORIZED): the user, the request, the rule, and the command that would
/// allow it.
fn log_refused(refused: &AccessRefusal, audit: &Audit) {
    // The command comes last, so that it is easy to copy.
    if refused.only_warned {
        tracing::warn!("allowed because the record has WARN(YES): {refused}");
    } else {
        tracing::warn!("2035, not authorised: {refused}");
        let details = serde_json::json!({ "asked": refused.asked, "channel": refused.channel.to_string() });
        audit.record_access(
            &Entry::new(Actor::with_name("mq", refused.user), "authorise", details)
                .mark_refused(&refused.rule),
        );
    }
}

/// Returns whether the call is an asynchronous put.
pub(super) fn is_async_put(verb: &Verb) -> bool {
    let options = match verb {
        Verb::Put(put) | Verb::PutFile(put, _) => put.pmo.options,
        Verb::Put1(put) | Verb::Put1File(put, _) => put.pmo.options,
        _ => return false,
    };
    options.contains(PutOptions::ASYNC_RESPONSE)
}
