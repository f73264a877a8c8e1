//! Describes what an exit did with a message, for `route` and `exits tap`.

use mqe_exits::{CallSample, ExitMessage, ExitResponse, mask_secrets};

use crate::schema::{ExitCall, MessageSample};

const EXCERPT_CHARS_MAX: usize = 1_000;
/// The number of bytes that are masked before an excerpt is taken, so that it cannot end inside a secret.
const MASKED_BYTES_MAX: usize = 64 << 10;
const PROPERTIES_MAX: usize = 100;
/// The number of emitted messages that are described.
pub(super) const EMITTED_SHOWN_MAX: usize = 10;

/// Whether a description includes data and property values, which only the admin role may see.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::service) enum Detail {
    Content,
    NoContent,
}

pub(super) fn describe_call(sample: &CallSample, detail: Detail) -> ExitCall {
    let (outcome, why) = match &sample.response {
        Some(ExitResponse::SuppressFunction { why, .. }) => ("refused", Some(why.as_str())),
        Some(ExitResponse::Discard { why }) => ("discarded", Some(why.as_str())),
        Some(ExitResponse::Retry { why }) => ("retry", Some(why.as_str())),
        Some(ExitResponse::CloseChannel) => ("stopped", Some("the exit closed the channel")),
        Some(_) => ("passed", None),
        None => ("failed", sample.failure.as_deref()),
    };
    let content =
        |text: &str| if detail == Detail::Content { excerpt(text) } else { "(not shown)".to_owned() };
    let after = why.is_none().then(|| describe_message(&sample.after, content));
    let mut changes = after.as_ref().map(|after| changes(sample, after, content)).unwrap_or_default();
    if after.is_some() || matches!(sample.response, Some(ExitResponse::Discard { .. })) {
        let (shown, rest) = sample.emitted.split_at(sample.emitted.len().min(EMITTED_SHOWN_MAX));
        changes.extend(shown.iter().map(|message| format!("emitted {}", describe_message(message, content))));
        changes.extend((!rest.is_empty()).then(|| format!("emitted {} more", rest.len())));
    }
    ExitCall {
        exit: sample.exit.clone(),
        message_number: sample.message_number,
        direction: sample.before.origin().direction().into(),
        from: sample.before.origin().configured_source().to_owned(),
        outcome: outcome.to_owned(),
        explanation: why.map(excerpt),
        elapsed_us: sample.elapsed.as_micros() as u64,
        before: describe_message(&sample.before, content),
        after,
        changes: changes.iter().map(|change| mask_secrets(change)).collect(),
    }
}

fn describe_message(message: &ExitMessage, content: impl Fn(&str) -> String) -> MessageSample {
    let data = message.data().unwrap_or_else(|_| message.bytes());
    let text =
        message.text().unwrap_or_else(|_| String::from_utf8_lossy(&data[..data.len().min(MASKED_BYTES_MAX)]));
    let properties = message.properties().unwrap_or_default().into_iter().take(PROPERTIES_MAX);
    MessageSample {
        message_id: message.xqh().map_or(message.descriptor().msg_id, |xqh| xqh.msg_desc.msg_id).to_string(),
        queue: message.queue().unwrap_or_default(),
        device: message.device().unwrap_or_default(),
        properties: properties.map(|(name, value)| (name, content(&value.to_string()))).collect(),
        bytes: data.len(),
        data: content(&text),
    }
}

fn changes(sample: &CallSample, result: &MessageSample, content: impl Fn(&str) -> String) -> Vec<String> {
    let CallSample { before, after, .. } = sample;
    let changed = fields(before).into_iter().zip(fields(after)).filter(|(old, new)| old != new);
    let mut changes = Vec::from_iter(changed.map(|((name, old), (_, new))| format!("{name} {old} -> {new}")));
    let [old, new] = [before, after].map(|message| message.properties().unwrap_or_default());
    if old != new {
        let removed =
            old.iter().take(PROPERTIES_MAX).filter(|(name, _)| new.iter().all(|(other, _)| other != name));
        changes.extend(removed.map(|(name, _)| format!("property {name} removed")));
        let set = new.iter().take(PROPERTIES_MAX).filter(|property| !old.contains(property));
        changes.extend(set.map(|(name, value)| format!("property {name} = {}", content(&value.to_string()))));
    }
    let old_data = before.data().unwrap_or_default();
    if old_data != after.data().unwrap_or_default() {
        changes.push(format!("data {} -> {} bytes: {}", old_data.len(), result.bytes, result.data));
    }
    if changes.is_empty()
        && (before.xqh(), before.descriptor(), before.payload())
            != (after.xqh(), after.descriptor(), after.payload())
    {
        changes.push("headers changed".to_owned());
    }
    changes
}

/// Returns the names and values of the header fields that exits commonly change.
fn fields(message: &ExitMessage) -> Vec<(&'static str, String)> {
    let (Ok(xqh), Ok(data)) = (message.xqh(), message.data_description()) else { return Vec::new() };
    let md = &xqh.msg_desc;
    vec![
        ("destination", format!("{} at {}", xqh.remote_q_name, xqh.remote_q_mgr_name)),
        ("priority", md.priority.to_string()),
        (
            "expiry",
            if md.expiry < 0 { "never".to_owned() } else { format!("{} s", f64::from(md.expiry) / 10.0) },
        ),
        ("format", format!("{:?}", data.format.text())),
        ("CCSID", data.ccsid.0.to_string()),
        ("CorrelId", md.correl_id.to_string()),
        ("ReplyToQ", format!("{:?}", md.reply_to_q.to_string())),
        ("ApplIdentityData", format!("{:?}", md.appl_identity_data.text())),
        ("ApplOriginData", format!("{:?}", md.appl_origin_data.text())),
    ]
}

fn excerpt(text: &str) -> String {
    let mut text = mask_secrets(&text[..text.floor_char_boundary(MASKED_BYTES_MAX)]);
    if let Some((end, _)) = text.char_indices().nth(EXCERPT_CHARS_MAX) {
        text.replace_range(end.., "...");
    }
    text
}
