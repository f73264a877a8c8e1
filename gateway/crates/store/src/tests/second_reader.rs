//! A second reader of the store's files, written only from disk-format.md. It shares no code with the
//! journal, so that the two do not share bugs. The crash tests compare its result with what startup recovers.
//!
//! It reads whole files, checks more than startup must, and is not optimized. It writes nothing. It ignores
//! the derived sled index and the decisions that startup makes beyond reading (numbering, leftover segments,
//! orphaned bodies). It reports a non-persistent message like any other.
//!
//! Comments that begin with "Interpretation" mark choices that disk-format.md leaves open.

mod checkpoint;
mod lz4;
mod raw;
mod records;
mod references;
mod segments;
mod state;

use std::collections::{BTreeMap, BTreeSet};

use checkpoint::{Checkpoint, ListedSegment};
use records::{BodyFileRef, MessageRecord, Record, SharedTail};
use references::{Line, References};
use segments::{Group, JournalOffset, Segments};
use state::State;

/// The files of a real or simulated data directory. Paths are relative to it, such as `journal`,
/// `journal/00000001.seg` and `checkpoint`.
pub(crate) trait Source {
    /// Returns the names in a directory. The list is empty if the directory does not exist.
    fn list(&self, directory: &str) -> Vec<String>;
    /// Returns the content of a file, or `None` if it does not exist.
    fn read(&self, path: &str) -> Option<Vec<u8>>;
}

