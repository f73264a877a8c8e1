//! Makes the words of a message agree with a number.

use std::fmt::Display;

/// Formats a number with a noun whose plural is regular, such as "1 message" or "2 copies".
pub fn count(number: impl Display, noun: &str) -> String {
    match (number.to_string(), noun.strip_suffix('y')) {
        (number, _) if number == "1" => format!("1 {noun}"),
        (number, Some(stem)) if !stem.ends_with(['a', 'e']) => format!("{number} {stem}ies"),
        (number, _) if noun.ends_with(['s', 'x']) || noun.ends_with("ch") => format!("{number} {noun}es"),
        (number, _) => format!("{number} {noun}s"),
    }
}

/// Formats a number with the phrase that agrees with it, such as "1 message is" or "2 messages are".
pub fn count_with(number: impl Display, singular: &str, plural: &str) -> String {
    let number = number.to_string();
    format!("{number} {}", if number == "1" { singular } else { plural })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nouns_agree_with_numbers() {
        let texts = [count(1, "copy"), count(2, "copy"), count(0, "day"), count(11, "batch")];
        assert_eq!(texts, ["1 copy", "2 copies", "0 days", "11 batches"]);
    }
}
