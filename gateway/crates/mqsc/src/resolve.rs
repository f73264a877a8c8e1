//! Builds a command from parsed parameters, validating them against the tables. Errors are collected instead
//! of stopping at the first.

mod display;
mod operate;
mod set;

pub(crate) use operate::{DEFAULT_LISTENER, INITIATION_QUEUE, PING_BYTES, SEQUENCE_MAX};

use crate::attributes::Attributes;
use crate::command::{Alter, Command, Define, Delete, Name};
use crate::error::SyntaxErrorKind;
use crate::expected;
use crate::kind::{Kinds, ObjectKind};
use crate::parse::{OffsetError, Parameter, Word};
use crate::table::{ValueType, row};
use crate::value::{Value, ValueError};
use crate::verb::{Noun, Verb};
use crate::words::Attribute;

/// The maximum number of errors reported for one command. Input with more is unlikely to be MQSC.
const ERRORS_MAX: usize = 20;

/// Builds a command from its parameters, or returns the errors in them.
pub(crate) fn resolve(parameters: &[Parameter]) -> Result<Command, Vec<OffsetError>> {
    let command = Resolver { errors: Vec::new(), seen: Vec::new(), noun: "", kinds: Kinds::NONE };
    command.command(parameters)
}

fn has_free_form_name(object: &Parameter) -> bool {
    let is_free =
        |name: &Word| name.quoted && !name.text.trim().is_empty() && Name::new(&name.text, 48).is_err();
    matches!(object.values.as_deref(), Some([name]) if is_free(name))
}

struct Resolver {
    errors: Vec<OffsetError>,
    /// The keywords seen so far, for detecting duplicates. Opposites such as REPLACE and NOREPLACE share one
    /// key.
    seen: Vec<String>,
    /// The command's noun, once it has been parsed.
    noun: &'static str,
    kinds: Kinds,
}

/// Aborts the current command. The error has already been recorded in `errors`.
struct ErrorReported;

impl Resolver {
    fn command(mut self, parameters: &[Parameter]) -> Result<Command, Vec<OffsetError>> {
        match self.verb(parameters) {
            Ok(command) if self.errors.is_empty() => Ok(command),
            Ok(_) | Err(ErrorReported) => Err(self.errors),
        }
    }

    fn report(&mut self, at: &Word, error: SyntaxErrorKind) {
        if self.errors.len() < ERRORS_MAX {
            self.errors.push((at.offset, error));
        }
    }

    fn unknown_parameter_error(&self, verb: Verb, word: &str) -> SyntaxErrorKind {
        let expected = expected::suggestion(word, &expected::parameters(verb, self.noun, self.kinds));
        SyntaxErrorKind::Unknown { verb, word: word.to_owned(), expected }
    }

    fn fail<T>(&mut self, at: &Word, error: SyntaxErrorKind) -> Result<T, ErrorReported> {
        self.report(at, error);
        Err(ErrorReported)
    }

    fn verb(&mut self, parameters: &[Parameter]) -> Result<Command, ErrorReported> {
        let Some((first, rest)) = parameters.split_first() else {
            self.errors.push((0, SyntaxErrorKind::EndOfInput));
            return Err(ErrorReported);
        };
        let word = &first.keyword;
        let Some(verb) = Verb::from_word(&word.value()).filter(|_| first.values.is_none()) else {
            return self.fail(word, SyntaxErrorKind::Verb { word: word.text.clone() });
        };
        if verb == Verb::End {
            if let Some(stray) = rest.first() {
                self.report(&stray.keyword, SyntaxErrorKind::Stray { word: stray.keyword.text.clone() });
            }
            return Ok(Command::End);
        }
        let Some((object, rest)) = rest.split_first() else {
            return self.fail(word, SyntaxErrorKind::NounMissing { verb });
        };
        let Some(noun) = Noun::from_word(&object.keyword.value()).filter(|noun| noun.verbs.contains(&verb))
        else {
            return self
                .fail(&object.keyword, SyntaxErrorKind::Noun { verb, word: object.keyword.text.clone() });
        };
        (self.noun, self.kinds) = (noun.word, noun.kinds);
        match verb {
            // A subscription name can be any text, but only valid object names can be stored. Accept other
            // names without effect.
            Verb::Define if noun.word == "SUB" && has_free_form_name(object) => {
                Ok(Command::NoEffect { verb, noun: noun.word })
            }
            Verb::Define => self.define(noun, object, rest),
            Verb::Alter => self.alter(noun, object, rest),
            Verb::Delete if noun.word == "AUTHREC" => self.authority(true, object, rest),
            Verb::Delete => self.delete(noun, object, rest),
            Verb::Display => self.display(noun, object, rest),
            Verb::Set if noun.word == "AUTHREC" => self.authority(false, object, rest),
            Verb::Set if noun.word == "CHLAUTH" => self.channel_auth(noun, object, rest),
            _ => self.operational_command(verb, noun, object, rest),
        }
    }

