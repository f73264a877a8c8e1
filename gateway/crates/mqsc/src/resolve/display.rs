//! Parses DISPLAY commands, including the name pattern, type, attribute list, WHERE and selection parameters.

use mq_wire::NameError;

use super::{ErrorReported, Resolver};
use crate::command::{AttributeSelection, Command, Display, MatchMode, Pattern};
use crate::error::SyntaxErrorKind;
use crate::filter::Filter;
use crate::kind::{Kinds, ObjectKind, queue_type};
use crate::parse::{Parameter, Word};
use crate::table::{group, row};
use crate::value::Value;
use crate::verb::{Noun, Verb};
use crate::words::Attribute;

/// DISPLAY keywords that are accepted and ignored, because they request unsupported MQ features or data that
/// is always shown.
const IGNORED_KEYWORDS: &[&str] =
    &["CHINIT", "CLUSINFO", "CURRENT", "MONITOR", "SYSTEM", "CLUSTER", "PUBSUB"];

impl Resolver {
    pub(super) fn display(
        &mut self,
        noun: &Noun,
        object: &Parameter,
        rest: &[Parameter],
    ) -> Result<Command, ErrorReported> {
        if noun.kinds.is_empty() {
            return Ok(Command::Display(Display::new(Kinds::NONE, Pattern::ALL, AttributeSelection::All)));
        }
        let mut display =
            Display::new(noun.kinds, self.pattern(noun, object, rest)?, AttributeSelection::All);
        let (mut all, mut identified, mut listed) = (false, false, Vec::new());
        let (is_status_display, selects) = (noun.kinds.iter().all(is_status), accepts_selection(noun.kinds));
        let is_name_keyword = |word: &str| noun.kinds.iter().any(|kind| kind.name_word() == word);
        // A status display defaults to queues or connections. Their handles must be requested with TYPE.
        if let Some(kind) = noun.kinds.iter().next().filter(|_| is_status_display) {
            display.kinds = Kinds::of(&[kind]);
        }
        for parameter in rest {
            let word = &parameter.keyword;
            let value = word.value();
            match value.as_str() {
                "ALL" => all = self.option(parameter, "ALL"),
                "WHERE" => {
                    self.check_duplicate(word, "WHERE");
                    display.filter = Some(self.filter(noun.kinds, parameter)?);
                }
                // Name and type are always shown. A type keyword with a value selects that type.
                word if is_name_keyword(word) && parameter.values.is_none() => identified = true,
                "TYPE" | "QTYPE" | "CHLTYPE" | "AUTHTYPE" if is_type_keyword(noun.kinds, &value) => {
                    self.check_duplicate(word, "TYPE");
                    if parameter.values.is_some() {
                        display.kinds = self.parse_type_filter(noun.kinds, parameter)?;
                    }
                }
                "PROFILE" | "OBJNAME" if is_name_keyword(&value) => {
                    self.check_duplicate(word, &value);
                    let Some(name) = self.single_value(parameter) else { return Err(ErrorReported) };
                    display.pattern = Pattern::from_profile(&name.value());
                }
                "SAVED" if noun.kinds.contains(ObjectKind::ChannelStatus) => {
                    self.expect_no_value(parameter);
                    display.select.push((Attribute::SAVED, Value::Flag(true)));
                }
                "SHORT" if noun.kinds.contains(ObjectKind::ChannelStatus) => {
                    self.expect_no_value(parameter);
                    identified = true;
                }
                "MATCH" if selects => {
                    self.check_duplicate(word, "MATCH");
                    display.matching = self.parse_match_mode(parameter)?;
                }
                "OPENTYPE" | "URDISP" | "SERVCOMP" if is_status_display || selects => {
                    self.check_duplicate(word, &value);
                    self.single_word(parameter)?;
                }
                other
                    if IGNORED_KEYWORDS.contains(&other)
                        && parameter.values.is_none()
                        && self.find_attribute(noun.kinds, other).is_none() => {}
                _ if parameter.values.is_some() && selects => self.add_selection(&mut display, parameter),
                other => self.add_display_attribute(noun.kinds, parameter, other, &mut listed),
            }
        }
        let has_names = noun.name_length_max > 0 || shows_all_by_default(noun.kinds);
        display.show = match display.pattern {
            _ if all => AttributeSelection::All,
            _ if identified || !listed.is_empty() => AttributeSelection::Listed(listed),
            Pattern::Generic(_) if has_names && !shows_all_by_default(noun.kinds) => {
                AttributeSelection::Identity
            }
            _ if noun.kinds.contains(ObjectKind::ChannelStatus) => AttributeSelection::Identity,
            _ => AttributeSelection::All,
        };
        Ok(Command::Display(display))
    }

    fn parse_match_mode(&mut self, parameter: &Parameter) -> Result<MatchMode, ErrorReported> {
        let words = ["GENERIC", "EXACT", "ALL", "RUNCHECK", "PROFILE", "MEMBERSHIP"];
        Ok(match self.choice(parameter, &words)? {
            0 => MatchMode::Generic,
            1 => MatchMode::Exact,
            3 => MatchMode::RunCheck,
            _ => MatchMode::All,
        })
    }

    fn parse_type_filter(&mut self, kinds: Kinds, parameter: &Parameter) -> Result<Kinds, ErrorReported> {
        if kinds.iter().all(ObjectKind::is_queue) {
            let value = self.single_word(parameter)?;
            return match queue_type(&value) {
                Some(kinds) => Ok(kinds),
                None => {
                    let allowed = format!("{}, ALL", kinds.type_list());
                    self.report_invalid_choice(&parameter.keyword, &value, &allowed);
                    Err(ErrorReported)
                }
            };
        }
        if self.single_value(parameter).is_some_and(|value| value.value() == "ALL") {
            return Ok(kinds);
        }
        Ok(Kinds::of(&[self.parse_type(kinds, parameter)?]))
    }

