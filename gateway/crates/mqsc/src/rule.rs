//! Finds the values in CHLAUTH and AUTHREC records that can never match.
//!
//! A mistyped value is always rejected. A value that is valid in IBM MQ but cannot match here, such as a host
//! name or a Windows user, is rejected only in a blocking record. In other records it grants nothing, and a
//! dump that contains it must still load.

use std::fmt;

use mq_wire::is_name_byte;
use mq_wire::tls::PeerName;

use crate::address::AddressPattern;
use crate::attributes::Attributes;
use crate::command::{Command, Name, RecordAction};
use crate::kind::ObjectKind;
use crate::words::{Attribute, Keyword};

/// The maximum length of a user id in a message descriptor and on a channel.
const USER_LENGTH_MAX: usize = 12;
const CHANNEL_LENGTH_MAX: usize = 20;
const QUOTES: [char; 7] = ['"', '\'', '`', '‘', '’', '“', '”'];

/// A value in a record that can never match.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct UnmatchableValue {
    /// The offending attribute, or `None` if the profile is at fault.
    pub attribute: Option<Attribute>,
    /// The offending value.
    pub value: String,
    /// The reason that it cannot match, and what to write instead.
    pub why: &'static str,
    /// Whether a new record with this value is rejected.
    pub is_refused: bool,
}

/// The reason that a value cannot match, and whether it is also invalid in IBM MQ.
type MatchProblem = (&'static str, bool);

impl UnmatchableValue {
    /// Checks a channel authentication record.
    pub fn in_channel_rule(kind: ObjectKind, profile: Name, attributes: &Attributes) -> Option<Self> {
        use Attribute::{ADDRESS, ADDRLIST, CLNTUSER, MCAUSER, QMNAME, SSLCERTI, SSLPEER, USERLIST, USERSRC};
        let blocks = matches!(kind, ObjectKind::BlockAddress | ObjectKind::BlockUser)
            || attributes.is(USERSRC, Keyword::NOACCESS);
        let name = profile.to_string();
        let profile_flaw = name.contains('@').then_some(("channel names do not contain @", true));
        let mut found = vec![Self::new(None, &name, profile_flaw, blocks)];
        let required = match kind {
            ObjectKind::BlockAddress => Some(ADDRLIST),
            ObjectKind::BlockUser => Some(USERLIST),
            ObjectKind::SslPeerMap => Some(SSLPEER),
            ObjectKind::QueueManagerMap => Some(QMNAME),
            _ => None,
        };
        if required.is_some_and(|required| attributes.texts(required).all(str::is_empty)) {
            found.push(Self::new(required, "", Some(("it is blank", true)), blocks));
        }
        for attribute in [ADDRESS, ADDRLIST, CLNTUSER, MCAUSER, QMNAME, SSLCERTI, SSLPEER, USERLIST] {
            for text in attributes.texts(attribute).filter(|text| !text.is_empty()) {
                let flaw = match attribute {
                    ADDRESS | ADDRLIST => check_address(text),
                    QMNAME => check_queue_manager(text),
                    SSLCERTI if text.parse().is_ok_and(|name: PeerName| name.has_serial_number()) => {
                        Some(("an issuer's name has no serial number; put SERIALNUMBER into SSLPEER", true))
                    }
                    SSLCERTI | SSLPEER => check_certificate(text),
                    // `*NOACCESS` is the customary value for blocking no user.
                    USERLIST if matches!(text, "*MQADMIN" | "*NOACCESS") => None,
                    MCAUSER => check_quotes(text),
                    _ => check_entity(text, USER_LENGTH_MAX),
                };
                found.push(Self::new(Some(attribute), text, flaw, blocks));
            }
        }
        Self::most_severe(found)
    }

    /// Checks one user or group of an authority record. `entity_type` is PRINCIPAL or GROUP.
    pub fn in_authority(
        profile: Name,
        object_type: Keyword,
        entity_type: Attribute,
        name: &str,
    ) -> Option<Self> {
        let profile = profile.to_string();
        let is_channel = matches!(object_type, Keyword::CHANNEL | Keyword::CLNTCONN);
        let profile_flaw = if profile.contains('@') && profile != "@class" && object_type != Keyword::QMGR {
            Some(("only the profile '@class' contains @", true))
        } else {
            let is_long = is_channel
                && profile.replace(".**", "").replace("**.", "").replace('*', "").len() > CHANNEL_LENGTH_MAX;
            is_long.then_some(("channel names have at most 20 characters", true))
        };
        let length_max = if entity_type == Attribute::PRINCIPAL { USER_LENGTH_MAX } else { 64 };
        let entity_finding = Self::new(Some(entity_type), name, check_entity(name, length_max), false);
        Self::most_severe([Self::new(None, &profile, profile_flaw, false), entity_finding])
    }

    /// Checks the record that a command adds. Removing a record is always allowed.
    pub fn in_command(command: &Command) -> Option<Self> {
        match command {
            Command::SetChannelAuth(set)
                if matches!(set.action, RecordAction::Add | RecordAction::Replace) =>
            {
                Self::in_channel_rule(set.kind?, set.profile, &set.attributes)
            }
            Command::SetAuthority(set) if !set.delete => {
                let object_type = set.attributes.keyword(Attribute::OBJTYPE)?;
                Self::most_severe([Attribute::PRINCIPAL, Attribute::GROUP].into_iter().flat_map(
                    |entity_type| {
                        set.attributes
                            .texts(entity_type)
                            .map(move |name| Self::in_authority(set.profile, object_type, entity_type, name))
                    },
                ))
            }
            _ => None,
        }
    }

    fn new(
        attribute: Option<Attribute>,
        value: &str,
        flaw: Option<MatchProblem>,
        blocks: bool,
    ) -> Option<Self> {
        flaw.map(|(why, is_mistyped)| Self {
            attribute,
            value: value.to_owned(),
            why,
            is_refused: is_mistyped || blocks,
        })
    }

    fn most_severe(found: impl IntoIterator<Item = Option<Self>>) -> Option<Self> {
        found.into_iter().flatten().min_by_key(|found| !found.is_refused)
    }

    /// Returns the start of the error message, such as `ADDRESS('x') can never match`.
    pub(crate) fn subject(&self) -> String {
        format!("{}('{}') can never match", self.attribute.map_or("PROFILE", Attribute::word), self.value)
    }
}

impl fmt::Display for UnmatchableValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.subject(), self.why)
    }
}

