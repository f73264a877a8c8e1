//! TLS 1.2 and 1.3 for the gateway, its tools and its devices. This is the only crate that configures rustls.
//!
//! An [`Acceptor`] or a [`Connector`] is loaded from [`Files`], and turns a TCP socket into a [`Stream`].
//! Reloading the files affects new connections only, with one exception: a connection whose certificate is
//! now revoked is closed.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use mqe_tls::{Connector, Files};
//!
//! let connector = Connector::new(Files::default().with_ca("ca.pem").with_identity("client.pem", "client.key"))?;
//! let socket = tokio::net::TcpStream::connect("localhost:7414").await?;
//! let stream = connector.connect(socket, "localhost", std::time::Duration::from_secs(10)).await?;
//! # Ok(())
//! # }
//! ```
//!
//! This crate is internal to mqe-gateway. Its documented items keep working in every 0.1 release, but hidden
//! items may change.

mod acceptor;
#[cfg(feature = "clap")]
mod args;
mod authorities;
mod certificate;
mod connector;
mod content;
mod der;
mod error;
mod files;
mod finding;
mod identity;
mod inspection;
#[cfg(feature = "issue")]
pub mod issue;
mod name;
mod parsed;
mod pem;
mod proxied;
mod rejection;
mod released;
mod reloading;
mod revocation;
mod served;
mod signature;
mod stream;
mod verifier;

pub use acceptor::{Acceptor, ClientAuth};
#[cfg(feature = "clap")]
pub use args::TlsArgs;
pub use certificate::Certificate;
pub use connector::{Connector, Server};
pub use error::{FileError, TlsError};
pub use files::Files;
#[doc(hidden)]
pub use finding::{Finding, Severity};
#[doc(hidden)]
pub use inspection::EXPIRY_WARNING_DAYS;
#[doc(hidden)]
pub use proxied::ProxiedPeer;
pub use reloading::{Expiry, Reload};
#[doc(hidden)]
pub use served::ServedCertificate;
pub use stream::{Stream, is_handshake};

#[expect(
    deprecated,
    reason = "only for its lack of post-quantum key exchange, which the manual lists as a limit"
)]
fn provider() -> rustls::crypto::CryptoProvider {
    rustls::crypto::ring::default_provider()
}
