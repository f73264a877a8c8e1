//! Converts the channel state machine's requests to queue manager verbs, and the queue manager's replies to
//! channel replies.

use std::time::Duration;

use bytes::Bytes;
use mq_channel as channel;
use mq_wire::{
    Ccsid, CompCode, DataDescription, Encoding, FormatName, GetOptions, Mqmd, Mqod, OpenOptions, Persistence,
    Reason,
};
use qmgr::{GetResult, Verb};
use store::Record;

/// An outstanding call.
#[derive(Debug)]
pub(super) struct PendingCall {
    /// The channel state machine's id for the call.
    pub(super) call: channel::CallId,
    pub(super) conversation: u32,
    pub(super) reply_context: ReplyContext,
    /// Whether the call's put or get may be under syncpoint.
    pub(super) in_unit: bool,
}

/// The parts of a request that are needed to build its reply.
#[derive(Debug)]
pub(super) enum ReplyContext {
    Empty,
    /// MQCONN: the connection id to return to the client, and the delay before a refusal.
    Connect {
        connection_id: [u8; 24],
        fail_delay: Duration,
    },
    /// MQOPEN: whether to save message contexts for this handle.
    Open {
        save_context: bool,
    },
    /// MQGET: the request, for a retry after a hash collision on an id, and the target encoding and CCSID if
    /// the data must be converted.
    Get {
        request: Box<qmgr::GetRequest>,
        conversion: Option<(Encoding, Ccsid)>,
    },
    /// MQCLOSE: the handle whose saved context is dropped.
    Close {
        handle: i32,
    },
    /// MQPUT1: the object descriptor to return.
    Put1 {
        od: Box<Mqod>,
    },
    /// MQDISC, which ends the connection.
    Disconnect,
}

/// Converts a request to a verb. Refuses MQCONN, which needs the channel, and MQSTAT, which the core does not
/// handle.
pub(super) fn to_verb(
    request: channel::Request,
    passed: impl Fn(i32) -> Option<Box<qmgr::Context>>,
) -> Result<(Verb, ReplyContext), Reason> {
    use channel::Request;
    Ok(match request {
        Request::Connect(_) | Request::Stat { .. } => return Err(Reason::FUNCTION_NOT_SUPPORTED),
        Request::Open { od, options } => {
            let save_context = options.contains(OpenOptions::SAVE_ALL_CONTEXT);
            (
                Verb::Open(Box::new(qmgr::OpenRequest { od: *od, options })),
                ReplyContext::Open { save_context },
            )
        }
        Request::Close { handle, options } => {
            (Verb::Close { handle, options }, ReplyContext::Close { handle })
        }
        Request::Put { handle, md, pmo, data } => {
            let passed = passed(pmo.context);
            let properties = properties(&md, &data)?;
            let put = qmgr::PutRequest { handle, md, pmo, body: data, passed, properties };
            (Verb::Put(Box::new(put)), ReplyContext::Empty)
        }
        Request::Put1 { od, md, pmo, data } => {
            let passed = passed(pmo.context);
            let properties = properties(&md, &data)?;
            let request = qmgr::Put1Request { od: (*od).clone(), md, pmo, body: data, passed, properties };
            (Verb::Put1(Box::new(request)), ReplyContext::Put1 { od })
        }
        Request::Get { handle, md, gmo, buffer_length } => {
            // A version 1 descriptor uses the defaults for the version 2 fields.
            let version_2 = if md.version >= 2 { md.clone() } else { Mqmd::default() };
            let request = qmgr::GetRequest {
                handle,
                msg_id: md.msg_id,
                correl_id: md.correl_id,
                group_id: version_2.group_id,
                msg_seq_number: version_2.msg_seq_number,
                offset: version_2.offset,
                md_version: md.version,
                gmo,
                buffer_length,
            };
            let converts = request.gmo.options.contains(GetOptions::CONVERT);
            let conversion = converts.then_some((md.encoding, md.ccsid));
            (
                Verb::Get(Box::new(request.clone())),
                ReplyContext::Get { request: Box::new(request), conversion },
            )
        }
        Request::Inquire { handle, selectors, int_count, char_length } => {
            let selectors = selectors.into_iter().map(|selector| selector.0).collect();
            (Verb::Inquire { handle, selectors, int_count, char_length }, ReplyContext::Empty)
        }
        Request::Set { handle, selectors, ints, chars } => {
            let selectors = selectors.into_iter().map(|selector| selector.0).collect();
            let request = qmgr::SetRequest { handle, selectors, integers: ints, characters: chars.into() };
            (Verb::Set(Box::new(request)), ReplyContext::Empty)
        }
        Request::Reserve => (Verb::Reserve, ReplyContext::Empty),
        Request::Commit => (Verb::Commit, ReplyContext::Empty),
        Request::Back => (Verb::Back, ReplyContext::Empty),
        Request::Disconnect => (Verb::Disconnect, ReplyContext::Disconnect),
    })
}

