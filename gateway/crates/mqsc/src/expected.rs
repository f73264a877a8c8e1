//! Suggestions for error messages about unknown words.

use crate::kind::Kinds;
use crate::table::{Row, rows};
use crate::verb::Verb;

/// Returns a hint that suggests the closest of `words`, or lists them all if none is close.
pub(crate) fn suggestion(unknown: &str, words: &[&str]) -> String {
    // Truncate the input: no keyword is longer, and the cost of the edit distance grows with length.
    let unknown: String = unknown.chars().take(16).collect::<String>().to_ascii_uppercase();
    let nearest = words.iter().map(|word| (strsim::osa_distance(&unknown, word), word)).min();
    match nearest {
        None => "nothing more is expected".to_owned(),
        Some((distance, word)) if (1..=word.len() / 3).contains(&distance) => format!("did you mean {word}?"),
        Some(_) => format!("expected {}", words.join(", ")),
    }
}

/// Returns the parameter keywords that a command accepts, sorted.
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
        (Verb::Refresh, "QMGR") => &["INCLINT", "NAME", "OBJECT", "TYPE"],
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
