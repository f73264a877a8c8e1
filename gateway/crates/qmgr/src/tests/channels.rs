//! Tests of message channels. They cover each state transition, and batches with a restart at each step.

mod batches;
mod certificates;
mod rights;
mod states;
mod stops;

use mq_wire::{Chars, LastBatch, QMgrName};
use mqsc::{Attribute, Name, Outcome, Value};

use super::harness::*;
use crate::*;

const PARTNER: &str = "QM2";

fn partner() -> QMgrName {
    QMgrName(Chars::truncated(PARTNER))
}

/// Creates a queue manager with a sender, a server and a requester for the same partner, and a receiver.
fn setup() -> Qm {
    let mut qm = Qm::new();
    qm.script(
        "DEFINE QLOCAL(QM2) USAGE(XMITQ) TRIGGER
         DEFINE CHANNEL(TO.QM2) CHLTYPE(SDR) CONNAME('10.0.0.2(1414)') XMITQ(QM2) SHORTRTY(2) SHORTTMR(10) LONGRTY(1) LONGTMR(100) BATCHSZ(3)
         DEFINE CHANNEL(FOR.QM2) CHLTYPE(SVR) XMITQ(QM2)
         DEFINE CHANNEL(ASK.QM2) CHLTYPE(RQSTR) CONNAME('10.0.0.2(1414)')
         DEFINE CHANNEL(FROM.QM2) CHLTYPE(RCVR)",
    );
    qm.run_step(|qm, now, _, out| qm.start_with_queue_manager(now, out));
    qm.qm.serve_channels();
    qm
}

fn name(channel: &str) -> Name {
    Name::from(mq_wire::QName(Chars::truncated(channel)))
}

fn negotiated(fast: bool) -> NegotiatedParameters {
    NegotiatedParameters {
        partner: partner(),
        product: Chars::truncated("MQMM09040100"),
        batch_messages: 3,
        wrap: 999_999_999,
        heartbeat_s: 300,
        fast,
    }
}

fn partner_request(channel: &str, requests: bool) -> PartnerConnectRequest {
    PartnerConnectRequest {
        channel: name(channel).channel(),
        partner: partner(),
        connection: "10.0.0.2".to_owned(),
        exposed: false,
        requests,
        wrap: 999_999_999,
        exit_user: None,
    }
}

impl Qm {
    /// Returns the channel instance from the most recent start request.
    fn take_start_request(&mut self) -> ChannelInstanceId {
        match self.channels.pop() {
            Some(ChannelRequest::Start { run, .. }) => run,
            other => panic!("{other:?}"),
        }
    }

    /// Opens and binds a started channel, so that it can transfer messages.
    fn bind_channel(&mut self, run: ChannelInstanceId, fast: bool) -> ResyncInfo {
        self.run_step(|qm, now, batch, _| qm.open_channel(now, run, batch)).unwrap();
        self.qm.channel_connected(run, "10.0.0.2(1414)".to_owned());
        self.run_step(|qm, _, batch, _| qm.channel_bound(run, negotiated(fast), batch).unwrap()).unwrap()
    }

    /// Issues START CHANNEL and brings the channel to RUNNING.
    fn run_channel(&mut self, channel: &str) -> ChannelInstanceId {
        self.script(&format!("START CHANNEL({channel})"));
        let run = self.take_start_request();
        self.bind_channel(run, true);
        run
    }

    fn end_channel(&mut self, run: ChannelInstanceId, ending: ChannelEndReason) {
        self.run_step(|qm, now, batch, out| qm.channel_ended(now, run, ending, batch, out));
    }

    /// Simulates an inbound connection from the partner, including a successful negotiation.
    fn accept_partner(
        &mut self,
        channel: &str,
        requests: bool,
    ) -> Result<ChannelInstanceId, PartnerConnectOutcome> {
        self.accept_partner_request(partner_request(channel, requests))
    }

    fn accept_partner_request(
        &mut self,
        call: PartnerConnectRequest,
    ) -> Result<ChannelInstanceId, PartnerConnectOutcome> {
        let found = self.run_step(|qm, now, batch, out| qm.called_channel(now, &call, batch, out));
        if let RequestedChannel::Automatic(definition) = found.map_err(PartnerConnectOutcome::Refused)? {
            self.run_step(|qm, now, batch, out| qm.auto_define(now, definition, Ok(()), batch, out)).unwrap();
        }
        match self.run_step(|qm, now, batch, out| qm.channel_called(now, &call, batch, out)) {
            PartnerConnectOutcome::Accepted { run, .. } => {
                let bound = NegotiatedParameters { partner: call.partner, ..negotiated(true) };
                self.run_step(|qm, _, batch, _| qm.channel_bound(run, bound, batch).unwrap()).unwrap();
                Ok(run)
            }
            other => Err(other),
        }
    }

    /// Returns `attribute` from each status that DISPLAY CHSTATUS shows. The result is empty if the channel
    /// is inactive.
    fn statuses(&mut self, command: &str, attribute: Attribute) -> Vec<String> {
        let Outcome::Displayed(objects) = self.mqsc(&format!("DISPLAY CHSTATUS({command}")) else {
            return Vec::new();
        };
        let value = |object: &mqsc::DisplayedObject| {
            let (_, value) = object.attributes.iter().find(|(found, _)| *found == attribute)?;
            Some(match value {
                Value::Keyword(word) => word.to_string(),
                Value::Int(number) => number.to_string(),
                Value::Text(text) => text.clone(),
                other => format!("{other:?}"),
            })
        };
        objects.iter().filter_map(value).collect()
    }

    fn status(&mut self, channel: &str) -> String {
        self.statuses(&format!("{channel})"), Attribute::STATUS)
            .pop()
            .unwrap_or_else(|| "INACTIVE".to_owned())
    }

    /// Returns whether the transmission queue has GET(ENABLED), and whether it has TRIGGER.
    fn xmitq_get_and_trigger(&mut self) -> (bool, bool) {
        let Outcome::Displayed(objects) = self.mqsc("DISPLAY QLOCAL(QM2) GET TRIGGER") else {
            panic!("no queue")
        };
        let has = |attribute, value: Value| objects[0].attributes.contains(&(attribute, value));
        let enabled = Value::Keyword(mqsc::Keyword::ENABLED);
        (has(Attribute::GET, enabled), has(Attribute::TRIGGER, Value::Flag(true)))
    }
}

/// The state of a channel that has not committed any batch.
const INITIAL_STATE: ResyncInfo =
    ResyncInfo { last: LastBatch { luwid: mq_wire::Luwid::NONE, sequence: 0 }, next: None, doubt: None };
