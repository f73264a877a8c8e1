//! Reads a device's token from a file or the environment. It is never taken from the command line, which
//! other users can see.

use std::path::Path;

use anyhow::Context;
use bytes::Bytes;
use mqe::{DeviceId, DeviceName};
use user_input::Kind;

use crate::fleet::Tokens;

/// Returns the token to send in HELLO, which is empty if none is configured.
pub(super) fn read(device: DeviceName, file: Option<&Path>) -> anyhow::Result<Bytes> {
    let Some(file) = file else {
        return Ok(std::env::var_os("MQE_DEVICE_TOKEN").unwrap_or_default().into_encoded_bytes().into());
    };
    let text =
        user_input::read(file, Kind::LIST).with_context(|| format!("cannot read {}", file.display()))?;
    // A single word is the token itself. Anything else is a list of names and tokens.
    let trimmed = text.trim();
    if !trimmed.is_empty()
        && !trimmed.contains(|c: char| c.is_whitespace() || c == ',')
        && !is_row_for(trimmed, device)
    {
        return Ok(trimmed.to_owned().into());
    }
    let token = Tokens::parse(file.display(), &text)?.get(device);
    token.with_context(|| {
        format!("{} contains neither a single token nor a line `{device} TOKEN`", file.display())
    })
}

/// Returns whether `text` is a list row for `device` that uses `;` or `|` as its separator. A bare token may
/// contain these characters too.
fn is_row_for(text: &str, device: DeviceName) -> bool {
    let name = text.split_once([';', '|']).and_then(|(name, _)| DeviceId::new(name.trim_matches('"')).ok());
    name.is_some_and(|id| id.name() == device)
}