    fn define(
        &mut self,
        noun: &Noun,
        object: &Parameter,
        rest: &[Parameter],
    ) -> Result<Command, ErrorReported> {
        let name = self.object_name(noun, object, rest)?;
        let (kind, rest) = self.kind(noun, object, rest)?;
        let (mut like, mut replace, mut attributes) = (None, false, Attributes::new());
        for parameter in rest {
            match parameter.keyword.value().as_str() {
                "REPLACE" => replace = self.option(parameter, "REPLACE"),
                "NOREPLACE" => _ = self.option(parameter, "REPLACE"),
                "LIKE" => {
                    self.check_duplicate(&parameter.keyword, "LIKE");
                    like = Some(self.parse_name(noun, parameter));
                }
                _ => self.attribute(Verb::Define, kind, parameter, &mut attributes),
            }
        }
        Ok(Command::Define(Define { kind, name, like, replace, attributes }))
    }

    fn alter(
        &mut self,
        noun: &Noun,
        object: &Parameter,
        rest: &[Parameter],
    ) -> Result<Command, ErrorReported> {
        let name = self.object_name(noun, object, rest)?;
        let (kind, rest) = self.kind(noun, object, rest)?;
        let (mut force, mut attributes) = (false, Attributes::new());
        for parameter in rest {
            match parameter.keyword.value().as_str() {
                "FORCE" if kind.is_queue() || kind == ObjectKind::QueueManager => {
                    force = self.option(parameter, "FORCE");
                }
                _ => self.attribute(Verb::Alter, kind, parameter, &mut attributes),
            }
        }
        Ok(Command::Alter(Alter { kind, name, force, attributes }))
    }

    fn delete(
        &mut self,
        noun: &Noun,
        object: &Parameter,
        rest: &[Parameter],
    ) -> Result<Command, ErrorReported> {
        let name = self.object_name(noun, object, rest)?;
        if noun.kinds.is_empty() {
            return Ok(Command::NoEffect { verb: Verb::Delete, noun: noun.word });
        }
        let local = noun.kinds.contains(ObjectKind::LocalQueue);
        let (mut purge, mut ignore_state, mut client_table, mut keep_authority) =
            (false, false, false, false);
        for parameter in rest {
            let word = &parameter.keyword;
            match word.value().as_str() {
                "PURGE" if local => purge = self.option(parameter, "PURGE"),
                "NOPURGE" if local => _ = self.option(parameter, "PURGE"),
                "IGNSTATE" => ignore_state = self.parse_yes_no(parameter)?,
                "AUTHREC" => keep_authority = !self.parse_yes_no(parameter)?,
                "CHLTABLE" if noun.kinds == Kinds::CHANNELS => {
                    self.check_duplicate(word, "CHLTABLE");
                    client_table = self.choice(parameter, &["QMGRTBL", "CLNTTBL"])? == 1;
                }
                _ => self.report(word, self.unknown_parameter_error(Verb::Delete, &word.text)),
            }
        }
        let clients = Kinds::of(&[ObjectKind::ClientConnection]);
        let kinds = match noun.kinds {
            Kinds::CHANNELS if client_table => clients,
            Kinds::CHANNELS => Kinds::CHANNELS.without(clients),
            kinds => kinds,
        };
        Ok(Command::Delete(Delete { kinds, name, purge, keep_authority, ignore_state }))
    }

