//! Released names of items that have been renamed. They keep working, but are hidden from the documentation.

use crate::{ClientError, ConnectOptions, Connection, Transport};

pub use crate::{
    ClientChannelParams as ClientTerms, DisconnectCause as BreakCause, GetResult as Got,
    InquireResult as Inquired, OpenResult as Opened, PutResult as Put,
};

impl Connection {
    #[doc(hidden)]
    pub async fn over(transport: impl Transport, options: &ConnectOptions) -> Result<Self, ClientError> {
        Self::from_transport(transport, options).await
    }
}
