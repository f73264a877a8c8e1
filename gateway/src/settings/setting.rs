//! The `Setting` trait, through which each value type parses itself from TOML and describes the input it
//! expects.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use mq_wire::{QMgrName, QName};
use toml::Spanned;
use toml::de::DeValue;

/// A type that a configuration key can have.
pub trait Setting: Sized {
    /// Parses a value. The error message does not include a location.
    fn read(value: &DeValue<'_>) -> Result<Self, String>;

    /// Resolves a relative path against the directory of the file it was read from.
    fn rebase(&mut self, _folder: &Path) {}

    /// Suggests how to write a value of `key` that [`Setting::read`] rejected, if its intent is clear.
    #[doc(hidden)]
    fn suggest_spelling(_key: &str, _value: &DeValue<'_>) -> Option<String> {
        None
    }
}

/// The error for a value of the wrong type.
#[derive(Debug, thiserror::Error)]
#[error("expected {expected}, found {}", describe(.found))]
pub(super) struct TypeMismatch<'a> {
    expected: &'static str,
    found: &'a DeValue<'a>,
}

impl From<TypeMismatch<'_>> for String {
    fn from(mismatch: TypeMismatch<'_>) -> Self {
        mismatch.to_string()
    }
}

fn mismatch<'a>(expected: &'static str, found: &'a DeValue<'_>) -> TypeMismatch<'a> {
    TypeMismatch { expected, found }
}

fn describe(value: &DeValue<'_>) -> String {
    match value {
        DeValue::String(text) => format!("the string {text:?}"),
        DeValue::Integer(number) => format!("the number {number}"),
        DeValue::Float(number) => format!("the number {number}"),
        DeValue::Boolean(value) => format!("{value}"),
        DeValue::Datetime(_) => "a date".to_owned(),
        DeValue::Array(_) => "a list".to_owned(),
        DeValue::Table(_) => "a table".to_owned(),
    }
}

/// Reads a TOML string.
pub(super) fn read_text<'a>(
    expected: &'static str,
    value: &'a DeValue<'_>,
) -> Result<&'a str, TypeMismatch<'a>> {
    value.as_str().ok_or_else(|| mismatch(expected, value))
}

/// Returns the text of a string or number.
fn scalar_text(value: &DeValue<'_>) -> Option<String> {
    match value {
        DeValue::String(text) => Some(text.to_string()),
        DeValue::Integer(number) => Some(number.to_string()),
        DeValue::Float(number) => Some(number.as_str().parse::<f64>().ok()?.to_string()),
        _ => None,
    }
}

/// Reads an optional value. The empty string means `None`.
fn read_optional<T, E>(value: &DeValue<'_>, read: impl FnOnce() -> Result<T, E>) -> Result<Option<T>, E> {
    if value.as_str() == Some("") { Ok(None) } else { read().map(Some) }
}

impl Setting for bool {
    fn read(value: &DeValue<'_>) -> Result<Self, String> {
        Ok(value.as_bool().ok_or_else(|| mismatch("true or false", value))?)
    }

    fn suggest_spelling(_key: &str, value: &DeValue<'_>) -> Option<String> {
        match &*scalar_text(value)?.to_ascii_lowercase() {
            "true" | "yes" | "on" | "enabled" | "1" => Some("true".to_owned()),
            "false" | "no" | "off" | "disabled" | "0" => Some("false".to_owned()),
            _ => None,
        }
    }
}

macro_rules! numbers {
    ($($ty:ty),+) => { $(
        impl Setting for $ty {
            fn read(value: &DeValue<'_>) -> Result<Self, String> {
                let number = value.as_integer().ok_or_else(|| mismatch("an integer", value))?;
                Self::from_str_radix(number.as_str(), number.radix())
                    .map_err(|_| format!("{number} is out of range: must be from {} to {}", Self::MIN, Self::MAX))
            }

            fn suggest_spelling(key: &str, value: &DeValue<'_>) -> Option<String> {
                // A rejected integer is out of range, so another spelling would not help.
                let text = scalar_text(value).filter(|_| !value.is_integer())?;
                Some(user_input::value::integer_for(key, &text)?.to_string())
            }
        }
    )+ };
}

numbers!(u32, u64);