/// Returns the descriptor and data of a put.
pub(super) fn put_message(verb: &Verb) -> Option<(&Mqmd, &Bytes)> {
    match verb {
        Verb::Put(put) => Some((&put.md, &put.body)),
        Verb::Put1(put) => Some((&put.md, &put.body)),
        _ => None,
    }
}

/// Converts a queue manager reply that needs no read from the store.
pub(super) fn to_channel_reply(reply: qmgr::Reply, reply_context: &ReplyContext) -> channel::Reply {
    match reply {
        qmgr::Reply::Connected(connected) => channel::Reply::Connect {
            cc: CompCode::OK,
            reason: Reason::NONE,
            qmgr_name: connected.q_mgr,
            connection_id: match reply_context {
                ReplyContext::Connect { connection_id, .. } => *connection_id,
                _ => [0; 24],
            },
        },
        qmgr::Reply::Opened(opened) => channel::Reply::Open {
            cc: CompCode::OK,
            reason: Reason::NONE,
            handle: opened.handle,
            od: Box::new(opened.od),
            defaults: open_defaults(opened.defaults, opened.options),
        },
        qmgr::Reply::Put(done) => match reply_context {
            ReplyContext::Put1 { od } => channel::Reply::Put1 {
                cc: done.cc,
                reason: done.reason,
                od: od.clone(),
                md: done.md,
                pmo: done.pmo,
            },
            _ => channel::Reply::Put { cc: done.cc, reason: done.reason, md: done.md, pmo: done.pmo },
        },
        qmgr::Reply::Inquired(inquired) => channel::Reply::Inquire {
            cc: inquired.cc,
            reason: inquired.reason,
            ints: inquired.integers,
            chars: inquired.characters.to_vec(),
        },
        qmgr::Reply::NotGot(not_got) => channel::Reply::failed(not_got.reason),
        qmgr::Reply::Plain { cc, reason } => match reply_context {
            // With MQGMO_UNLOCK, a get succeeds without returning a message.
            ReplyContext::Get { request, .. } if cc != CompCode::FAILED => {
                empty_get_reply(request, cc, reason)
            }
            _ => channel::Reply::Plain { cc, reason },
        },
        qmgr::Reply::Reserved { base } => channel::Reply::Reserved { base },
        // A retrieved message needs its record, so the `deliver` module builds that reply.
        qmgr::Reply::Got(_) | qmgr::Reply::ReadFirst(_) => channel::Reply::failed(Reason::UNEXPECTED_ERROR),
    }
}

/// Builds the reply to a get that returns no message. It echoes the request's fields.
fn empty_get_reply(request: &qmgr::GetRequest, cc: CompCode, reason: Reason) -> channel::Reply {
    let md = Mqmd {
        version: request.md_version,
        msg_id: request.msg_id,
        correl_id: request.correl_id,
        group_id: request.group_id,
        msg_seq_number: request.msg_seq_number,
        offset: request.offset,
        ..Mqmd::default()
    };
    let gmo = request.gmo.clone();
    channel::Reply::Get { cc, reason, md, gmo, total_length: 0, data: Bytes::new() }
}

/// Returns a queue's defaults for puts and gets. Other objects have none.
fn open_defaults(queue: Option<qmgr::QueueDefaults>, options: OpenOptions) -> channel::OpenDefaults {
    let Some(queue) = queue else { return channel::OpenDefaults::NONE };
    // The values are MQREADA_DISABLED (2), MQREADA_YES (1) and MQREADA_NO (0).
    let read_ahead = if options.contains(OpenOptions::NO_READ_AHEAD) {
        2
    } else {
        options.contains(OpenOptions::READ_AHEAD).into()
    };
    channel::OpenDefaults {
        persistence: if queue.persistent { Persistence::PERSISTENT } else { Persistence::NOT_PERSISTENT },
        put_response: queue.put_response,
        read_ahead,
        property_control: queue.property_control,
    }
}

/// Validates and describes the properties at the start of a put's data.
fn properties(md: &Mqmd, data: &Bytes) -> Result<qmgr::Properties, Reason> {
    if md.format == FormatName::RF_HEADER_2 {
        mq_wire::check_folders(DataDescription::from_md(md), data)?;
    }
    Ok(qmgr::Properties::from_message(md, data))
}

/// Decodes a message's stored descriptor, and updates it with the current values from the get.
pub(super) fn descriptor(got: &GetResult, record: &Record) -> Option<Mqmd> {
    let mut reader = mq_wire::Reader::new(&record.envelope, mq_wire::Coding::NATIVE);
    let mut md = Mqmd::decode(&mut reader).ok()?;
    got.amend(&mut md);
    Some(md)
}
