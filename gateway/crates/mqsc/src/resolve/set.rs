//! Parses SET CHLAUTH, SET AUTHREC and DELETE AUTHREC.

use mq_wire::{Chars, ObjectName};

use super::{Hopeless, Resolver};
use crate::attributes::Attributes;
use crate::command::{Command, Name, RecordAction, SetAuthority, SetChannelAuth};
use crate::error::Mistake;
use crate::kind::{Kinds, ObjectKind};
use crate::parse::{Parameter, Word};
use crate::rule::Unmatchable;
use crate::table::row;
use crate::value::Value;
use crate::verb::{Noun, Verb};
use crate::words::{Attribute, Keyword};

impl Resolver {
    pub(super) fn channel_auth(
        &mut self,
        noun: &Noun,
        object: &Parameter,
        rest: &[Parameter],
    ) -> Result<Command, Hopeless> {
        self.needs_name(noun, object, rest)?;
        let Some(value) = self.one(object) else { return Err(Hopeless) };
        let profile = self.profile(value, noun.name_length_max)?;
        let mut action = RecordAction::Add;
        if let Some(parameter) = rest.iter().find(|parameter| parameter.keyword.value() == "ACTION") {
            action = match self.choice(parameter, &["ADD", "REPLACE", "REMOVE", "REMOVEALL"])? {
                0 => RecordAction::Add,
                1 => RecordAction::Replace,
                2 => RecordAction::Remove,
                _ => RecordAction::RemoveAll,
            };
        }
        let kind = match rest.iter().find(|parameter| parameter.keyword.value() == "TYPE") {
            Some(parameter) => Some(self.type_of(Kinds::CHANNEL_AUTHS, parameter)?),
            None if action == RecordAction::RemoveAll => None,
            None => {
                let blamed = rest.first().map_or(&object.keyword, |next| &next.keyword);
                let mistake = Mistake::TypeMissing { type_word: "TYPE", word: blamed.text.clone() };
                return self.hopeless(blamed, mistake);
            }
        };
        let mut attributes = Attributes::new();
        for parameter in rest {
            let word = parameter.keyword.value();
            match (word.as_str(), kind) {
                ("TYPE" | "ACTION", _) => self.once(&parameter.keyword, &word),
                (_, Some(kind)) => self.attribute(Verb::Set, kind, parameter, &mut attributes),
                (_, None) => self.unknown(Verb::Set, parameter),
            }
        }
        if let Some(kind) = kind.filter(|_| action != RecordAction::RemoveAll) {
            self.whole_record(kind, action, object, &attributes)?;
        }
        if kind == Some(ObjectKind::BlockAddress) && profile.object().to_string() != "*" {
            let name = profile.to_string();
            let why = "addresses are blocked before the channel is known: the profile must be *";
            return self.hopeless(&object.keyword, Mistake::Conflict { word: name, why });
        }
        self.matchable(
            Command::SetChannelAuth(SetChannelAuth { kind, profile, action, attributes }),
            object,
            rest,
        )
    }

    /// Rejects a record that can never match.
    fn matchable(
        &mut self,
        command: Command,
        object: &Parameter,
        rest: &[Parameter],
    ) -> Result<Command, Hopeless> {
        let found =
            Unmatchable::in_command(&command).filter(|found| found.is_refused && self.mistakes.is_empty());
        let Some(found) = found else { return Ok(command) };
        let word = found.attribute.map_or("PROFILE", Attribute::word);
        let blamed = rest.iter().find(|parameter| parameter.keyword.value() == word).unwrap_or(object);
        self.hopeless(&blamed.keyword, Mistake::Conflict { word: found.subject(), why: found.why })
    }

