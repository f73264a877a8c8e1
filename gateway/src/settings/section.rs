//! The `section!` macro, which declares a configuration section's keys, types, ranges, defaults and docs in
//! one place, and the code that reads a section.

use std::path::Path;

use toml::de::{DeTable, DeValue};

use super::nearest::nearest;
use super::problem::Source;

/// A table of the configuration file.
pub trait Section: Default {
    /// The section name.
    const NAME: &'static str;
    /// The keys that the section accepts.
    const KEYS: &'static [&'static str];

    /// Sets one of [`Section::KEYS`]. The error message does not include a location.
    fn set(&mut self, key: &str, value: &DeValue<'_>) -> Result<(), String>;

    /// Resolves a key's relative paths against `folder`.
    fn rebase(&mut self, key: &str, folder: &Path);

    /// Formats the value of one of [`Section::KEYS`] for display.
    fn shown(&self, key: &str) -> String;

    /// Suggests how to write a value that [`Section::set`] rejected, if its intent is clear.
    #[doc(hidden)]
    fn suggest_spelling(_key: &str, _value: &DeValue<'_>) -> Option<String> {
        None
    }
}

/// Reads a section. Each invalid key is reported to `source` and keeps its default.
pub(super) fn read_section<S: Section>(table: &DeTable<'_>, source: &mut Source<'_>) -> S {
    read_with_defaults(S::default(), table, source)
}

/// Like [`read_section`], but takes the defaults from `section`.
pub(super) fn read_with_defaults<S: Section>(
    mut section: S,
    table: &DeTable<'_>,
    source: &mut Source<'_>,
) -> S {
    for (key, value) in table {
        let name: &str = key.get_ref();
        if !S::KEYS.contains(&name) {
            source.problem(key.span(), unknown_key::<S>(name));
            continue;
        }
        match section.set(name, value.get_ref()) {
            Ok(()) => section.rebase(name, source.folder()),
            Err(message) => {
                let hint =
                    S::suggest_spelling(name, value.get_ref()).map(|spelling| format!("; write {spelling}"));
                source.problem(
                    value.span(),
                    format!("[{}] {name}: {message}{}", S::NAME, hint.unwrap_or_default()),
                );
            }
        }
    }
    section
}

fn unknown_key<S: Section>(name: &str) -> String {
    let start = format!("unknown key `{name}` in [{}]", S::NAME);
    if let Some(known) = nearest(name, S::KEYS.iter().copied()) {
        return format!("{start}, did you mean `{known}`?");
    }
    match super::sections().iter().find(|(_, keys)| keys.contains(&name)) {
        Some((section, _)) => format!("{start}; it belongs in [{section}]"),
        None => format!("{start}; expected one of {}", S::KEYS.join(", ")),
    }
}

/// Declares a section: the struct, its defaults, its keys and how each is read and checked.
macro_rules! section {
    (
        $(#[$meta:meta])*
        pub struct $name:ident, $title:literal {
            $($(#[$key_meta:meta])+ $key:ident: $ty:ty = $default:expr $(, in $range:expr)?;)+
        }
    ) => {
        $(#[$meta])*
        #[derive(Debug, Clone, PartialEq)]
        pub struct $name {
            $($(#[$key_meta])+ pub $key: $ty,)+
        }

        impl Default for $name {
            fn default() -> Self {
                Self { $($key: $default,)+ }
            }
        }

        impl $crate::settings::section::Section for $name {
            const NAME: &'static str = $title;
            const KEYS: &'static [&'static str] = &[$(stringify!($key)),+];

            fn set(&mut self, key: &str, value: &toml::de::DeValue<'_>) -> Result<(), String> {
                match key {
                    $(stringify!($key) => {
                        let read = <$ty as $crate::settings::setting::Setting>::read(value);
                        $(
                            let range: std::ops::RangeInclusive<$ty> = $range;
                            if let toml::de::DeValue::Integer(number) = value
                                && !read.as_ref().is_ok_and(|value| range.contains(value))
                            {
                                let (low, high) = (range.start(), range.end());
                                return Err(format!("{number} is out of range: must be from {low} to {high}"));
                            }
                        )?
                        self.$key = read?;
                    })+
                    _ => {}
                }
                Ok(())
            }

            fn suggest_spelling(key: &str, value: &toml::de::DeValue<'_>) -> Option<String> {
                match key {
                    $(stringify!($key) => {
                        <$ty as $crate::settings::setting::Setting>::suggest_spelling(key, value)
                    })+
                    _ => None,
                }
            }

            fn shown(&self, key: &str) -> String {
                match key {
                    $(stringify!($key) => $crate::settings::changes::DisplaySetting::display_value(&self.$key),)+
                    _ => String::new(),
                }
            }

            fn rebase(&mut self, key: &str, folder: &std::path::Path) {
                $(if key == stringify!($key) {
                    $crate::settings::setting::Setting::rebase(&mut self.$key, folder);
                })+
            }
        }
    };
}

pub(super) use section;
