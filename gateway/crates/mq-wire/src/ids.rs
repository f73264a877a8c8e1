//! Opaque fixed-length identifiers, such as those in the message descriptor.

use std::fmt;

use bytes::BytesMut;

use crate::codec::{Coding, Field};

macro_rules! ids {
    ($($(#[$meta:meta])* $name:ident: $length:literal;)+) => { $(
        $(#[$meta])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub [u8; $length]);

        impl $name {
            /// All zeros, which means that there is no identifier.
            pub const NONE: Self = Self([0; $length]);

            /// Returns `true` if the identifier is all zeros.
            pub fn is_none(&self) -> bool {
                *self == Self::NONE
            }

            /// Parses a hexadecimal string. Short input is padded with zeros.
            pub fn from_hex(text: &str) -> Option<Self> {
                let mut bytes = [0; $length];
                hex::decode_to_slice(text, bytes.get_mut(..text.len() / 2)?).ok()?;
                Some(Self(bytes))
            }
        }

        impl Default for $name {
            fn default() -> Self {
                Self::NONE
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.iter().try_for_each(|b| write!(f, "{b:02X}"))
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(self, f)
            }
        }

        impl Field for $name {
            const LENGTH: usize = $length;
            fn read(bytes: &[u8], coding: Coding) -> Self {
                Self(Field::read(bytes, coding))
            }
            fn write(&self, out: &mut BytesMut, coding: Coding) {
                self.0.write(out, coding);
            }
        }
    )+ };
}

ids! {
    /// A message identifier (24 bytes).
    MsgId: 24;
    /// A correlation identifier (24 bytes).
    CorrelId: 24;
    /// A group identifier (24 bytes).
    GroupId: 24;
    /// An accounting token (32 bytes).
    AccountingToken: 32;
    /// A message token (16 bytes).
    MsgToken: 16;
    /// The logical unit of work identifier of a batch on a message channel (8 bytes).
    Luwid: 8;
}

impl From<MsgId> for CorrelId {
    fn from(id: MsgId) -> Self {
        Self(id.0)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn rejects_invalid_hex() {
        assert_eq!(MsgToken::from_hex("0"), None);
        assert_eq!(MsgToken::from_hex("0G"), None);
        assert_eq!(MsgToken::from_hex("+1"), None);
        assert_eq!(MsgToken::from_hex("ää"), None);
        assert_eq!(MsgToken::from_hex(&"0".repeat(34)), None);
        assert_eq!(MsgToken::from_hex(""), Some(MsgToken::NONE));
    }

    proptest! {
        #[test]
        fn ids_round_trip_through_hex(bytes: [u8; 24]) {
            let id = MsgId(bytes);
            prop_assert_eq!(MsgId::from_hex(&id.to_string()), Some(id));
            prop_assert_eq!(MsgId::from_hex(&id.to_string().to_lowercase()), Some(id));
            prop_assert_eq!(CorrelId::from(id).0, bytes);
        }
    }
}
