//! Parses a list of devices and their tokens, either `NAME TOKEN` lines or CSV exported from a spreadsheet or
//! inventory.
//!
//! A header row selects the columns. Without one, each row is a name and an optional token, and anything else
//! is rejected as ambiguous. Errors give line numbers and never quote a cell, because any cell may be a
//! token.

use std::collections::HashMap;
use std::fmt::Display;
use std::hash::Hash;

use crate::CappedErrors;

const SEPARATORS: [char; 4] = [',', ';', '\t', '|'];
/// The number of leading rows that are searched for the header.
const HEADER_SEARCH_ROWS_MAX: usize = 30;
const DEVICES_MAX: usize = 2_000_000;
/// The maximum line length, which bounds memory use for a file that is not a list.
const LINE_BYTES_MAX: usize = 64 << 10;
/// A sentinel that is appended as the last row. If it is not read back, a quotation mark was left open.
/// Decoded text never contains a zero byte.
const SENTINEL: &str = "\0";

/// The headings of a device name column, in lower case and without punctuation.
const NAME_HEADINGS: &str = "name names device devices devicename devicenames deviceid deviceids id clientid thingname iotcdeviceid \
    gerät geräte gerätename geräteid appareil dispositivo nom nombre nome naam";
/// Fallback headings for the device name column. They are used only if no column matches `NAME_HEADINGS`, or
/// if the matching columns seem to hold row numbers.
const OTHER_NAME_HEADINGS: &str =
    "serial serialnumber hostname thing things thingid registrationid deveui imei result";
const TOKEN_HEADINGS: &str = "tokens secret password";
const TOTALS: &str = "total totals sum count summe gesamt";
const UNKNOWN_HEADING: &str = "this could be a heading or a device; put the heading `name` first";
const ADD_HEADER: &str = "add a header row that calls the columns `name` and, if there is one, `token`";

/// A device from the list. It does not implement `Debug`, because it holds a token.
#[expect(missing_debug_implementations, reason = "holds a secret")]
pub struct Entry {
    /// The line on which the row starts.
    pub line: usize,
    /// The device name.
    pub name: String,
    /// The device's token, if the row has one.
    pub token: Option<String>,
}

/// A parsed device list.
#[expect(missing_debug_implementations, reason = "holds secrets")]
pub struct List {
    /// The devices, in the order of the file.
    pub entries: Vec<Entry>,
    /// A description of how the header row was interpreted, if there is one.
    pub note: Option<String>,
}

/// The headings that the user has chosen with `--name-column` and `--token-column`. They replace the usual ones.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, Default)]
#[non_exhaustive]
pub struct Headings<'a> {
    name: Option<&'a str>,
    token: Option<&'a str>,
    /// Whether the command has those options.
    can_choose: bool,
}

impl<'a> Headings<'a> {
    /// Creates the headings for a command that has the options.
    pub fn chosen(name: Option<&'a str>, token: Option<&'a str>) -> Self {
        Self { name, token, can_choose: true }
    }

    /// Returns the indexes of the headings that could label the device name column.
    pub fn name_columns(self, headings: &[impl AsRef<str>]) -> Vec<usize> {
        let Some(name) = self.name else { return name_columns(headings) };
        (0..headings.len()).filter(|at| is_same_heading(name, headings[*at].as_ref())).collect()
    }

    /// Returns `true` if a heading labels the token column.
    pub fn is_token(self, heading: &str) -> bool {
        self.token.map_or_else(|| is_token_heading(heading), |token| is_same_heading(token, heading))
    }

    /// Returns a chosen heading that is not among `headings`.
    pub fn missing(self, headings: &[impl AsRef<str>]) -> Option<&'a str> {
        let is_missing =
            |chosen: &&str| !headings.iter().any(|heading| is_same_heading(chosen, heading.as_ref()));
        [self.name, self.token].into_iter().flatten().find(is_missing)
    }

    /// Returns the end of the remedy for two columns that `option` could choose between.
    pub fn advice(self, option: &str) -> String {
        if self.can_choose { format!(", or choose one with {option}") } else { String::new() }
    }
}

struct Row {
    line: usize,
    cells: Vec<String>,
}

struct Header {
    row: Row,
    separator: char,
    name: usize,
    token: Option<usize>,
}

