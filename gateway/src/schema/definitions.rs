//! Selects the objects to export by type and name.

use mq_wire::{Chars, NameError, QName};
use mqsc::{Kinds, Namespace, ObjectKind, Pattern};

#[derive(Debug, thiserror::Error)]
pub(crate) enum FilterError {
    #[error("unknown object type {kind:?}; expected one of {}", known.join(", "))]
    UnknownType { kind: String, known: Vec<&'static str> },
    #[error("invalid name {name:?}: {error}")]
    Name { name: String, error: NameError },
}

/// Expands the abbreviations of object types that IBM MQ's control commands accept.
pub(crate) fn full_type_name(name: &str) -> &str {
    const SHORT: [(&str, &str); 10] = [
        ("q", "queue"),
        ("chl", "channel"),
        ("clcn", "clntconn"),
        ("comm", "comminfo"),
        ("lstr", "listener"),
        ("nl", "namelist"),
        ("prcs", "process"),
        ("rqmn", "rqmname"),
        ("srvc", "service"),
        ("top", "topic"),
    ];
    SHORT.iter().find(|(short, _)| short.eq_ignore_ascii_case(name)).map_or(name, |(_, full)| full)
}

/// Builds the object filter for `dmpmqcfg -t TYPE -n NAME`.
pub(crate) fn definition_filter(kind: &str, name: &str) -> Result<(Kinds, Pattern), FilterError> {
    let namespaces: &[(&str, &[Namespace])] = &[
        ("all", &[]),
        ("qmgr", &[Namespace::QueueManager]),
        ("queue", &[Namespace::Queue]),
        ("channel", &[Namespace::Channel]),
        ("clntconn", &[Namespace::ClientChannel]),
        ("process", &[Namespace::Process]),
        ("namelist", &[Namespace::Namelist]),
        ("listener", &[Namespace::Listener]),
        ("service", &[Namespace::Service]),
        ("authinfo", &[Namespace::AuthInfo]),
        ("topic", &[Namespace::Topic]),
        ("sub", &[Namespace::Subscription]),
        ("comminfo", &[Namespace::CommInfo]),
        ("chlauth", &[Namespace::ChannelAuth]),
        ("authrec", &[Namespace::Authority]),
    ];
    let kind = full_type_name(kind);
    let found = namespaces.iter().find(|(word, _)| word.eq_ignore_ascii_case(kind)).ok_or_else(|| {
        FilterError::UnknownType {
            kind: kind.to_owned(),
            known: namespaces.iter().map(|(word, _)| *word).collect(),
        }
    })?;
    let is_selected = |kind: &ObjectKind| {
        let has_definition = kind.is_defined()
            || *kind == ObjectKind::QueueManager
            || *kind == ObjectKind::AuthorityRecord
            || Kinds::CHANNEL_AUTHS.contains(*kind);
        has_definition && (found.1.is_empty() || found.1.contains(&kind.namespace()))
    };
    let kinds: Vec<ObjectKind> = ObjectKind::ALL.iter().copied().filter(is_selected).collect();
    let (prefix, generic) = name.strip_suffix('*').map_or((name, false), |prefix| (prefix, true));
    let object = match prefix {
        "" => QName(Chars::truncated("")),
        text => QName::new(text).map_err(|error| FilterError::Name { name: name.to_owned(), error })?,
    };
    let pattern = if generic || name.is_empty() {
        Pattern::Generic(object.into())
    } else {
        Pattern::Specific(object.into())
    };
    Ok((Kinds::of(&kinds), pattern))
}
