//! Routes the queue manager's responses to their connection tasks. No response reaches a client before the writes it
//! depends on are durable.

use std::collections::HashSet;

use mq_wire::QName;
use qmgr::{AccessRefusal, CallId, ChannelRequest, ConnId, Effect, QueueManager, Reply, RunRequest};
use store::Batch;

use crate::audit::{Actor, Audit, Entry};
use crate::core::bodies::MessageRecords;
use crate::core::channels::ChannelStarterRequest;
use crate::core::clients::{MqReply, MqResponse};
use crate::core::event_loop::Core;
use crate::core::unit::redrive_queue::redrive_queue;

impl Core {
    pub(super) fn try_send_immediately(&self, effect: &Effect, batch: &Batch, moved: bool) -> bool {
        match effect {
            Effect::Answer { needs: Some(_), .. }
            | Effect::Answer { reply: Reply::ReadFirst(_), .. }
            | Effect::ReadExpired { .. } => false,
            Effect::Answer { reply: Reply::Got(_), .. } if moved => false,
            Effect::Answer { conn, call, needs: None, reply: Reply::Got(got) } => {
                let body =
                    |id, location| batch.body(id).unwrap_or_else(|| self.storage.store.body(id, location));
                let records = MessageRecords::locate(got.id, got.place, &got.parts, body);
                let reply = MqReply::Message(got.clone(), records);
                self.clients.send_to_mq(*conn, MqResponse { call: *call, after_durable: None, reply });
                true
            }
            Effect::Answer { conn, call, needs: None, reply } => {
                self.clients.send_to_mq(
                    *conn,
                    MqResponse { call: *call, after_durable: None, reply: MqReply::Plain(reply.clone()) },
                );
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
                if !self.clients.is_open(conn) {
                    return;
                }
                let reply = match reply {
                    Reply::Got(got) => {
                        let body = |id, location| self.storage.store.body(id, location);
                        let records = MessageRecords::locate(got.id, got.place, &got.parts, body);
                        MqReply::Message(got, records)
                    }
                    reply => MqReply::Plain(reply),
                };
                let response = MqResponse { call, after_durable, reply };
                let waits =
                    after_durable.is_some_and(|after_durable| after_durable > self.storage.store.durable());
                if waits && !async_puts.contains(&(conn, call)) {
                    self.clients.send_when_durable(conn, response);
                } else {
                    self.clients.send_to_mq(conn, response);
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
            _ if queue == redrive_queue() => &self.context.redrive_arrived,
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
