//! The operator's work on dead letters. It knows of a letter only what a dry run lists, and not what the exits did to it.

use std::time::Duration;

use mq_client::ConnectOptions;
use mq_wire::{MsgId, Reason};
use mqe_exits::STOPPED_BY_MSG_EXIT;

use super::Operator;
use crate::dead_letters::{Settings, Table, run_handler};
use crate::schema::{DeadLetterAction, DeadLetterRequest, Operation, Scope};
use crate::service::api::dead_letters::actions;
use crate::tests::simulation::application::id;
use crate::tests::simulation::context::{chance, random_below};
use crate::tests::simulation::device::REJECTED;
use crate::tests::simulation::feature::Feature::{Cancellations, LetterRetries};
use crate::tests::simulation::history::Event;
use crate::tests::simulation::host::MQ_PORT;
use crate::tests::simulation::net;
use crate::tests::simulation::scenario::device_name;
use crate::tests::simulation::workload::Message;

/// The reasons with which no device has stored the message.
const RETRIED_REASONS: [Reason; 5] =
    [Reason::Q_FULL, Reason::PUT_INHIBITED, Reason::SEGMENTS_NOT_SUPPORTED, STOPPED_BY_MSG_EXIT, REJECTED];
const RE_DRIVE_TIME_MAX: Duration = Duration::from_secs(5);
/// The number of letters that are retried for each reason, before the operator turns to other work.
const RETRIED_MAX: usize = 3;

impl Operator<'_> {
    pub(super) async fn retry_dead_letters(&self) {
        if !self.host.run.scenario.has(LetterRetries) || self.host.name.starts_with("member") {
            return;
        }
        for reason in RETRIED_REASONS {
            let all =
                DeadLetterRequest { reason: Some(reason.0.to_string()), ..DeadLetterRequest::default() };
            let mut letters = self.list_letters(&all).await;
            for _ in 0..letters.len().min(RETRIED_MAX) {
                let listed = letters.swap_remove(random_below(letters.len() as u64) as usize);
                let msg_id = MsgId(hex::FromHex::from_hex(&listed).unwrap());
                let mut planned = self.host.run.scenario.messages.iter();
                let Some(message) = planned.find(|message| msg_id.0 == id(b'M', message.number)) else {
                    continue;
                };
                if self.host.run.scenario.has(Cancellations) && self.host.is_gateway() && chance(20) {
                    self.cancel(message, DeadLetterRequest { ids: vec![listed], ..all.clone() }).await;
                } else if self.host.name == "hq" || chance(20) {
                    self.re_drive(message, reason).await;
                } else {
                    self.retry(message, DeadLetterRequest { ids: vec![listed], ..all.clone() }).await;
                }
            }
        }
    }

    /// Returns the MsgIds of the selected letters.
    async fn list_letters(&self, selection: &DeadLetterRequest) -> Vec<String> {
        let request =
            DeadLetterRequest { action: DeadLetterAction::Discard, dry_run: true, ..selection.clone() };
        actions::perform(&self.admin, &request, &Scope::default()).await.unwrap_or_default().message_ids
    }

    /// Returns the first recipient that has one of the selected letters.
    async fn recipient_with_letter(&self, message: &Message, selection: &DeadLetterRequest) -> Option<usize> {
        for recipient in message.recipients() {
            let own = DeadLetterRequest { device: Some(device_name(recipient)), ..selection.clone() };
            if !self.list_letters(&own).await.is_empty() {
                return Some(recipient);
            }
        }
        None
    }

    /// Cancels a message, and leaves its letters for a later retry.
    async fn cancel(&self, message: &Message, selection: DeadLetterRequest) {
        let Some(device) = self.recipient_with_letter(message, &selection).await else { return };
        let message_id = MsgId(id(b'M', message.number)).to_string();
        self.host.run.record(message.number, Event::CancelRequested);
        if self.operate(Operation::CancelMessage { message_id }).await {
            self.host.run.record(message.number, Event::LetterCancelled { device });
            self.record_remedy("deliveries cancel, of a dead letter");
        }
    }

    /// Retries one letter of a message, or redirects it to the device that it was meant for.
    async fn retry(&self, message: &Message, mut request: DeadLetterRequest) {
        let device = self.recipient_with_letter(message, &request).await;
        request.device = Some(device.map_or_else(|| "*".to_owned(), device_name));
        if device.is_some() && chance(30) {
            request.action = DeadLetterAction::Redirect;
            request.to_device = request.device.clone();
        }

        self.host.run.record(message.number, Event::RetryStarted { device });
        let Ok(outcome) = actions::perform(&self.admin, &request, &Scope::default()).await else { return };
        self.host.run.record(message.number, Event::Note(format!("{:?}: {outcome:?}", request.action)));
        if outcome.succeeded == 0 {
            self.host.run.record(message.number, Event::RetryFailed { device });
        } else {
            let copy = if message.recipients().len() > 1 { ", to a group" } else { "" };
            self.record_remedy(&format!("dead-letters {:?}{copy}", request.action));
        }
    }

    /// Runs `re-drive` for the letters of a message, as an MQ client.
    async fn re_drive(&self, message: &Message, reason: Reason) {
        let channel = format!("DEV.ADMIN.SVRCONN/TCP/{}({MQ_PORT})", self.host.name);
        let settings = Settings {
            table: Table::for_re_drive(&format!("REASON({})", reason.0)).unwrap(),
            dry_run: false,
            is_re_drive: true,
            msg_id_filter: Some(MsgId(id(b'M', message.number))),
            rate_max: None,
        };
        let Ok(connection) = net::connect(&ConnectOptions::parse(&channel).unwrap()).await else { return };

        self.host.run.record(message.number, Event::RetryStarted { device: None });
        let handler = Box::pin(run_handler(connection, None, settings, std::io::sink()));
        let Ok(Ok(totals)) = tokio::time::timeout(RE_DRIVE_TIME_MAX, handler).await else { return };
        if totals.put == 0 {
            self.host.run.record(message.number, Event::RetryFailed { device: None });
        } else {
            self.record_remedy("re-drive");
        }
    }
}