/// The contents of a store.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Contents {
    /// The committed messages, by id.
    pub(crate) messages: BTreeMap<u64, Message>,
    pub(crate) keyed: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The prepared units, by id.
    pub(crate) prepared: BTreeMap<u64, Prepared>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Message {
    pub(crate) owner: u64,
    pub(crate) order: u64,
    pub(crate) priority: u8,
    pub(crate) persistent: bool,
    pub(crate) expiry_ms: u64,
    pub(crate) tags: [u64; 2],
    pub(crate) envelope: Vec<u8>,
    /// The complete body, including any part in a body file or in another record.
    pub(crate) body: Vec<u8>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Prepared {
    pub(crate) messages: BTreeMap<u64, Message>,
    /// The key changes in the order in which they were written. A value of `None` removes the key.
    pub(crate) changes: Vec<(Vec<u8>, Option<Vec<u8>>)>,
    /// The ids of the existing messages that the commit will delete.
    pub(crate) deletions: Vec<u64>,
    pub(crate) note: Vec<u8>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ReadError {
    /// The `format` file exists but holds no version number.
    NotAStore,
    Version(u32),
    Damaged {
        path: String,
        offset: u64,
        description: String,
    },
}

/// Reads the store as "Reading a store" in disk-format.md specifies. A directory that is not yet a store has
/// no contents.
pub(crate) fn read(source: &dyn Source) -> Result<Contents, ReadError> {
    let numbers = segment_numbers(source);
    let version = match source.read("format") {
        None if numbers.is_empty() => return Ok(Contents::default()),
        None => return Err(corruption_error("format", 0, "it is missing, and there are segments")),
        Some(text) => parse_version(&text)?,
    };
    let checkpoint = source
        .read("checkpoint")
        .ok_or("it is missing".into())
        .and_then(|file| checkpoint::read(&file))
        .map_err(|description| corruption_error("checkpoint", 0, description))?;

    // Leftover segments are not read, not even to collect start numbers.
    let listed_numbers: BTreeSet<u32> = checkpoint.segments.iter().map(|listed| listed.number).collect();
    let files = numbers
        .into_iter()
        .filter(|number| *number >= checkpoint.position.segment || listed_numbers.contains(number))
        .filter_map(|number| Some((number, source.read(&segment_path(number))?)))
        .collect();
    let segments = Segments::new(files, checkpoint.start, checkpoint.nonce);

    let mut state = State::default();
    let mut references = References::new(version);
    for listed in &checkpoint.segments {
        load_listed_segment(&segments, listed, &checkpoint, &mut state, &mut references)?;
    }
    add_unlisted_holders(&segments, &checkpoint, &mut references)?;
    state
        .check_prepared(&checkpoint)
        .map_err(|description| corruption_error("checkpoint", 0, description))?;

    let mut journal = JournalCursor::from_checkpoint(&segments, &checkpoint, references);
    let mut end = checkpoint.position;
    for piece in split_into_spans(&segments, checkpoint.position)? {
        end = journal.read(piece, &mut state)?;
    }
    check_synced_offsets(&segments, end)?;
    collect_contents(source, &segments, state)
}

/// Adds the live records of one segment that the checkpoint lists (step 1 of "Reading a store").
fn load_listed_segment<'a>(
    segments: &'a Segments,
    listed: &ListedSegment,
    checkpoint: &Checkpoint,
    state: &mut State<'a>,
    references: &mut References,
) -> Result<(), ReadError> {
    let path = segment_path(listed.number);
    let Some(file) = segments.file(listed.number) else {
        return Err(corruption_error(&path, 0, "the checkpoint lists this segment, and it is missing"));
    };
    let mut live = Vec::new();
    if let Some((listed, found)) = listed.nonce.zip(segments.first_header_nonce(listed.number))
        && listed != found
    {
        return Err(corruption_error(&path, 0, "the segment belongs to another store".to_owned()));
    }
    let found = if let Some(footer) = segments.footer(listed.number) {
        let lines: Vec<_> = footer.lines.iter().filter(|line| line.location.offset < listed.end).collect();
        lines.iter().try_for_each(|line| add_line(references, **line))?;
        for (number, line) in lines.iter().enumerate().filter(|(number, _)| !listed.is_dead(*number)) {
            // Interpretation: this reader also verifies the record itself, although startup need not.
            let record = footer
                .record(file, line)
                .map_err(|description| corruption_error_at(line.location, description))?;
            live.push((number, record));
        }
        lines.len()
    } else {
        let all = scan(segments, listed, references)?;
        let found = all.len();
        live.extend(all.into_iter().enumerate().filter(|(number, _)| !listed.is_dead(*number)));
        found
    };
    if u32::try_from(found) != Ok(listed.records) {
        let description =
            format!("{found} records before the end that the checkpoint lists, not {}", listed.records);
        return Err(corruption_error(&path, listed.end, description));
    }
    for (_, record) in live {
        let location = record.line.location;
        state
            .add_listed(record, checkpoint)
            .map_err(|description| corruption_error_at(location, description))?;
    }
    Ok(())
}

/// Finds the holders that precede the checkpoint's position in its segment, but are not in its lists.
///
/// Interpretation: the format does not require these to be listed, although later records may refer to them.
fn add_unlisted_holders(
    segments: &Segments,
    checkpoint: &Checkpoint,
    references: &mut References,
) -> Result<(), ReadError> {
    let position = checkpoint.position;
    let listed = checkpoint.segments.iter().find(|listed| listed.number == position.segment);
    let from = JournalOffset { offset: listed.map_or(0, |listed| listed.end), ..position };
    if from == position {
        return Ok(());
    }
    segments
        .valid_headers_from(from)
        .take_while(|header| header.location < position)
        .filter_map(|header| segments.verified_group(header.location))
        .try_for_each(|group| parse_group_records(&group, &mut None, references).map(drop))
}

fn add_line(references: &mut References, line: Line<'_>) -> Result<(), ReadError> {
    references.add(line).map_err(|description| corruption_error_at(line.location, description))
}

/// Returns all records of a segment before its listed end, including nested ones. Each record's index is its
/// record number.
fn scan<'a>(
    segments: &'a Segments,
    listed: &ListedSegment,
    references: &mut References,
) -> Result<Vec<Record<'a>>, ReadError> {
    let mut all = Vec::new();
    let mut numbering = Some(0);
    let mut location = JournalOffset { segment: listed.number, offset: 0 };
    while location.offset < listed.end {
        let Some(group) = segments.verified_group(location) else {
            return Err(corruption_error_at(location, "a group before the listed end does not verify"));
        };
        if group.next.offset > listed.end {
            return Err(corruption_error_at(location, "a group extends past the listed end"));
        }
        for record in parse_group_records(&group, &mut numbering, references)? {
            all.extend(record.flattened());
        }
        location = group.next;
    }
    Ok(all)
}

