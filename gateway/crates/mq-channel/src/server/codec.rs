//! Records the wire format of a call, so that the reply can use the same one: MQOPEN or SPI OPEN, the
//! structure versions, and the lengths of LPOO and FOPA. Submodules decode calls, encode replies, and choose
//! reason codes for malformed calls.

mod encode;
mod decode;
mod options;
mod malformed;

use mq_wire::{
    ConnectBody, InquireBody, Mqgmo, Mqmd, Mqod, OpenBody, OpenOptions, PutOptions, Reason, SegmentType,
    SpiHeader, SpiOpen, SpiQuery, StatBody,
};

use crate::event::CallDetails;
use crate::link::Message;
use crate::negotiate::Agreed;
use crate::request::Request;

pub(crate) use encode::refused;
pub(crate) use decode::ask;
pub(crate) use malformed::{cut, reason_of, refused_open};

/// The result of decoding a call.
#[expect(clippy::large_enum_variant, reason = "moved once or twice; a box would be one allocation a call")]
#[derive(Debug)]
pub(crate) enum Asked {
    /// A request to pass to the caller. For MQCONN, the credentials are not filled in yet.
    Owner(Request, Form),
    /// A call that fails with this reason without reaching the caller.
    Refused(Form, Reason),
    /// A call that the connection handles itself, with its reply.
    Answered(Message),
    /// SPI NOTIFY, with the id of the connection whose waiting get is interrupted, and the reply.
    Interrupt([u8; 24], Message),
}

/// The details of a call that determine the format of its reply.
#[derive(Debug)]
pub(crate) struct Form {
    segment_type: SegmentType,
    handle: i32,
    name: &'static str,
    body: FormBody,
    /// Set if the call is an asynchronous put.
    silent: Option<Silent>,
    details: CallDetails,
}

/// A put whose reply the client does not wait for.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Silent {
    /// Whether the put is part of the unit of work.
    pub(crate) in_unit: bool,
}

#[derive(Debug)]
enum FormBody {
    Connect(Box<ConnectBody>),
    Open(Box<OpenBody>),
    SpiOpen(SpiHeader, Box<SpiOpen>),
    SpiQuery(SpiHeader, SpiQuery),
    SpiReserve {
        header: SpiHeader,
        wanted: u32,
    },
    SpiPut {
        header: SpiHeader,
        md: i32,
        pmo: i32,
    },
    Put {
        md: i32,
        pmo: i32,
        data_length: u32,
    },
    Put1 {
        od: Box<Mqod>,
        md: i32,
        pmo: i32,
        data_length: u32,
    },
    Get {
        md: i32,
        gmo: i32,
        buffer_length: u32,
        /// For an unlock, which returns no message, the structures to echo in the reply.
        unlocks: Option<Box<(Mqmd, Mqgmo)>>,
    },
    Inquire(InquireBody),
    Stat(Box<StatBody>),
    Close,
    Disconnect,
    /// MQSET, MQCMIT or MQBACK, whose reply has only a completion code and reason.
    Plain,
}

impl Form {
    /// Takes the parameters of the call that its request has no field for.
    pub(crate) fn take_details(&mut self) -> CallDetails {
        std::mem::take(&mut self.details)
    }

    pub(crate) fn is_connect(&self) -> bool {
        matches!(self.body, FormBody::Connect(_))
    }

    pub(crate) fn is_disconnect(&self) -> bool {
        matches!(self.body, FormBody::Disconnect)
    }

    pub(crate) fn is_commit(&self) -> bool {
        self.segment_type == SegmentType::MQCMIT
    }

    pub(crate) fn is_back(&self) -> bool {
        self.segment_type == SegmentType::MQBACK
    }

    pub(crate) fn is_get(&self) -> bool {
        matches!(self.body, FormBody::Get { .. })
    }

    pub(crate) fn is_stat(&self) -> bool {
        matches!(self.body, FormBody::Stat(_))
    }

    /// Returns `Some` if the call is an asynchronous put.
    pub(crate) fn silent(&self) -> Option<Silent> {
        self.silent
    }

    /// Returns the target of a put: `Ok` with the descriptor for MQPUT1, or `Err` with the handle for MQPUT.
    pub(crate) fn put_object(&self) -> Result<&Mqod, i32> {
        match &self.body {
            FormBody::Put1 { od, .. } => Ok(od),
            _ => Err(self.handle),
        }
    }

    /// For MQCLOSE, returns the handle that is being closed.
    pub(crate) fn closes(&self) -> Option<i32> {
        matches!(self.body, FormBody::Close).then_some(self.handle)
    }

    /// For an open for output, returns the object descriptor.
    pub(crate) fn opens_for_output(&self) -> Option<&Mqod> {
        let (od, options) = match &self.body {
            FormBody::Open(body) => (&body.od, body.options),
            FormBody::SpiOpen(_, open) => (&open.od, open.lpoo.open_options),
            _ => return None,
        };
        options.contains(OpenOptions::OUTPUT).then_some(od)
    }
}

impl Silent {
    fn of(agreed: &Agreed, options: PutOptions) -> Option<Self> {
        let silent = agreed.spi && options.contains(PutOptions::ASYNC_RESPONSE);
        silent.then_some(Self { in_unit: options.contains(PutOptions::SYNCPOINT) })
    }
}
