//! The devices' tokens, read from the file with which an operator enrols them.

use std::collections::HashMap;
use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use mqe::{DeviceId, DeviceName};
use user_input::list::Entry;

/// The login token of each device. The text form is `NAME TOKEN` lines, or CSV with a name and a token
/// column.
#[derive(Clone, Default)]
pub struct Tokens(HashMap<DeviceName, Bytes>);

impl Tokens {
    /// Parses a device list. Errors give the line number but never the line's text, which may contain a
    /// secret.
    pub(crate) fn parse(file: impl fmt::Display, text: &str) -> anyhow::Result<Self> {
        let device = |name: &str| Some(DeviceId::new(name).ok()?.name());
        let list = user_input::list::parse(&file, text, device, |_| Ok(()))?;
        let pair = |entry: Entry| match device(&entry.name).zip(entry.token) {
            Some((device, token)) => Ok((device, token.into())),
            None => Err(anyhow::anyhow!("{file}: line {} is not of the form NAME TOKEN", entry.line)),
        };
        list.entries.into_iter().map(pair).collect::<Result<_, _>>().map(Self)
    }

    pub(crate) fn get(&self, device: DeviceName) -> Option<Bytes> {
        self.0.get(&device).cloned()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl FromStr for Tokens {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let has_rows = text.lines().map(str::trim).any(|line| !line.is_empty() && !line.starts_with('#'));
        if has_rows {
            Self::parse("tokens", text).map_err(|error| error.to_string())
        } else {
            Ok(Self::default())
        }
    }
}

impl fmt::Debug for Tokens {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} tokens", self.0.len())
    }
}
