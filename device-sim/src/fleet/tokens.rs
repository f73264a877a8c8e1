//! The devices' tokens, from the file that an operator enrols them with.

use std::collections::HashMap;
use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use mqe::DeviceName;

/// Tokens by device. As text: a name and a token on each line; empty lines and those that begin with `#` are skipped.
#[derive(Clone, Default)]
pub struct Tokens(HashMap<DeviceName, Bytes>);

impl Tokens {
    pub(super) fn of(&self, device: DeviceName) -> Option<Bytes> {
        self.0.get(&device).cloned()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl FromStr for Tokens {
    type Err = String;

    /// An error names the line and never repeats it: it may hold a secret.
    fn from_str(text: &str) -> Result<Self, String> {
        let mut tokens = HashMap::new();
        for (number, line) in (1..).zip(text.lines().map(str::trim)) {
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let wrong = || format!("line {number} is not of the form NAME TOKEN");
            let words = line.split([' ', '\t', ',']).filter(|word| !word.is_empty());
            let [name, token] = words.collect::<Vec<_>>()[..] else { return Err(wrong()) };
            tokens.insert(name.parse().map_err(|_| wrong())?, Bytes::from(token.to_owned()));
        }
        Ok(Self(tokens))
    }
}

impl fmt::Debug for Tokens {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} tokens", self.0.len())
    }
}
