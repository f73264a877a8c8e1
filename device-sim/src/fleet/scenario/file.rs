//! The layout of a scenario file, and the readers of its values. Each value keeps its position, for error messages.

use std::fmt::Display;
use std::ops::{Range, RangeInclusive};

use serde::Deserialize;
use toml::{Spanned, Value};

use crate::fleet::thresholds::parse_seconds;

/// The longest time that a scenario can name.
const SECONDS_MAX: f64 = 31.0 * 86_400.0;

macro_rules! section {
    ($name:ident, $expected:literal, { $($(#[$meta:meta])* $key:ident: $type:ty,)+ }) => {
        #[derive(Debug, Deserialize)]
        #[serde(deny_unknown_fields, expecting = $expected)]
        pub(super) struct $name { $($(#[$meta])* pub(super) $key: $type,)+ }
    };
}

section!(ScenarioFile, "a scenario", {
    name: Option<Field>,
    duration: Option<Field>,
    start: Option<Field>,
    speed: Option<Field>,
    check_payloads: Option<bool>,
    #[serde(default)] thresholds: Vec<Field>,
    #[serde(default)] stage: Vec<StageSection>,
    #[serde(default)] devices: Vec<DevicesSection>,
    #[serde(default)] outage: Vec<OutageSection>,
    #[serde(default)] group_message: Vec<GroupSection>,
    devices_only: Option<DevicesOnlySection>,
});
section!(StageSection, "a [[stage]] section", {
    duration: Field,
    load: Field,
    #[serde(default)] ramp: bool,
});
section!(DevicesSection, "a [[devices]] section", {
    name: Option<Field>,
    count: Field,
    prefix: Option<Field>,
    protocol: Option<Field>,
    qos: Option<Field>,
    online: Option<OnlineSection>,
    link: Option<LinkSection>,
    reply: Option<Field>,
    failure_rate: Option<Field>,
    #[serde(default)] receive: Vec<Spanned<FlowSection>>,
    #[serde(default)] send: Vec<Spanned<FlowSection>>,
});
section!(OnlineSection, "a table with from, to, spread, on or off", {
    from: Option<Field>,
    to: Option<Field>,
    spread: Option<Field>,
    on: Option<Field>,
    off: Option<Field>,
});
section!(LinkSection, "a table with speed, delay or cut_after", {
    speed: Option<Field>,
    delay: Option<Field>,
    cut_after: Option<Field>,
});
section!(FlowSection, "a [[devices.receive]] or [[devices.send]] section", {
    queue: Option<Field>,
    every: Option<Field>,
    rate: Option<Field>,
    at: Option<Field>,
    from: Option<Field>,
    to: Option<Field>,
    payload: Option<Field>,
    reply: Option<Field>,
    expiry: Option<Field>,
    priority: Option<Field>,
    replace: Option<Field>,
});
section!(OutageSection, "an [[outage]] section", {
    at: Field,
    duration: Field,
    devices: Option<Field>,
    fraction: Option<Field>,
    reconnect_within: Option<Field>,
});
section!(GroupSection, "a [[group_message]] section", {
    group: Field,
    devices: Option<Field>,
    queue: Field,
    at: Field,
    payload: Option<Field>,
    reply: Option<Field>,
    priority: Option<Field>,
    replace: Option<Field>,
});
section!(DevicesOnlySection, "a [devices_only] section", {
    sequence_property: Option<Field>,
    time_property: Option<Field>,
    messages_per_device: Option<Field>,
});

/// A mistake at a range of bytes, with its remedy.
#[derive(Debug)]
pub(super) struct Mistake(pub(super) Range<usize>, pub(super) String);

pub(super) type Checked<T> = Result<T, Mistake>;

#[derive(Debug, Deserialize)]
#[serde(transparent)]
pub(super) struct Field(Spanned<Value>);

/// Reads a key that may be absent.
pub(super) fn optional<'a, T>(
    field: &'a Option<Field>,
    read: impl FnOnce(&'a Field) -> Checked<T>,
) -> Checked<Option<T>> {
    field.as_ref().map(read).transpose()
}

/// Refuses keys that have no effect where they are.
pub(super) fn forbid<const N: usize>(fields: [&Option<Field>; N], remedy: &str) -> Checked<()> {
    fields.into_iter().flatten().next().map_or(Ok(()), |field| Err(field.mistake(remedy)))
}

impl Field {
    pub(super) fn mistake(&self, remedy: impl Display) -> Mistake {
        Mistake(self.0.span(), remedy.to_string())
    }

    pub(super) fn require(&self, condition: bool, remedy: impl Display) -> Checked<()> {
        if condition { Ok(()) } else { Err(self.mistake(remedy)) }
    }

    pub(super) fn value(&self) -> &Value {
        self.0.get_ref()
    }

    /// Returns a part of this value, at the same position.
    pub(super) fn part(&self, value: &Value) -> Self {
        Self(Spanned::new(self.0.span(), value.clone()))
    }

    /// Returns the items of a list, or else the value itself.
    pub(super) fn items(&self) -> Checked<Vec<Self>> {
        let items = self.value().as_array().map_or(std::slice::from_ref(self.value()), Vec::as_slice);
        self.require(!items.is_empty(), "the list is empty; add an item")?;
        Ok(items.iter().map(|item| self.part(item)).collect())
    }

    pub(super) fn text(&self) -> Checked<&str> {
        let text =
            self.value().as_str().filter(|text| !text.trim().is_empty() && !text.contains(char::is_control));
        text.ok_or_else(|| self.mistake("expected one line of text in quotes"))
    }

    pub(super) fn flag(&self) -> Checked<bool> {
        self.value().as_bool().ok_or_else(|| self.mistake("expected true or false, without quotes"))
    }

    pub(super) fn number(&self, range: RangeInclusive<f64>) -> Checked<f64> {
        let number = self.value().as_float().or(self.value().as_integer().map(|number| number as f64));
        self.within("a number", number, range)
    }

    pub(super) fn whole(&self, range: RangeInclusive<u32>) -> Checked<u32> {
        self.within(
            "a whole number",
            self.value().as_integer().and_then(|number| number.try_into().ok()),
            range,
        )
    }

    fn within<T: PartialOrd + Display>(
        &self,
        kind: &str,
        value: Option<T>,
        range: RangeInclusive<T>,
    ) -> Checked<T> {
        let remedy = || format!("expected {kind} from {} to {}, without quotes", range.start(), range.end());
        value.filter(|value| range.contains(value)).ok_or_else(|| self.mistake(remedy()))
    }

    pub(super) fn seconds(&self) -> Checked<f64> {
        let seconds = self.value().as_str().and_then(parse_seconds).filter(|seconds| *seconds <= SECONDS_MAX);
        seconds.ok_or_else(|| {
            self.mistake("expected a time with a unit, such as \"90s\" or \"1h30m\", up to 31 days")
        })
    }

    pub(super) fn positive_seconds(&self) -> Checked<f64> {
        self.require(self.seconds()? >= 0.001, "expected at least \"1ms\"")?;
        self.seconds()
    }

    /// Reads `HH:MM` or `HH:MM:SS` as seconds since midnight.
    pub(super) fn time_of_day(&self) -> Option<f64> {
        let text = self
            .value()
            .as_datetime()
            .map(ToString::to_string)
            .or(self.value().as_str().map(str::to_owned))?;
        let parts: Vec<u32> = text.split(':').map(|part| part.parse().ok()).collect::<Option<_>>()?;
        let seconds = match parts[..] {
            [hours @ 0..24, minutes @ 0..60] | [hours @ 24, minutes @ 0] => hours * 3_600 + minutes * 60,
            [hours @ 0..24, minutes @ 0..60, seconds @ 0..60] => hours * 3_600 + minutes * 60 + seconds,
            _ => return None,
        };
        Some(seconds.into())
    }

    pub(super) fn size(&self) -> Checked<usize> {
        let remedy =
            "expected a size up to 100 MiB, such as \"2KiB\", or a file as { file = \"order.json\" }";
        self.bytes().filter(|size| *size <= 100 << 20).ok_or_else(|| self.mistake(remedy))
    }

    /// Reads the number of bytes between a link's cuts. With very few, a device could never log in.
    pub(super) fn cut_distance(&self) -> Checked<usize> {
        let remedy = "expected a size of at least 4KiB, such as \"2MiB\"";
        self.bytes().filter(|size| *size >= 4 << 10).ok_or_else(|| self.mistake(remedy))
    }

    fn bytes(&self) -> Option<usize> {
        match self.value() {
            Value::Integer(bytes) => usize::try_from(*bytes).ok(),
            other => user_input::value::size(other.as_str()?)?.try_into().ok(),
        }
    }

    /// Reads a speed such as `512kbit/s` as bytes per second.
    pub(super) fn link_speed(&self) -> Checked<f64> {
        let read = || {
            let text = self.value().as_str()?.trim();
            let text = text.strip_suffix("bit/s").or(text.strip_suffix("bps"))?.to_lowercase();
            let units = [("k", 1e3), ("m", 1e6), ("g", 1e9), ("", 1.0)];
            let (number, unit) =
                units.iter().find_map(|(prefix, unit)| Some((text.strip_suffix(prefix)?, unit)))?;
            Some(number.trim().parse::<f64>().ok()? * unit / 8.0).filter(|speed| *speed >= 125.0)
        };
        read().ok_or_else(|| {
            self.mistake("expected a speed of at least 1kbit/s, such as \"512kbit/s\" or \"2Mbit/s\"")
        })
    }
}
