//! An exit's `options` table, with its position in the configuration for error messages.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::de::{DeserializeOwned, IntoDeserializer};
use serde_ignored::Path as KeyPath;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use crate::ExitError;

/// The `options` of an `[[exit]]` section. Its type is known only to the exit's constructor.
#[doc(hidden)]
#[derive(Clone, Default)]
pub struct OptionsTable {
    values: toml::Table,
    file: PathBuf,
    /// The whole file. A parsed table borrows from its text, so it is parsed again when positions are needed.
    text: Arc<str>,
    /// The index of the section, or `None` if the text has only the options.
    section: Option<usize>,
}

impl OptionsTable {
    pub(crate) fn new(values: toml::Table) -> Self {
        Self { text: values.to_string().into(), values, ..Self::default() }
    }

    /// Records where the table was read from.
    pub fn set_source(&mut self, file: &Path, text: Arc<str>, section: Option<usize>) {
        (self.file, self.text, self.section) = (file.to_owned(), text, section);
    }

    pub fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    pub(super) fn directory(&self) -> &Path {
        self.file.parent().unwrap_or(Path::new(""))
    }

    pub(super) fn deserialize<T: DeserializeOwned>(&self) -> Result<T, ExitError> {
        let (table, mut unknown) = (self.parse()?, None);
        let result = serde_ignored::deserialize(table.clone().into_deserializer(), |path| {
            let offset = find(&table, &path).unwrap_or(&table).span().start;
            unknown.get_or_insert_with(|| (offset, format!("unknown option `{path}`").replace(".?", "")));
        });
        match (result, unknown) {
            (Ok(options), None) => Ok(options),
            (Ok(_), Some((offset, why))) => Err(self.error_at(offset, &why)),
            // A misspelt key is usually the cause of a missing one.
            (Err(error), Some((offset, why))) => {
                Err(self.error_at(offset, &format!("{why}; {}", error.message())))
            }
            (Err(error), None) => {
                Err(self.error_at(error.span().unwrap_or(table.span()).start, error.message()))
            }
        }
    }

    /// Returns an error that is located at an option's value, or else at the table.
    pub(super) fn error_at_key(&self, key: Option<&str>, why: &str) -> ExitError {
        let offset = self
            .parse()
            .map(|table| key.and_then(|key| table.get_ref().get(key)).unwrap_or(&table).span().start);
        self.error_at(offset.unwrap_or_default(), why)
    }

    fn error_at(&self, offset: usize, why: &str) -> ExitError {
        if self.file.as_os_str().is_empty() {
            return ExitError::failed(why);
        }
        let before = self.text.get(..offset).unwrap_or_default();
        ExitError::Configuration {
            file: self.file.clone(),
            line: before.matches('\n').count() + 1,
            column: before.chars().rev().take_while(|character| *character != '\n').count() + 1,
            why: why.to_owned(),
        }
    }

    fn parse(&self) -> Result<Spanned<DeValue<'_>>, ExitError> {
        let (root, errors) = DeTable::parse_recoverable(&self.text);
        // The gateway reports the syntax errors of a whole configuration.
        if let Some(error) = errors.first().filter(|_| self.section.is_none()) {
            return Err(self.error_at(error.span().unwrap_or_default().start, error.message()));
        }
        let root = DeValue::Table(root.into_inner());
        let Some(section) = self.section.and_then(|index| root.get("exit")?.get_ref().get(index)) else {
            return Ok(Spanned::new(0..0, root));
        };
        let empty = || Spanned::new(section.span(), DeValue::Table(DeTable::new()));
        Ok(section.get_ref().get("options").cloned().unwrap_or_else(empty))
    }
}

fn find<'a, 't>(table: &'a Spanned<DeValue<'t>>, path: &KeyPath<'_>) -> Option<&'a Spanned<DeValue<'t>>> {
    match path {
        KeyPath::Root => Some(table),
        KeyPath::Seq { parent, index } => find(table, parent)?.get_ref().get(*index),
        KeyPath::Map { parent, key } => find(table, parent)?.get_ref().get(key.as_str()),
        KeyPath::Some { parent } | KeyPath::NewtypeStruct { parent } | KeyPath::NewtypeVariant { parent } => {
            find(table, parent)
        }
    }
}

/// Ignores the position, so that moving a section is not a change.
impl PartialEq for OptionsTable {
    fn eq(&self, other: &Self) -> bool {
        self.values == other.values
    }
}

/// Omits the values, which may contain a secret.
impl fmt::Debug for OptionsTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.values.keys()).finish()
    }
}
