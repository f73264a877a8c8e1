//! Helpers for queue managers that are linked by message channels.

use std::net::SocketAddr;
use std::time::Duration;

use mq_wire::OpenOptions;

use crate::mq::Mq;
use crate::service::Service;
use crate::wait;

/// The timeout for an operation between queue managers.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Prepares a queue manager called `name`, without starting it.
pub fn queue_manager(program: &str, name: &'static str) -> Service {
    let config = format!("[queue_manager]\nname = \"{name}\"\n[store]\nsegment_bytes = 1048576\n");
    Service::prepare(program).with_names(name, "GATE1").with_config(&config)
}

/// Connects an application with administrator permissions.
#[track_caller]
pub fn app(service: &Service) -> Mq {
    wait::until("a connection", TIMEOUT, || Mq::connect(&service.connect_options("DEV.ADMIN.SVRCONN")).ok())
}

/// Gets `count` messages from a queue, and returns their texts in arrival order.
#[track_caller]
pub fn get_texts(app: &mut Mq, queue: &str, count: usize) -> Vec<String> {
    let handle = app.open(queue, "", OpenOptions::INPUT_SHARED).unwrap();
    let texts =
        (0..count).map(|_| String::from_utf8(app.get_one(handle, TIMEOUT).data.to_vec()).unwrap()).collect();
    app.close(handle).unwrap();
    texts
}

/// Waits until the service's log contains `text`.
#[track_caller]
pub fn wait_for_log(service: &Service, text: &str) {
    wait::until(text, TIMEOUT, || service.log().contains(text).then_some(()));
}

/// Two queue managers, with a sender channel from QM.ONE to a receiver channel on QM.TWO.
#[derive(Debug)]
pub struct QueueManagerPair {
    /// The sending end.
    pub one: Service,
    /// The receiving end.
    pub two: Service,
}

impl QueueManagerPair {
    /// The channel between the two queue managers.
    pub const CHANNEL: Channel = Channel { name: "ONE.TWO", kind: ChannelKind::SenderReceiver };

    /// Starts both queue managers and defines the channel.
    pub fn new(program: &str) -> Self {
        let [mut one, mut two] = ["QM.ONE", "QM.TWO"].map(|name| queue_manager(program, name));
        one.restart();
        two.restart();
        Self::CHANNEL.define(&one, one.mq(), &two, two.mq(), "");
        Self { one, two }
    }

    /// Restarts the channel after altering the given attributes at each end.
    #[track_caller]
    pub fn restart_channel_with(&self, sender: &str, receiver: &str) {
        self.stop_channel();
        Self::CHANNEL.alter(&self.one, sender, &self.two, receiver);
        Self::CHANNEL.start(&self.one, &self.two);
    }

    /// Makes the sender inactive.
    #[track_caller]
    pub fn stop_channel(&self) {
        self.one.mqsc("STOP CHANNEL(ONE.TWO) STATUS(INACTIVE) IGNSTATE(YES)");
        Self::CHANNEL.wait_until(&self.one, "INACTIVE");
    }

    /// Puts a persistent message on QM.ONE, addressed to `queue` on QM.TWO.
    #[track_caller]
    pub fn send(&self, queue: &str, text: &str) {
        app(&self.one).put_one(queue, "QM.TWO", text.to_owned()).unwrap();
    }

    /// Asserts that the next messages on `queue` of QM.TWO are `expected`.
    #[track_caller]
    pub fn expect(&self, queue: &str, expected: &[&str]) {
        assert_eq!(get_texts(&mut app(&self.two), queue, expected.len()), expected);
    }
}

/// The channel types at the two ends of a channel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChannelKind {
    /// SDR to RCVR: the sending end connects.
    SenderReceiver,
    /// SVR to RCVR: the sending end connects.
    ServerReceiver,
    /// SVR to RQSTR: the receiving end connects.
    ServerRequester,
    /// SDR to RQSTR: the receiving end connects, and the sending end calls back.
    SenderRequester,
}

impl ChannelKind {
    /// Returns `true` if the receiving end starts the channel.
    pub fn is_receiver_initiated(self) -> bool {
        matches!(self, Self::ServerRequester | Self::SenderRequester)
    }
}