impl Setting for mqe::area::WaveMinimum {
    fn read(value: &DeValue<'_>) -> Result<Self, String> {
        let minimum = scalar_text(value).and_then(|text| text.parse().ok());
        minimum.ok_or_else(|| {
            mismatch("a number of devices from 1, or a percentage such as \"50%\"", value).into()
        })
    }
}

impl Setting for SocketAddr {
    fn read(value: &DeValue<'_>) -> Result<Self, String> {
        let expected = "an address with port such as \"127.0.0.1:1414\" or \"[::1]:1414\"";
        read_text(expected, value)?.parse().map_err(|_| mismatch(expected, value).into())
    }

    fn suggest_spelling(_key: &str, value: &DeValue<'_>) -> Option<String> {
        Some(format!("\"{}\"", user_input::value::listen_address(&scalar_text(value)?)?))
    }
}

/// An empty string means `None`.
impl Setting for Option<SocketAddr> {
    fn read(value: &DeValue<'_>) -> Result<Self, String> {
        read_optional(value, || SocketAddr::read(value))
    }

    fn suggest_spelling(key: &str, value: &DeValue<'_>) -> Option<String> {
        SocketAddr::suggest_spelling(key, value)
    }
}

impl Setting for PathBuf {
    fn read(value: &DeValue<'_>) -> Result<Self, String> {
        match value {
            DeValue::String(text) if !text.is_empty() => user_input::value::path(Path::new(text.as_ref())),
            _ => Err(mismatch("a path", value).into()),
        }
    }

    fn rebase(&mut self, folder: &Path) {
        *self = folder.join(&*self);
    }
}

impl Setting for QMgrName {
    fn read(value: &DeValue<'_>) -> Result<Self, String> {
        Self::new(read_text("the name of a queue manager", value)?).map_err(|error| error.to_string())
    }
}

impl Setting for String {
    fn read(value: &DeValue<'_>) -> Result<Self, String> {
        Ok(read_text("a string", value)?.to_owned())
    }
}

/// An empty string means `None`.
impl Setting for Option<PathBuf> {
    fn read(value: &DeValue<'_>) -> Result<Self, String> {
        read_optional(value, || PathBuf::read(value))
    }

    fn rebase(&mut self, folder: &Path) {
        if let Some(path) = self {
            path.rebase(folder);
        }
    }
}

/// An empty string matches any name.
impl Setting for Option<QMgrName> {
    fn read(value: &DeValue<'_>) -> Result<Self, String> {
        read_optional(value, || match value.as_str() {
            Some(group) if group.starts_with('*') => {
                mq_client::parse_qmgr_or_group(group).map_err(|error| error.to_string())
            }
            _ => QMgrName::read(value),
        })
    }
}

/// An empty string means `None`.
impl Setting for Option<super::protocols::BaseUrl> {
    fn read(value: &DeValue<'_>) -> Result<Self, String> {
        read_optional(value, || Setting::read(value))
    }
}

/// An empty string means `None`.
impl Setting for Option<QName> {
    fn read(value: &DeValue<'_>) -> Result<Self, String> {
        read_optional(value, || {
            QName::new(read_text("the name of a queue", value)?).map_err(|error| error.to_string())
        })
    }
}

/// An empty string means `None`.
impl Setting for Option<super::QueueAddress> {
    fn read(value: &DeValue<'_>) -> Result<Self, String> {
        read_optional(value, || {
            read_text("QUEUE or QUEUE@QMGR", value)?
                .parse::<super::QueueAddress>()
                .map_err(|error| error.to_string())
        })
    }
}

impl<T: Setting> Setting for Vec<T> {
    fn read(value: &DeValue<'_>) -> Result<Self, String> {
        let DeValue::Array(values) = value else { return Err(mismatch("a list", value).into()) };
        values.iter().map(|value: &Spanned<DeValue<'_>>| T::read(value.get_ref())).collect()
    }

    fn suggest_spelling(_key: &str, value: &DeValue<'_>) -> Option<String> {
        Some(format!("{:?}", scalar_text(value)?.split(',').map(str::trim).collect::<Vec<_>>()))
    }

    fn rebase(&mut self, folder: &Path) {
        self.iter_mut().for_each(|value| value.rebase(folder));
    }
}
