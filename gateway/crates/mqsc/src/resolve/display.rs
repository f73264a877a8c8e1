//! Parses DISPLAY commands, including the name pattern, type, attribute list, WHERE and selection parameters.

use mq_wire::NameError;

use super::{Hopeless, Resolver};
use crate::command::{Command, Display, Matching, Pattern, Show};
use crate::error::Mistake;
use crate::filter::Filter;
use crate::kind::{Kinds, ObjectKind, queue_type};
use crate::parse::{Parameter, Word};
use crate::table::{group, row};
use crate::value::Value;
use crate::verb::{Noun, Verb};
use crate::words::Attribute;

/// DISPLAY keywords that are accepted and ignored, because they request unsupported MQ features or data that
/// is always shown.
const WITHOUT_EFFECT: &[&str] = &["CHINIT", "CLUSINFO", "CURRENT", "MONITOR", "SYSTEM", "CLUSTER", "PUBSUB"];

impl Resolver {
    pub(super) fn display(
        &mut self,
        noun: &Noun,
        object: &Parameter,
        rest: &[Parameter],
    ) -> Result<Command, Hopeless> {
        if noun.kinds.is_empty() {
            return Ok(Command::Display(Display::of(Kinds::NONE, Pattern::ALL, Show::All)));
        }
        let mut display = Display::of(noun.kinds, self.pattern(noun, object, rest)?, Show::All);
        let (mut all, mut identified, mut listed) = (false, false, Vec::new());
        let (of_status, selects) = (noun.kinds.iter().all(is_status), selects(noun.kinds));
        let names = |word: &str| noun.kinds.iter().any(|kind| kind.name_word() == word);
        // A status display defaults to queues or connections. Their handles must be requested with TYPE.
        if let Some(kind) = noun.kinds.iter().next().filter(|_| of_status) {
            display.kinds = Kinds::of(&[kind]);
        }
        for parameter in rest {
            let word = &parameter.keyword;
            let value = word.value();
            match value.as_str() {
                "ALL" => all = self.option(parameter, "ALL"),
                "WHERE" => {
                    self.once(word, "WHERE");
                    display.filter = Some(self.filter(noun.kinds, parameter)?);
                }
                // Name and type are always shown. A type keyword with a value selects that type.
                word if names(word) && parameter.values.is_none() => identified = true,
                "TYPE" | "QTYPE" | "CHLTYPE" | "AUTHTYPE" if is_type(noun.kinds, &value) => {
                    self.once(word, "TYPE");
                    if parameter.values.is_some() {
                        display.kinds = self.kinds_of_type(noun.kinds, parameter)?;
                    }
                }
                "PROFILE" | "OBJNAME" if names(&value) => {
                    self.once(word, &value);
                    let Some(name) = self.one(parameter) else { return Err(Hopeless) };
                    display.pattern = Pattern::of_profile(&name.value());
                }
                "SAVED" if noun.kinds.contains(ObjectKind::ChannelStatus) => {
                    self.bare(parameter);
                    display.select.push((Attribute::SAVED, Value::Flag(true)));
                }
                "SHORT" if noun.kinds.contains(ObjectKind::ChannelStatus) => {
                    self.bare(parameter);
                    identified = true;
                }
                "MATCH" if selects => {
                    self.once(word, "MATCH");
                    display.matching = self.matching(parameter)?;
                }
                "OPENTYPE" | "URDISP" | "SERVCOMP" if of_status || selects => {
                    self.once(word, &value);
                    self.one_word(parameter)?;
                }
                other
                    if WITHOUT_EFFECT.contains(&other)
                        && parameter.values.is_none()
                        && self.attribute_of(noun.kinds, other).is_none() => {}
                _ if parameter.values.is_some() && selects => self.select(&mut display, parameter),
                other => self.listed(noun.kinds, parameter, other, &mut listed),
            }
        }
        let has_names = noun.name_length_max > 0 || is_always_whole(noun.kinds);
        display.show = match display.pattern {
            _ if all => Show::All,
            _ if identified || !listed.is_empty() => Show::Listed(listed),
            Pattern::Generic(_) if has_names && !is_always_whole(noun.kinds) => Show::Identity,
            _ if noun.kinds.contains(ObjectKind::ChannelStatus) => Show::Identity,
            _ => Show::All,
        };
        Ok(Command::Display(display))
    }

    fn matching(&mut self, parameter: &Parameter) -> Result<Matching, Hopeless> {
        let words = ["GENERIC", "EXACT", "ALL", "RUNCHECK", "PROFILE", "MEMBERSHIP"];
        Ok(match self.choice(parameter, &words)? {
            0 => Matching::Generic,
            1 => Matching::Exact,
            3 => Matching::RunCheck,
            _ => Matching::All,
        })
    }

    fn kinds_of_type(&mut self, kinds: Kinds, parameter: &Parameter) -> Result<Kinds, Hopeless> {
        if kinds.iter().all(ObjectKind::is_queue) {
            let value = self.one_word(parameter)?;
            return match queue_type(&value) {
                Some(kinds) => Ok(kinds),
                None => {
                    let allowed = format!("{}, ALL", kinds.type_list());
                    self.not_choice(&parameter.keyword, &value, &allowed);
                    Err(Hopeless)
                }
            };
        }
        if self.one(parameter).is_some_and(|value| value.value() == "ALL") {
            return Ok(kinds);
        }
        Ok(Kinds::of(&[self.type_of(kinds, parameter)?]))
    }