/// Parses decoded text. `file` is the name used in errors. `device` returns a device's unique key if its name
/// is valid, and `check_token` validates a token.
pub fn parse<D: Hash + Eq>(
    file: impl Display,
    text: &str,
    device: impl Fn(&str) -> Option<D>,
    check_token: impl Fn(&str) -> Result<(), String>,
) -> Result<List, CappedErrors> {
    parse_with_columns(file, text, device, check_token, |_, _| {})
}

/// Like [`parse`], but also calls `on_row` for each device of a list with a header. It gets the heading and the
/// cell of each column other than the name and the token.
#[doc(hidden)]
pub fn parse_with_columns<D: Hash + Eq>(
    file: impl Display,
    text: &str,
    device: impl Fn(&str) -> Option<D>,
    check_token: impl Fn(&str) -> Result<(), String>,
    on_row: impl FnMut(&Entry, Vec<(&str, &str)>),
) -> Result<List, CappedErrors> {
    parse_with_headings(file, text, Headings::default(), device, check_token, on_row)
}

/// Like [`parse_with_columns`], with the headings that the user has chosen.
#[doc(hidden)]
pub fn parse_with_headings<D: Hash + Eq>(
    file: impl Display,
    text: &str,
    headings: Headings<'_>,
    device: impl Fn(&str) -> Option<D>,
    check_token: impl Fn(&str) -> Result<(), String>,
    mut on_row: impl FnMut(&Entry, Vec<(&str, &str)>),
) -> Result<List, CappedErrors> {
    let at = |line: usize, problem: &str| format!("{file}:{line}: {problem}");
    let fail =
        |(line, problem): (usize, ListError)| CappedErrors::from_iter([at(line, &problem.to_string())]);
    let (text, declared) = without_comments(text).map_err(fail)?;
    let header = find_header(&text, declared, headings, &device).map_err(fail)?;
    if let Some(heading) = headings.missing(header.as_ref().map_or(&[][..], |header| &header.row.cells)) {
        return Err(CappedErrors::from_iter([format!(
            "{file} has no header row with the column `{heading}`"
        )]));
    }
    let separator =
        header.as_ref().map(|header| header.separator).or(declared).unwrap_or_else(|| guess_separator(&text));
    let (mut entries, mut problems, mut seen) = (Vec::new(), CappedErrors::default(), HashMap::new());
    let (mut last_line, mut has_ended) = (0, false);
    for row in
        rows(&text, separator).filter(|row| header.as_ref().is_none_or(|found| row.line > found.row.line))
    {
        let line = row.line;
        has_ended = row.cells == [SENTINEL];
        if has_ended || header.as_ref().is_some_and(|header| header.row.cells == row.cells) {
            continue;
        }
        last_line = line;
        let cells = match &header {
            Some(header) => header.name_and_token(&row),
            None => cells_without_header(&row, separator),
        };
        let entry = cells.and_then(|(name, token)| {
            let name = without_text_mark(name);
            let Some(device) = device(name) else {
                let reason = invalid_name_reason(name);
                return Err(match header {
                    Some(_) => ListError::InvalidName { reason },
                    None => ListError::InvalidNameOrTitle { reason },
                });
            };
            if header.is_none() && token.is_some_and(|token| have_same_pattern(name, token)) {
                return Err(ListError::TokenLooksLikeDevice);
            }
            token.map(&check_token).transpose().map_err(|problem| match header {
                Some(_) => ListError::InvalidToken { problem },
                None => ListError::InvalidTokenOrColumn { problem },
            })?;
            match *seen.entry(device).or_insert(line) {
                first if first < line => Err(ListError::Duplicate { first }),
                _ => Ok(Entry { line, name: name.to_owned(), token: token.map(str::to_owned) }),
            }
        });
        match entry {
            Ok(entry) => {
                header.iter().for_each(|header| on_row(&entry, header.other_cells(&row)));
                entries.push(entry);
            }
            Err(problem) => problems.push(at(line, &problem.to_string())),
        }
        if seen.len() > DEVICES_MAX {
            return Err(fail((line, ListError::TooManyDevices)));
        }
    }
    if !has_ended {
        problems.push(at(last_line.max(1), "a quotation mark is not closed"));
    }
    if let Some((line, problem)) = find_heading_or_total_row(&entries, header.is_some()) {
        problems.push(at(line, &problem));
    }
    if problems.count() == 0 && entries.is_empty() {
        problems.push(format!("{file} contains no device names"));
    }
    let note = header.map(|Header { row, name, token, .. }| {
        let tokens = token.map_or("no token column".to_owned(), |at| format!("tokens in column {}", at + 1));
        format!("{file}: skipped the header on line {}: names in column {}, {tokens}", row.line, name + 1)
    });
    if problems.count() > 0 { Err(problems) } else { Ok(List { entries, note }) }
}