    /// Validates an attribute and its value, and adds it to `into`.
    fn attribute(&mut self, verb: Verb, kind: ObjectKind, parameter: &Parameter, into: &mut Attributes) {
        let keyword = &parameter.keyword;
        let word = keyword.value();
        let Some((attribute, positive)) = Attribute::lookup(&word) else {
            return self.report(keyword, self.unknown_parameter_error(verb, &keyword.text));
        };
        let Some(row) = row(kind, attribute).filter(|row| row.matches_word(&word)) else {
            return self.report(keyword, SyntaxErrorKind::NotOfKind { word, kind });
        };
        if !row.allows(verb) {
            return self.report(keyword, SyntaxErrorKind::ReadOnly { word });
        }
        self.check_duplicate(keyword, attribute.word());
        let value = match (row.values(), &parameter.values) {
            (ValueType::Flag, None) => Ok(Value::Flag(positive)),
            (ValueType::Flag, Some(_)) => return self.expect_no_value(parameter),
            _ if !positive => {
                return self.report(keyword, self.unknown_parameter_error(verb, &keyword.text));
            }
            (_, None) => return self.report(keyword, SyntaxErrorKind::ValueMissing { word }),
            (_, Some(words)) => row.read(words),
        };
        match value {
            Ok(value) => into.set(attribute, value),
            Err(ValueError::TooMany { found, max, .. }) => {
                let source = ValueError::TooMany { value: parameter.raw.clone(), found, max };
                self.report(keyword, SyntaxErrorKind::Value { word, source });
            }
            Err(source) => self.report(keyword, SyntaxErrorKind::Value { word, source }),
        }
    }