/// A contiguous part of the journal, between two startups.
#[derive(Debug, Clone, Copy)]
struct JournalSpan {
    from: JournalOffset,
    begins_with_start_group: bool,
    /// The offset at which the piece ends, or `None` for the last piece.
    limit: Option<JournalOffset>,
}

/// Splits the journal into contiguous spans, at the first group of each startup (step 2 of "Reading a
/// store").
fn split_into_spans(segments: &Segments, position: JournalOffset) -> Result<Vec<JournalSpan>, ReadError> {
    let mut pieces = Vec::new();
    let mut limit = None;
    let mut highest = u32::MAX;
    while let Some((location, continues_from)) = segments.highest_start_group(position.segment, highest) {
        if continues_from < position {
            return Err(corruption_error_at(
                location,
                "a start group continues from before the checkpoint's position",
            ));
        }
        // The first group of a startup cannot continue from itself or a later offset. This also ensures that
        // the search terminates.
        if continues_from >= location {
            return Err(corruption_error_at(
                location,
                "a start group continues from itself or a later offset",
            ));
        }
        pieces.push(JournalSpan { from: location, begins_with_start_group: true, limit });
        limit = Some(continues_from);
        highest = continues_from.segment;
    }
    pieces.push(JournalSpan { from: position, begins_with_start_group: false, limit });
    pieces.reverse();
    Ok(pieces)
}

/// The state that is carried across groups and pieces while reading the journal (step 3 of "Reading a
/// store").
struct JournalCursor<'a> {
    segments: &'a Segments,
    /// The checksum of the previous group.
    previous_checksum: u32,
    /// The expected number of the next record in this segment, if known.
    next_record: Option<u32>,
    references: References,
}

enum Next<'a> {
    Group(Group<'a>),
    /// The piece's limit was reached at the beginning of a segment.
    Limit(JournalOffset),
    None,
}

impl<'a> JournalCursor<'a> {
    fn from_checkpoint(segments: &'a Segments, checkpoint: &Checkpoint, references: References) -> Self {
        let position = checkpoint.position;
        let listed = checkpoint.segments.iter().find(|listed| listed.number == position.segment);
        let next_record = listed.filter(|listed| listed.end == position.offset).map(|listed| listed.records);
        Self { segments, previous_checksum: checkpoint.previous_checksum, next_record, references }
    }

    /// Applies the groups of a piece, and returns the offset at which it ends.
    fn read(&mut self, piece: JournalSpan, state: &mut State<'a>) -> Result<JournalOffset, ReadError> {
        let mut location = piece.from;
        let mut start_group = piece.begins_with_start_group;
        while piece.limit != Some(location) {
            if piece.limit.is_some_and(|limit| location > limit) {
                return Err(corruption_error_at(
                    location,
                    "a group extends past the limit that a start group sets",
                ));
            }
            let group = match self.next(location, start_group, piece.limit)? {
                Next::Group(group) => group,
                Next::Limit(limit) => return Ok(limit),
                Next::None if piece.limit.is_none() => return Ok(location),
                Next::None => {
                    return Err(corruption_error_at(
                        location,
                        "a group is missing before the limit that a start group sets",
                    ));
                }
            };
            start_group = false;
            if group.header.location.offset == 0 {
                self.next_record = Some(0);
            }
            for record in parse_group_records(&group, &mut self.next_record, &mut self.references)? {
                let record_location = record.line.location;
                state
                    .apply(record)
                    .map_err(|description| corruption_error_at(record_location, description))?;
            }
            self.previous_checksum = group.header.checksum;
            location = group.next;
        }
        Ok(location)
    }