fn check_quotes(text: &str) -> Option<MatchProblem> {
    let is_quoted = text.starts_with(QUOTES) || text.ends_with(QUOTES);
    is_quoted.then_some(("MQSC quotes with plain single quotation marks, as in 'app'", true))
}

fn check_entity(text: &str, length_max: usize) -> Option<MatchProblem> {
    let is_directory_name = text.contains('=');
    check_quotes(text).or(if text.is_empty() || text.starts_with(char::is_whitespace) {
        Some(("it is blank or starts with a blank", true))
    } else if text.contains(['*', '?']) {
        Some(("users and groups are not matched by wildcards; only USERLIST has '*MQADMIN'", true))
    } else if text.contains([',', ';', '|']) && !is_directory_name {
        Some(("quote each name by itself, as in 'ann','bob'", true))
    } else if !text.bytes().all(|byte| byte.is_ascii_graphic()) {
        Some(("users and groups here have ASCII names without blanks", false))
    } else {
        (text.len() > length_max)
            .then_some(("user names here have at most 12 characters, and group names 64", false))
    })
}

fn check_address(text: &str) -> Option<MatchProblem> {
    AddressPattern::read(text).err()?;
    let is_host_name = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_*".contains(&byte))
        && text.bytes().any(|byte| byte.is_ascii_alphabetic())
        && text.split('.').next().is_none_or(|part| part.parse::<u8>().is_err());
    check_quotes(text).or(Some(match is_host_name {
        true => ("host names are not resolved; give an address such as 192.0.2.1 or 192.0.2.*", false),
        false => ("it is not an address such as 192.0.2.1, 192.0.2.10-20, 192.0.2.* or 2001:db8:*", true),
    }))
}

fn check_queue_manager(text: &str) -> Option<MatchProblem> {
    let is_pattern = text.bytes().all(|byte| is_name_byte(byte) || matches!(byte, b'*' | b'?'));
    check_quotes(text)
        .or((!is_pattern).then_some(("give one name of A-Z a-z 0-9 . / _ %, with * as a wildcard", true)))
}

