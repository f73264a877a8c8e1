//! The macros that generate this crate's wire types: [`wire_struct!`] for versioned structures,
//! [`sized_struct!`] for structures whose length determines their fields, [`constants!`] for families of
//! codes, and `flags!` for bit sets.

/// Declares an MQ structure from its identifier, versions, fields and defaults, as listed in the IBM MQ
/// reference.
///
/// Generates a type with a `version` field, `Default`, `ID`, `FIELDS` (name, offset, length, version),
/// `length`, `decode` and `encode`. The declared length of each version is checked against its fields at
/// compile time.
#[macro_export]
macro_rules! wire_struct {
    (
        $(#[$meta:meta])*
        pub struct $name:ident, $title:literal, id $id:literal, initial version $initial:literal {
            $(version $version:literal, length $length:literal {
                $($(#[$field_meta:meta])* $field:ident: $ty:ty = $default:expr,)*
            })+
        }
    ) => {
        $(#[$meta])*
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub struct $name {
            /// The structure version, which determines the fields that are encoded.
            pub version: i32,
            $($($(#[$field_meta])* pub $field: $ty,)*)+
        }

        impl Default for $name {
            fn default() -> Self {
                Self { version: $initial, $($($field: $default,)*)+ }
            }
        }

        impl $name {
            /// The structure's name in the IBM MQ reference.
            pub const TITLE: &'static str = $title;
            /// The structure identifier.
            pub const ID: [u8; 4] = *$id;
            /// Each version with its length in bytes.
            pub const VERSIONS: &'static [(i32, usize)] = &[$(($version, $length)),+];
            /// The name, offset, length and first version of each field.
            pub const FIELDS: &'static [$crate::FieldInfo] = &{
                const COUNT: usize = 2 $($(+ { let _ = stringify!($field); 1 })*)+;
                let mut fields = [$crate::FieldInfo { name: "StrucId", offset: 0, length: 4, version: 0 }; COUNT];
                fields[1] = $crate::FieldInfo { name: "version", offset: 4, length: 4, version: 0 };
                let (mut _next, mut _offset) = (2, 8);
                $(
                    $(
                        let length = <$ty as $crate::Field>::LENGTH;
                        fields[_next] = $crate::FieldInfo {
                            name: stringify!($field), offset: _offset, length, version: $version,
                        };
                        _offset += length;
                        _next += 1;
                    )*
                    assert!(_offset == $length, concat!($title, ": the fields do not add up to the length"));
                )+
                fields
            };

            /// Returns the encoded length of `version`. An unknown version gets the length of the nearest
            /// known one.
            pub fn length(version: i32) -> usize {
                let mut length = 0;
                for (known, bytes) in Self::VERSIONS {
                    if *known <= version || length == 0 {
                        length = *bytes;
                    }
                }
                length
            }

            /// Decodes any known version of the structure.
            pub fn decode(reader: &mut $crate::Reader<'_>) -> Result<Self, $crate::DecodeError> {
                reader.struc_id($title, Self::ID)?;
                let at_version = reader.clone();
                let version: i32 = reader.field($title, "Version")?;
                if !Self::VERSIONS.iter().any(|(known, _)| *known == version) {
                    let kind = $crate::DecodeErrorKind::Version { found: version };
                    return Err(at_version.error($title, "Version", kind));
                }
                #[allow(unused_mut, reason = "a structure may have no field of its own")]
                let mut value = Self { version, ..Self::default() };
                $(if version >= $version {
                    $(value.$field = reader.field($title, stringify!($field))?;)*
                })+
                Ok(value)
            }

            /// Appends the structure with the fields of its version.
            pub fn encode(&self, writer: &mut $crate::Writer<'_>) {
                writer.struc_id(Self::ID);
                writer.field(&self.version);
                $(if self.version >= $version {
                    $(writer.field(&self.$field);)*
                })+
            }
        }
    };
}

/// Declares a structure that gained fields across protocol levels and has no reliable version, so its length
/// determines which fields are present. Missing fields decode as zeros, and bytes after the last known field
/// are kept. Encoding reproduces the original length and trailing bytes.
///
/// `least` is the minimum length, and `whole` is the length with all known fields. Generates a type with
/// `length` (the length of the known part), `tail` (the bytes after it), `Default` (with all fields), `ID`,
/// `LEAST`, `WHOLE`, `FIELDS`, `decode` and `encode`.
#[macro_export]
macro_rules! sized_struct {
    (
        $(#[$meta:meta])*
        pub struct $name:ident, $title:literal, id $id:literal, least $least:literal, whole $whole:literal {
            $($(#[$field_meta:meta])* $field:ident: $ty:ty = $default:expr,)*
        }
    ) => {
        $(#[$meta])*
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub struct $name {
            /// The encoded length, including the identifier but not `tail`. It determines which fields are
            /// present.
            pub length: usize,
            $($(#[$field_meta])* pub $field: $ty,)*
            /// The bytes after the last known field.
            pub tail: bytes::Bytes,
        }

        impl Default for $name {
            fn default() -> Self {
                Self { length: Self::WHOLE, $($field: $default,)* tail: bytes::Bytes::new() }
            }
        }

        impl $name {
            /// The structure's name in the IBM MQ reference.
            pub const TITLE: &'static str = $title;
            /// The structure identifier.
            pub const ID: [u8; 4] = *$id;
            /// The minimum length in bytes.
            pub const LEAST: usize = $least;
            /// The length in bytes with all known fields.
            pub const WHOLE: usize = $whole;
            /// The name, offset and length of each field.
            pub const FIELDS: &'static [$crate::FieldInfo] = &{
                const COUNT: usize = 1 $(+ { let _ = stringify!($field); 1 })*;
                let mut fields = [$crate::FieldInfo { name: "StrucId", offset: 0, length: 4, version: 0 }; COUNT];
                let (mut _next, mut _offset) = (1, 4);
                $(
                    let length = <$ty as $crate::Field>::LENGTH;
                    fields[_next] = $crate::FieldInfo {
                        name: stringify!($field), offset: _offset, length, version: 0,
                    };
                    _offset += length;
                    _next += 1;
                )*
                assert!(_offset == $whole, concat!($title, ": the fields do not add up to the length"));
                fields
            };

            /// Decodes the structure from the next `length` bytes. `length` must be at least [`Self::LEAST`].
            pub fn decode(reader: &mut $crate::Reader<'_>, length: usize) -> Result<Self, $crate::DecodeError> {
                let start = reader.clone();
                reader.struc_id($title, Self::ID)?;
                let left = length.min(start.rest().len());
                if left < length.max(Self::LEAST) {
                    let cut = Self::FIELDS.iter().find(|field| field.offset + field.length > left);
                    let (name, offset) = cut.map_or(("tail", Self::WHOLE), |field| (field.name, field.offset));
                    let kind = $crate::DecodeErrorKind::Truncated { needed: length.max(Self::LEAST), left };
                    let offset = start.position() + offset;
                    return Err($crate::DecodeError { structure: $title, field: name, offset, kind });
                }
                let bytes = reader.take($title, "tail", length - 4)?;
                let known = bytes.len().min(Self::WHOLE - 4);
                let mut padded = [0; $whole];
                padded[4..4 + known].copy_from_slice(&bytes[..known]);
                let mut fields = $crate::Reader::new(&padded[4..], reader.coding());
                Ok(Self {
                    length: known + 4,
                    $($field: fields.field($title, stringify!($field))?,)*
                    tail: bytes::Bytes::copy_from_slice(&bytes[known..]),
                })
            }

            /// Appends the first `length` bytes of the structure, followed by `tail`.
            pub fn encode(&self, writer: &mut $crate::Writer<'_>) {
                let mut whole = bytes::BytesMut::with_capacity(Self::WHOLE);
                let mut fields = writer.with_buffer(&mut whole);
                fields.struc_id(Self::ID);
                $(fields.field(&self.$field);)*
                writer.raw(&whole[..self.length.clamp(Self::LEAST, Self::WHOLE)]);
                writer.raw(&self.tail);
            }
        }
    };
}

/// Declares a family of codes, each with a name, value and description.
///
/// Generates a newtype with associated constants, so that unknown values are preserved. The value is an `i32`
/// unless the declaration specifies another type, as in `pub struct SegmentType(u8), ...`. If the codes have
/// several prefixes, write one block for each prefix.
#[macro_export]
macro_rules! constants {
    (
        $(#[$meta:meta])*
        pub struct $name:ident, $($prefix:literal { $($constant:ident = $value:literal, $meaning:literal;)+ })+
    ) => {
        $crate::constants! {
            $(#[$meta])*
            pub struct $name(i32), $($prefix { $($constant = $value, $meaning;)+ })+
        }
    };
    (
        $(#[$meta:meta])*
        pub struct $name:ident($repr:ty), $($prefix:literal {
            $($constant:ident = $value:literal, $meaning:literal;)+
        })+
    ) => {
        $(#[$meta])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
        pub struct $name(pub $repr);

        impl $name {
            $($(#[doc = concat!("`", $prefix, stringify!($constant), "` (", stringify!($value), "): ", $meaning)]
            pub const $constant: Self = Self($value);)+)+

            /// Every known code.
            pub const ALL: &'static [Self] = &[$($(Self::$constant),+),+];

            /// Returns the code's name in the IBM MQ reference, or `None` for an unknown code.
            pub const fn name(self) -> Option<&'static str> {
                match self.0 {
                    $($($value => Some(concat!($prefix, stringify!($constant))),)+)+
                    _ => None,
                }
            }

            /// Returns the code's description, or `None` for an unknown code.
            pub const fn meaning(self) -> Option<&'static str> {
                match self.0 {
                    $($($value => Some($meaning),)+)+
                    _ => None,
                }
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                match self.name() {
                    Some(name) => write!(f, "{} ({name})", self.0),
                    None => write!(f, "{}", self.0),
                }
            }
        }

        impl std::fmt::Debug for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                std::fmt::Display::fmt(self, f)
            }
        }

        impl $crate::Field for $name {
            const LENGTH: usize = <$repr as $crate::Field>::LENGTH;
            fn read(bytes: &[u8], coding: $crate::Coding) -> Self {
                Self(<$repr as $crate::Field>::read(bytes, coding))
            }
            fn write(&self, out: &mut bytes::BytesMut, coding: $crate::Coding) {
                $crate::Field::write(&self.0, out, coding);
            }
        }
    };
}

/// Declares bit sets of one or more bytes. Unknown bits are preserved.
macro_rules! flags {
    ($($(#[doc = $name_doc:literal])* $name:ident($repr:ty) {
        $($(#[doc = $doc:literal])* $flag:ident = $value:literal;)+
    })+) => { $(
        bitflags::bitflags! {
            $(#[doc = $name_doc])*
            #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
            pub struct $name: $repr {
                $($(#[doc = $doc])* const $flag = $value;)+
                const _ = !0;
            }
        }

        impl $name {
            /// Returns the set bits that have no name.
            pub fn unknown(self) -> $repr {
                self.bits() & !(0 $(| $value)+)
            }

            /// Returns the shortest list of names that covers the known set bits, without their MQ prefix. If
            /// one option includes another, only the broader one is listed.
            pub fn names(self) -> Vec<&'static str> {
                let mut known = [$(($value, stringify!($flag))),+];
                known.sort_by_key(|(bits, _): &($repr, _)| std::cmp::Reverse(bits.count_ones()));
                let mut left = self.bits();
                let mut names = Vec::new();
                for (bits, name) in known {
                    if left & bits == bits {
                        left &= !bits;
                        names.push((bits, name));
                    }
                }
                names.sort_unstable();
                names.into_iter().map(|(_, name)| name).collect()
            }
        }

        impl $crate::Field for $name {
            const LENGTH: usize = <$repr as $crate::Field>::LENGTH;
            fn read(bytes: &[u8], coding: $crate::Coding) -> Self {
                Self::from_bits_retain(<$repr as $crate::Field>::read(bytes, coding))
            }
            fn write(&self, out: &mut bytes::BytesMut, coding: $crate::Coding) {
                $crate::Field::write(&self.bits(), out, coding);
            }
        }
    )+ };
}