    fn next(
        &self,
        location: JournalOffset,
        start_group: bool,
        limit: Option<JournalOffset>,
    ) -> Result<Next<'a>, ReadError> {
        let candidate = self.segments.verified_group(location);
        if let Some(group) = candidate
            && group.header.previous_checksum == self.previous_checksum
            && group.header.is_start_group() == start_group
        {
            return Ok(Next::Group(group));
        }
        if start_group {
            // This is damage, because the first group of a startup implies that the data from which it
            // continues was synced. Treating it as the end of the journal would silently discard everything
            // after that group's limit.
            return Err(corruption_error_at(location, "a start group names the wrong previous group"));
        }
        let highest = limit.map_or(u32::MAX, |limit| limit.segment);
        let Some(rolled) = self.segments.next_segment(location.segment, highest, self.previous_checksum)
        else {
            return Ok(Next::None);
        };
        if limit == Some(rolled) {
            return Ok(Next::Limit(rolled));
        }
        match self.segments.verified_group(rolled) {
            Some(group) => Ok(Next::Group(group)),
            None if limit.is_none() => Ok(Next::None),
            None => Err(corruption_error_at(
                rolled,
                "a group does not verify, and a later start group follows it",
            )),
        }
    }
}

/// Checks that no header records a synced offset beyond the end of the journal (step 4 of "Reading a store").
fn check_synced_offsets(segments: &Segments, end: JournalOffset) -> Result<(), ReadError> {
    match segments.valid_headers_from(end).find(|header| header.synced_to > end) {
        None => Ok(()),
        Some(header) => {
            let (JournalOffset { segment, offset }, claim) = (header.location, header.synced_to);
            let description = format!(
                "the journal ends here, but the group at {segment}:{offset} claims up to {}:{}",
                claim.segment, claim.offset
            );
            Err(corruption_error_at(end, description))
        }
    }
}

/// Parses the records of a group, and checks their references and the record numbers in its header.
///
/// Interpretation: a reader does not need these numbers, but this one checks them anyway.
fn parse_group_records<'a>(
    group: &Group<'a>,
    numbering: &mut Option<u32>,
    references: &mut References,
) -> Result<Vec<Record<'a>>, ReadError> {
    let header = &group.header;
    if header.is_sync_marker() {
        return match group.payload {
            [] => Ok(Vec::new()),
            _ => Err(corruption_error_at(header.location, "a mark with a payload")),
        };
    }
    if !header.has_known_kind() {
        return Err(corruption_error_at(header.location, "a group of an unknown kind"));
    }
    let records = records::parse_all(group.payload, header.location.plus(segments::HEADER_BYTES))
        .map_err(|fault| corruption_error_at(fault.location, fault.description))?;
    let mut found = 0;
    for record in records.iter().flat_map(|record| std::iter::once(record).chain(record.nested())) {
        add_line(references, record.line)?;
        found += 1_usize;
    }
    if u32::try_from(found) != Ok(header.records) {
        let description = format!("a group of {found} records has a header count of {}", header.records);
        return Err(corruption_error_at(header.location, description));
    }
    if numbering.is_some_and(|expected| expected != header.first_record) {
        return Err(corruption_error_at(
            header.location,
            "the number of the first record of a group is wrong",
        ));
    }
    *numbering = Some(header.first_record.saturating_add(header.records));
    Ok(records)
}

