//! The token of one device: from a file or the environment, and never from the command line, which others can see.

use std::path::Path;

use anyhow::Context;
use bytes::Bytes;
use mqe::DeviceName;

/// The token for HELLO; empty if there is none.
pub(super) fn read(device: DeviceName, file: Option<&Path>) -> anyhow::Result<Bytes> {
    let Some(file) = file else {
        return Ok(std::env::var_os("MQE_DEVICE_TOKEN").unwrap_or_default().into_encoded_bytes().into());
    };
    let text = std::fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))?;
    let token = find(&device.to_string(), &text).with_context(|| {
        format!("{} contains neither a single token nor a line `{device} TOKEN`", file.display())
    })?;
    Ok(token.to_owned().into())
}

fn find<'a>(device: &str, text: &'a str) -> Option<&'a str> {
    let words = |text: &'a str| {
        text.split([' ', '\t', '\r', '\n', ',']).filter(|word| !word.is_empty()).collect::<Vec<_>>()
    };
    if let [token] = words(text)[..] {
        return Some(token);
    }
    text.lines().find_map(|line| match words(line)[..] {
        [name, token] if name == device => Some(token),
        _ => None,
    })
}
