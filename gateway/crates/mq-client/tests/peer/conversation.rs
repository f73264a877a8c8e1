//! The scripted peer. It accepts the client, runs the handshake, and lets a test read and reply to each call.
//! It also asserts the rules that apply in every test: segment order, headers, lengths and flags.

use std::net::SocketAddr;

use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};

use crate::coding::Coding;
use crate::config::{CHANNEL, CONNECTION_ID, PeerConfig, QM_ID, QUEUE_MANAGER};
use crate::layout::Fields;
use crate::segment::{self, Header, Segment, with_timeout};
use crate::structures::{CAUT, FCNO, ID, UID};

pub(crate) struct Peer {
    listener: TcpListener,
    pub(crate) config: PeerConfig,
}

/// The peer's side of one client connection.
pub(crate) struct Conversation {
    pub(crate) socket: TcpStream,
    pub(crate) config: PeerConfig,
    /// The client's first initial data. `accepted_data` holds its last.
    pub(crate) proposed: Fields,
    pub(crate) accepted_data: Fields,
    pub(crate) user: Option<Fields>,
    /// User id and password of CONAUTH_INFO.
    pub(crate) credentials: Option<(String, String)>,
    pub(crate) shared: bool,
    /// The number of segments in the last call. `segments_out` is the number in the last reply.
    pub(crate) segments_in: usize,
    pub(crate) segments_out: usize,
    pub(crate) heartbeats_answered: usize,
    header: Header,
}

/// A call from the client, reassembled from its segments.
#[derive(Debug)]
pub(crate) struct Call {
    pub(crate) segment_type: u8,
    pub(crate) handle: u32,
    pub(crate) body: Vec<u8>,
    pub(crate) coding: Coding,
    header: Header,
}

/// Returns the MQCONN body length and FCNO version for a FAP level.
pub(crate) fn connect_format(fap: u32) -> (usize, Option<u32>) {
    match fap {
        0..=6 => (120, None),
        7..=11 => (260, Some(1)),
        12 | 13 => (332, Some(2)),
        14 => (460, Some(3)),
        _ => (472, Some(4)),
    }
}

impl Peer {
    pub(crate) async fn listen(config: PeerConfig) -> Peer {
        Peer { listener: TcpListener::bind("127.0.0.1:0").await.unwrap(), config }
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.listener.local_addr().unwrap()
    }

    /// Accepts the next client without reading from it.
    pub(crate) async fn accept_socket(&self) -> TcpStream {
        let (socket, _) = with_timeout(self.listener.accept()).await.unwrap();
        socket.set_nodelay(true).unwrap();
        socket
    }

    /// Accepts the next client, and completes the handshake and MQCONN.
    pub(crate) async fn accept_connected(&self) -> Conversation {
        let mut conversation = self.accept_with_credentials().await;
        let call = conversation.expect_call(0x81).await;
        conversation.check_connect(&call);
        conversation.reply_to_connect(&call, 0, 0).await;
        conversation
    }

    /// Accepts the next client, and handles INITIAL_DATA, USERID and CONAUTH_INFO. MQCONN is next.
    pub(crate) async fn accept_with_credentials(&self) -> Conversation {
        let mut conversation = self.accept_negotiated().await;
        conversation.read_credentials().await;
        conversation
    }

    /// Accepts the next client, and handles both rounds of INITIAL_DATA.
    pub(crate) async fn accept_negotiated(&self) -> Conversation {
        let mut socket = self.accept_socket().await;
        let first = Segment::read(&mut socket).await.expect("the client sends the first segment");
        check_first_proposal(&first);
        let proposed = ID.read_truncated(&first.body, 0, first.coding);
        let config = self.config.clone();
        let (response, changed) = negotiate(&config, &proposed);
        let length = config.response_bytes.unwrap_or(first.body.len());
        let mut reply = Segment {
            header: Header::Tsh,
            coding: config.coding,
            segment_type: segment::INITIAL_DATA,
            cf1: if changed && !config.accepts_first_proposal { 0x02 } else { 0x00 },
            cf2: 0,
            encoding: first.encoding,
            body: ID.write_truncated(&response, length, config.coding),
        };
        reply.write(&mut socket).await;
        let shared = response.number("ConvPerSocket") > 0 && response.number("FapLevel") >= 9;
        let header = if shared { Header::Tshm { conversation: 1, request: 0 } } else { Header::Tsh };
        let mut accepted_data = response.clone();
        if reply.cf1 == 0x02 {
            let second = Segment::read(&mut socket).await.expect("the client sends its initial data again");
            accepted_data = check_second_proposal(&second, &config, &response, header);
            reply.header = header;
            reply.cf1 = 0x00;
            let accepted =
                response.set("ErrFlags1", 0).set("ECapFlags1", 0).set("ECapFlags2", 0).set("ECapFlags3", 0);
            reply.body = ID.write_truncated(&accepted, second.body.len(), config.coding);
            reply.write(&mut socket).await;
        }
        Conversation {
            socket,
            config,
            proposed,
            accepted_data,
            user: None,
            credentials: None,
            shared,
            segments_in: 0,
            segments_out: 0,
            heartbeats_answered: 0,
            header,
        }
    }
}

