//! A blocking MQ client for tests, built on mq-client.

use std::time::Duration;

use bytes::Bytes;
use mq_client::{ClientError, ConnectOptions, Connection, GetResult, TlsOptions};
use mq_wire::{
    Chars, Coding, FormatName, GetOptions, Mqdlh, Mqgmo, Mqmd, Mqod, Mqpmo, OpenOptions, Persistence,
    PutOptions, Reader, Reason, Selector,
};
use tokio::runtime::{Builder, Runtime};

/// The size of the get buffer, which limits the length of a message.
const BUFFER: u32 = 4 << 20;

/// A blocking connection to a queue manager.
#[derive(Debug)]
pub struct Mq {
    runtime: Runtime,
    connection: Connection,
}

/// Returns the descriptor of a persistent text message.
pub fn persistent() -> Mqmd {
    Mqmd { persistence: Persistence::PERSISTENT, format: FormatName::STRING, ..Mqmd::default() }
}

impl Mq {
    /// Connects without TLS.
    pub fn connect(options: &ConnectOptions) -> Result<Self, ClientError> {
        Self::connect_with(options, None)
    }

    /// Connects, over TLS if `tls` is given.
    pub fn connect_with(options: &ConnectOptions, tls: Option<&TlsOptions>) -> Result<Self, ClientError> {
        let runtime = Builder::new_current_thread().enable_all().build().expect("the runtime starts");
        let connection = runtime.block_on(Connection::connect_with(options, tls))?;
        Ok(Self { runtime, connection })
    }

    /// Returns the name of the queue manager.
    pub fn queue_manager(&self) -> String {
        self.connection.qmgr_name().to_string()
    }

    /// Opens a queue. An empty `queue_manager` means the local one.
    pub fn open(
        &mut self,
        queue: &str,
        queue_manager: &str,
        options: OpenOptions,
    ) -> Result<i32, ClientError> {
        let object = Mqod {
            object_name: queue.parse().expect("a name"),
            object_q_mgr_name: if queue_manager.is_empty() {
                mq_wire::QMgrName::BLANK
            } else {
                queue_manager.parse().expect("a name")
            },
            ..Mqod::default()
        };
        self.open_object(object, options)
    }

    /// Opens the object that the descriptor names.
    pub fn open_object(&mut self, object: Mqod, options: OpenOptions) -> Result<i32, ClientError> {
        Ok(self.runtime.block_on(self.connection.open(object, options))?.handle)
    }

    /// Puts a message and returns the updated descriptor.
    pub fn put(
        &mut self,
        handle: i32,
        md: Mqmd,
        options: PutOptions,
        data: impl Into<Bytes>,
    ) -> Result<Mqmd, ClientError> {
        let pmo = Mqpmo { options, ..Mqpmo::default() };
        Ok(self.runtime.block_on(self.connection.put(handle, md, pmo, data.into()))?.md)
    }

    /// Puts one persistent message outside of a unit of work.
    pub fn put_one(
        &mut self,
        queue: &str,
        queue_manager: &str,
        data: impl Into<Bytes>,
    ) -> Result<Mqmd, ClientError> {
        self.put_md(queue, queue_manager, persistent(), data)
    }

    /// Like `put_one`, but with the given descriptor.
    pub fn put_md(
        &mut self,
        queue: &str,
        queue_manager: &str,
        md: Mqmd,
        data: impl Into<Bytes>,
    ) -> Result<Mqmd, ClientError> {
        let handle = self.open(queue, queue_manager, OpenOptions::OUTPUT)?;
        let put = self.put(handle, md, PutOptions::NO_SYNCPOINT, data);
        self.close(handle)?;
        put
    }

    /// Gets the next message, waiting up to `wait` for one.
    pub fn get(
        &mut self,
        handle: i32,
        options: GetOptions,
        wait: Duration,
    ) -> Result<Option<GetResult>, ClientError> {
        let wait_interval = i32::try_from(wait.as_millis()).unwrap_or(i32::MAX);
        let options = if wait.is_zero() { options } else { options | GetOptions::WAIT };
        let gmo = Mqgmo { options, wait_interval, ..Mqgmo::default() };
        self.runtime.block_on(self.connection.get(handle, Mqmd::default(), gmo, BUFFER))
    }

    /// Gets a message with the given options and a descriptor to match.
    pub fn get_matching(
        &mut self,
        handle: i32,
        md: Mqmd,
        gmo: Mqgmo,
    ) -> Result<Option<GetResult>, ClientError> {
        self.runtime.block_on(self.connection.get(handle, md, gmo, BUFFER))
    }