/// A defect in one line of a list.
#[derive(Debug, thiserror::Error)]
enum ListError {
    #[error("the row has more columns than the header")]
    TooManyColumns,
    #[error("this is a second header with other columns; split the file here")]
    SecondHeader,
    #[error("the row has no device name")]
    NoName,
    #[error("the second column looks like a place or description, not a token; {ADD_HEADER}")]
    TokenLooksLikePhrase,
    #[error("the second column looks like an address, a SIM number or a date, not a token; {ADD_HEADER}")]
    TokenLooksLikeIdentifier,
    #[error(
        "the second column looks like another device, not a token; put each name on its own \
         line, or {ADD_HEADER}"
    )]
    TokenLooksLikeDevice,
    #[error("expected NAME or NAME TOKEN; to read a file with titles or other columns, {ADD_HEADER}")]
    NotNameAndToken,
    #[error("the line is longer than {LINE_BYTES_MAX} bytes")]
    LineTooLong,
    #[error("a list can have at most {DEVICES_MAX} devices")]
    TooManyDevices,
    #[error("columns {one} and {other} could both be the {column_kind}; rename one{advice}")]
    AmbiguousColumns { one: usize, other: usize, column_kind: &'static str, advice: String },
    #[error("not a valid device name{reason}")]
    InvalidName { reason: String },
    #[error("not a valid device name{reason}; if this is a title or heading, {ADD_HEADER}")]
    InvalidNameOrTitle { reason: String },
    #[error("{problem}")]
    InvalidToken { problem: String },
    #[error("{problem}; if the second column is not a token, {ADD_HEADER}")]
    InvalidTokenOrColumn { problem: String },
    #[error("the device is listed twice, first on line {first}")]
    Duplicate { first: usize },
    #[error(
        "this could be a device or a title, because the header is on line {header}; remove it or move it \
         below the header"
    )]
    AboveHeader { header: usize },
}

/// Blanks out comments, table ruler lines and Excel's `sep=` line, and appends [`SENTINEL`]. Also returns the
/// separator that `sep=` declared.
fn without_comments(text: &str) -> Result<(String, Option<char>), (usize, ListError)> {
    let (mut kept, mut declared) = (String::with_capacity(text.len() + 2), None);
    for (number, line) in (1..).zip(text.lines()) {
        let start = line.trim_start().trim_start_matches('"');
        // A lone `#` is the heading of a row number column, not a comment.
        let is_comment =
            line.trim_start().strip_prefix('#').is_some_and(|rest| !rest.starts_with(SEPARATORS));
        let is_rule = line.contains("---") && line.chars().all(|c| "-+| \t".contains(c));
        if line.len() > LINE_BYTES_MAX {
            return Err((number, ListError::LineTooLong));
        } else if let Some(rest) = start.strip_prefix("sep=").filter(|_| number == 1) {
            declared = rest.chars().next().filter(char::is_ascii);
        } else if !is_comment && !is_rule {
            kept.push_str(line);
        }
        kept.push('\n');
    }
    Ok((kept + SENTINEL, declared))
}

/// Returns the rows that are not empty, without trailing empty cells.
fn rows(text: &str, separator: char) -> impl Iterator<Item = Row> {
    let mut reader = csv::ReaderBuilder::new();
    let reader =
        reader.delimiter(separator as u8).has_headers(false).flexible(true).from_reader(text.as_bytes());
    // Reading valid UTF-8 from memory cannot fail.
    reader.into_records().map_while(Result::ok).filter_map(move |record| {
        let position = record.position()?;
        let blank_lines =
            text.bytes().skip(position.byte() as usize).take_while(|byte| *byte == b'\n').count();
        let cells = record.iter().map(unquote).filter(|cell| separator != ' ' || !cell.is_empty());
        let mut cells: Vec<String> = cells.map(str::to_owned).collect();
        cells.truncate(cells.iter().rposition(|cell| !cell.is_empty())? + 1);
        Some(Row { line: position.line() as usize + blank_lines, cells })
    })
}

