//! Checks the encoding of a client's packet, where the codec is more or less strict than the standards.

use rmqtt_codec::types::MQTT_LEVEL_31;

use super::reason::MqttError;
use crate::settings::is_topic_filter;

/// The first byte of each packet type.
pub(super) const CONNECT: u8 = 0x10;
pub(super) const PUBLISH: u8 = 0x30;
pub(super) const PUBACK: u8 = 0x40;
pub(super) const PUBREC: u8 = 0x50;
pub(super) const PUBREL: u8 = 0x62;
pub(super) const PUBCOMP: u8 = 0x70;
const SUBSCRIBE: u8 = 0x82;
const UNSUBSCRIBE: u8 = 0xA2;
const PINGREQ: u8 = 0xC0;
const DISCONNECT: u8 = 0xE0;

const PUBLISH_QOS: u8 = 0x06;

/// The flags of CONNECT.
const CLEAN_START: u8 = 0x02;
const WILL: u8 = 0x04;
const WILL_QOS_AND_RETAIN: u8 = 0x38;
const PASSWORD: u8 = 0x40;
const USER_NAME: u8 = 0x80;

/// The changes that [`prepare`] made to a packet, and that the caller must undo after decoding it.
#[derive(Default)]
pub(super) struct Changes {
    /// Clean Start was set, because the codec refuses an empty client id without it. MQTT 5 allows that.
    pub(super) has_set_clean_start: bool,
}

/// Returns the lengths of the fixed header and of the whole packet, once the header has arrived.
pub(super) fn packet_lengths(input: &[u8]) -> Result<Option<(usize, usize)>, MqttError> {
    let length = variable_integer(input.get(1..).unwrap_or_default())?;
    Ok(length.map(|(size, remaining)| (1 + size, 1 + size + remaining)))
}

/// Checks a whole packet, and rewrites the valid values that the codec would refuse.
pub(super) fn prepare(packet: &mut [u8], is_v5: bool) -> Result<Changes, MqttError> {
    let mut fields = Fields { rest: packet, is_v5 };
    let first = fields.take(1)?[0];
    fields.integer()?;
    match first {
        CONNECT => return fields.connect(),
        PUBLISH..PUBACK => {
            fields.string()?;
            fields.take(if first & PUBLISH_QOS == 0 { 0 } else { 2 })?;
            fields.properties()?;
        }
        PUBACK | PUBREC | PUBREL | PUBCOMP => {
            fields.take(2)?;
            fields.optional_reason()?;
        }
        SUBSCRIBE | UNSUBSCRIBE => fields.filters(first == SUBSCRIBE)?,
        DISCONNECT => fields.optional_reason()?,
        PINGREQ => fields.end()?,
        _ => {}
    }
    Ok(Changes::default())
}

/// Returns the size and the value of a Variable Byte Integer, or `None` if it is incomplete.
fn variable_integer(input: &[u8]) -> Result<Option<(usize, usize)>, MqttError> {
    let mut value = 0;
    for (index, byte) in input.iter().take(4).enumerate() {
        value |= usize::from(byte & 0x7F) << (7 * index);
        if byte & 0x80 == 0 {
            return Ok(Some((index + 1, value)));
        }
    }
    require(input.len() < 4, "a length has more than four bytes").map(|()| None)
}

fn require(condition: bool, problem: &str) -> Result<(), MqttError> {
    if condition { Ok(()) } else { Err(MqttError::malformed(problem)) }
}

fn truncated() -> MqttError {
    MqttError::malformed("a field is missing or incomplete")
}

/// The unread fields of a packet.
struct Fields<'a> {
    rest: &'a mut [u8],
    is_v5: bool,
}

