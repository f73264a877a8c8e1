//! `devices import-passwords`: gives devices the passwords that they had on another broker.

use std::collections::HashMap;
use std::fmt::Display;
use std::io::{self, Write};
use std::path::PathBuf;

use anyhow::Context;
use clap::Args;
use mqe::DeviceId;
use user_input::CappedErrors;

use super::bulk::LISTED_DEVICES_MAX;
use super::device_list::{self, ListPurpose};
use super::registry::REQUEST_DEVICES_MAX;
use crate::cli::destructive;
use crate::cli::response::ResultArgs;
use crate::schema::{DevicePassword, Operation, OperationReport};
use crate::users::{DeviceHash, ForeignHash, HashError, hash_password};

const PASSWORD_BYTES_MAX: usize = 1024;
const PADDED: &str = "the password starts or ends with a blank, which the device must send too; \
                      if it does not, remove the blank and import again";

#[derive(Debug, Args)]
pub(in crate::cli) struct ImportArgs {
    /// A mosquitto password file, with USER:HASH lines (- for standard input). Each user becomes a device
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// The lines are USER:PASSWORD. Everything after the first colon is the password, and is hashed here with Argon2id
    #[arg(long)]
    plain: bool,
    /// Accept passwords that have the form of a digest, such as 32 hexadecimal digits. Use it only if the devices send exactly this text
    #[arg(long, requires = "plain")]
    allow_hash_like: bool,
    /// Leave out this user, such as a dashboard's. Can be repeated
    #[arg(long, value_name = "USER", conflicts_with = "user")]
    skip: Vec<String>,
    /// Import only this user's password, which all of the --devices share
    #[arg(long, value_name = "USER", requires = "devices")]
    user: Option<String>,
    /// The devices that log in as --user, in a list such as `devices enrol --file` reads
    #[arg(long, value_name = "FILE", requires = "user")]
    devices: Option<PathBuf>,
    /// Show the outcome without changing anything; fails if the real command would
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    output: ResultArgs,
}

/// A problem with one line. It never quotes the line, which may hold a password.
#[derive(Debug, thiserror::Error)]
enum LineError {
    #[error("expected a user name, a colon, and a password or its hash")]
    Form,
    #[error("{0}; use --plain for passwords in clear text")]
    NotAHash(HashError),
    #[error(transparent)]
    Hash(HashError),
    #[error("this is a hash; leave out --plain")]
    NotPlain,
    #[error(
        "this is a kind of hash that cannot be imported; use the password in clear text, or give the device a token"
    )]
    ForeignHash,
    #[error(
        "this looks like a kind of hash that cannot be imported; only if the device sends exactly this text as its \
         password, use --plain --allow-hash-like"
    )]
    HashLike,
    #[error("the password has control characters, or more than {PASSWORD_BYTES_MAX} bytes")]
    Password,
    #[error(
        "the user name is not a device id, which has up to 48 of A-Z a-z 0-9 . _ - : ; see --skip and --user"
    )]
    Name,
    #[error("the same user or MQ name as on line {0}")]
    Repeated(usize),
}

impl ImportArgs {
    pub(super) fn run(&self) -> anyhow::Result<()> {
        let service = &self.output.service;
        let devices = self.read_passwords().context("no changes were made")?;
        let chunks = devices.chunks(REQUEST_DEVICES_MAX);
        let operations =
            Vec::from_iter(chunks.map(|chunk| Operation::ImportPasswords { devices: chunk.into() }));
        let mut done = Vec::new();
        for operation in &operations {
            done.extend(destructive::predict(service, operation).context("no changes were made")?.done);
        }
        if !self.dry_run {
            done.clear();
            for operation in &operations {
                let stopped = format!(
                    "stopped after {} of {}; run it again",
                    done.len(),
                    user_input::count(devices.len(), "device")
                );
                done.extend(service.post_operation(operation).context(stopped)?.done);
            }
        }
        let text = match done.len() {
            _ if self.output.json => serde_json::to_string(&OperationReport { done })?,
            ..=LISTED_DEVICES_MAX => done.join("\n"),
            count => {
                format!("{count} devices {} their passwords", if self.dry_run { "would get" } else { "have" })
            }
        };
        Ok(writeln!(io::stdout(), "{text}")?)
    }

