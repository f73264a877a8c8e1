//! Codecs for IBM MQ's wire formats: structures, constants, names, code pages and transport segments. This
//! crate does no I/O and reads no clock.
//!
//! A structure is declared once with [`wire_struct!`], and a family of codes once with [`constants!`]. The
//! type, codec, offsets, defaults and documentation are generated from the declaration. This crate rejects
//! only input that it cannot decode. Semantic validation is left to the queue manager and the channels.
//!
//! When receiving, [`SegmentHeader::peek`] splits the byte stream into segments, the channel reassembles the
//! segments of one call, and [`Body::decode`] decodes the result. [`Call`] holds the structures of an MQI
//! call. When sending, use [`Body::encode`] (or the structure's own `encode`) and then [`encode_segment`].
//!
//! PCF commands, responses and events are carried as message data, and are in the [`pcf`] module.
//!
//! The types that appear in the API of `mqe-exits` and `mq-client` are supported API. The rest of this crate
//! is internal to mqe-gateway: its documented items keep working in every 0.1 release, but hidden items may
//! change.

#[macro_use]
mod macros;

mod ccsid;
mod chars;
mod codec;
mod constants;
mod convert;
mod ids;
mod options;

mod dlh;
mod gmo;
mod md;
mod mde;
mod od;
mod pmo;
mod rfh2;
mod tm;
mod xqh;

mod body;
mod call;
mod reassembly;
mod released;
mod segment;

pub mod pcf;
pub mod tls;

#[doc(hidden)]
pub mod fuzz;
#[doc(hidden)]
pub mod samples;

#[doc(hidden)]
pub use reassembly::ReassemblyBuffer;

pub use body::Body;
pub use call::{
    ApiHeader, AttributesBody, Call, CloseBody, ConnectBody, ConnectOptionsPart, Fcno, Fopa, GetBody,
    GetReplyBody, InquireBody, Lpoo, Mqsts, OpenBody, Put1Body, Put1ReplyBody, PutBody, PutReplyBody,
    SpiBody, SpiCall, SpiCapability, SpiHeader, SpiNotify, SpiOpen, SpiPut, SpiQuery, SpiReserve, SpiVerb,
    StatBody,
};
pub use ccsid::{
    Converter, EbcdicNewline, InvalidText, TextDecoder, UnknownCcsid, decode_field, decode_text,
    encode_field, encode_text, field_text, text_field,
};
pub use chars::{
    ApplName, ChannelName, Chars, FormatName, NameError, ObjectName, QMgrName, QName, UserId, is_name_byte,
    trim_blanks,
};
pub use codec::{
    ByteOrder, Ccsid, Coding, DecodeError, DecodeErrorKind, Encoding, Field, FieldInfo, Reader, Secret,
    Writer,
};
pub use constants::{ApplType, CompCode, Feedback, MsgType, ObjectType, Persistence, Reason, Selector};
pub use convert::{ConvertOptions, ConvertedMessage, DataDescription, convert_message};
pub use dlh::Mqdlh;
pub use gmo::Mqgmo;
pub use ids::{AccountingToken, CorrelId, GroupId, Luwid, MsgId, MsgToken};
pub use md::Mqmd;
pub use mde::Mqmde;
pub use od::{Mqcharv, Mqod};
pub use options::{
    CloseOptions, ConnectOptions, GetOptions, MatchOptions, MessageFlags, OpenOptions, PutOptions,
    ReportOptions,
};
pub use pmo::Mqpmo;
#[doc(hidden)]
pub use released::*;
pub use rfh2::{
    Folder, FolderError, GatewayHeader, Mqrfh2, Properties, Property, PropertyControl, PropertyHeaders,
    PropertyNameError, PropertyValue, check_folders, check_property_name, deliver, parse_properties,
    prepend_properties, properties_length, skip_properties, without_properties,
};
pub use segment::{
    AsyncMessage, CapFlags1, CapFlags2, CapFlags3, ConnAuth, ControlFlags1, ControlFlags2, ErrFlags1,
    ErrFlags2, InitialData, LastBatch, MessageSelection, Msh, Notification, NotificationCode, Ping,
    RequestFlags, RequestMessages, Reset, Resync, SegmentHeader, SegmentKind, SegmentType, SocketAction,
    SocketActionType, Status, StatusCode, UserIdData, encode_segment,
};
pub use tm::Mqtm;
pub use xqh::Mqxqh;