    /// Returns the object kind and the remaining parameters. CHLTYPE must directly follow the channel name,
    /// but AUTHTYPE may appear anywhere.
    fn kind<'a>(
        &mut self,
        noun: &Noun,
        object: &Parameter,
        rest: &'a [Parameter],
    ) -> Result<(ObjectKind, Vec<&'a Parameter>), ErrorReported> {
        if let Some(kind) = noun.kinds.single() {
            return Ok((kind, rest.iter().collect()));
        }
        let word = noun.kinds.iter().find_map(ObjectKind::type_words).map_or("", |(word, _)| word);
        let is_type = |parameter: &Parameter| parameter.keyword.value() == word;
        let at = match noun.kinds {
            Kinds::CHANNELS => rest.first().is_some_and(is_type).then_some(0),
            _ => rest.iter().position(is_type),
        };
        let Some(at) = at else {
            let offending = rest.first().map_or(&object.keyword, |next| &next.keyword);
            let error = SyntaxErrorKind::TypeMissing { type_word: word, word: offending.text.clone() };
            return self.fail(offending, error);
        };
        let kind = self.parse_type(noun.kinds, &rest[at])?;
        self.kinds = Kinds::of(&[kind]);
        self.check_duplicate(&rest[at].keyword, word);
        let others = rest.iter().enumerate().filter(|(index, _)| *index != at);
        Ok((kind, others.map(|(_, parameter)| parameter).collect()))
    }

    /// Returns the kind that a CHLTYPE, AUTHTYPE or TYPE parameter specifies.
    fn parse_type(&mut self, kinds: Kinds, parameter: &Parameter) -> Result<ObjectKind, ErrorReported> {
        let value = self.single_word(parameter)?;
        if let Some(kind) = kinds.of_type(&value) {
            return Ok(kind);
        }
        self.report_invalid_choice(&parameter.keyword, &value, &kinds.type_list());
        Err(ErrorReported)
    }

    fn parse_yes_no(&mut self, parameter: &Parameter) -> Result<bool, ErrorReported> {
        let word = parameter.keyword.value();
        self.check_duplicate(&parameter.keyword, &word);
        Ok(self.choice(parameter, &["NO", "YES"])? == 1)
    }

    /// Returns the index of the parameter's value in `words`.
    fn choice(&mut self, parameter: &Parameter, words: &[&str]) -> Result<usize, ErrorReported> {
        let value = self.single_word(parameter)?;
        if let Some(at) = words.iter().position(|word| *word == value) {
            return Ok(at);
        }
        self.report_invalid_choice(&parameter.keyword, &value, &words.join(", "));
        Err(ErrorReported)
    }

    /// Parses an integer in `min..=max`.
    fn number(&mut self, parameter: &Parameter, min: i32, max: i32) -> Result<i32, ErrorReported> {
        let word = parameter.keyword.value();
        self.check_duplicate(&parameter.keyword, &word);
        let Some(value) = self.single_value(parameter) else { return Err(ErrorReported) };
        let (value, values) = (value.value(), ValueType::Int { min, max, words: &[] });
        match values.read_one(&value, false) {
            Ok(Value::Int(number)) => Ok(number),
            Ok(_) => Err(ErrorReported),
            Err(source) => self.fail(&parameter.keyword, SyntaxErrorKind::Value { word, source }),
        }
    }

    /// Parses the object name that follows the noun. Returns a blank name if the noun takes none.
    fn object_name(
        &mut self,
        noun: &Noun,
        object: &Parameter,
        rest: &[Parameter],
    ) -> Result<Name, ErrorReported> {
        if noun.name_length_max == 0 {
            self.expect_no_value(object);
            return Ok(Name::BLANK);
        }
        self.require_name(noun, object, rest)?;
        Ok(self.parse_name(noun, object))
    }

    fn require_name(
        &mut self,
        noun: &Noun,
        object: &Parameter,
        rest: &[Parameter],
    ) -> Result<(), ErrorReported> {
        let offending = match &object.values {
            None => rest.first().map_or(&object.keyword, |next| &next.keyword),
            Some(values) if values.iter().all(|value| value.text.trim().is_empty()) => &object.keyword,
            Some(_) => return Ok(()),
        };
        self.fail(offending, SyntaxErrorKind::NameMissing { noun: noun.word, word: offending.text.clone() })
    }

    /// Parses a parameter's single value as a name. On error, records it and returns a blank name.
    fn parse_name(&mut self, noun: &Noun, parameter: &Parameter) -> Name {
        let Some(word) = self.single_value(parameter) else { return Name::BLANK };
        match Name::new(&word.value(), noun.name_length_max) {
            Ok(name) => name,
            Err(source) => {
                self.report(word, SyntaxErrorKind::Name { name: word.text.clone(), source });
                Name::BLANK
            }
        }
    }

    /// Validates an object name.
    fn check_name(&mut self, word: &Word, length_max: usize) -> Result<Name, ErrorReported> {
        Name::new(&word.value(), length_max)
            .or_else(|source| self.fail(word, SyntaxErrorKind::Name { name: word.text.clone(), source }))
    }

    /// Returns the only value of a parameter. Records an error unless there is exactly one.
    fn single_value<'a>(&mut self, parameter: &'a Parameter) -> Option<&'a Word> {
        let keyword = &parameter.keyword;
        let word = keyword.text.clone();
        match parameter.values.as_deref() {
            Some([value]) => return Some(value),
            None => self.report(keyword, SyntaxErrorKind::ValueMissing { word }),
            Some([]) => self.report(keyword, SyntaxErrorKind::Value { word, source: ValueError::Empty }),
            Some(several) => {
                let source =
                    ValueError::TooMany { value: parameter.raw.clone(), found: several.len(), max: 1 };
                self.report(keyword, SyntaxErrorKind::Value { word, source });
            }
        }
        None
    }

    fn single_word(&mut self, parameter: &Parameter) -> Result<String, ErrorReported> {
        self.single_value(parameter).map(Word::value).ok_or(ErrorReported)
    }

    fn report_invalid_choice(&mut self, keyword: &Word, value: &str, allowed: &str) {
        let source = ValueError::NotChoice { value: value.to_owned(), allowed: allowed.to_owned() };
        self.report(keyword, SyntaxErrorKind::Value { word: keyword.value(), source });
    }

    /// Accepts a keyword that takes no value. Opposite keywords pass the same `key`, so that using both is an
    /// error. Always returns `true`, for the caller to assign to its flag.
    fn option(&mut self, parameter: &Parameter, key: &str) -> bool {
        self.expect_no_value(parameter);
        self.check_duplicate(&parameter.keyword, key);
        true
    }

    fn expect_no_value(&mut self, parameter: &Parameter) {
        if let Some(values) = &parameter.values {
            let value = match &values[..] {
                [one] => one.value(),
                _ => parameter.raw.clone(),
            };
            let error = SyntaxErrorKind::BareWord { word: parameter.keyword.value(), value };
            self.report(&parameter.keyword, error);
        }
    }

    fn check_duplicate(&mut self, keyword: &Word, key: &str) {
        if self.seen.iter().any(|seen| seen == key) {
            self.report(keyword, SyntaxErrorKind::Duplicate { word: keyword.value() });
        } else {
            self.seen.push(key.to_owned());
        }
    }
}
