//! The body of MQCONN and MQCONNX. Higher protocol levels append fields, so the length determines which are
//! present. The reply echoes the request with the connection id filled in.

use bytes::Bytes;

use super::take_slice;
use crate::{
    AccountingToken, ApplName, ApplType, Coding, ConnectOptions, DecodeError, QMgrName, Reader, Writer,
};

const TITLE: &str = "MQCONN";

/// An MQCONN request or reply.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ConnectBody {
    /// The requested queue manager, or blank for any. IBM MQ's reply repeats it.
    pub q_mgr_name: QMgrName,
    /// The name of the connecting application.
    pub appl_name: ApplName,
    /// The type of the connecting application.
    pub appl_type: ApplType,
    pub accounting_token: AccountingToken,
    /// Present in bodies of at least 120 bytes.
    pub options: Option<ConnectOptionsPart>,
}

/// The additional fields of an MQCONN body of at least 120 bytes.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ConnectOptionsPart {
    /// The kind of call: 1 for MQCONN, 3 for MQCONNX, and 7 at FAP 12 and later.
    pub options: u32,
    /// The options of MQCONNX.
    pub connect_options: ConnectOptions,
    /// Present in bodies of at least 260 bytes.
    pub fcno: Option<Fcno>,
}

/// FCNO, the wire form of the connect options. Only its leading fields are understood.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fcno {
    /// The version, from 1 to 4. It does not determine the length.
    pub version: u32,
    /// The flags. The Java client sends 0.
    pub flags: u32,
    /// In a request from the Java client, the product and the queue manager identifier. In a reply, the
    /// connection id.
    pub area: [u8; 128],
    /// The undecoded bytes that versions 2 to 4 add.
    pub rest: Bytes,
}

impl ConnectBody {
    /// Decodes a body of 112, 120, or at least 260 bytes.
    pub fn decode(body: &Bytes, coding: Coding) -> Result<Self, DecodeError> {
        let reader = &mut Reader::new(body, coding);
        let mut connect = Self {
            q_mgr_name: reader.field(TITLE, "QMgrName")?,
            appl_name: reader.field(TITLE, "ApplName")?,
            appl_type: reader.field(TITLE, "ApplType")?,
            accounting_token: reader.field(TITLE, "AccountingToken")?,
            options: None,
        };
        if !reader.rest().is_empty() {
            let mut part = ConnectOptionsPart {
                options: reader.field(TITLE, "Options")?,
                connect_options: reader.field(TITLE, "XOptions")?,
                fcno: None,
            };
            if !reader.rest().is_empty() {
                part.fcno = Some(Fcno::decode(reader, body)?);
            }
            connect.options = Some(part);
        }
        Ok(connect)
    }

    pub fn encode(&self, writer: &mut Writer<'_>) {
        writer.field(&self.q_mgr_name);
        writer.field(&self.appl_name);
        writer.field(&self.appl_type);
        writer.field(&self.accounting_token);
        if let Some(part) = &self.options {
            writer.field(&part.options);
            writer.field(&part.connect_options);
            if let Some(fcno) = &part.fcno {
                fcno.encode(writer);
            }
        }
    }

    /// Builds the reply by filling in this request with a queue manager name and the connection id.
    pub fn reply(mut self, q_mgr_name: QMgrName, connection_id: [u8; 24]) -> Self {
        self.q_mgr_name = q_mgr_name;
        if let Some(ConnectOptionsPart { fcno: Some(fcno), .. }) = &mut self.options {
            fcno.area = [0; 128];
            fcno.area[..24].copy_from_slice(&connection_id);
        }
        self
    }
}

impl Fcno {
    /// The structure identifier.
    pub const ID: [u8; 4] = *b"FCNO";

    /// The number of bytes that versions 2, 3 and 4 add, giving bodies of 332, 460 and 472 bytes.
    pub const REST_LENGTHS: [usize; 3] = [72, 200, 212];

    /// Returns the connection id from a reply.
    pub fn connection_id(&self) -> &[u8] {
        &self.area[..24]
    }

    fn decode(reader: &mut Reader<'_>, body: &Bytes) -> Result<Self, DecodeError> {
        reader.struc_id("FCNO", Self::ID)?;
        let version = reader.field("FCNO", "Version")?;
        let flags = reader.field("FCNO", "Flags")?;
        let area = reader.field("FCNO", "ConnTag")?;
        let length = reader.rest().len();
        Ok(Self { version, flags, area, rest: take_slice(reader, body, "FCNO", "rest", length)? })
    }

    fn encode(&self, writer: &mut Writer<'_>) {
        writer.struc_id(Self::ID);
        writer.field(&self.version);
        writer.field(&self.flags);
        writer.field(&self.area);
        writer.raw(&self.rest);
    }
}
