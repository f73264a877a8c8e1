//! The TLS options that all command-line tools share.

use std::path::PathBuf;

use crate::{Connector, FileError, Files};

/// TLS options of a client. Any of them turns TLS on.
#[derive(Debug, Clone, Default, clap::Args)]
#[command(about = None, long_about = None)]
#[non_exhaustive]
pub struct TlsArgs {
    /// Use TLS; implied by the other TLS options
    #[arg(long)]
    pub tls: bool,
    /// CA certificates that the server's certificate must chain to [default: the system's]
    #[arg(long, value_name = "FILE")]
    pub ca: Option<PathBuf>,
    /// Client certificate, as PEM or PKCS#12
    #[arg(long, value_name = "FILE")]
    pub cert: Option<PathBuf>,
    /// Private key of the client certificate [default: read from --cert]
    #[arg(long, value_name = "FILE", requires = "cert")]
    pub key: Option<PathBuf>,
    /// Read the PKCS#12 password from the first line of this file
    #[arg(long, value_name = "FILE")]
    pub key_password_file: Option<PathBuf>,
}

impl TlsArgs {
    /// Returns `true` if any TLS option was given.
    pub fn is_given(&self) -> bool {
        self.tls || self.files() != Files::default()
    }

    /// Returns the files that the options name.
    pub fn files(&self) -> Files {
        let Self { ca, cert, key, key_password_file, .. } = self.clone();
        Files { cert, key, password: key_password_file, ca, ..Files::default() }
    }

    /// Loads the files, or returns `None` if no option was given.
    pub fn connector(&self) -> Result<Option<Connector>, FileError> {
        self.is_given().then(|| Connector::new(self.files())).transpose()
    }
}