/// Trims a cell, and removes the quotes that the CSV parser leaves: quotes after a blank, single quotes, and
/// Excel's `="007"`.
fn unquote(cell: &str) -> &str {
    let cell = cell.trim();
    let inside = |(open, close)| cell.strip_prefix(open)?.strip_suffix(close);
    [("\"", '"'), ("'", '\''), ("=\"", '"')].into_iter().find_map(inside).unwrap_or(cell)
}

/// Removes the apostrophe with which an export keeps a spreadsheet from reading a name as a formula.
fn without_text_mark(name: &str) -> &str {
    name.strip_prefix('\'').filter(|rest| rest.starts_with('-')).unwrap_or(name)
}

/// Guesses the separator from the first one that directly follows a name. Defaults to a comma.
fn guess_separator(text: &str) -> char {
    let after_name = |line: &str| {
        let line = line.trim_start_matches(' ');
        let rest = &line[line.find(|c| c == ' ' || SEPARATORS.contains(&c))?..];
        rest.trim_start_matches(' ').chars().next().filter(|c| SEPARATORS.contains(c))
    };
    text.lines().find_map(after_name).unwrap_or(',')
}

fn is_one_of(words: &str, cell: &str) -> bool {
    let heading = normalize_heading(cell);
    words.split(' ').any(|word| word == heading)
}

fn normalize_heading(cell: &str) -> String {
    cell.chars().filter(|c| c.is_alphanumeric()).flat_map(char::to_lowercase).collect()
}

fn is_same_heading(one: &str, other: &str) -> bool {
    normalize_heading(one) == normalize_heading(other)
}

fn has_digit(cell: &str) -> bool {
    cell.bytes().any(|byte| byte.is_ascii_digit())
}

/// Returns the indexes of the headings that could label the device name column.
#[doc(hidden)]
pub fn name_columns(headings: &[impl AsRef<str>]) -> Vec<usize> {
    let columns = |words| (0..headings.len()).filter(|at| is_one_of(words, headings[*at].as_ref())).collect();
    let best: Vec<usize> = columns(NAME_HEADINGS);
    if best.is_empty() { columns(OTHER_NAME_HEADINGS) } else { best }
}

/// Returns `true` if a heading labels the token column.
#[doc(hidden)]
pub fn is_token_heading(text: &str) -> bool {
    normalize_heading(text).ends_with("token") || is_one_of(TOKEN_HEADINGS, text)
}

/// Returns the reason that a name is invalid, without quoting the name.
fn invalid_name_reason(name: &str) -> String {
    const ALLOWED: &str = "A-Z a-z 0-9 . _ % - :";
    match name.chars().find(|c| !c.is_ascii_alphanumeric() && !"._%-:".contains(*c)) {
        Some(' ') => format!(": it contains a blank, and only {ALLOWED} are allowed"),
        Some(other) => format!(": it contains {other:?}, and only {ALLOWED} are allowed"),
        None if name.len() > 48 => ": it has more than 48 characters".to_owned(),
        None => String::new(),
    }
}

/// Returns `true` if two cells follow the same naming scheme, with a similar length and the same short
/// sequence of character classes.
fn have_same_pattern(name: &str, token: &str) -> bool {
    const RUNS_MAX: usize = 8;
    let runs = |cell: &str| {
        let class = |c: char| match c {
            'a'..='z' => 'a',
            'A'..='Z' => 'A',
            '0'..='9' => '0',
            other => other,
        };
        let mut runs: Vec<char> = cell.chars().map(class).collect();
        runs.dedup();
        runs
    };
    let scheme = runs(name);
    name.len().abs_diff(token.len()) <= name.len() / 3 && scheme.len() <= RUNS_MAX && scheme == runs(token)
}

impl Row {
    fn token_columns(&self, headings: Headings<'_>) -> Vec<usize> {
        (0..self.cells.len()).filter(|at| headings.is_token(&self.cells[*at])).collect()
    }

    fn cell(&self, column: usize) -> Option<&str> {
        self.cells.get(column).map(String::as_str).filter(|cell| !cell.is_empty())
    }
}