    /// Adds an attribute value that objects must have to be shown.
    fn select(&mut self, display: &mut Display, parameter: &Parameter) {
        let keyword = &parameter.keyword;
        let word = keyword.value();
        let found = display.kinds.iter().find_map(|kind| {
            let (attribute, _) = Attribute::spelt(&word)?;
            row(kind, attribute)
        });
        let (Some(row), Some(words)) = (found, &parameter.values) else {
            let mistake = self.no_parameter(Verb::Display, &keyword.text);
            return self.wrong(keyword, mistake);
        };
        self.once(keyword, &word);
        match row.read(words) {
            Ok(value) => display.select.push((row.attribute(), value)),
            Err(source) => self.wrong(keyword, Mistake::Value { word, source }),
        }
    }

    fn filter(&mut self, kinds: Kinds, parameter: &Parameter) -> Result<Filter, Hopeless> {
        let keyword = &parameter.keyword;
        let words: Vec<String> = parameter.values.iter().flatten().map(Word::value).collect();
        let [subject, operator, operand] = &words[..] else {
            return self.hopeless(keyword, Mistake::Filter { word: keyword.text.clone() });
        };
        Filter::new(kinds, subject, operator, operand).or_else(|wrong| {
            let at = parameter.values.iter().flatten().find(|word| word.value() == wrong);
            self.hopeless(at.unwrap_or(keyword), Mistake::Filter { word: wrong })
        })
    }

    fn attribute_of(&self, kinds: Kinds, word: &str) -> Option<Attribute> {
        let (attribute, _) = Attribute::spelt(word).filter(|(_, positive)| *positive)?;
        kinds
            .iter()
            .any(|kind| row(kind, attribute).is_some_and(|row| row.is_spelt(word)))
            .then_some(attribute)
    }

    /// Adds an attribute, or a named group of attributes, to the list to show.
    fn listed(&mut self, kinds: Kinds, parameter: &Parameter, word: &str, listed: &mut Vec<Attribute>) {
        self.bare(parameter);
        self.once(&parameter.keyword, word);
        if let Some(attributes) = kinds.iter().find_map(|kind| group(kind, word)) {
            listed.extend(attributes);
            return;
        }
        match self.attribute_of(kinds, word) {
            Some(attribute) => listed.push(attribute),
            None => {
                let mistake = self.no_parameter(Verb::Display, &parameter.keyword.text);
                self.wrong(&parameter.keyword, mistake);
            }
        }
    }

    pub(super) fn pattern(
        &mut self,
        noun: &Noun,
        object: &Parameter,
        rest: &[Parameter],
    ) -> Result<Pattern, Hopeless> {
        if noun.name_length_max == 0 {
            self.bare(object);
            return Ok(Pattern::ALL);
        }
        self.needs_name(noun, object, rest)?;
        let Some(word) = self.one(object) else { return Err(Hopeless) };
        let text = word.value();
        if noun.kinds == Kinds::CHANNEL_AUTHS {
            return Ok(Pattern::of_profile(&text));
        }
        if !text.ends_with('*') {
            return Ok(Pattern::Specific(self.name_in(noun, object)));
        }
        match Pattern::new(&text, noun.name_length_max) {
            Ok(pattern) => Ok(pattern),
            Err(NameError::Character { found: '*' | '?' | ':', .. }) => {
                self.hopeless(word, Mistake::Generic { name: word.text.clone() })
            }
            Err(source) => self.hopeless(word, Mistake::Name { name: word.text.clone(), source }),
        }
    }
}

fn is_type(kinds: Kinds, word: &str) -> bool {
    let word = if word == "QTYPE" { "TYPE" } else { word };
    // Channels accept TYPE as a synonym of CHLTYPE.
    let other = if word == "TYPE" { "CHLTYPE" } else { word };
    kinds.iter().any(|kind| kind.type_words().is_some_and(|(known, _)| known == word || known == other))
}

fn is_status(kind: ObjectKind) -> bool {
    kind.space() == crate::kind::Space::Status
}

/// Returns `true` if DISPLAY accepts selection parameters other than the name for these kinds.
fn selects(kinds: Kinds) -> bool {
    kinds.iter().any(|kind| {
        kind == ObjectKind::ChannelStatus
            || Kinds::CHANNEL_AUTHS.contains(kind)
            || matches!(kind, ObjectKind::AuthorityRecord | ObjectKind::EntityAuthority)
            || kind == ObjectKind::Connection
    })
}

/// Returns `true` if DISPLAY shows all attributes of these kinds even for a generic name.
fn is_always_whole(kinds: Kinds) -> bool {
    let of_authority = |kind| matches!(kind, ObjectKind::AuthorityRecord | ObjectKind::EntityAuthority);
    kinds.iter().any(|kind| Kinds::CHANNEL_AUTHS.contains(kind) || of_authority(kind))
}
