//! The login and TLS options of `device-sim fleet` and `run`.

use std::path::PathBuf;

use anyhow::Context;
use clap::Args;
use mq_client::{ConnectOptions, Password, Sni, TlsOptions};
use mq_wire::tls::{CipherSpec, PeerName};
use mqe_tls::{Connector, Files, TlsArgs};

use crate::fleet::FleetTls;

#[derive(Debug, Args)]
pub(super) struct SecurityArgs {
    #[command(flatten, next_help_heading = "TLS for the devices")]
    devices: TlsArgs,
    /// Directory with NAME.pem and NAME.key for each device, as written by `mqe-gateway certificates create`
    #[arg(long, value_name = "DIR", conflicts_with = "cert")]
    cert_dir: Option<PathBuf>,
    #[command(flatten, next_help_heading = "Login and TLS for the MQ application")]
    mq: MqArgs,
}

#[derive(Debug, Args)]
struct MqArgs {
    /// User to connect as; the password is read from --mq-password-file or MQ_PASSWORD
    #[arg(long, value_name = "USER")]
    mq_user: Option<String>,
    /// Read the password from the first line of this file
    #[arg(long, value_name = "FILE", requires = "mq_user")]
    mq_password_file: Option<PathBuf>,
    /// Use TLS; implied by the options below
    #[arg(long)]
    mq_tls: bool,
    /// CA certificates that the queue manager's certificate must chain to [default: --ca, else the system's]
    #[arg(long, value_name = "FILE")]
    mq_ca: Option<PathBuf>,
    /// Client certificate, as PEM or PKCS#12; a PKCS#12 password is read from --key-password-file
    #[arg(long, value_name = "FILE")]
    mq_cert: Option<PathBuf>,
    /// Private key of the client certificate [default: read from --mq-cert]
    #[arg(long, value_name = "FILE", requires = "mq_cert")]
    mq_key: Option<PathBuf>,
    /// Cipher spec, as in SSLCIPH [default: any]
    #[arg(long, value_name = "NAME")]
    mq_cipher: Option<CipherSpec>,
    /// Pattern for the queue manager's certificate, as in SSLPEER; replaces the host name check
    #[arg(long, value_name = "DN")]
    mq_peer_name: Option<PeerName>,
    /// Name to send as SNI [default: channel]
    #[arg(long, value_name = "channel|host")]
    mq_sni: Option<Sni>,
}

impl SecurityArgs {
    /// Adds the user and password to `options`, and loads the certificates.
    pub(super) fn apply(&self, options: &mut ConnectOptions) -> anyhow::Result<FleetTls> {
        let Self { devices, cert_dir, mq } = self;
        if let Some(user) = &mq.mq_user {
            options.user.clone_from(user);
            options.password = mq.password()?.map(Password::new);
        }
        // A key password alone does not enable TLS for the devices, because it may be meant for `--mq-cert`.
        let has_devices = devices.tls || devices.ca.is_some() || devices.cert.is_some() || cert_dir.is_some();
        Ok(FleetTls {
            devices: has_devices.then(|| devices.files()),
            device_certificates: cert_dir.clone(),
            mq: mq.tls(devices.files())?,
        })
    }
}

impl MqArgs {
    fn password(&self) -> anyhow::Result<Option<String>> {
        let Some(file) = &self.mq_password_file else { return Ok(std::env::var("MQ_PASSWORD").ok()) };
        let line = user_input::first_line(file).with_context(|| format!("cannot read {}", file.display()))?;
        anyhow::ensure!(!line.is_empty(), "the first line of {} is empty", file.display());
        Ok(Some(line))
    }

    fn tls(&self, mut files: Files) -> anyhow::Result<Option<TlsOptions>> {
        let has_files = self.mq_ca.is_some() || self.mq_cert.is_some();
        if !(self.mq_tls
            || has_files
            || self.mq_cipher.is_some()
            || self.mq_peer_name.is_some()
            || self.mq_sni.is_some())
        {
            return Ok(None);
        }
        (files.cert, files.key) = (self.mq_cert.clone(), self.mq_key.clone());
        files.ca = self.mq_ca.clone().or(files.ca.take());
        let mut tls = TlsOptions::new(Connector::new(files)?);
        tls.cipher = self.mq_cipher.unwrap_or(CipherSpec::ANY);
        (tls.peer_name, tls.sni) = (self.mq_peer_name.clone(), self.mq_sni.unwrap_or_default());
        Ok(Some(tls))
    }
}