/// Finds the header row. Among the leading rows that contain a name heading, it is the one with the most
/// columns.
fn find_header<D: Eq>(
    text: &str,
    declared: Option<char>,
    headings: Headings<'_>,
    device: impl Fn(&str) -> Option<D>,
) -> Result<Option<Header>, (usize, ListError)> {
    let is_name = |cell: &str| device(without_text_mark(cell)).is_some();
    let separators =
        declared.map_or_else(|| [' ', '|', '\t', ';', ','].to_vec(), |separator| vec![separator]);
    // Command-line tools align their columns with runs of blanks.
    let is_aligned = |row: &Row| {
        let line = text.lines().nth(row.line - 1).unwrap_or_default();
        row.cells.len() > 1
            && line.split("  ").filter(|cell| !cell.trim().is_empty()).count() == row.cells.len()
            && !line.contains(SEPARATORS)
    };
    let candidates = separators.into_iter().flat_map(|separator| {
        let is_header = move |row: &Row| {
            // Blanks also separate the words of a title, so a blank-separated header needs more evidence.
            let is_plausible = separator != ' '
                || (row.cells.len() == 2 && row.token_columns(headings).len() == 1)
                || is_aligned(row);
            let may_be_data = has_digit(&row.cells[0]) && headings.name.is_none();
            is_plausible && !may_be_data && !headings.name_columns(&row.cells).is_empty()
        };
        rows(text, separator).take(HEADER_SEARCH_ROWS_MAX).filter(is_header).map(move |row| (row, separator))
    });
    let best = candidates.max_by_key(|(row, _)| (row.cells.len(), std::cmp::Reverse(row.line)));
    let Some((row, separator)) = best else { return Ok(None) };
    let mut names = headings.name_columns(&row.cells);
    let tokens = row.token_columns(headings);
    let first = rows(text, separator).find(|other| other.line > row.line);
    // If the name column seems to hold row numbers, also consider the fallback headings.
    if headings.name.is_none()
        && first
            .as_ref()
            .is_some_and(|first| names.iter().all(|at| matches!(first.cell(*at), Some("0" | "1"))))
    {
        let others = (0..row.cells.len())
            .filter(|at| !names.contains(at) && is_one_of(OTHER_NAME_HEADINGS, &row.cells[*at]));
        names.extend(others.collect::<Vec<_>>());
    } else if let Some(first) = first.filter(|_| names.len() > 1) {
        // Row numbers and descriptions are not device names.
        let is_device = |cell: &str| is_name(cell) && cell.parse::<u64>().is_err();
        let likely: Vec<_> =
            names.iter().copied().filter(|at| first.cell(*at).is_some_and(is_device)).collect();
        if likely.len() == 1 {
            names = likely;
        }
    }
    // An export may have both the ids and the MQ names of its devices. The id is the more exact spelling.
    if let [one, other] = names[..] {
        let device_in = |data: &Row, at| data.cell(at).map(without_text_mark).and_then(&device);
        let mut below = rows(text, separator).filter(|data| data.line > row.line);
        if below.all(|data| device_in(&data, one) == device_in(&data, other)) {
            names = vec![if is_one_of("id", &row.cells[other]) { other } else { one }];
        }
    }
    for (columns, column_kind, option) in
        [(&names, "device name", "--name-column"), (&tokens, "token", "--token-column")]
    {
        if let [one, other, ..] = columns[..] {
            let (one, other) = (one + 1, other + 1);
            return Err((
                row.line,
                ListError::AmbiguousColumns { one, other, column_kind, advice: headings.advice(option) },
            ));
        }
    }
    let is_data = |title: &Row| {
        let is_device =
            |cell| is_name(cell) && (row.cells.len() == 1 || (has_digit(cell) && title.cells.len() > 1));
        title.cell(names[0]).is_some_and(is_device)
    };
    if let Some(title) = rows(text, separator).take_while(|title| title.line < row.line).find(is_data) {
        return Err((title.line, ListError::AboveHeader { header: row.line }));
    }
    Ok(Some(Header { separator, name: names[0], token: tokens.first().copied(), row }))
}

