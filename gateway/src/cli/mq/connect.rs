//! How the queue manager tools connect: `--connect`, else MQSERVER, else the developer channel on this machine.

use std::path::PathBuf;

use anyhow::Context;
use clap::Args;
use mq_client::{ClientError, ConnectOptions, Connection};
use mq_wire::{Chars, CloseOptions, Mqod, ObjectName, ObjectType, OpenOptions, QMgrName, QName, Selector};

use crate::cli::http::ServiceArgs;
use crate::cli::password::password_of;

/// Where a tool connects when nobody says: a channel, and this.
const DEFAULT_PLACE: &str = "TCP/127.0.0.1(1414)";
pub(in crate::cli) const APP_CHANNEL: &str = "DEV.APP.SVRCONN";
/// For tools that need more than an application.
pub(in crate::cli) const ADMIN_CHANNEL: &str = "DEV.ADMIN.SVRCONN";

#[derive(Debug, Args)]
pub(in crate::cli) struct ConnectArgs {
    /// Channel and address [default: DEV.APP.SVRCONN at 127.0.0.1(1414); DEV.ADMIN.SVRCONN for administration
    /// tools]
    #[arg(long, value_name = "CHANNEL/TCP/host(port)", env = "MQSERVER")]
    connect: Option<String>,
    /// User to connect as; the password is read from MQ_PASSWORD, --password-file or a prompt
    #[arg(long, value_name = "USER")]
    user: Option<String>,
    /// Read the password from the first line of this file
    #[arg(long, value_name = "FILE", requires = "user")]
    password_file: Option<PathBuf>,
}

impl ConnectArgs {
    /// What the client needs to know.
    pub(in crate::cli) fn options(&self, appl_name: &str) -> anyhow::Result<ConnectOptions> {
        self.options_on(appl_name, APP_CHANNEL)
    }

    /// Whether somebody has said where or as whom, and not MQSERVER alone, which is for applications.
    pub(in crate::cli) fn is_given(&self) -> bool {
        self.user.is_some()
            || self.connect.as_ref().is_some_and(|given| std::env::var("MQSERVER").as_ref() != Ok(given))
    }

    /// What was said, for programs that find the queue manager by MQSERVER.
    pub(in crate::cli) fn server(&self) -> Option<String> {
        self.connect.clone().filter(|text| !text.is_empty())
    }

    /// The same, with another channel when nobody says one.
    pub(in crate::cli) fn options_on(
        &self,
        appl_name: &str,
        channel: &str,
    ) -> anyhow::Result<ConnectOptions> {
        let text = self.server().unwrap_or_else(|| format!("{channel}/{DEFAULT_PLACE}"));
        let mut options =
            ConnectOptions::parse(&text).with_context(|| format!("cannot connect to {text:?}"))?;
        options.appl_name = Chars::cut(appl_name);
        if let Some(user) = &self.user {
            options.user.clone_from(user);
            options.password = Some(password_of(user, self.password_file.as_deref(), false)?);
        }
        Ok(options)
    }
}

/// Connection options of an administration tool: an MQ channel if one is given, otherwise the admin listener.
#[derive(Debug, Args)]
pub(in crate::cli) struct AdminConnectArgs {
    #[command(flatten)]
    channel: ConnectArgs,
    #[command(flatten)]
    service: ServiceArgs,
}

impl AdminConnectArgs {
    /// Connects to the queue manager, which must have this name unless that is blank. Without any option, and without a service in
    /// the default data directory, it uses `default_channel` on this machine.
    pub(in crate::cli) async fn connect(
        &self,
        appl_name: &str,
        default_channel: &str,
        q_mgr: QMgrName,
    ) -> anyhow::Result<Connection> {
        let mut options = self.channel.options_on(appl_name, default_channel)?;
        options.qmgr_name = q_mgr;
        let is_named = self.service.is_named() || self.service.place.is_on_command_line();
        if !self.channel.is_given() && (is_named || self.channel.server().is_none()) {
            match self.service.upgrade_to_mq() {
                Ok(stream) => {
                    return Ok(Connection::over(tokio::net::TcpStream::from_std(stream)?, &options).await?);
                }
                Err(error) if is_named => return Err(error),
                Err(_) => {}
            }
        }
        Ok(Connection::connect(&options).await?)
    }
}

/// Opens the queue named on the command line and returns its handle.
pub(in crate::cli) async fn open_queue(
    connection: &mut Connection,
    queue: ObjectName,
    q_mgr: Option<QMgrName>,
    options: OpenOptions,
) -> Result<i32, ClientError> {
    let od =
        Mqod { object_name: queue, object_q_mgr_name: q_mgr.unwrap_or(QMgrName::BLANK), ..Mqod::default() };
    Ok(connection.open(od, options | OpenOptions::FAIL_IF_QUIESCING).await?.handle)
}

/// DEADQ of the queue manager, as it is now.
pub(in crate::cli) async fn dead_letter_queue(
    connection: &mut Connection,
) -> Result<Option<QName>, ClientError> {
    let od = Mqod { object_type: ObjectType::Q_MGR, ..Mqod::default() };
    let opened = connection.open(od, OpenOptions::INQUIRE | OpenOptions::FAIL_IF_QUIESCING).await?;
    let found = connection.inquire(opened.handle, vec![Selector::CA_DEAD_LETTER_Q_NAME], 48).await?;
    connection.close(opened.handle, CloseOptions::empty()).await?;
    Ok(QName::new(String::from_utf8_lossy(&found.chars).trim_end()).ok())
}

#[cfg(test)]
mod tests {
    use mq_channel::Password;

    use super::*;

    #[test]
    fn where_to_and_as_whom() {
        let args = ConnectArgs { connect: None, user: None, password_file: None };
        let options = args.options("amqsput").unwrap();
        assert_eq!((options.channel.to_string().as_str(), options.port), ("DEV.APP.SVRCONN", 1414));
        assert_eq!((options.user.as_str(), options.password), ("", None));

        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("password");
        std::fs::write(&file, "secret\nmore\n").unwrap();
        let connect = Some("A/TCP/host(1)".to_owned());
        let args = ConnectArgs { connect, user: Some("app".to_owned()), password_file: Some(file) };
        let options = args.options("amqsput").unwrap();
        assert_eq!((options.host.as_str(), options.user.as_str()), ("host", "app"));
        assert_eq!(options.password, Some(Password::new("secret")));

        let args = ConnectArgs { connect: Some("A".to_owned()), user: None, password_file: None };
        let message = format!("{:#}", args.options("amqsput").unwrap_err());
        assert!(message.contains("CHANNEL/TCP/host(port)"), "{message}");
    }
}
