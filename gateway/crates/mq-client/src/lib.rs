//! An async MQ client built on the state machines of mq-channel: one connection, one conversation, one call
//! at a time.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use mq_client::{ConnectOptions, Connection};
//! use mq_wire::{Mqmd, Mqod, Mqpmo, OpenOptions, PutOptions};
//!
//! let options = ConnectOptions::parse("DEV.APP.SVRCONN/TCP/127.0.0.1(1414)")?;
//! let mut connection = Connection::connect(&options).await?;
//! let od = Mqod { object_name: "DEV.QUEUE.1".parse()?, ..Mqod::default() };
//! let queue = connection.open(od, OpenOptions::OUTPUT).await?;
//! let pmo = Mqpmo { options: PutOptions::SYNCPOINT, ..Mqpmo::default() };
//! connection.put(queue.handle, Mqmd::default(), pmo, "hello".into()).await?;
//! connection.commit().await?;
//! connection.disconnect().await?;
//! # Ok(())
//! # }
//! ```
//!
//! As in MQ's own interfaces, structures are sent in the version that the caller sets, and fields of later
//! versions are omitted. The byte order, code page and protocol level are the queue manager's. Names and
//! character attributes are always ISO 8859-1 in this API, and message data is never converted.
//!
//! The client never commits implicitly, retries a call or reconnects. If [`ClientError::is_in_doubt`] returns
//! `true`, the caller must determine whether the last call took effect (exactly-once.md#sources).
//!
//! This crate is supported API: its documented items keep working in every 0.1 release.

mod ccdt;
mod check;
mod connection;
mod error;
mod ids;
mod options;
mod released;
mod results;
mod tls;

pub use ccdt::{CcdtEntry, CcdtError, CertificateNeeded, expected_qmgr, parse_qmgr_or_group, read_ccdt};
pub use connection::{Connection, Transport};
pub use error::{ClientError, DisconnectCause};
pub use options::{ConnectOptions, ParseError};
pub use results::{GetResult, InquireResult, OpenResult, PutResult};
pub use tls::{Sni, TlsOptions};

pub use mq_channel::{AsyncPuts, ClientChannelParams, OpenDefaults, Password};
#[doc(hidden)]
pub use released::*;
