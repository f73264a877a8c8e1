//! The `Setting` trait, through which each value type parses itself from TOML and describes the input it
//! expects.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use mq_wire::{QMgrName, QName};
use toml::Spanned;
use toml::de::DeValue;

/// A type that a configuration key can have.
pub trait Setting: Sized {
    /// Parses a value. The error message does not include a location.
    fn read(value: &DeValue<'_>) -> Result<Self, String>;

    /// Resolves a relative path against the directory of the file it was read from.
    fn rebase(&mut self, _folder: &Path) {}
}

/// Formats a type mismatch error that states the expected and the actual value.
fn mismatch(expected: &str, value: &DeValue<'_>) -> String {
    let found = match value {
        DeValue::String(text) => format!("the string {text:?}"),
        DeValue::Integer(number) => format!("the number {number}"),
        DeValue::Float(number) => format!("the number {number}"),
        DeValue::Boolean(value) => format!("{value}"),
        DeValue::Datetime(_) => "a date".to_owned(),
        DeValue::Array(_) => "a list".to_owned(),
        DeValue::Table(_) => "a table".to_owned(),
    };
    format!("expected {expected}, found {found}")
}

/// Reads a TOML string and parses it as `T`.
pub(super) fn read_text<T: FromStr>(expected: &str, value: &DeValue<'_>) -> Result<T, String>
where
    T::Err: ToString,
{
    let DeValue::String(text) = value else { return Err(mismatch(expected, value)) };
    text.parse().map_err(|error: T::Err| error.to_string())
}

/// Reads an optional value. The empty string means `None`.
fn unless_empty<T>(
    value: &DeValue<'_>,
    read: impl FnOnce() -> Result<T, String>,
) -> Result<Option<T>, String> {
    if value.as_str() == Some("") { Ok(None) } else { read().map(Some) }
}

impl Setting for bool {
    fn read(value: &DeValue<'_>) -> Result<Self, String> {
        let DeValue::Boolean(value) = value else { return Err(mismatch("true or false", value)) };
        Ok(*value)
    }
}

macro_rules! numbers {
    ($($ty:ty),+) => { $(
        impl Setting for $ty {
            fn read(value: &DeValue<'_>) -> Result<Self, String> {
                let DeValue::Integer(number) = value else { return Err(mismatch("an integer", value)) };
                Self::from_str_radix(number.as_str(), number.radix())
                    .map_err(|_| format!("{number} is out of range: must be from {} to {}", Self::MIN, Self::MAX))
            }
        }
    )+ };
}

numbers!(u32, u64);

impl Setting for SocketAddr {
    fn read(value: &DeValue<'_>) -> Result<Self, String> {
        let expected = "an address with port such as \"127.0.0.1:1414\" or \"[::1]:1414\"";
        let DeValue::String(text) = value else { return Err(mismatch(expected, value)) };
        text.parse().map_err(|_| mismatch(expected, value))
    }
}

/// An empty string means `None`.
impl Setting for Option<SocketAddr> {
    fn read(value: &DeValue<'_>) -> Result<Self, String> {
        unless_empty(value, || SocketAddr::read(value))
    }
}

impl Setting for PathBuf {
    fn read(value: &DeValue<'_>) -> Result<Self, String> {
        match value {
            DeValue::String(text) if !text.is_empty() => user_input::value::path(Path::new(text.as_ref())),
            _ => Err(mismatch("a path", value)),
        }
    }

    fn rebase(&mut self, folder: &Path) {
        *self = folder.join(&*self);
    }
}

impl Setting for QMgrName {
    fn read(value: &DeValue<'_>) -> Result<Self, String> {
        read_text("the name of a queue manager", value)
    }
}

impl Setting for String {
    fn read(value: &DeValue<'_>) -> Result<Self, String> {
        let DeValue::String(text) = value else { return Err(mismatch("a string", value)) };
        Ok(text.to_string())
    }
}

/// An empty string means `None`.
impl Setting for Option<PathBuf> {
    fn read(value: &DeValue<'_>) -> Result<Self, String> {
        unless_empty(value, || PathBuf::read(value))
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
        unless_empty(value, || match value.as_str() {
            Some(group) if group.starts_with('*') => {
                mq_client::parse_qmgr_or_group(group).map_err(|error| error.to_string())
            }
            _ => QMgrName::read(value),
        })
    }
}

/// An empty string means `None`.
impl Setting for Option<QName> {
    fn read(value: &DeValue<'_>) -> Result<Self, String> {
        unless_empty(value, || read_text("the name of a queue", value))
    }
}

impl<T: Setting> Setting for Vec<T> {
    fn read(value: &DeValue<'_>) -> Result<Self, String> {
        let DeValue::Array(values) = value else { return Err(mismatch("a list", value)) };
        values.iter().map(|value: &Spanned<DeValue<'_>>| T::read(value.get_ref())).collect()
    }

    fn rebase(&mut self, folder: &Path) {
        self.iter_mut().for_each(|value| value.rebase(folder));
    }
}
