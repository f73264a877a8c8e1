//! Typed property values. The element's `dt` attribute gives the type, and its content gives the value.

/// A typed property value.
#[derive(Debug, Clone, PartialEq)]
pub enum PropertyValue {
    /// A null value (`xsi:nil='true'`).
    Null,
    /// The type `boolean`.
    Boolean(bool),
    /// The type `i1`.
    Int8(i8),
    /// The type `i2`.
    Int16(i16),
    /// The type `i4` or `int`.
    Int32(i32),
    /// The type `i8`.
    Int64(i64),
    /// The type `r4`.
    Float32(f32),
    /// The type `r8`.
    Float64(f64),
    /// The type `bin.hex`.
    Bytes(Vec<u8>),
    /// The type `string` or `char`, which is also the default when `dt` is absent.
    String(String),
}

impl PropertyValue {
    /// Parses `text` as the type `dt`. Returns `None` if the type is unknown or the text is invalid for it.
    pub(super) fn parse(dt: &str, text: String) -> Option<Self> {
        let trimmed = text.trim();
        Some(match dt {
            "" | "string" | "char" => Self::String(text),
            "boolean" => Self::Boolean(match trimmed {
                "1" | "true" | "TRUE" => true,
                "0" | "false" | "FALSE" => false,
                _ => return None,
            }),
            "i1" => Self::Int8(trimmed.parse().ok()?),
            "i2" => Self::Int16(trimmed.parse().ok()?),
            "i4" | "int" => Self::Int32(trimmed.parse().ok()?),
            "i8" => Self::Int64(trimmed.parse().ok()?),
            "r4" => Self::Float32(trimmed.parse().ok()?),
            "r8" => Self::Float64(trimmed.parse().ok()?),
            "bin.hex" => Self::Bytes(hex::decode(trimmed).ok()?),
            _ => return None,
        })
    }

    /// Returns the XML attribute that declares the type, with a leading blank.
    pub(super) fn attribute(&self) -> &'static str {
        match self {
            Self::Null => " xsi:nil='true'",
            Self::Boolean(_) => " dt='boolean'",
            Self::Int8(_) => " dt='i1'",
            Self::Int16(_) => " dt='i2'",
            Self::Int32(_) => " dt='i4'",
            Self::Int64(_) => " dt='i8'",
            Self::Float32(_) => " dt='r4'",
            Self::Float64(_) => " dt='r8'",
            Self::Bytes(_) => " dt='bin.hex'",
            Self::String(_) => "",
        }
    }

    /// Returns the value as unescaped text.
    pub(super) fn text(&self) -> String {
        match self {
            Self::Null => String::new(),
            Self::Boolean(value) => u8::from(*value).to_string(),
            Self::Int8(value) => value.to_string(),
            Self::Int16(value) => value.to_string(),
            Self::Int32(value) => value.to_string(),
            Self::Int64(value) => value.to_string(),
            Self::Float32(value) => value.to_string(),
            Self::Float64(value) => value.to_string(),
            Self::Bytes(value) => hex::encode_upper(value),
            Self::String(value) => value.clone(),
        }
    }
}

/// Formats bytes in hexadecimal, and a null value as an empty string.
impl std::fmt::Display for PropertyValue {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Boolean(value) => value.fmt(f),
            other => f.pad(&other.text()),
        }
    }
}

macro_rules! from_types {
    ($($type:ty => $variant:ident),*) => {$(
        impl From<$type> for PropertyValue {
            fn from(value: $type) -> Self {
                Self::$variant(value.into())
            }
        }
    )*};
}

from_types!(&str => String, String => String, bool => Boolean, i32 => Int32, i64 => Int64, f64 => Float64, Vec<u8> => Bytes);

#[cfg(test)]
mod tests {
    use super::*;

    fn check(dt: &str, text: &str, expected: Option<PropertyValue>) {
        assert_eq!(PropertyValue::parse(dt, text.to_owned()), expected, "{dt} {text}");
    }

    #[test]
    fn parses_values_of_each_type() {
        check("", " a ", Some(PropertyValue::String(" a ".to_owned())));
        check("string", "", Some(PropertyValue::String(String::new())));
        check("boolean", "1", Some(PropertyValue::Boolean(true)));
        check("boolean", "false", Some(PropertyValue::Boolean(false)));
        check("boolean", "2", None);
        check("i1", "-128", Some(PropertyValue::Int8(-128)));
        check("i1", "128", None);
        check("i2", "32767", Some(PropertyValue::Int16(32_767)));
        check("i4", " 7 ", Some(PropertyValue::Int32(7)));
        check("int", "7", Some(PropertyValue::Int32(7)));
        check("i4", "", None);
        check("i4", "7.0", None);
        check("i8", "-9223372036854775808", Some(PropertyValue::Int64(i64::MIN)));
        check("r4", "1.5", Some(PropertyValue::Float32(1.5)));
        check("r8", "1.0E-3", Some(PropertyValue::Float64(0.001)));
        check("r8", "x", None);
        check("bin.hex", "00fF", Some(PropertyValue::Bytes(vec![0, 255])));
        check("bin.hex", "0", None);
        check("bin.hex", "0g", None);
        check("date", "x", None);
    }
}