/// Collects the final contents, reading the body files and shared tails of live messages (step 5 of "Reading
/// a store"). The body files of deleted messages may be missing.
fn collect_contents(
    source: &dyn Source,
    segments: &Segments,
    state: State<'_>,
) -> Result<Contents, ReadError> {
    let mut found = Contents::default();
    for (id, message) in &state.messages {
        found.messages.insert(*id, load_message(source, segments, message)?);
    }
    for (key, value) in &state.keyed {
        found.keyed.insert(key.to_vec(), value.to_vec());
    }
    for (unit, work) in &state.units {
        let Some(prepare) = &work.prepare else { continue };
        let mut prepared = Prepared { note: prepare.note.to_vec(), ..Prepared::default() };
        prepared.deletions =
            prepare.deletions.iter().copied().filter(|id| state.messages.contains_key(id)).collect();
        for message in &work.messages {
            prepared.messages.insert(message.id, load_message(source, segments, message)?);
        }
        for (key, value) in &work.changes {
            prepared.changes.push((key.to_vec(), value.map(<[u8]>::to_vec)));
        }
        found.prepared.insert(*unit, prepared);
    }
    // The copy of a live message is live too, and the next checkpoint will list it in place of the original.
    for copy in &state.sharing_copies {
        let mut live = found.prepared.values().map(|unit| &unit.messages).chain([&found.messages]);
        if let Some(original) = live.find_map(|messages| messages.get(&copy.id))
            && load_message(source, segments, copy)? != *original
        {
            return Err(corruption_error_at(copy.location, "a copy differs from its original"));
        }
    }
    Ok(found)
}

fn load_message(
    source: &dyn Source,
    segments: &Segments,
    message: &MessageRecord,
) -> Result<Message, ReadError> {
    let mut body = message.body.clone();
    if let Some(SharedTail { distance, length, checksum }) = message.shared_tail {
        let tail = segments.file(message.location.segment).and_then(|file| {
            let mut cursor = raw::Cursor::new(file);
            cursor.take_bytes(message.location.offset.checked_sub(distance)?)?;
            cursor.take_bytes(length).filter(|tail| raw::crc32(tail) == checksum)
        });
        let damage = || corruption_error_at(message.location, "a shared tail does not match its checksum");
        body.extend_from_slice(tail.ok_or_else(damage)?);
    }
    if let Some(BodyFileRef { number, length, checksum }) = message.body_file {
        let path = format!("bodies/{number}");
        let Some(file) = source.read(&path) else {
            return Err(corruption_error(&path, 0, "a message has its body here, and the file is missing"));
        };
        if u64::try_from(file.len()) != Ok(length) || raw::crc32(&file) != checksum {
            return Err(corruption_error(
                &path,
                0,
                "its length or checksum does not match the message record",
            ));
        }
        body.extend_from_slice(&file);
    }
    Ok(Message {
        owner: message.owner,
        order: message.order,
        priority: message.priority,
        persistent: message.persistent,
        expiry_ms: message.expiry_ms,
        tags: message.tags,
        envelope: message.envelope.clone(),
        body,
    })
}

/// Interpretation: each number has exactly one file name, so `1.seg` and `000000001.seg` are not segments.
fn segment_numbers(source: &dyn Source) -> BTreeSet<u32> {
    let number = |name: &str| {
        let name = name.rsplit('/').next()?;
        let number = name.strip_suffix(".seg")?.parse().ok()?;
        (format!("{number:08}.seg") == name).then_some(number)
    };
    source.list("journal").iter().filter_map(|name| number(name)).collect()
}

fn segment_path(number: u32) -> String {
    format!("journal/{number:08}.seg")
}

fn parse_version(text: &[u8]) -> Result<u32, ReadError> {
    let version = || -> Option<u32> {
        let digits = std::str::from_utf8(text.strip_suffix(b"\n")?).ok()?;
        let version: u32 = digits.parse().ok()?;
        (version.to_string() == digits).then_some(version)
    };
    match version() {
        Some(known @ 1..=3) => Ok(known),
        Some(other) => Err(ReadError::Version(other)),
        None => Err(ReadError::NotAStore),
    }
}

fn corruption_error(path: &str, offset: u32, description: impl ToString) -> ReadError {
    ReadError::Damaged {
        path: path.to_owned(),
        offset: u64::from(offset),
        description: description.to_string(),
    }
}

fn corruption_error_at(location: JournalOffset, description: impl ToString) -> ReadError {
    corruption_error(&segment_path(location.segment), location.offset, description)
}

#[cfg(test)]
mod tests;