    /// Adds an attribute value that objects must have to be shown.
    fn add_selection(&mut self, display: &mut Display, parameter: &Parameter) {
        let keyword = &parameter.keyword;
        let word = keyword.value();
        let found = display.kinds.iter().find_map(|kind| {
            let (attribute, _) = Attribute::lookup(&word)?;
            row(kind, attribute)
        });
        let (Some(row), Some(words)) = (found, &parameter.values) else {
            let error = self.unknown_parameter_error(Verb::Display, &keyword.text);
            return self.report(keyword, error);
        };
        self.check_duplicate(keyword, &word);
        match row.read(words) {
            Ok(value) => display.select.push((row.attribute(), value)),
            Err(source) => self.report(keyword, SyntaxErrorKind::Value { word, source }),
        }
    }

    fn filter(&mut self, kinds: Kinds, parameter: &Parameter) -> Result<Filter, ErrorReported> {
        let keyword = &parameter.keyword;
        let words: Vec<String> = parameter.values.iter().flatten().map(Word::value).collect();
        let [subject, operator, operand] = &words[..] else {
            return self.fail(keyword, SyntaxErrorKind::Filter { word: keyword.text.clone() });
        };
        Filter::new(kinds, subject, operator, operand).or_else(|offending| {
            let at = parameter.values.iter().flatten().find(|word| word.value() == offending);
            self.fail(at.unwrap_or(keyword), SyntaxErrorKind::Filter { word: offending })
        })
    }

    fn find_attribute(&self, kinds: Kinds, word: &str) -> Option<Attribute> {
        let (attribute, _) = Attribute::lookup(word).filter(|(_, positive)| *positive)?;
        kinds
            .iter()
            .any(|kind| row(kind, attribute).is_some_and(|row| row.matches_word(word)))
            .then_some(attribute)
    }

    /// Adds an attribute, or a named group of attributes, to the list to show.
    fn add_display_attribute(
        &mut self,
        kinds: Kinds,
        parameter: &Parameter,
        word: &str,
        listed: &mut Vec<Attribute>,
    ) {
        self.expect_no_value(parameter);
        self.check_duplicate(&parameter.keyword, word);
        if let Some(attributes) = kinds.iter().find_map(|kind| group(kind, word)) {
            listed.extend(attributes);
            return;
        }
        match self.find_attribute(kinds, word) {
            Some(attribute) => listed.push(attribute),
            None => {
                let error = self.unknown_parameter_error(Verb::Display, &parameter.keyword.text);
                self.report(&parameter.keyword, error);
            }
        }
    }

    pub(super) fn pattern(
        &mut self,
        noun: &Noun,
        object: &Parameter,
        rest: &[Parameter],
    ) -> Result<Pattern, ErrorReported> {
        if noun.name_length_max == 0 {
            self.expect_no_value(object);
            return Ok(Pattern::ALL);
        }
        self.require_name(noun, object, rest)?;
        let Some(word) = self.single_value(object) else { return Err(ErrorReported) };
        let text = word.value();
        if noun.kinds == Kinds::CHANNEL_AUTHS {
            return Ok(Pattern::from_profile(&text));
        }
        if !text.ends_with('*') {
            return Ok(Pattern::Specific(self.parse_name(noun, object)));
        }
        self.parse_pattern(word, noun.name_length_max)
    }

    /// Parses a name, or a prefix followed by `*`.
    pub(super) fn parse_pattern(&mut self, word: &Word, length_max: usize) -> Result<Pattern, ErrorReported> {
        match Pattern::new(&word.value(), length_max) {
            Ok(pattern) => Ok(pattern),
            Err(NameError::Character { found: '*' | '?' | ':', .. }) => {
                self.fail(word, SyntaxErrorKind::Generic { name: word.text.clone() })
            }
            Err(source) => self.fail(word, SyntaxErrorKind::Name { name: word.text.clone(), source }),
        }
    }
}

fn is_type_keyword(kinds: Kinds, word: &str) -> bool {
    let word = if word == "QTYPE" { "TYPE" } else { word };
    // Channels accept TYPE as a synonym of CHLTYPE.
    let other = if word == "TYPE" { "CHLTYPE" } else { word };
    kinds.iter().any(|kind| kind.type_words().is_some_and(|(known, _)| known == word || known == other))
}

fn is_status(kind: ObjectKind) -> bool {
    kind.namespace() == crate::kind::Namespace::Status
}

/// Returns `true` if DISPLAY accepts selection parameters other than the name for these kinds.
fn accepts_selection(kinds: Kinds) -> bool {
    kinds.iter().any(|kind| {
        kind == ObjectKind::ChannelStatus
            || Kinds::CHANNEL_AUTHS.contains(kind)
            || matches!(kind, ObjectKind::AuthorityRecord | ObjectKind::EntityAuthority)
            || kind == ObjectKind::Connection
    })
}

/// Returns `true` if DISPLAY shows all attributes of these kinds even for a generic name.
fn shows_all_by_default(kinds: Kinds) -> bool {
    let is_authority = |kind| matches!(kind, ObjectKind::AuthorityRecord | ObjectKind::EntityAuthority);
    kinds.iter().any(|kind| Kinds::CHANNEL_AUTHS.contains(kind) || is_authority(kind))
}
