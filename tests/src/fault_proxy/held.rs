//! A request or reply held by the proxy. The test decides what happens to it and to its connection.

use std::io::{self, Write};
use std::net::Shutdown;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::Sender;
use std::time::Duration;

use super::{Connection, HANDLE, HEADER, MQCLOSE, type_offset, write_field};
use crate::wait;

/// The maximum time for the queue manager to process a request.
const TIMEOUT: Duration = Duration::from_secs(30);

/// A held segment. Dropping it closes the connection at both ends.
#[derive(Debug)]
pub struct HeldSegment {
    connection: Arc<Connection>,
    segment: Vec<u8>,
    release: Sender<()>,
}

impl HeldSegment {
    pub(super) fn new(connection: &Arc<Connection>, segment: &[u8], release: Sender<()>) -> Self {
        Self { connection: Arc::clone(connection), segment: segment.to_owned(), release }
    }

    /// Forwards the segment and resumes the connection.
    pub fn release(self) {
        // The send fails harmlessly if the connection has closed in the meantime.
        let _ = self.release.send(());
    }

    /// Disconnects the client, but keeps the connection to the server open.
    pub fn disconnect_client(&self) {
        self.connection.client_detached.store(true, Ordering::SeqCst);
        let _ = self.connection.client.shutdown(Shutdown::Both);
    }

    /// Sends the server an MQCLOSE for the queue that messages were retrieved from. This imitates a server
    /// that closes handles before it ends the unit of work.
    pub fn close_queue(&self) -> io::Result<()> {
        self.connection.client_detached.store(true, Ordering::SeqCst);
        let header = HEADER[usize::from(self.segment[3] == b'M')];
        // Copy the request's transport header, then add an API header with the handle, and no options.
        let mut close = self.segment[..header].to_owned();
        close.resize(header + 20, 0);
        let length = u32::try_from(close.len()).expect("the length fits in a u32");
        close[type_offset(&self.segment)] = MQCLOSE;
        close[4..8].copy_from_slice(&length.to_be_bytes());
        close[header..header + 4].copy_from_slice(&length.to_be_bytes());
        write_field(&mut close, HANDLE, self.connection.queue.load(Ordering::SeqCst));
        (&self.connection.server).write_all(&close)
    }

    /// Disconnects the client, forwards the request anyway, and waits until the server has processed it.
    #[track_caller]
    pub fn forward_after_disconnect(self) {
        self.disconnect_client();
        let connection = Arc::clone(&self.connection);
        self.release();
        wait::until("the old connection to close", TIMEOUT, || {
            connection.closed.load(Ordering::SeqCst).then_some(())
        });
    }
}
