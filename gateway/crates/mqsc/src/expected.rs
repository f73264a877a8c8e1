//! What could have stood where an unknown word stands.

use crate::kind::Kinds;
use crate::table::{Row, rows};
use crate::verb::Verb;

/// The word that was probably meant, or else all of them.
pub(crate) fn one_of(unknown: &str, words: &[&str]) -> String {
    // No word is longer, and the distance costs by the letter.
    let unknown: String = unknown.chars().take(16).collect::<String>().to_ascii_uppercase();
    let nearest = words.iter().map(|word| (strsim::osa_distance(&unknown, word), word)).min();
    match nearest {
        None => "nothing more is expected".to_owned(),
        Some((distance, word)) if (1..=word.len() / 3).contains(&distance) => format!("did you mean {word}?"),
        Some(_) => format!("expected {}", words.join(", ")),
    }
}

/// The parameters of a command.
pub(crate) fn parameters(verb: Verb, noun: &str, kinds: Kinds) -> Vec<&'static str> {
    let options: &[&str] = match (verb, noun) {
        (Verb::Define, _) => &["LIKE", "NOREPLACE", "REPLACE"],
        (Verb::Alter, "QLOCAL" | "QALIAS" | "QREMOTE" | "QMGR") => &["FORCE"],
        (Verb::Delete | Verb::Set, "AUTHREC") => &["GROUP", "OBJTYPE", "PRINCIPAL", "PROFILE"],
        (Verb::Delete, "QLOCAL") => &["AUTHREC", "IGNSTATE", "NOPURGE", "PURGE"],
        (Verb::Delete, "CHANNEL") => &["CHLTABLE", "IGNSTATE"],
        (Verb::Delete, _) => &["AUTHREC", "IGNSTATE"],
        (Verb::Display, _) => &["ALL", "WHERE"],
        (Verb::Move, _) => &["TOQLOCAL", "TYPE"],
        (Verb::Ping, "CHANNEL") => &["DATALEN"],
        (Verb::Reset, "CHANNEL") => &["SEQNUM"],
        (Verb::Reset, "QMGR") | (Verb::Refresh, _) => &["TYPE"],
        (Verb::Resolve, _) => &["ACTION"],
        (Verb::Set, _) => &["ACTION", "TYPE"],
        (Verb::Start, "CHINIT") => &["INITQ"],
        (Verb::Stop, "CHANNEL") => &["CONNAME", "IGNSTATE", "MODE", "QMNAME", "STATUS"],
        (Verb::Stop, "CONN") => &["EXTCONN"],
        (Verb::Start | Verb::Stop, _) => &["IGNSTATE"],
        _ => &[],
    };
    let attributes = kinds.iter().flat_map(rows).filter(|row| row.allows(verb));
    let mut words: Vec<_> = attributes.map(Row::word).chain(options.iter().copied()).collect();
    words.sort_unstable();
    words.dedup();
    words
}