impl Header {
    fn other_cells<'a>(&'a self, row: &'a Row) -> Vec<(&'a str, &'a str)> {
        let others = (0..).zip(&self.row.cells).filter(|(at, _)| *at != self.name && Some(*at) != self.token);
        others.map(|(at, heading)| (heading.as_str(), row.cell(at).unwrap_or_default())).collect()
    }

    fn name_and_token<'a>(&self, row: &'a Row) -> Result<(&'a str, Option<&'a str>), ListError> {
        if row.cells.len() > self.row.cells.len() {
            return Err(ListError::TooManyColumns);
        }
        if row.cells.len() > 1 && row.cells.iter().all(|cell| self.row.cells.contains(cell)) {
            return Err(ListError::SecondHeader);
        }
        let name = row.cell(self.name).ok_or(ListError::NoName)?;
        Ok((name, self.token.and_then(|column| row.cell(column))))
    }
}

fn cells_without_header(row: &Row, separator: char) -> Result<(&str, Option<&str>), ListError> {
    let cells: Vec<&str> = match &row.cells[..] {
        [line] => line.split([' ', '\t', ',']).filter(|word| !word.is_empty()).map(unquote).collect(),
        // Several tabs may align the tokens.
        cells => {
            cells.iter().map(String::as_str).filter(|cell| separator != '\t' || !cell.is_empty()).collect()
        }
    };
    match cells[..] {
        [name] => Ok((name, None)),
        [_, token] if row.cells.len() > 1 && is_phrase(token) => Err(ListError::TokenLooksLikePhrase),
        [_, token] if row.cells.len() > 1 && is_public_identifier(token) => {
            Err(ListError::TokenLooksLikeIdentifier)
        }
        [name, token] => Ok((name, Some(token))),
        _ => Err(ListError::NotNameAndToken),
    }
}

/// Returns `true` if a cell consists of words, at least one of them capitalised. Generated tokens never look
/// like this.
fn is_phrase(cell: &str) -> bool {
    let is_word =
        |part: &str| part.chars().all(char::is_alphabetic) && !part.chars().skip(1).any(char::is_uppercase);
    let mut parts = cell.split(['-', '_', '.', '/', ' ', '@']);
    parts.clone().all(|part| is_word(part) || part.len() <= 4)
        && parts.any(|part| part.len() > 3 && part.starts_with(char::is_uppercase) && is_word(part))
}

/// Returns `true` if a cell looks like non-secret inventory data, such as an address, a SIM number or a date.
fn is_public_identifier(cell: &str) -> bool {
    let is_number = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    let is_octet = |part: &str| part.len() == 2 && part.bytes().all(|byte| byte.is_ascii_hexdigit());
    let is_mac = cell.len() >= 17 && cell.split(['-', ':']).all(is_octet);
    let is_domain =
        |label: &str| (2..=8).contains(&label.len()) && label.bytes().all(|byte| byte.is_ascii_lowercase());
    let is_host_or_mail =
        cell.matches(['.', '@']).count() >= 2 && cell.rsplit('.').next().is_some_and(is_domain);
    let is_sim = cell.starts_with("89") && (19..=20).contains(&cell.len()) && is_number(cell);
    let is_date = cell.get(..10).is_some_and(|day| {
        day.split('-').map(|part| part.len() * usize::from(is_number(part))).eq([4, 2, 2])
    });
    is_mac
        || is_host_or_mail
        || is_sim
        || is_date
        || cell.contains("://")
        || cell.parse::<std::net::IpAddr>().is_ok()
}

/// Finds an unknown heading in the first row or a total in the last row, either of which would be mistaken
/// for a device.
fn find_heading_or_total_row(entries: &[Entry], has_header: bool) -> Option<(usize, String)> {
    let [first, .., last] = entries else { return None };
    let is_label = |entry: &Entry| entry.token.is_none() && !has_digit(&entry.name);
    if is_label(last) && is_one_of(TOTALS, &last.name) {
        return Some((last.line, "this looks like a total, not a device; remove the row".to_owned()));
    }
    let is_title_case = first.name.starts_with(char::is_uppercase) && first.name.contains(char::is_lowercase);
    (!has_header && is_title_case && only_first_name_lacks_digit(entries))
        .then(|| (first.line, UNKNOWN_HEADING.to_owned()))
}

/// Returns the line and an error message if the first row of a list without a header looks unlike all the
/// others. The row could be a real device, so only commands that create devices should check this.
#[doc(hidden)]
pub fn find_unusual_first_row(entries: &[Entry]) -> Option<(usize, &'static str)> {
    let [first, others @ ..] = entries else { return None };
    let is_unrelated = |start: &str| others.iter().all(|entry| !entry.name.starts_with(start));
    (only_first_name_lacks_digit(entries) && first.name.get(..3).is_some_and(is_unrelated))
        .then_some((first.line, UNKNOWN_HEADING))
}