impl Conversation {
    pub(crate) fn coding(&self) -> Coding {
        self.config.coding
    }

    pub(crate) fn fap(&self) -> u32 {
        self.accepted_data.number("FapLevel")
    }

    /// Reads the next segment, and checks the invariants of its header.
    pub(crate) async fn read_segment(&mut self) -> Option<Segment> {
        let segment = Segment::read(&mut self.socket).await?;
        assert_eq!(
            segment.coding,
            self.coding(),
            "byte order and CCSID of the queue manager's first response"
        );
        match (segment.header, self.shared) {
            (Header::Tsh, false) | (Header::Tshc, true) => (),
            (Header::Tshm { conversation: 1, .. }, true) => {
                assert_eq!(segment.body.len() % 4, 0, "padded to 4");
            }
            (header, _) => panic!("{header:?} on a socket that is shared: {}", self.shared),
        }
        let max_bytes = self.config.transmission_bytes_max as usize;
        let length = segment.header.length() + segment.body.len();
        assert!(length <= max_bytes, "a segment of {length} bytes where {max_bytes} were agreed");
        Some(segment)
    }

    /// Reads USERID and the optional CONAUTH_INFO. Peeks to detect the latter, because MQCONN may follow
    /// immediately.
    pub(crate) async fn read_credentials(&mut self) {
        let segment = self.read_segment().await.expect("USERID after the initial data");
        assert_eq!((segment.segment_type, segment.cf1), (segment::USERID, 0x30));
        let length = if self.fap() < 5 { 28 } else { 132 };
        assert_eq!(segment.body.len(), length, "USERID at FAP {}", self.fap());
        assert_eq!(&segment.body[..4], b"UID ");
        self.user = Some(UID.read_truncated(&segment.body, 0, self.coding()));
        let type_at = self.header.length() - 19;
        let mut start = [0; 20];
        while with_timeout(self.socket.peek(&mut start)).await.unwrap() <= type_at {
            tokio::task::yield_now().await;
        }
        if start[type_at] != segment::CONAUTH_INFO {
            return;
        }
        let segment = self.read_segment().await.unwrap();
        assert_eq!(segment.cf1, 0x30);
        let (fields, _) = CAUT.read(&segment.body, self.coding());
        assert_eq!(fields.number("AuthType"), 1);
        let (user, password) =
            (fields.number("UserIdLength") as usize, fields.number("PasswordLength") as usize);
        let text = |bytes: &[u8]| self.coding().text(bytes);
        self.credentials =
            Some((text(&segment.body[24..24 + user]), text(&segment.body[24 + user..][..password])));
        self.send_control(segment::STATUS, 0x00, &[]).await;
    }

    /// Reads the next call, which must be of this type.
    pub(crate) async fn expect_call(&mut self, segment_type: u8) -> Call {
        let call = self
            .next_call()
            .await
            .unwrap_or_else(|| panic!("call {segment_type:02X}, not the end of the stream"));
        assert_eq!(call.segment_type, segment_type, "the type of the next call");
        call
    }