    /// Checks that a record has its key attribute, and that MCAUSER is consistent with USERSRC.
    fn whole_record(
        &mut self,
        kind: ObjectKind,
        action: RecordAction,
        object: &Parameter,
        attributes: &Attributes,
    ) -> Result<(), Hopeless> {
        let needs = match kind {
            ObjectKind::BlockAddress => Attribute::ADDRLIST,
            ObjectKind::BlockUser => Attribute::USERLIST,
            ObjectKind::AddressMap => Attribute::ADDRESS,
            ObjectKind::SslPeerMap => Attribute::SSLPEER,
            ObjectKind::UserMap => Attribute::CLNTUSER,
            _ => Attribute::QMNAME,
        };
        if !attributes.contains(needs) {
            return self.missing(object, needs.word());
        }
        let has_user = attributes.text(Attribute::MCAUSER).is_some_and(|user| !user.is_empty());
        let source = attributes.keyword(Attribute::USERSRC).unwrap_or(Keyword::MAP);
        let maps = row(kind, Attribute::USERSRC).is_some() && action != RecordAction::Remove;
        match source {
            Keyword::MAP if maps && !has_user => self.missing(object, Attribute::MCAUSER.word()),
            Keyword::NOACCESS | Keyword::CHANNEL if maps && has_user => {
                let (word, why) =
                    (Attribute::MCAUSER.word().to_owned(), "it is valid only with USERSRC(MAP)");
                self.hopeless(&object.keyword, Mistake::Conflict { word, why })
            }
            _ => Ok(()),
        }
    }

    pub(super) fn authority(
        &mut self,
        delete: bool,
        object: &Parameter,
        rest: &[Parameter],
    ) -> Result<Command, Hopeless> {
        self.bare(object);
        let verb = if delete { Verb::Delete } else { Verb::Set };
        let (mut profile, mut attributes) = (None, Attributes::new());
        for parameter in rest {
            let word = parameter.keyword.value();
            match word.as_str() {
                "PROFILE" => {
                    self.once(&parameter.keyword, &word);
                    let Some(value) = self.one(parameter) else { return Err(Hopeless) };
                    // An earlier release may have stored this profile in upper case, and that record must
                    // remain deletable.
                    let is_class = !delete && value.text.eq_ignore_ascii_case("@class");
                    profile = Some(if is_class {
                        Name::checked(ObjectName(Chars::cut("@class")))
                    } else {
                        self.profile(value, 48)?
                    });
                }
                "AUTHADD" | "AUTHRMV" if delete => self.unknown(verb, parameter),
                _ => self.attribute(Verb::Set, ObjectKind::AuthorityRecord, parameter, &mut attributes),
            }
        }
        if !attributes.contains(Attribute::OBJTYPE) {
            return self.missing(object, Attribute::OBJTYPE.word());
        }
        let is_queue_manager = attributes.is(Attribute::OBJTYPE, Keyword::QMGR);
        let Some(profile) = profile.or_else(|| is_queue_manager.then_some(Name::BLANK)) else {
            return self.missing(object, "PROFILE");
        };
        let some = |attribute| attributes.list(attribute).is_some_and(|list: &[Value]| !list.is_empty());
        if !some(Attribute::PRINCIPAL) && !some(Attribute::GROUP) {
            return self.missing(object, Attribute::PRINCIPAL.word());
        }
        if !delete && !attributes.contains(Attribute::AUTHADD) && !attributes.contains(Attribute::AUTHRMV) {
            return self.missing(object, Attribute::AUTHADD.word());
        }
        self.matchable(Command::SetAuthority(SetAuthority { profile, delete, attributes }), object, rest)
    }

    /// Validates a profile name, which may contain wildcards.
    fn profile(&mut self, word: &Word, length_max: usize) -> Result<Name, Hopeless> {
        let text = word.value();
        let text = text.trim_end();
        let is_profile = |byte: u8| mq_wire::is_name_byte(byte) || matches!(byte, b'*' | b'?' | b'@');
        let source = if text.len() > length_max {
            mq_wire::NameError::TooLong { name: text.to_owned(), max: length_max }
        } else if let Some(found) = text.chars().find(|c| !u8::try_from(*c).is_ok_and(is_profile)) {
            mq_wire::NameError::Character { name: text.to_owned(), found }
        } else {
            return Ok(Name::checked(ObjectName(Chars::cut(text))));
        };
        self.hopeless(word, Mistake::Name { name: word.text.clone(), source })
    }
}