/// A message channel from one queue manager to another.
#[derive(Debug, Clone, Copy)]
pub struct Channel {
    /// The channel name.
    pub name: &'static str,
    /// The channel types at its ends.
    pub kind: ChannelKind,
}

impl Channel {
    /// One channel of each kind.
    pub const ALL: [Self; 4] = [
        Self { name: "SDR.RCVR", kind: ChannelKind::SenderReceiver },
        Self { name: "SVR.RCVR", kind: ChannelKind::ServerReceiver },
        Self { name: "SVR.RQSTR", kind: ChannelKind::ServerRequester },
        Self { name: "SDR.RQSTR", kind: ChannelKind::SenderRequester },
    ];

    /// Defines both ends and the transmission queue. Each service is paired with the address at which the
    /// other end reaches it.
    #[track_caller]
    pub fn define(
        self,
        sending: &Service,
        to_sending: SocketAddr,
        receiving: &Service,
        to_receiving: SocketAddr,
        sender_attributes: &str,
    ) {
        let Self { name, kind } = self;
        let target = receiving.names().0;
        // Nothing listens at the first address in the list.
        let conname = |address: SocketAddr| format!("CONNAME('127.0.0.1(9),127.0.0.1({})')", address.port());
        let (sender_type, receiver_type) = match kind {
            ChannelKind::SenderReceiver => (format!("SDR) {}", conname(to_receiving)), "RCVR)".to_owned()),
            ChannelKind::ServerReceiver => (format!("SVR) {}", conname(to_receiving)), "RCVR)".to_owned()),
            ChannelKind::ServerRequester => ("SVR)".to_owned(), format!("RQSTR) {}", conname(to_sending))),
            ChannelKind::SenderRequester => {
                (format!("SDR) {}", conname(to_receiving)), format!("RQSTR) {}", conname(to_sending)))
            }
        };
        sending.mqsc(&format!("DEFINE QLOCAL({target}) USAGE(XMITQ) REPLACE"));
        sending.mqsc(&format!(
            "DEFINE CHANNEL({name}) CHLTYPE({sender_type} XMITQ({target}) SHORTTMR(0) LONGTMR(0) SHORTRTY(999999) {sender_attributes}"
        ));
        receiving.mqsc(&format!("DEFINE CHANNEL({name}) CHLTYPE({receiver_type}"));
    }

    /// Changes attributes at both ends.
    #[track_caller]
    pub fn alter(
        self,
        sending: &Service,
        sender_attributes: &str,
        receiving: &Service,
        receiver_attributes: &str,
    ) {
        let sender_type = if matches!(self.kind, ChannelKind::SenderReceiver | ChannelKind::SenderRequester) {
            "SDR"
        } else {
            "SVR"
        };
        let receiver_type = if self.kind.is_receiver_initiated() { "RQSTR" } else { "RCVR" };
        for (kind, service, attributes) in
            [(sender_type, sending, sender_attributes), (receiver_type, receiving, receiver_attributes)]
        {
            service.mqsc(&format!("ALTER CHANNEL({}) CHLTYPE({kind}) {attributes}", self.name));
        }
    }

    /// Starts the channel at its initiating end. Does nothing if it is already running.
    #[track_caller]
    pub fn start(self, sending: &Service, receiving: &Service) {
        let initiator = if self.kind.is_receiver_initiated() { receiving } else { sending };
        initiator.mqsc(&format!("START CHANNEL({}) IGNSTATE(YES)", self.name));
    }

    /// Waits until the sending end reports the channel status `state`.
    #[track_caller]
    pub fn wait_until(self, sending: &Service, state: &str) {
        let command = format!("DISPLAY CHSTATUS({})", self.name);
        let expected = format!("STATUS({state})");
        wait::until(&format!("{} {state}", self.name), TIMEOUT, || {
            let (text, _) = sending.try_mqsc(&command);
            let inactive = state == "INACTIVE" && text.contains("AMQ8420");
            (text.contains(&expected) || inactive).then_some(())
        });
    }
}