    /// Reads and reassembles the next call. Responds to any socket heartbeats before it.
    pub(crate) async fn next_call(&mut self) -> Option<Call> {
        let first = loop {
            let segment = self.read_segment().await?;
            match segment.segment_type {
                segment::HEARTBEAT if segment.header == Header::Tshc => {
                    assert_eq!(
                        (segment.cf1 & 0x01, segment.body.len()),
                        (1, 0),
                        "a heartbeat that requests a response"
                    );
                    self.send_heartbeat(0x30).await;
                }
                _ => break segment,
            }
        };
        assert!(first.segment_type >= 0x80, "an MQI call, not {:02X}", first.segment_type);
        assert_eq!(first.cf1 & !0x20, 0x10, "the first segment of a call has FIRST and may have LAST");
        self.segments_in = 1;
        let header = first.header;
        let mut body = first.body;
        let mut last = first.cf1 & 0x20 != 0;
        let mut filled = header.length() + body.len();
        while !last {
            let max_segment_bytes = self.config.transmission_bytes_max as usize;
            assert!(
                filled + 4 > max_segment_bytes,
                "{filled} of {max_segment_bytes} bytes: a segment that is not the last is full"
            );
            let more = self.read_segment().await.expect("a continuation segment");
            assert_eq!((more.segment_type, more.header), (first.segment_type, header));
            assert_eq!(more.cf1 & !0x20, 0, "a continuation has LAST at most");
            last = more.cf1 & 0x20 != 0;
            filled = header.length() + more.body.len();
            body.extend(more.body);
            self.segments_in += 1;
        }
        let coding = self.coding();
        let length = u32::from_be_bytes(body[..4].try_into().unwrap());
        assert!(length as usize + 4 >= 28 + body.len() || self.segments_in == 1, "ReplyLength {length}");
        assert_eq!(body[4..12], [0; 8], "CompCode and Reason of a request");
        let handle = coding.read_u32(&body[12..]);
        body.drain(..16);
        Some(Call { segment_type: first.segment_type, handle, body, coding, header })
    }

    /// Replies to `call`, splitting the body at the negotiated segment size.
    pub(crate) async fn reply(
        &mut self,
        call: &Call,
        completion: u32,
        reason: u32,
        handle: u32,
        body: &[u8],
    ) {
        for segment in self.reply_segments(call, completion, reason, handle, body) {
            segment.write(&mut self.socket).await;
        }
    }

    /// Builds the segments of a reply, for tests that send only some of them.
    pub(crate) fn reply_segments(
        &mut self,
        call: &Call,
        completion: u32,
        reason: u32,
        handle: u32,
        body: &[u8],
    ) -> Vec<Segment> {
        let coding = self.coding();
        let mut payload = ((28 + 16 + body.len()) as u32).to_be_bytes().to_vec();
        payload.extend(coding.u32(completion));
        payload.extend(coding.u32(reason));
        payload.extend(coding.u32(handle));
        payload.extend(body);
        let max_bytes = self.config.transmission_bytes_max as usize - call.header.length();
        let parts: Vec<&[u8]> = payload.chunks(max_bytes).collect();
        self.segments_out = parts.len();
        let last = parts.len() - 1;
        let flags = |at| if at == 0 { 0x10 } else { 0 } | if at == last { 0x20 } else { 0 };
        let segment = |(at, part): (usize, &&[u8])| Segment {
            header: call.header,
            coding,
            segment_type: call.segment_type + 0x10,
            cf1: flags(at),
            cf2: 0,
            encoding: if coding.big_endian { 273 } else { 546 },
            body: part.to_vec(),
        };
        parts.iter().enumerate().map(segment).collect()
    }

    /// Fails `call` with a reply that has only an API header.
    pub(crate) async fn fail(&mut self, call: &Call, reason: u32) {
        self.reply(call, 2, reason, call.handle, &[]).await;
    }

    /// Asserts that MQCONN has the format of the negotiated FAP level.
    pub(crate) fn check_connect(&self, call: &Call) {
        let (length, version) = connect_format(self.fap());
        assert_eq!(call.body.len(), length, "MQCONN at FAP {}", self.fap());
        let number = |at: usize| self.coding().read_u32(&call.body[at..]);
        assert_eq!(number(112), if self.fap() < 12 { 3 } else { 7 }, "Options of MQCONN");
        if let Some(version) = version {
            let (fields, _) = FCNO.read(&call.body[120..], self.coding());
            assert_eq!(fields.version, version, "FCNO at FAP {}", self.fap());
        }
    }

    /// Replies to MQCONN as IBM MQ does, by echoing the request with only the connection id filled in.
    pub(crate) async fn reply_to_connect(&mut self, call: &Call, comp_code: u32, reason: u32) {
        let mut body = call.body.clone();
        body.resize(self.config.connect_body_length.unwrap_or(body.len()), 0);
        if body.len() >= 120 + 12 + 24 {
            body[132..156].copy_from_slice(&CONNECTION_ID);
        }
        self.reply(call, comp_code, reason, 0, &body).await;
    }

