//! The `destination-from` exit.

use async_trait::async_trait;
use mq_wire::{PropertyValue, QMgrName, Reason};

use crate::message::decode;
use crate::quick::INLINE_BYTES_MAX;
use crate::{DataOptions, Direction, ExitContext, ExitError, ExitMessage, ExitResponse, ReceiveExit};

/// `destination-from`: takes the device, and optionally the queue, from the message instead of the queue
/// name.
///
/// The value can come from a message property, a fixed range of the data, or a member of a JSON object.
///
/// | Option | Values |
/// |---|---|
/// | `device`, `queue` | `property:NAME`, `bytes:OFFSET+LENGTH`, `json:/POINTER` (RFC 6901) |
/// | `prefix`, `suffix` | Text added before and after the value to form the device name |
/// | `on_missing` | `fail` (undelivered with 2087; the default), `pass` (the address is unchanged) |
///
/// `device` is required. Without `queue`, the queue is unchanged. The exit handles only messages from MQ that
/// are addressed to one of the gateway's names. Values are read in the data's code page, and surrounding
/// blanks are trimmed. A device can be given by its id, with `-` and `:`. `property:` also takes the JMS names
/// `JMSCorrelationID`, `JMSType` and `JMSXGroupID`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DestinationFrom {
    device: NameLocation,
    queue: Option<NameLocation>,
    prefix: String,
    suffix: String,
    pass_if_missing: bool,
}

/// The location of a name within a message.
#[derive(Debug, Clone, PartialEq, Eq)]
enum NameLocation {
    Property(String),
    Bytes { offset: usize, length: usize },
    Json(String),
}

impl NameLocation {
    fn parse(option: &str, text: &str) -> Result<Self, ExitError> {
        let invalid = |why: &str| ExitError::option(option, why);
        match text.split_once(':') {
            Some(("property", name)) if !name.is_empty() && !name.contains([' ', '"', '\'', '*', '|']) => {
                Ok(Self::Property(name.to_owned()))
            }
            Some(("json", pointer)) if pointer.starts_with('/') => Ok(Self::Json(pointer.to_owned())),
            Some(("bytes", range)) => {
                let parts = range
                    .split_once('+')
                    .and_then(|(offset, length)| Some((offset.parse().ok()?, length.parse().ok()?)));
                match parts {
                    Some((offset, length)) if (1..=48).contains(&length) => {
                        Ok(Self::Bytes { offset, length })
                    }
                    _ => Err(invalid(
                        "bytes:OFFSET+LENGTH takes two numbers, and the length must be from 1 to 48",
                    )),
                }
            }
            _ => Err(invalid("must be property:NAME, bytes:OFFSET+LENGTH or json:/POINTER")),
        }
    }

    /// Extracts the trimmed value at this location. Returns `None` if it is missing or empty.
    fn extract(&self, message: &ExitMessage) -> Option<String> {
        use PropertyValue::{Int8, Int16, Int32, Int64};
        let found = match self {
            Self::Property(name) => match message.jms_property(name).ok()?? {
                value @ (PropertyValue::String(_) | Int8(_) | Int16(_) | Int32(_) | Int64(_)) => {
                    value.to_string()
                }
                _ => return None,
            },
            Self::Bytes { offset, length } => {
                let bytes = message.data().ok()?.get(*offset..offset.checked_add(*length)?)?;
                decode(bytes, message.data_description().ok()?).ok()?.into_owned()
            }
            Self::Json(pointer) => {
                let json: serde_json::Value = serde_json::from_str(&message.text().ok()?).ok()?;
                match json.pointer(pointer)? {
                    serde_json::Value::String(text) => text.clone(),
                    serde_json::Value::Number(number) => number.to_string(),
                    _ => return None,
                }
            }
        };
        let found = found.trim();
        (!found.is_empty()).then(|| found.to_owned())
    }
}

impl DestinationFrom {
    /// The exit's kind in the configuration.
    pub const KIND: &'static str = "destination-from";

