//! Formats messages as the JSON lines that `amqsget` prints.

use mq_wire::{Mqmd, Persistence};
use serde_json::{Value, json};

/// Returns a JSON object with a message's identifiers, main descriptor fields and data.
pub(in crate::cli) fn as_json(md: &Mqmd, data: &[u8]) -> Value {
    let (payload, name) = match std::str::from_utf8(data) {
        Ok(text) => (text.to_owned(), "payload"),
        Err(_) => (base64(data), "payload_base64"),
    };
    let mut object = json!({
        "message_id": md.msg_id.to_string(),
        "correlation_id": md.correl_id.to_string(),
        "priority": md.priority,
        "persistent": md.persistence == Persistence::PERSISTENT,
        "format": md.format.text(),
        "ccsid": md.ccsid.0,
        "reply_to": md.reply_to_q.to_string(),
        "reply_to_qmgr": md.reply_to_q_mgr.to_string(),
    });
    object[name] = payload.into();
    object
}

/// Encodes `bytes` as standard Base64 (RFC 4648, section 4).
pub(in crate::cli) fn base64(bytes: &[u8]) -> String {
    base64::Engine::encode(&base64::prelude::BASE64_STANDARD, bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn base64_matches_rfc_vectors() {
        let check = |text: &str, expected: &str| assert_eq!(base64(text.as_bytes()), expected);
        check("", "");
        check("f", "Zg==");
        check("fo", "Zm8=");
        check("foo", "Zm9v");
        check("foobar", "Zm9vYmFy");
    }

    #[test]
    fn binary_payload_is_base64_encoded() {
        let object = as_json(&Mqmd::default(), b"\xff\xfe");
        assert_eq!((object.get("payload"), &object["payload_base64"]), (None, &json!("//4=")));
        assert_eq!(as_json(&Mqmd::default(), b"hi")["payload"], "hi");
    }
}