    /// Sends a control segment with this conversation's header.
    pub(crate) async fn send_control(&mut self, segment_type: u8, cf1: u8, body: &[u8]) {
        self.send_control_with_header(self.header, segment_type, cf1, body).await;
    }

    /// Sends a heartbeat, in TSHC on a shared socket and in TSH otherwise.
    pub(crate) async fn send_heartbeat(&mut self, cf1: u8) {
        let header = if self.shared { Header::Tshc } else { Header::Tsh };
        self.send_control_with_header(header, segment::HEARTBEAT, cf1, &[]).await;
    }

    /// Waits for the response to a heartbeat, which must not have CONFIRM_REQUEST.
    pub(crate) async fn expect_heartbeat_response(&mut self) {
        let response = self.read_segment().await.expect("the client responds to the heartbeat");
        assert_eq!((response.segment_type, response.body.len()), (segment::HEARTBEAT, 0));
        assert_eq!(response.cf1 & 0x01, 0, "a response must not have CONFIRM_REQUEST");
        let expected = if self.shared { Header::Tshc } else { Header::Tsh };
        assert_eq!(response.header, expected);
        self.heartbeats_answered += 1;
    }

    async fn send_control_with_header(&mut self, header: Header, segment_type: u8, cf1: u8, body: &[u8]) {
        let coding = self.coding();
        let encoding = if coding.big_endian { 273 } else { 546 };
        let segment = Segment { header, coding, segment_type, cf1, cf2: 0, encoding, body: body.to_vec() };
        segment.write(&mut self.socket).await;
    }

    /// Sends a STATUS with the given code and flags.
    pub(crate) async fn send_status(&mut self, code: u32, cf1: u8) {
        let body = [self.coding().u32(8), self.coding().u32(code)].concat();
        self.send_control(segment::STATUS, cf1, &body).await;
    }

    /// Handles MQDISC and the closing segment, and waits for the client to close the socket.
    pub(crate) async fn expect_disconnect(mut self) {
        let call = self.expect_call(0x82).await;
        assert!(call.body.is_empty());
        self.reply(&call, 0, 0, 0, &[]).await;
        let end = self.read_segment().await.expect("the segment that ends the conversation");
        match self.shared {
            false => assert_eq!((end.segment_type, end.cf1, end.body.len()), (segment::STATUS, 0x38, 0)),
            true => {
                assert_eq!(
                    (end.header, end.segment_type, end.cf1),
                    (Header::Tshc, segment::SOCKET_ACTION, 0x38)
                );
                assert_eq!(self.coding().read_u32(&end.body[8..]), 2, "type: end of a conversation");
            }
        }
        self.expect_eof().await;
    }

    /// Asserts that the client closes the socket without sending anything more.
    pub(crate) async fn expect_eof(mut self) {
        let more = Segment::read(&mut self.socket).await;
        assert_eq!(more, None, "nothing follows");
    }

    /// Closes the connection from the peer's side.
    pub(crate) async fn close(mut self) {
        self.socket.shutdown().await.unwrap();
    }
}

/// Checks the client's first segment, which always uses TSH.
fn check_first_proposal(first: &Segment) {
    assert_eq!(first.header, Header::Tsh);
    assert_eq!(first.segment_type, segment::INITIAL_DATA);
    assert!(matches!(first.cf1, 0x01 | 0x31), "ControlFlags1 {:02X}", first.cf1);
    assert!(matches!(first.body.len(), 208 | 240), "initial data of {} bytes", first.body.len());
    assert_eq!(first.coding.text(&first.body[..4]), "ID");
    let id = ID.read_truncated(&first.body, 0, first.coding);
    assert_eq!(id.number("CapFlags1") & 0x26, 0x26, "an MQI client that splits messages");
    for name in ["ECapFlags1", "ErrFlags1", "ECapFlags2", "ErrFlags2", "MaxMsgsPerBatch", "SeqWrapValue"] {
        assert_eq!(id.number(name), 0, "{name}");
    }
    assert_eq!(id.text("ChannelName"), CHANNEL);
    assert_eq!(id.number("CCSID"), u32::from(first.coding.ccsid));
    assert_eq!(id.bytes("HdrCompList"), [0x00, 0xFF], "no compression");
    let mut list = [0xFF; 16];
    list[0] = 0;
    assert_eq!(id.bytes("MsgCompList"), list, "no compression");
    if id.number("CapFlags3") & 0x20 != 0 || id.number("FapLevel") >= 13 {
        assert_eq!(first.body.len(), 240);
    }
}