    /// Creates the exit from its data string.
    pub fn from_data(data: &str) -> Result<Self, ExitError> {
        let mut options = DataOptions::parse(data)?;
        let mut location =
            |option: &str| options.take(option).map(|text| NameLocation::parse(option, &text)).transpose();
        let (device, queue) = (location("device")?, location("queue")?);
        let device = device.ok_or_else(|| {
            ExitError::option("device", "is required: specify where in the message the device name is")
        })?;
        let affix = |options: &mut DataOptions, option: &str| match options.take(option) {
            Some(text) if !text.is_empty() => QMgrName::new(&text.replace(['-', ':'], "_"))
                .map(|_| text)
                .map_err(|error| ExitError::option(option, error.to_string())),
            _ => Ok(String::new()),
        };
        let exit = Self {
            device,
            queue,
            prefix: affix(&mut options, "prefix")?,
            suffix: affix(&mut options, "suffix")?,
            pass_if_missing: options.take_choice("on_missing", &[("fail", false), ("pass", true)])?,
        };
        options.finish(&["device", "queue", "prefix", "suffix", "on_missing"])?;
        Ok(exit)
    }
}

#[async_trait]
impl ReceiveExit for DestinationFrom {
    fn inline_bytes_max(&self) -> Option<usize> {
        Some(INLINE_BYTES_MAX)
    }

    async fn receive(
        &self,
        cx: &mut ExitContext,
        message: &mut ExitMessage,
    ) -> Result<ExitResponse, ExitError> {
        let header = message.xqh()?;
        let is_for_gateway = cx.gateway_names().contains(&header.remote_q_mgr_name);
        if cx.direction() != Direction::FromMq || !is_for_gateway {
            return Ok(ExitResponse::Ok);
        }
        let undelivered = |why| ExitResponse::SuppressFunction { reason: Reason::UNKNOWN_REMOTE_Q_MGR, why };
        let queue = self.queue.as_ref().map(|location| location.extract(message));
        let Some(device) = self.device.extract(message).filter(|_| queue != Some(None)) else {
            let why = "the message has no device name at the configured location";
            return Ok(if self.pass_if_missing { ExitResponse::Ok } else { undelivered(why.to_owned()) });
        };
        let result = message
            .set_device(&format!("{}{device}{}", self.prefix, self.suffix))
            .and_then(|()| queue.flatten().map_or(Ok(()), |queue| message.set_queue(&queue)));
        Ok(result.map_or_else(|error| undelivered(error.to_string()), |()| ExitResponse::Ok))
    }
}

#[cfg(test)]
mod tests {
    use bytes::{Bytes, BytesMut};
    use mq_wire::DataDescription;
    use mq_wire::{
        Ccsid, Coding, Encoding, FormatName, Mqrfh2, Properties, Writer, encode_text, prepend_properties,
    };

    use super::*;
    use crate::testing::{Harness, TestMessage};

    async fn destination(data: &str, message: TestMessage) -> Result<(String, String), ExitResponse> {
        let mut harness = Harness::new(DestinationFrom::from_data(data).unwrap());
        let mut message = message.build();
        match harness.run(&mut message).await.unwrap() {
            ExitResponse::Ok => {
                let header = message.xqh().unwrap();
                Ok((header.remote_q_name.to_string(), header.remote_q_mgr_name.to_string()))
            }
            other => Err(other),
        }
    }

    fn pair(queue: &str, device: &str) -> Result<(String, String), ExitResponse> {
        Ok((queue.to_owned(), device.to_owned()))
    }

    fn message_with(payload: impl Into<Vec<u8>>) -> TestMessage {
        TestMessage::to("ORDERS", "GATE1").payload(payload)
    }

    #[tokio::test]
    async fn reads_destination_from_body() {
        let json = r#"{"to":{"device":42,"queue":"INBOX"}}"#;
        assert_eq!(
            destination("device=json:/to/device prefix=DEV", message_with(json)).await,
            pair("ORDERS", "DEV42")
        );
        let both = "device=json:/to/device queue=json:/to/queue prefix=DEV suffix=X";
        assert_eq!(destination(both, message_with(json)).await, pair("INBOX", "DEV42X"));
        assert_eq!(
            destination("device=bytes:2+8", message_with("x,DEV7    ,rest")).await,
            pair("ORDERS", "DEV7")
        );
        // DEV7 in EBCDIC.
        let ebcdic = message_with([0xC4, 0xC5, 0xE5, 0xF7]).descriptor(|md| md.ccsid = Ccsid(500));
        assert_eq!(destination("device=bytes:0+4", ebcdic.clone()).await, pair("ORDERS", "DEV7"));
        assert_eq!(destination("device=bytes:0+4", ebcdic.in_group()).await, pair("ORDERS", "DEV7"));
        assert_eq!(
            destination("device=json:/to/queue", message_with(json).in_group()).await,
            pair("ORDERS", "INBOX")
        );
    }