impl<'a> Fields<'a> {
    fn connect(&mut self) -> Result<Changes, MqttError> {
        self.string()?;
        let [level, flags, _, _] = self.take(4)? else { return Err(truncated()) };
        self.properties()?;
        let has_id = !self.string()?.is_empty();
        if *flags & WILL == 0 {
            require(*flags & WILL_QOS_AND_RETAIN == 0, "Will QoS or Will Retain is set without a will")?;
        } else {
            self.properties()?;
            self.string()?;
            self.binary()?;
        }
        if *flags & USER_NAME != 0 {
            self.string()?;
        }
        if *flags & PASSWORD != 0 {
            self.binary()?;
        }
        if *level != MQTT_LEVEL_31 {
            self.end()?;
        }
        let has_set_clean_start = self.is_v5 && !has_id && *flags & CLEAN_START == 0;
        if has_set_clean_start {
            *flags |= CLEAN_START;
        }
        Ok(Changes { has_set_clean_start })
    }

    fn filters(&mut self, has_options: bool) -> Result<(), MqttError> {
        self.take(2)?;
        self.properties()?;
        while !self.rest.is_empty() {
            let is_valid = std::str::from_utf8(self.string()?).is_ok_and(is_topic_filter);
            require(is_valid, "expected a topic filter, in which + is a whole level and # the last one")?;
            if has_options {
                require(self.take(1)?[0] <= 2 || self.is_v5, "reserved bits are set")?;
            }
        }
        Ok(())
    }

    /// Reads the reason code and the properties with which an MQTT 5 packet may end.
    fn optional_reason(&mut self) -> Result<(), MqttError> {
        if self.is_v5 && self.rest.split_off_first_mut().is_some() && !self.rest.is_empty() {
            self.properties()?;
        }
        self.end()
    }

    /// Reads properties by their types (MQTT 5, section 2.2.2.2). The codec checks which ones a packet allows.
    fn properties(&mut self) -> Result<(), MqttError> {
        const MESSAGE_EXPIRY: u8 = 0x02;
        let length = if self.is_v5 { self.integer()? } else { 0 };
        let mut list = Self { rest: self.take(length)?, is_v5: true };
        while let Some(id) = list.rest.split_off_first_mut() {
            match *id {
                MESSAGE_EXPIRY => {
                    // Neither the codec nor MQ has a lifetime of 0, so use one second.
                    if let [0, 0, 0, seconds @ 0] = list.take(4)? {
                        *seconds = 1;
                    }
                }
                0x01 | 0x17 | 0x19 => _ = list.take(1)?,
                0x21..=0x23 => _ = list.take(2)?,
                0x11 | 0x18 | 0x27 => _ = list.take(4)?,
                0x0B => _ = list.integer()?,
                0x09 | 0x16 => _ = list.binary()?,
                0x03 | 0x08 | 0x15 | 0x1C | 0x1F => _ = list.string()?,
                0x26 => _ = (list.string()?, list.string()?),
                _ => return Err(MqttError::malformed("a client cannot send this property")),
            }
        }
        Ok(())
    }

    fn integer(&mut self) -> Result<usize, MqttError> {
        let (size, value) = variable_integer(self.rest)?.ok_or_else(truncated)?;
        let is_padded = matches!(self.take(size)?, [_, .., 0]);
        require(!(is_padded && self.is_v5), "a length has more bytes than it needs").map(|()| value)
    }

    /// Reads a string. The codec checks that it is UTF-8.
    fn string(&mut self) -> Result<&'a [u8], MqttError> {
        let text = self.binary()?;
        require(!text.contains(&0), "a string contains U+0000").map(|()| text)
    }

    fn binary(&mut self) -> Result<&'a [u8], MqttError> {
        let length = self.take(2)?;
        Ok(self.take(u16::from_be_bytes([length[0], length[1]]).into())?)
    }

    fn take(&mut self, count: usize) -> Result<&'a mut [u8], MqttError> {
        self.rest.split_off_mut(..count).ok_or_else(truncated)
    }

    fn end(&self) -> Result<(), MqttError> {
        require(self.rest.is_empty(), "bytes follow the last field")
    }
}