/// Returns the response to a proposal, and whether it changes any value.
fn negotiate(config: &PeerConfig, proposed: &Fields) -> (Fields, bool) {
    let number = |name| proposed.number(name);
    let fap = number("FapLevel").min(u32::from(config.fap));
    let transmission = number("MaxTransmissionSize").min(config.transmission_bytes_max);
    let message = number("MaxMsgSize").min(config.message_bytes_max);
    let heartbeat = number("HeartbeatInterval").max(config.heartbeat_seconds);
    let conversations = number("ConvPerSocket").min(config.conversations);
    let cap2 = number("CapFlags2") & if config.spi { 0x51 } else { 0x11 };
    let cap3 = number("CapFlags3") & if fap >= 13 { 0x28 } else { 0x20 };
    let flag = |changed, bit| if changed { bit } else { 0 };
    let error = flag(transmission != number("MaxTransmissionSize"), 0x04)
        | flag(fap != number("FapLevel"), 0x08)
        | flag(message != number("MaxMsgSize"), 0x10)
        | flag(heartbeat != number("HeartbeatInterval"), 0x80);
    let (refused2, refused3) = (number("CapFlags2") & !cap2, number("CapFlags3") & !cap3);
    let changed = error != 0
        || refused2 != 0
        || refused3 != 0
        || conversations != number("ConvPerSocket")
        || number("CCSID") != u32::from(config.coding.ccsid);
    let fields = proposed
        .clone()
        .set("FapLevel", fap)
        .set("ErrFlags1", error as u32)
        .set("MaxTransmissionSize", transmission)
        .set("MaxMsgSize", message)
        .set("HeartbeatInterval", heartbeat)
        .set("EFLLength", 0)
        .set("ConvPerSocket", conversations)
        .set("CapFlags2", cap2)
        .set("ECapFlags2", refused2)
        .set("CapFlags3", cap3)
        .set("ECapFlags3", refused3)
        .set("CCSID", u32::from(config.coding.ccsid))
        .set("QMgrName", QUEUE_MANAGER)
        .set("ProductId", "MQMM09010200")
        .set("QMId", QM_ID);
    (fields, changed)
}

/// Checks that the client's second initial data adopts the values of the response.
fn check_second_proposal(second: &Segment, config: &PeerConfig, response: &Fields, header: Header) -> Fields {
    assert_eq!(second.header, header, "TSHM from the second initial data on, if shared");
    assert_eq!(second.segment_type, segment::INITIAL_DATA);
    assert!(matches!(second.cf1, 0x01 | 0x31), "ControlFlags1 {:02X}", second.cf1);
    assert_eq!(second.coding, config.coding, "byte order and CCSID of the response");
    let fap = response.number("FapLevel");
    let length = match fap {
        0..=8 => 128,
        9 => 160,
        10..=12 => 208,
        _ => 240,
    };
    assert_eq!(second.body.len(), length, "the second initial data at FAP {fap}");
    let id = ID.read_truncated(&second.body, 0, second.coding);
    for name in [
        "FapLevel",
        "MaxTransmissionSize",
        "MaxMsgSize",
        "HeartbeatInterval",
        "CapFlags1",
        "CapFlags2",
        "CCSID",
    ] {
        assert_eq!(id.number(name), response.number(name), "{name} is adopted");
    }
    for name in ["ECapFlags1", "ErrFlags1", "ECapFlags2", "ErrFlags2"] {
        assert_eq!(id.number(name), 0, "{name}");
    }
    assert_eq!(id.text("ChannelName"), CHANNEL);
    if length > 128 {
        assert_eq!(id.number("ConvPerSocket"), response.number("ConvPerSocket"));
        assert_eq!(id.number("ECapFlags3"), 0);
    }
    if length > 160 && config.response_bytes.is_none_or(|bytes| bytes > 160) {
        assert_eq!(id.text("QMId"), QM_ID, "the queue manager's identifier is echoed");
    }
    id
}