/// Returns `true` if the first of several names has no token and is the only one without a digit.
fn only_first_name_lacks_digit(entries: &[Entry]) -> bool {
    let [first, others @ ..] = entries else { return false };
    first.token.is_none()
        && !has_digit(&first.name)
        && !others.is_empty()
        && others.iter().all(|entry| has_digit(&entry.name))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<String, CappedErrors> {
        let device = |name: &str| {
            (!name.is_empty() && name.chars().all(char::is_alphanumeric)).then(|| name.to_owned())
        };
        let check = |token: &str| if token.len() < 4 { Err("too short".to_owned()) } else { Ok(()) };
        let list = parse("f", text, device, check)?;
        let show = |entry: Entry| format!("{}={} ", entry.name, entry.token.unwrap_or_default());
        Ok(list.entries.into_iter().map(show).collect())
    }

    #[test]
    fn all_layouts_parse_to_same_devices() {
        for text in [
            "A1 tok1\n\n# comment\n  B2\n",
            "A1,tok1\nB2,\n",
            "A1\t\ttok1\nB2",
            "A1 ; tok1;;\n;;\nB2;;",
            "\"A1\" \"tok1\"\n\"B2\"",
            "NAME   TOKEN\nA1     tok1\nB2",
            "sep=|\nToken|Device ID\ntok1|A1\n|B2",
            "#TYPE Thing\n\"Name\",\"Token\"\n\"A1\",\"tok1\"\n\"B2\",\"\"",
            "Devices\nExported 2031-01-05;;\n;;\nPlace;Name;Token\n\"Mill; east\nwing\";A1;tok1\n;;\nYard;B2;",
            "#,ID,Name,Access token,Note\n1,7,A1,tok1,\n#,ID,Name,Access token,Note\n2,8,B2,,new",
        ] {
            assert_eq!(read(text).as_deref(), Ok("A1=tok1 B2= "), "{text}");
        }
        assert_eq!(read("A1 t;k|\"n\n").as_deref(), Ok("A1=t;k|\"n "));
        assert_eq!(read("Device,Place\nA1,Harbour\n").as_deref(), Ok("A1= "));
    }

    #[test]
    fn rejects_ambiguous_list_without_quoting_cells() {
        for (text, expected) in [
            ("A1,Harbour-East\nB2,Harbour-West", "f:1: the second column looks like a place"),
            ("A1,00-1A-2B-3C-4D-5E", "f:1: the second column looks like an address"),
            ("A1;ann.smith@example.com", "f:1: the second column looks like an address"),
            ("A1,a1.north.example.com", "f:1: the second column looks like an address"),
            ("A1,89441000301234567890", "f:1: the second column looks like an address"),
            ("A1\t2031-03-01T10:00:00Z", "f:1: the second column looks like an address"),
            ("Name,Site\nA1,x\nSite,Name\ny,B2", "f:3: this is a second header"),
            ("id,serial_number\n1,A1", "f:1: columns 1 and 2 could both be the device name"),
            ("A1,,s3cret", "f:1: expected NAME or NAME TOKEN"),
            ("Our pumps today\nA1", "f:1: expected NAME or NAME TOKEN"),
            ("Pump\nA1\nB2", "f:1: this could be a heading"),
            ("A1\nName\nB2", "f:1: this could be a device or a title"),
            ("Device,Name\nA1,s3cret", "f:1: columns 1 and 2 could both be the device name"),
            ("Name,Old token,New token\nA1,s3cret,s3cret", "f:1: columns 2 and 3 could both be the token"),
            ("Name,Note\nA1,\"s3cret\nB2,x", "f:2: a quotation mark is not closed"),
            ("Name,Token\n\n\nA1,x,s3cret", "f:4: the row has more columns"),
            ("Name,Token\n,s3cret", "f:2: the row has no device name"),
            ("Name,Count\nA1,1\nTotal,1", "f:3: this looks like a total"),
            ("s3cret\n# x\ns3cret", "f:3: the device is listed twice, first on line 1"),
            ("Name\n", "f contains no device names"),
        ] {
            let error = read(text).unwrap_err().to_string();
            assert!(error.starts_with(expected) && !error.contains("s3cret"), "{text}: {error}");
        }
    }
}