    #[tokio::test]
    async fn reads_destination_from_property() {
        let mut properties = Properties::default();
        properties.set("device", PropertyValue::String("DEV9".to_owned())).unwrap();
        let description =
            DataDescription { format: FormatName::STRING, encoding: Encoding::NATIVE, ccsid: Ccsid::UTF_8 };
        let (description, payload) =
            prepend_properties(&properties, description, &Bytes::from_static(b"data"));
        let message = message_with(payload.to_vec()).descriptor(|md| {
            (md.format, md.encoding, md.ccsid) =
                (description.format, description.encoding, description.ccsid);
        });
        assert_eq!(destination("device=property:device", message.clone()).await, pair("ORDERS", "DEV9"));
        assert_eq!(destination("device=bytes:0+4", message.clone()).await, pair("ORDERS", "data"));
        let grouped = message.in_group();
        assert_eq!(destination("device=property:device", grouped.clone()).await, pair("ORDERS", "DEV9"));
        assert_eq!(destination("device=bytes:0+4", grouped).await, pair("ORDERS", "data"));
    }

    #[tokio::test]
    async fn accepts_device_ids() {
        assert_eq!(destination("device=bytes:0+6", message_with("pump-7")).await, pair("ORDERS", "pump_7"));
        assert_eq!(
            destination("device=bytes:0+3 prefix=a-", message_with("0:7")).await,
            pair("ORDERS", "a_0_7")
        );
    }

    #[tokio::test]
    async fn reads_correlation_id_from_descriptor() {
        let with_id = |id: &'static [u8]| {
            message_with("x").descriptor(|md| md.correl_id.0[..id.len()].copy_from_slice(id))
        };
        let data = "device=property:JMSCorrelationID on_missing=pass";
        assert_eq!(destination(data, with_id(b"SHOP3")).await, pair("ORDERS", "SHOP3"));
        for id in [&b""[..], b"\x01\x02", &[b'D'; 24]] {
            assert_eq!(destination(data, with_id(id)).await, pair("ORDERS", "GATE1"));
        }
    }

    /// The MQRFH2 header uses a different code page than the data after it.
    #[tokio::test]
    async fn reads_ebcdic_data_after_properties() {
        let data = encode_text(r#"{"device":"DEV9"}"#, Ccsid(500)).unwrap().into_owned();
        let plain = message_with(data.clone()).descriptor(|md| md.ccsid = Ccsid(500));
        assert_eq!(destination("device=json:/device", plain).await, pair("ORDERS", "DEV9"));
        let mut header = Mqrfh2 { ccsid: Ccsid(500), format: FormatName::STRING, ..Mqrfh2::default() };
        header.folders = vec!["<usr><colour>green</colour></usr>".to_owned()];
        let mut body = BytesMut::new();
        header.encode(&mut Writer::new(&mut body, Coding::new(Encoding::NATIVE, Ccsid::UTF_8)));
        body.extend_from_slice(&data);
        let message = message_with(body.to_vec()).descriptor(|md| {
            (md.format, md.encoding, md.ccsid) = (FormatName::RF_HEADER_2, Encoding::NATIVE, Ccsid::UTF_8);
        });
        assert_eq!(destination("device=json:/device", message.clone()).await, pair("ORDERS", "DEV9"));
        assert_eq!(destination("device=bytes:11+4", message).await, pair("ORDERS", "DEV9"));
    }

    #[tokio::test]
    async fn handles_missing_and_invalid_names() {
        assert!(destination("device=property:device", message_with("x")).await.is_err());
        assert!(destination("device=json:/device", message_with("no json")).await.is_err());
        assert!(destination("device=bytes:0+9", message_with("short")).await.is_err());
        assert!(destination("device=bytes:0+5", message_with("A B C")).await.is_err());
        assert_eq!(
            destination("device=json:/d on_missing=pass", message_with("{}")).await,
            pair("ORDERS", "GATE1")
        );
        let elsewhere = TestMessage::to("ORDERS", "DEV1").payload("DEV7");
        assert_eq!(destination("device=bytes:0+4", elsewhere).await, pair("ORDERS", "DEV1"));
    }

    #[test]
    fn errors_name_the_option() {
        let invalid = |data: &str| DestinationFrom::from_data(data).unwrap_err().to_string();
        for data in
            ["", "device=x", "device=bytes:1", "device=bytes:0+49", "device=json:x", "device=json:/x queue=y"]
        {
            assert!(
                invalid(data).contains("option device") || invalid(data).contains("option queue"),
                "{data}"
            );
        }
    }
}
