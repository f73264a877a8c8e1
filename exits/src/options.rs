//! Parses an exit's user data string as options, such as `sep=% prefix=DEV only_if_qmgr="GATE1|GATE2"`.
//!
//! Options are separated by blanks or commas. A value that contains either must be in double or single
//! quotes. All shipped exits use this syntax, but a custom exit may interpret its data string freely.

use crate::ExitError;

/// The options of a data string that have not been consumed yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DataOptions {
    pairs: Vec<(String, String)>,
}

/// The reason why a pattern can never match.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PatternError {
    #[error("names have 1 to 48 of A-Z a-z 0-9 . / _ %, and only * is a wildcard")]
    Name,
    #[error("a message's user has at most 12 ASCII characters, and only * is a wildcard")]
    User,
    #[error("write an IP address such as 10.1.2.3 or 10.1.*")]
    Address,
}

impl DataOptions {
    /// Parses a data string.
    pub fn parse(data: &str) -> Result<Self, ExitError> {
        let mut pairs: Vec<(String, String)> = Vec::new();
        let mut rest = data.trim_start_matches(is_separator);
        while !rest.is_empty() {
            let Some((option, after)) = rest.split_once('=').filter(|(o, _)| !o.contains(is_separator))
            else {
                let word = rest.split(is_separator).next().unwrap_or(rest);
                return Err(ExitError::option(word, "is not followed by = and a value"));
            };
            let (value, after) = match after.chars().next().filter(|first| matches!(first, '"' | '\'')) {
                Some(quote) => after[1..]
                    .split_once(quote)
                    .filter(|(_, after)| after.is_empty() || after.starts_with(is_separator))
                    .ok_or_else(|| {
                        ExitError::option(option, "has text after the closing quote, or no closing quote")
                    })?,
                None => after.split_at(after.find(is_separator).unwrap_or(after.len())),
            };
            if pairs.iter().any(|(known, _)| known == option) {
                return Err(ExitError::option(option, "is given twice"));
            }
            pairs.push((option.to_owned(), value.to_owned()));
            rest = after.trim_start_matches(is_separator);
        }
        Ok(Self { pairs })
    }

    /// Removes an option and returns its value, if present.
    pub fn take(&mut self, option: &str) -> Option<String> {
        let at = self.pairs.iter().position(|(known, _)| known == option)?;
        Some(self.pairs.remove(at).1)
    }

    /// Removes an option and parses its value as a number, if present.
    pub fn take_number(&mut self, option: &str, min: u64, max: u64) -> Result<Option<u64>, ExitError> {
        self.take_amount(option, option, min, max)
    }

    /// Like [`DataOptions::take_number`], for a number of `"bytes"` or `"seconds"`, which may be written as
    /// `4MB` or `5m`.
    pub fn take_amount(
        &mut self,
        option: &str,
        unit: &str,
        min: u64,
        max: u64,
    ) -> Result<Option<u64>, ExitError> {
        let Some(value) = self.take(option) else { return Ok(None) };
        let number = value.parse().ok().or_else(|| user_input::value::integer_for(unit, &value));
        let number = number.filter(|number| (min..=max).contains(number));
        number
            .map(Some)
            .ok_or_else(|| ExitError::option(option, format!("must be a number from {min} to {max}")))
    }

    /// Removes an option and returns the choice that it names. The default is the first choice.
    pub fn take_choice<T: Copy>(&mut self, option: &str, choices: &[(&str, T)]) -> Result<T, ExitError> {
        let keywords = || choices.iter().map(|(word, _)| *word).collect::<Vec<_>>().join(", ");
        let chosen = match self.take(option) {
            None => choices.first(),
            Some(value) => choices.iter().find(|(word, _)| word.eq_ignore_ascii_case(&value)),
        };
        chosen
            .map(|(_, choice)| *choice)
            .ok_or_else(|| ExitError::option(option, format!("must be one of {}", keywords())))
    }

    /// Removes an option and returns its `|`-separated patterns. `check` normalizes a pattern, or returns why
    /// it can never match.
    pub(crate) fn take_patterns(
        &mut self,
        option: &str,
        check: fn(&str) -> Result<String, PatternError>,
    ) -> Result<Option<Vec<String>>, ExitError> {
        let checked = |pattern: &str| {
            let pattern = pattern.trim();
            let error =
                |why| format!("has {pattern:?}, which can never match: {why}; separate entries with |");
            check(pattern).map_err(|why| ExitError::option(option, error(why)))
        };
        self.take(option).map(|list| list.split('|').map(checked).collect()).transpose()
    }

    /// Fails if any option is left. Call this after taking all known options.
    pub fn finish(self, known: &[&str]) -> Result<(), ExitError> {
        match self.pairs.into_iter().next() {
            None => Ok(()),
            Some((option, _)) => {
                Err(ExitError::option(option, format!("is unknown; valid options are {}", known.join(", "))))
            }
        }
    }
}

fn is_separator(c: char) -> bool {
    c == ',' || c.is_whitespace()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pairs(data: &str) -> Result<Vec<(String, String)>, ExitError> {
        DataOptions::parse(data).map(|options| options.pairs)
    }

    #[test]
    fn parses_blanks_commas_and_quotes() {
        let pair = |option: &str, value: &str| (option.to_owned(), value.to_owned());
        assert_eq!(pairs("").unwrap(), vec![]);
        assert_eq!(
            pairs(" sep=%,prefix=  text=\"a, b\" x=1=2").unwrap(),
            vec![pair("sep", "%"), pair("prefix", ""), pair("text", "a, b"), pair("x", "1=2")]
        );
    }

    #[test]
    fn errors_name_the_option() {
        let error = |data: &str| pairs(data).unwrap_err().to_string();
        assert_eq!(error("sep"), "option sep of the exit's data: is not followed by = and a value");
        assert_eq!(error("fast sep=%"), "option fast of the exit's data: is not followed by = and a value");
        assert_eq!(error("a=1 a=2"), "option a of the exit's data: is given twice");
        assert_eq!(
            error("a=\"1"),
            "option a of the exit's data: has text after the closing quote, or no closing quote"
        );
        assert_eq!(
            error("a=\"1\"2"),
            "option a of the exit's data: has text after the closing quote, or no closing quote"
        );
    }

    #[test]
    fn choice_defaults_to_first() {
        let mut options = DataOptions::parse("b=two c=three").unwrap();
        let choices = [("one", 1), ("two", 2)];
        assert_eq!(options.take_choice("a", &choices).unwrap(), 1);
        assert_eq!(options.take_choice("b", &choices).unwrap(), 2);
        let error = options.take_choice("c", &choices).unwrap_err().to_string();
        assert_eq!(error, "option c of the exit's data: must be one of one, two");
    }
}
