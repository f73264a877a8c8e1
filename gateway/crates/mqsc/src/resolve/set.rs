//! Parses SET CHLAUTH, SET AUTHREC and DELETE AUTHREC.

use mq_wire::{Chars, ObjectName};

use super::{ErrorReported, Resolver};
use crate::attributes::Attributes;
use crate::command::{Command, Name, RecordAction, SetAuthority, SetChannelAuth};
use crate::error::SyntaxErrorKind;
use crate::kind::{Kinds, ObjectKind};
use crate::parse::{Parameter, Word};
use crate::rule::UnmatchableValue;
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
    ) -> Result<Command, ErrorReported> {
        self.require_name(noun, object, rest)?;
        let Some(value) = self.single_value(object) else { return Err(ErrorReported) };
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
            Some(parameter) => Some(self.parse_type(Kinds::CHANNEL_AUTHS, parameter)?),
            None if action == RecordAction::RemoveAll => None,
            None => {
                let offending = rest.first().map_or(&object.keyword, |next| &next.keyword);
                let error = SyntaxErrorKind::TypeMissing { type_word: "TYPE", word: offending.text.clone() };
                return self.fail(offending, error);
            }
        };
        let mut attributes = Attributes::new();
        for parameter in rest {
            let word = parameter.keyword.value();
            match (word.as_str(), kind) {
                ("TYPE" | "ACTION", _) => self.check_duplicate(&parameter.keyword, &word),
                (_, Some(kind)) => self.attribute(Verb::Set, kind, parameter, &mut attributes),
                (_, None) => self.report_unknown(Verb::Set, parameter),
            }
        }
        if let Some(kind) = kind.filter(|_| action != RecordAction::RemoveAll) {
            self.check_record_complete(kind, action, object, &attributes)?;
        }
        if kind == Some(ObjectKind::BlockAddress) && profile.object().to_string() != "*" {
            let name = profile.to_string();
            let why = "addresses are blocked before the channel is known: the profile must be *";
            return self.fail(&object.keyword, SyntaxErrorKind::Conflict { word: name, why });
        }
        self.reject_unmatchable(
            Command::SetChannelAuth(SetChannelAuth { kind, profile, action, attributes }),
            object,
            rest,
        )
    }

    /// Rejects a record that can never match.
    fn reject_unmatchable(
        &mut self,
        command: Command,
        object: &Parameter,
        rest: &[Parameter],
    ) -> Result<Command, ErrorReported> {
        let found =
            UnmatchableValue::in_command(&command).filter(|found| found.is_refused && self.errors.is_empty());
        let Some(found) = found else { return Ok(command) };
        let word = found.attribute.map_or("PROFILE", Attribute::word);
        let offending = rest.iter().find(|parameter| parameter.keyword.value() == word).unwrap_or(object);
        self.fail(&offending.keyword, SyntaxErrorKind::Conflict { word: found.subject(), why: found.why })
    }

    /// Checks that a record has its key attribute, and that MCAUSER is consistent with USERSRC.
    fn check_record_complete(
        &mut self,
        kind: ObjectKind,
        action: RecordAction,
        object: &Parameter,
        attributes: &Attributes,
    ) -> Result<(), ErrorReported> {
        let key_attribute = match kind {
            ObjectKind::BlockAddress => Attribute::ADDRLIST,
            ObjectKind::BlockUser => Attribute::USERLIST,
            ObjectKind::AddressMap => Attribute::ADDRESS,
            ObjectKind::SslPeerMap => Attribute::SSLPEER,
            ObjectKind::UserMap => Attribute::CLNTUSER,
            _ => Attribute::QMNAME,
        };
        if !attributes.contains(key_attribute) {
            return self.fail_missing(object, key_attribute.word());
        }
        let has_user = attributes.text(Attribute::MCAUSER).is_some_and(|user| !user.is_empty());
        let source = attributes.keyword(Attribute::USERSRC).unwrap_or(Keyword::MAP);
        let maps = row(kind, Attribute::USERSRC).is_some() && action != RecordAction::Remove;
        match source {
            Keyword::MAP if maps && !has_user => self.fail_missing(object, Attribute::MCAUSER.word()),
            Keyword::NOACCESS | Keyword::CHANNEL if maps && has_user => {
                let (word, why) =
                    (Attribute::MCAUSER.word().to_owned(), "it is valid only with USERSRC(MAP)");
                self.fail(&object.keyword, SyntaxErrorKind::Conflict { word, why })
            }
            _ => Ok(()),
        }
    }

    pub(super) fn authority(
        &mut self,
        delete: bool,
        object: &Parameter,
        rest: &[Parameter],
    ) -> Result<Command, ErrorReported> {
        self.expect_no_value(object);
        let verb = if delete { Verb::Delete } else { Verb::Set };
        let (mut profile, mut attributes) = (None, Attributes::new());
        for parameter in rest {
            let word = parameter.keyword.value();
            match word.as_str() {
                "PROFILE" => {
                    self.check_duplicate(&parameter.keyword, &word);
                    let Some(value) = self.single_value(parameter) else { return Err(ErrorReported) };
                    // SET normalizes `@class` to lower case. DELETE does not, because an earlier release may
                    // have stored it in upper case, and that record must remain deletable.
                    let is_class = !delete && value.text.eq_ignore_ascii_case("@class");
                    profile = Some(if is_class {
                        Name::checked(ObjectName(Chars::truncated("@class")))
                    } else {
                        self.profile(value, 48)?
                    });
                }
                "AUTHADD" | "AUTHRMV" if delete => self.report_unknown(verb, parameter),
                _ => self.attribute(Verb::Set, ObjectKind::AuthorityRecord, parameter, &mut attributes),
            }
        }
        if !attributes.contains(Attribute::OBJTYPE) {
            return self.fail_missing(object, Attribute::OBJTYPE.word());
        }
        let is_queue_manager = attributes.is(Attribute::OBJTYPE, Keyword::QMGR);
        let Some(profile) = profile.or_else(|| is_queue_manager.then_some(Name::BLANK)) else {
            return self.fail_missing(object, "PROFILE");
        };
        let has_items = |attribute| attributes.list(attribute).is_some_and(|list: &[Value]| !list.is_empty());
        if !has_items(Attribute::PRINCIPAL) && !has_items(Attribute::GROUP) {
            return self.fail_missing(object, Attribute::PRINCIPAL.word());
        }
        if !delete && !attributes.contains(Attribute::AUTHADD) && !attributes.contains(Attribute::AUTHRMV) {
            return self.fail_missing(object, Attribute::AUTHADD.word());
        }
        self.reject_unmatchable(
            Command::SetAuthority(SetAuthority { profile, delete, attributes }),
            object,
            rest,
        )
    }

    /// Validates a profile name, which may contain wildcards.
    fn profile(&mut self, word: &Word, length_max: usize) -> Result<Name, ErrorReported> {
        let text = word.value();
        let text = text.trim_end();
        let is_profile = |byte: u8| mq_wire::is_name_byte(byte) || matches!(byte, b'*' | b'?' | b'@');
        let source = if text.len() > length_max {
            mq_wire::NameError::TooLong { name: text.to_owned(), max: length_max }
        } else if let Some(found) = text.chars().find(|c| !u8::try_from(*c).is_ok_and(is_profile)) {
            mq_wire::NameError::Character { name: text.to_owned(), found }
        } else {
            return Ok(Name::checked(ObjectName(Chars::truncated(text))));
        };
        self.fail(word, SyntaxErrorKind::Name { name: word.text.clone(), source })
    }
}