    /// Gets the next message, whatever its length.
    #[track_caller]
    pub fn get_any_length(&mut self, handle: i32) -> Option<GetResult> {
        self.runtime.block_on(self.connection.get_whole(handle, Mqmd::default(), Mqgmo::default())).unwrap()
    }

    /// Gets the next message into a buffer of a fixed length.
    pub fn get_into(&mut self, handle: i32, buffer_length: u32) -> Result<Option<GetResult>, ClientError> {
        self.runtime.block_on(self.connection.get(handle, Mqmd::default(), Mqgmo::default(), buffer_length))
    }

    /// Gets the next message outside of a unit of work. Panics if none arrives within `wait`.
    #[track_caller]
    pub fn get_one(&mut self, handle: i32, wait: Duration) -> GetResult {
        self.get(handle, GetOptions::NO_SYNCPOINT, wait).unwrap().expect("a message")
    }

    /// Gets all messages that are on a queue, in order.
    #[track_caller]
    pub fn drain(&mut self, queue: &str) -> Vec<GetResult> {
        let handle = self.open(queue, "", OpenOptions::INPUT_SHARED).unwrap();
        let mut messages = Vec::new();
        while let Some(message) = self.get(handle, GetOptions::NO_SYNCPOINT, Duration::ZERO).unwrap() {
            messages.push(message);
        }
        self.close(handle).unwrap();
        messages
    }

    pub fn close(&mut self, handle: i32) -> Result<(), ClientError> {
        self.runtime.block_on(self.connection.close(handle, mq_wire::CloseOptions::empty())).map(drop)
    }

    /// Commits the unit of work.
    pub fn commit(&mut self) -> Result<(), ClientError> {
        self.runtime.block_on(self.connection.commit())
    }

    /// Backs out the unit of work.
    pub fn back_out(&mut self) -> Result<(), ClientError> {
        self.runtime.block_on(self.connection.back())
    }

    /// Inquires about integer attributes of an object.
    pub fn inquire_integers(&mut self, handle: i32, selectors: &[Selector]) -> Result<Vec<i32>, ClientError> {
        Ok(self.runtime.block_on(self.connection.inquire(handle, selectors.to_vec(), 0))?.ints)
    }

    /// Inquires about a character attribute, and trims its trailing blanks.
    pub fn inquire_text(
        &mut self,
        handle: i32,
        selector: Selector,
        length: u32,
    ) -> Result<String, ClientError> {
        let found = self.runtime.block_on(self.connection.inquire(handle, vec![selector], length))?;
        Ok(mq_wire::field_text(&found.chars).trim_end().to_owned())
    }

    /// Disconnects, which commits the unit of work.
    pub fn disconnect(self) -> Result<(), ClientError> {
        self.runtime.block_on(self.connection.disconnect())
    }
}

/// Splits a dead letter into its header and the original data.
#[track_caller]
pub fn dead_letter(message: &GetResult) -> (Mqdlh, Bytes) {
    assert_eq!(message.md.format, FormatName::DEAD_LETTER_HEADER, "no dead letter: {:?}", message.md);
    let mut reader = Reader::new(&message.data, Coding::new(message.md.encoding, message.md.ccsid));
    let header = Mqdlh::decode(&mut reader).unwrap();
    let data = message.data.slice(reader.position()..);
    (header, data)
}

/// Returns the reason code of a call that must have failed.
#[track_caller]
pub fn reason<T: std::fmt::Debug>(outcome: Result<T, ClientError>) -> Reason {
    outcome.expect_err("the call should fail").reason()
}

/// Builds the dead letter that QM1 would create if `queue` refused the message with `reason`.
pub fn as_dead_letter(reason: Reason, queue: &str, md: Mqmd, data: &[u8]) -> (Mqmd, Bytes) {
    let header = Mqdlh {
        reason,
        dest_q_name: mq_wire::QName(Chars::truncated(queue)),
        dest_q_mgr_name: "QM1".parse().unwrap(),
        encoding: md.encoding,
        ccsid: md.ccsid,
        format: md.format,
        put_date: Chars::truncated("20261224"),
        put_time: Chars::truncated("20150000"),
        ..Mqdlh::default()
    };
    let mut letter = bytes::BytesMut::new();
    header.encode(&mut mq_wire::Writer::new(&mut letter, Coding::NATIVE));
    letter.extend_from_slice(data);
    (Mqmd { format: FormatName::DEAD_LETTER_HEADER, ..md }, letter.freeze())
}
