//! A minimal JSON writer for the salvage report: strings and arrays.

use std::io::{self, Write};

/// Returns `value` as a quoted and escaped JSON string.
pub(crate) fn quote(value: &str) -> String {
    let mut out = String::with_capacity(value.len() + 2);
    out.push('"');
    for c in value.chars() {
        match c {
            '"' => out.push_str("\\\""),
            '\\' => out.push_str("\\\\"),
            c if c < ' ' => out.push_str(&format!("\\u{:04x}", u32::from(c))),
            c => out.push(c),
        }
    }
    out.push('"');
    out
}

/// Writes a named JSON array with one element per line.
pub(crate) fn write_array<T>(
    out: &mut impl Write,
    name: &str,
    elements: impl IntoIterator<Item = T>,
    format_element: impl Fn(&T) -> String,
) -> io::Result<()> {
    write!(out, "  {}: [", quote(name))?;
    let mut separator = "\n";
    for element in elements {
        write!(out, "{separator}    {}", format_element(&element))?;
        separator = ",\n";
    }
    write!(out, "{}]", if separator == "\n" { "" } else { "\n  " })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_strings_and_arrays() {
        assert_eq!(quote("a \"b\" \\ \n ä"), r#""a \"b\" \\ \u000a ä""#);
        let mut out = Vec::new();
        write_array(&mut out, "n", [1, 2], i32::to_string).unwrap();
        write_array(&mut out, "e", [] as [i32; 0], i32::to_string).unwrap();
        assert_eq!(String::from_utf8(out).unwrap(), "  \"n\": [\n    1,\n    2\n  ]  \"e\": []");
    }
}