fn check_certificate(text: &str) -> Option<MatchProblem> {
    let has_inner_wildcard = |part: &str| {
        part.split_once('=')
            .is_some_and(|(_, value)| value.trim_matches([' ', '"', '*']).replace("\\*", "").contains('*'))
    };
    if text.parse::<PeerName>().is_err() {
        return Some((
            "it is not a distinguished name pattern such as 'CN=app*,O=Example' or 'SERIALNUMBER=C1:A2'",
            true,
        ));
    }
    text.split([',', ';'])
        .any(has_inner_wildcard)
        .then_some(("* is a wildcard only at the start or end of a value", true))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::read_command;

    #[test]
    fn unmatchable_rule_is_syntax_error() {
        for (rule, why) in [
            ("CHLAUTH(C) TYPE(BLOCKUSER) USERLIST(\"ann\")", "single quotation marks"),
            ("CHLAUTH(C) TYPE(BLOCKUSER) USERLIST(‘ann’)", "single quotation marks"),
            ("CHLAUTH(C) TYPE(BLOCKUSER) USERLIST('ann,bob')", "each name by itself"),
            ("CHLAUTH(C) TYPE(BLOCKUSER) USERLIST('ann bob')", "without blanks"),
            ("CHLAUTH(C) TYPE(BLOCKUSER) USERLIST('guest*')", "wildcards"),
            ("CHLAUTH(C) TYPE(BLOCKUSER) USERLIST(' ')", "blank"),
            ("CHLAUTH(C) TYPE(USERMAP) CLNTUSER('thirteen.long') USERSRC(NOACCESS)", "12 characters"),
            ("CHLAUTH(C) TYPE(QMGRMAP) QMNAME('A|B') USERSRC(NOACCESS)", "one name"),
            ("CHLAUTH(C) TYPE(SSLPEERMAP) SSLPEER('SERIALNUMBER=X1') USERSRC(NOACCESS)", "C1:A2"),
            (
                "CHLAUTH(C) TYPE(SSLPEERMAP) SSLPEER('*') SSLCERTI('SERIALNUMBER=1') USERSRC(NOACCESS)",
                "into SSLPEER",
            ),
            ("CHLAUTH(C) TYPE(SSLPEERMAP) SSLPEER('CN=a*b') USERSRC(NOACCESS)", "start or end"),
            ("CHLAUTH(C) TYPE(ADDRESSMAP) ADDRESS('*.example.com') USERSRC(NOACCESS)", "host names"),
            ("CHLAUTH(*) TYPE(BLOCKADDR) ADDRLIST('192.0.2.0/24')", "192.0.2.*"),
            ("AUTHREC PROFILE(Q) OBJTYPE(QUEUE) GROUP(\"staff\") AUTHADD(GET)", "single quotation marks"),
            ("AUTHREC PROFILE('Q@QM') OBJTYPE(QUEUE) GROUP('staff') AUTHADD(GET)", "@class"),
        ] {
            let error = read_command(&format!("SET {rule}")).unwrap_err()[0].to_string();
            assert!(error.contains("can never match") && error.contains(why), "{rule}: {error}");
        }
    }

    #[test]
    fn unmatchable_grants_and_removals_are_accepted() {
        for (command, is_reported) in [
            ("SET AUTHREC PROFILE(Q) OBJTYPE(QUEUE) PRINCIPAL('batch.runner@WORKS') AUTHADD(GET)", true),
            ("SET AUTHREC PROFILE(@CLASS) OBJTYPE(QUEUE) GROUP('Domain Users@WORKS') AUTHADD(CRT)", true),
            ("SET CHLAUTH(C) TYPE(ADDRESSMAP) ADDRESS('*.example.com') USERSRC(CHANNEL)", true),
            ("SET CHLAUTH(C) TYPE(BLOCKUSER) USERLIST('*MQADMIN','o''neil')", false),
            ("SET CHLAUTH(C) TYPE(BLOCKUSER) USERLIST(\"ann\") ACTION(REMOVE)", false),
            ("DELETE AUTHREC PROFILE(Q) OBJTYPE(QUEUE) GROUP(\"staff\")", false),
        ] {
            assert_eq!(
                UnmatchableValue::in_command(&read_command(command).unwrap()).is_some(),
                is_reported,
                "{command}"
            );
        }
    }
}