    fn read_passwords(&self) -> anyhow::Result<Vec<DevicePassword>> {
        let file = self.file.display();
        let text = user_input::read_or_stdin(Some(&self.file), user_input::Kind::LIST);
        let text = text.with_context(|| format!("cannot read {file}"))?;
        let logins = self.parse(&file, &text)?;
        let sharing = self.devices.as_ref().map(|list| device_list::read(list, ListPurpose::Select, &[]));
        let sharing =
            sharing.transpose()?.map(|list| Vec::from_iter(list.devices.into_iter().map(|(id, _)| id)));
        // Hashing can take minutes, so check the service first.
        self.output.service.get("/healthz")?;
        let mut passwords = Vec::new();
        for (user, secret) in logins {
            let hash = if self.plain { hash_password(secret.as_bytes())? } else { secret.to_owned() };
            let devices = sharing.clone().unwrap_or_else(|| vec![user.to_owned()]).into_iter();
            passwords.extend(devices.map(|device| DevicePassword { device, password_hash: hash.clone() }));
        }
        anyhow::ensure!(!passwords.is_empty(), "there are no devices to import from {file}");
        Ok(passwords)
    }

    /// Returns the selected users, each with its hash or password. The error lists every bad line.
    fn parse<'a>(&self, file: impl Display, text: &'a str) -> anyhow::Result<Vec<(&'a str, &'a str)>> {
        let (mut logins, mut problems, mut first_lines) =
            (Vec::new(), CappedErrors::default(), HashMap::new());
        let mut padded = CappedErrors::default();
        let mut missing = Vec::from_iter(self.skip.iter().chain(&self.user));
        let lines = (1..).zip(text.lines().map(str::trim_start));
        for (number, line) in lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#')) {
            // Only a hash certainly has no colon, so only then can the user be a MAC address.
            let fields = if self.plain { line.split_once(':') } else { line.rsplit_once(':') };
            let (user, secret) = fields
                .map(|(user, secret)| (user.trim(), if self.plain { secret } else { secret.trim() }))
                .unwrap_or_default();
            missing.retain(|named| *named != user);
            let is_other = !user.is_empty() && self.user.as_ref().is_some_and(|selected| selected != user);
            if is_other || self.skip.iter().any(|skipped| skipped == user) {
                continue;
            }
            let checked = self.check_secret(secret).and_then(|()| {
                let device = DeviceId::new(user).ok().map(|id| id.name());
                match *first_lines.entry(device).or_insert(number) {
                    _ if user.is_empty() || (device.is_none() && self.user.is_none()) => Err(LineError::Name),
                    first if first < number => Err(LineError::Repeated(first)),
                    _ => Ok(()),
                }
            });
            match checked {
                Ok(()) => {
                    if secret != secret.trim() {
                        padded.push(format!("warning: {file}:{number}: {PADDED}"));
                    }
                    logins.push((user, secret));
                }
                Err(problem) => problems.push(format!("{file}:{number}: {problem}")),
            }
        }
        missing.into_iter().for_each(|user| problems.push(format!("{file} has no user {user:?}")));
        anyhow::ensure!(problems.count() == 0, problems);
        if padded.count() > 0 {
            eprintln!("{padded}");
        }
        Ok(logins)
    }

    fn check_secret(&self, secret: &str) -> Result<(), LineError> {
        if secret.is_empty() {
            return Err(LineError::Form);
        }
        match (secret.trim().parse::<DeviceHash>(), self.plain) {
            (Err(HashError::UnknownKind), _) => {}
            (_, true) => return Err(LineError::NotPlain),
            (parsed, false) => return parsed.map(drop).map_err(LineError::Hash),
        }
        match ForeignHash::recognise(secret) {
            Some(ForeignHash::Labelled) => Err(LineError::ForeignHash),
            Some(ForeignHash::Possible) if !self.allow_hash_like => Err(LineError::HashLike),
            _ if !self.plain => Err(LineError::NotAHash(HashError::UnknownKind)),
            _ if secret.len() > PASSWORD_BYTES_MAX || secret.contains(char::is_control) => {
                Err(LineError::Password)
            }
            _ => Ok(()),
        }
    }
}
