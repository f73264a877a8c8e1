//! Decides which message properties MQGET returns (see MQGMO "Options" and PropertyControl in the IBM MQ
//! reference).

use bytes::Bytes;

use super::properties::has_compat_property;
use super::without_properties;
use crate::{DataDescription, GetOptions, Reason};

/// How MQGET returns message properties. This is the queue's PROPCTL attribute (MQPROP_*).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum PropertyControl {
    /// COMPAT: return all properties in an MQRFH2 if any is in `mcd`, `jms`, `usr` or `mqext`, and otherwise
    /// none.
    #[default]
    Compatibility,
    /// NONE: remove all properties.
    None,
    /// ALL: return all properties in an MQRFH2.
    All,
    /// FORCE: return all properties in an MQRFH2, even if the application passes a message handle.
    ForceMqrfh2,
    /// V6COMPAT: return an MQRFH2 exactly as it was put.
    V6Compatibility,
}

impl PropertyControl {
    /// Converts an MQIA_PROPERTY_CONTROL value, or returns `None` if it is unknown.
    pub const fn from_value(value: i32) -> Option<Self> {
        Some(match value {
            0 => Self::Compatibility,
            1 => Self::None,
            2 => Self::All,
            3 => Self::ForceMqrfh2,
            4 => Self::V6Compatibility,
            _ => return None,
        })
    }

    /// Returns the MQIA_PROPERTY_CONTROL value.
    pub const fn value(self) -> i32 {
        self as i32
    }

    /// Returns the setting that applies to an MQGET with these options.
    ///
    /// Fails with reason 2046 if more than one property option is set, and with 2460 if
    /// MQGMO_PROPERTIES_IN_HANDLE is set without a handle.
    pub fn for_get(self, options: GetOptions, has_handle: bool) -> Result<Self, Reason> {
        const OPTIONS: GetOptions = GetOptions::PROPERTIES_FORCE_MQRFH2
            .union(GetOptions::NO_PROPERTIES)
            .union(GetOptions::PROPERTIES_IN_HANDLE)
            .union(GetOptions::PROPERTIES_COMPATIBILITY);
        let option = options.intersection(OPTIONS);
        if option.bits().count_ones() > 1 {
            return Err(Reason::OPTIONS_ERROR);
        }
        Ok(match option {
            GetOptions::PROPERTIES_FORCE_MQRFH2 => Self::ForceMqrfh2,
            GetOptions::NO_PROPERTIES => Self::None,
            GetOptions::PROPERTIES_COMPATIBILITY => Self::Compatibility,
            GetOptions::PROPERTIES_IN_HANDLE if !has_handle => return Err(Reason::HMSG_ERROR),
            GetOptions::PROPERTIES_IN_HANDLE => Self::All,
            // No property option is set (MQGMO_PROPERTIES_AS_Q_DEF).
            _ if has_handle => Self::All,
            _ => self,
        })
    }
}

/// Returns the message as an MQGET with `options` receives it from a queue whose PROPCTL is `control`.
///
/// An MQRFH2 that cannot be decoded is treated as data and kept. If the application passes a message handle,
/// the properties also stay in the data, because a channel has no other way to carry them, and the client
/// library extracts them. PROPCTL is then ignored, but MQGMO_NO_PROPERTIES still applies. Fails in the same
/// cases as [`PropertyControl::for_get`].
pub fn deliver(
    control: PropertyControl,
    options: GetOptions,
    has_handle: bool,
    description: DataDescription,
    data: &Bytes,
) -> Result<(DataDescription, Bytes), Reason> {
    let control = control.for_get(options, has_handle)?;
    let keep_properties = match control {
        PropertyControl::None => false,
        PropertyControl::Compatibility => has_compat_property(description, data),
        _ => true,
    };
    Ok(if keep_properties { (description, data.clone()) } else { without_properties(description, data) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Ccsid, Encoding, FormatName, Properties, PropertyValue, prepend_properties};

    const TEXT: DataDescription =
        DataDescription { format: FormatName::STRING, encoding: Encoding::LITTLE, ccsid: Ccsid::LATIN_1 };

    /// Builds a message with one property called `name`.
    fn message(name: &str) -> (DataDescription, Bytes) {
        let mut properties = Properties::default();
        properties.set(name, PropertyValue::Int32(5)).unwrap();
        prepend_properties(&properties, TEXT, &Bytes::from_static(b"body"))
    }

    #[test]
    fn propctl_and_options_select_properties() {
        use GetOptions as G;
        use PropertyControl::{All, Compatibility, ForceMqrfh2, None, V6Compatibility};
        let plain = (TEXT, Bytes::from_static(b"body"));
        // The last two columns show whether a property in `usr`, and one in a custom folder, is delivered.
        for (control, options, has_handle, usr, custom) in [
            (Compatibility, G::empty(), false, true, false),
            (None, G::empty(), false, false, false),
            (All, G::empty(), false, true, true),
            (ForceMqrfh2, G::empty(), false, true, true),
            (V6Compatibility, G::empty(), false, true, true),
            (None, G::PROPERTIES_FORCE_MQRFH2, false, true, true),
            (All, G::NO_PROPERTIES, false, false, false),
            (ForceMqrfh2, G::NO_PROPERTIES, true, false, false),
            (All, G::PROPERTIES_COMPATIBILITY, false, true, false),
            (None, G::PROPERTIES_COMPATIBILITY, false, true, false),
            (None, G::PROPERTIES_IN_HANDLE, true, true, true),
            (None, G::empty(), true, true, true),
        ] {
            for (name, is_delivered) in [("size", usr), ("app.size", custom)] {
                let (description, data) = message(name);
                let found =
                    deliver(control, options | G::WAIT | G::CONVERT, has_handle, description, &data).unwrap();
                let expected = if is_delivered { (description, data) } else { plain.clone() };
                assert_eq!(found, expected, "{control:?} {options:?} {has_handle} {name}");
            }
        }
    }

    #[test]
    fn rejects_invalid_property_options() {
        let (description, data) = message("a");
        let refused = |options, has_handle| {
            deliver(PropertyControl::All, options, has_handle, description, &data).unwrap_err()
        };
        let two = GetOptions::NO_PROPERTIES | GetOptions::PROPERTIES_COMPATIBILITY;
        assert_eq!(refused(two, false), Reason::OPTIONS_ERROR);
        assert_eq!(refused(GetOptions::PROPERTIES_IN_HANDLE, false), Reason::HMSG_ERROR);
    }

    #[test]
    fn property_control_values_round_trip() {
        for value in 0..5 {
            assert_eq!(PropertyControl::from_value(value).map(PropertyControl::value), Some(value));
        }
        assert_eq!((PropertyControl::from_value(-1), PropertyControl::from_value(5)), (None, None));
        assert_eq!(PropertyControl::default().value(), 0);
    }
}
