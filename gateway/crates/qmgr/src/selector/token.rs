//! Splits a selector into tokens. Numbers have the syntax of Java literals.

use super::SelectorError;

const KEYWORDS: [&str; 11] =
    ["NULL", "TRUE", "FALSE", "NOT", "AND", "OR", "BETWEEN", "LIKE", "IN", "IS", "ESCAPE"];
/// The operators, longest first so that `<=` is matched before `<`.
const OPERATORS: [&str; 13] = ["<>", "<=", ">=", "<", ">", "=", "+", "-", "*", "/", "(", ")", ","];

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Token<'a> {
    /// An operator, or a keyword in upper case.
    Symbol(&'static str),
    Name(&'a str),
    Text(String),
    /// An integer literal. It is unsigned because the magnitude of `i64::MIN` does not fit in an `i64`.
    Integer(u64),
    Float(f64),
}

/// Returns each token with its offset.
pub(super) fn tokens(text: &str) -> Result<Vec<(usize, Token<'_>)>, SelectorError> {
    let mut tokens = Vec::new();
    let mut rest = text.trim_start();
    while !rest.is_empty() {
        let offset = text.len() - rest.len();
        let (token, length) = next(rest, offset)?;
        tokens.push((offset, token));
        rest = rest[length..].trim_start();
    }
    Ok(tokens)
}

/// Returns the first token and its length. The error describes what was expected.
fn next(text: &str, offset: usize) -> Result<(Token<'_>, usize), SelectorError> {
    let expected = |expected| SelectorError::Syntax { offset, expected };
    let is_digit = |c: char| c.is_ascii_digit();
    if text.starts_with('\'') {
        return string(text).ok_or(expected("a closing quotation mark"));
    }
    if text.strip_prefix('.').unwrap_or(text).starts_with(is_digit) {
        let length = number_length(text);
        return Ok((number(&text[..length]).ok_or(expected("a number"))?, length));
    }
    if text.starts_with(|c: char| is_name_part(c) && c != '.' && !c.is_numeric()) {
        let word = &text[..text.find(|c| !is_name_part(c)).unwrap_or(text.len())];
        let keyword = KEYWORDS.into_iter().find(|keyword| keyword.eq_ignore_ascii_case(word));
        return Ok((keyword.map_or(Token::Name(word), Token::Symbol), word.len()));
    }
    let operator = OPERATORS.into_iter().find(|operator| text.starts_with(operator));
    operator
        .map(|operator| (Token::Symbol(operator), operator.len()))
        .ok_or(expected("a name, a literal or an operator"))
}

/// Returns `true` if `c` can appear in an identifier. The dot is IBM MQ's extension for properties in folders
/// other than `usr`.
fn is_name_part(c: char) -> bool {
    c.is_alphanumeric() || matches!(c, '_' | '$' | '.' | '¢'..='¥' | '₠'..='₿')
}

fn string(text: &str) -> Option<(Token<'_>, usize)> {
    let mut end = 1;
    loop {
        end += text[end..].find('\'')? + 1;
        if !text[end..].starts_with('\'') {
            return Some((Token::Text(text[1..end - 1].replace("''", "'")), end));
        }
        end += 1;
    }
}

fn number_length(text: &str) -> usize {
    let bytes = text.as_bytes();
    let is_hex = matches!(bytes, [b'0', b'x' | b'X', ..]);
    let continues = |at: &usize| match bytes[*at] {
        b'+' | b'-' => !is_hex && bytes[at - 1].eq_ignore_ascii_case(&b'e'),
        byte => byte.is_ascii_alphanumeric() || byte == b'.',
    };
    (0..bytes.len()).take_while(continues).count()
}

fn number(text: &str) -> Option<Token<'static>> {
    let digits = text.strip_suffix(['l', 'L']).unwrap_or(text);
    if let Some(hex) = digits.strip_prefix("0x").or_else(|| digits.strip_prefix("0X")) {
        return u64::from_str_radix(hex, 16).ok().map(Token::Integer);
    }
    if digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return u64::from_str_radix(digits, if digits.starts_with('0') { 8 } else { 10 })
            .ok()
            .map(Token::Integer);
    }
    let float = match text.strip_suffix(['f', 'F']) {
        Some(single) => single.parse::<f32>().ok()?.into(),
        None => text.strip_suffix(['d', 'D']).unwrap_or(text).parse::<f64>().ok()?,
    };
    float.is_finite().then_some(Token::Float(float))
}
