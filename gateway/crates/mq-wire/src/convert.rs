//! Message conversion for MQGMO_CONVERT (see MQGET, "Data conversion", in the IBM MQ reference).
//!
//! A message is a chain of headers followed by data, and each header describes the part after it. Each part
//! is converted from its own encoding and character set to the requested ones. If a part cannot be converted,
//! it and all later parts are left unchanged, and the preceding header (or the message descriptor) keeps its
//! original description. Message properties are not handled here. Remove them first with `deliver`, as a
//! queue manager does.
//!
//! The caller must truncate data that exceeds the buffer, and set the completion code. Any reason returned
//! here is a warning.

mod ims;
mod layout;
mod pcf;
mod transcoder;
mod trigger;
mod variable;

#[cfg(test)]
mod tests;

use bytes::Bytes;

use self::layout::{HEADERS, Header, LengthRule, VariablePart};
use self::pcf::PcfTranscoders;
use self::transcoder::{DataEncoding, Transcoder, ensure};
use crate::{ByteOrder, Ccsid, EbcdicNewline, Encoding, FormatName, Mqmd, Mqxqh, Reader, Reason};

/// The format, encoding and character set that a message descriptor or header declares for the data after it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DataDescription {
    /// The format of the data.
    pub format: FormatName,
    /// The encoding of numbers in the data.
    pub encoding: Encoding,
    /// The character set of text in the data.
    pub ccsid: Ccsid,
}

impl DataDescription {
    /// Returns the description in `md`.
    pub fn from_md(md: &Mqmd) -> Self {
        Self { format: md.format, encoding: md.encoding, ccsid: md.ccsid }
    }

    /// Copies this description into `md`.
    pub fn apply_to(self, md: &mut Mqmd) {
        (md.format, md.encoding, md.ccsid) = (self.format, self.encoding, self.ccsid);
    }
}

/// The target and options of a message conversion.
#[derive(Debug, Clone, Copy)]
pub struct ConvertOptions {
    /// The requested encoding, from the descriptor passed to MQGET.
    pub encoding: Encoding,
    /// The requested character set, from the descriptor passed to MQGET. 0 selects the queue manager's.
    pub ccsid: Ccsid,
    /// The queue manager's character set.
    pub q_mgr_ccsid: Ccsid,
    /// The size of the application's buffer in bytes.
    pub buffer_length: usize,
    /// Whether the application accepts a truncated message (MQGMO_ACCEPT_TRUNCATED_MSG).
    pub accept_truncated: bool,
    /// How EBCDIC newlines are converted.
    pub newline: EbcdicNewline,
}

/// The result of [`convert_message`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConvertedMessage {
    /// The description to return in the message descriptor.
    pub described: DataDescription,
    /// The converted data. It shares the input buffer if nothing changed.
    pub data: Bytes,
    /// The reason to return with MQCC_WARNING, or MQRC_NONE on success.
    pub warning: Reason,
}

/// Converts as much of a message as possible to the requested encoding and character set.
///
/// - Data that is already in the requested form is neither copied nor validated. An empty message is also
///   returned unchanged, and keeps its description.
/// - MQFMT_NONE, application-defined formats, and built-in formats that have no converter here (such as
///   MQFMT_COMMAND_1) are not converted (reason 2110).
/// - Headers require a single-byte character set or UTF-8. If UTF-16 is requested, headers are converted to
///   the queue manager's character set and encoding, and only the data to UTF-16 (reason 2272).
/// - If the message fits the buffer before conversion but not after, it is returned unconverted (reason
///   2120). With `accept_truncated` it is converted, and the caller truncates it.
/// - Characters that the target lacks become its substitution character, without a warning.
/// - A malformed header, or data that does not match its format, is left unchanged together with everything
///   after it (reason 2110).
pub fn convert_message(source: DataDescription, data: &Bytes, options: &ConvertOptions) -> ConvertedMessage {
    let converted = convert_parts(source, data, options);
    let warning =
        if is_malformed_structure(converted.warning) { Reason::FORMAT_ERROR } else { converted.warning };
    ConvertedMessage { warning, ..converted }
}

/// Returns `true` if `reason` reports a specific malformed structure.
fn is_malformed_structure(reason: Reason) -> bool {
    const DATA_ERRORS: [Reason; 3] = [Reason::PCF_ERROR, Reason::TM_ERROR, Reason::RFH_STRING_ERROR];
    DATA_ERRORS.contains(&reason) || HEADERS.iter().any(|header| header.error == reason)
}

fn convert_parts(source: DataDescription, data: &Bytes, options: &ConvertOptions) -> ConvertedMessage {
    let source = DataDescription { ccsid: resolve_ccsid(source.ccsid, options), ..source };
    if data.is_empty() {
        return ConvertedMessage { described: source, data: data.clone(), warning: Reason::NONE };
    }
    let target = DataEncoding { encoding: options.encoding, ccsid: resolve_ccsid(options.ccsid, options) };
    let mut converter = MessageConverter {
        data,
        options,
        target,
        position: 0,
        out: None,
        first_description: source,
        header: None,
        checkpoint: None,
        partially_converted: false,
    };
    let warning = converter.run(source);
    let (description, out, at) = (converter.first_description, converter.out, converter.position);
    let Some(mut out) = out else {
        return ConvertedMessage { described: description, data: data.clone(), warning };
    };
    out.extend_from_slice(&data[at..]);
    let original_fits = data.len() <= options.buffer_length;
    if original_fits && out.len() > options.buffer_length && !options.accept_truncated {
        return ConvertedMessage {
            described: source,
            data: data.clone(),
            warning: Reason::CONVERTED_MSG_TOO_BIG,
        };
    }
    ConvertedMessage { described: description, data: Bytes::from(out), warning }
}

/// Resolves MQCCSI_Q_MGR to the queue manager's character set.
fn resolve_ccsid(ccsid: Ccsid, options: &ConvertOptions) -> Ccsid {
    if ccsid == Ccsid::Q_MGR { options.q_mgr_ccsid } else { ccsid }
}

/// The state of a conversion that proceeds through a message one part at a time.
struct MessageConverter<'a> {
    data: &'a [u8],
    options: &'a ConvertOptions,
    target: DataEncoding,
    /// The number of input bytes processed.
    position: usize,
    /// The output so far, or `None` while it is identical to the input.
    out: Option<Vec<u8>>,
    /// The description of the first part, which is returned in the message descriptor.
    first_description: DataDescription,
    /// The header that precedes the next part.
    header: Option<PrecedingHeader>,
    /// The state to restore on failure. It is saved before a header whose data inherits its encoding and
    /// character set, because such a header must stay unconverted if that data cannot be converted.
    checkpoint: Option<Checkpoint>,
    /// Whether headers were converted to the queue manager's encoding and character set instead of the
    /// requested ones.
    partially_converted: bool,
}

/// The header that precedes, and therefore describes, the current part.
#[derive(Clone, Copy)]
struct PrecedingHeader {
    /// The output offset of the header's Encoding field, which starts the description.
    description_offset: usize,
    /// The header's own encoding and character set in the output.
    form: DataEncoding,
    /// The raw value of the header's CodedCharSetId field.
    ccsid: Ccsid,
    /// The description of the part, with special CCSID values resolved.
    description: DataDescription,
    /// Whether the following data inherits the header's encoding and character set, so that the description
    /// fields are unused.
    data_inherits_encoding: bool,
}

struct Checkpoint {
    description: DataDescription,
    position: usize,
    length: Option<usize>,
    first: DataDescription,
    header: Option<PrecedingHeader>,
}

impl MessageConverter<'_> {
    fn run(&mut self, source: DataDescription) -> Reason {
        let mut description = source;
        loop {
            let rest = &self.data[self.position..];
            if rest.is_empty() {
                return self.final_reason();
            }
            let header = HEADERS.iter().find(|header| header.format == description.format);
            let step = match header {
                Some(header) => self.header(header, description),
                None => self.convert_body(description).map(|()| None),
            };
            match step {
                Ok(Some(next)) => description = next,
                Ok(None) => return self.final_reason(),
                Err(reason) => return self.abort(description, reason),
            }
        }
    }

    fn final_reason(&self) -> Reason {
        if self.partially_converted { Reason::PARTIALLY_CONVERTED } else { Reason::NONE }
    }

    /// Stops converting, so that the remaining parts stay unchanged, and returns `reason`.
    fn abort(&mut self, description: DataDescription, reason: Reason) -> Reason {
        if let Some(checkpoint) = self.checkpoint.take() {
            (self.position, self.first_description, self.header) =
                (checkpoint.position, checkpoint.first, checkpoint.header);
            match (checkpoint.length, &mut self.out) {
                (Some(length), Some(out)) => out.truncate(length),
                _ => self.out = None,
            }
            self.record_description(checkpoint.description);
            return reason;
        }
        self.record_description(description);
        reason
    }

    /// Converts one header and returns the description of the next part, or `None` if it cannot be
    /// determined.
    fn header(
        &mut self,
        header: &'static Header,
        description: DataDescription,
    ) -> Result<Option<DataDescription>, Reason> {
        let from = DataEncoding { encoding: description.encoding, ccsid: description.ccsid };
        let to = self.header_target(header)?;
        let rest = &self.data[self.position..];
        let length = match self.validate_header(header, from) {
            Ok(length) => length,
            // A malformed header is not an error if it needs no conversion.
            Err(_) if from == to => return Ok(None),
            Err(reason) => return Err(reason),
        };
        let bytes = &rest[..length];
        let next = next_description(header, bytes, from);
        if header.data_inherits_encoding && self.checkpoint.is_none() {
            self.checkpoint = Some(Checkpoint {
                description,
                position: self.position,
                length: self.out.as_ref().map(Vec::len),
                first: self.first_description,
                header: self.header,
            });
        }
        let start = self.out.as_ref().map_or(self.position, Vec::len);
        if from != to {
            ensure(!from.ccsid.is_utf_16(), Reason::SOURCE_CCSID_ERROR)?;
            let transcoder = Transcoder::new(from, to, self.options.newline, true)?;
            let mut converted = Vec::with_capacity(length);
            convert_header(header, bytes, &transcoder, &mut converted)?;
            self.out().extend_from_slice(&converted);
            self.record_description(DataDescription {
                format: description.format,
                encoding: to.encoding,
                ccsid: to.ccsid,
            });
            self.partially_converted |= to != self.target;
        } else if let Some(out) = &mut self.out {
            out.extend_from_slice(bytes);
        }
        self.position += length;
        if !header.data_inherits_encoding {
            self.checkpoint = None;
        }
        let resolved = if header.data_inherits_encoding {
            DataDescription { format: next.format, ..description }
        } else if next.ccsid == Ccsid::INHERIT {
            DataDescription { ccsid: description.ccsid, ..next }
        } else {
            DataDescription { ccsid: resolve_ccsid(next.ccsid, self.options), ..next }
        };
        self.header = Some(PrecedingHeader {
            description_offset: start + header.description_offset,
            form: to,
            ccsid: next.ccsid,
            description: resolved,
            data_inherits_encoding: header.data_inherits_encoding,
        });
        Ok(Some(resolved))
    }

    /// Returns the encoding and character set that `header` is converted to.
    fn header_target(&self, header: &Header) -> Result<DataEncoding, Reason> {
        if !self.target.ccsid.is_utf_16() {
            return Ok(self.target);
        }
        // The data after this header inherits the header's character set, so it cannot be UTF-16.
        ensure(!header.data_inherits_encoding, Reason::TARGET_CCSID_ERROR)?;
        Ok(DataEncoding { encoding: Encoding::NATIVE, ccsid: self.options.q_mgr_ccsid })
    }

    /// Validates the next header and returns its length.
    fn validate_header(&self, header: &Header, from: DataEncoding) -> Result<usize, Reason> {
        ensure(!from.ccsid.is_utf_16(), Reason::SOURCE_CCSID_ERROR)?;
        let rest = &self.data[self.position..];
        // An ASCII header that is declared as EBCDIC would be converted to garbage.
        let detected = crate::Coding::detect(from.encoding, from.ccsid, rest);
        ensure(detected.ccsid.is_ebcdic() || !from.ccsid.is_ebcdic(), header.error)?;
        let mut reader = Reader::new(rest, from.coding());
        let invalid = |_| header.error;
        reader.struc_id("", header.id).map_err(invalid)?;
        let version: i32 = reader.field("", "Version").map_err(invalid)?;
        let known = header.versions.iter().find(|(known, _)| *known == version);
        let (_, fixed) = known.ok_or(header.error)?;
        let length = match header.length {
            LengthRule::Version => *fixed,
            LengthRule::Fixed | LengthRule::Variable(_) => {
                let length: i32 = reader.field("", "StrucLength").map_err(invalid)?;
                usize::try_from(length).map_err(|_| header.error)?
            }
        };
        let is_variable = matches!(header.length, LengthRule::Variable(_));
        let valid = length == *fixed || (is_variable && length > *fixed);
        ensure(valid && length <= rest.len(), header.error)?;
        if header.id == Mqxqh::ID {
            Mqxqh::decode(&mut Reader::new(rest, from.coding())).map_err(|_| header.error)?;
        }
        Ok(length)
    }

    /// Converts the data after the last header.
    fn convert_body(&mut self, description: DataDescription) -> Result<(), Reason> {
        let from = DataEncoding { encoding: description.encoding, ccsid: description.ccsid };
        if from == self.target {
            return Ok(());
        }
        let (to, newline, format) = (self.target, self.options.newline, description.format);
        let rest = &self.data[self.position..];
        let mut converted = Vec::new();
        let is_command = [FormatName::ADMIN, FormatName::EVENT, FormatName::PCF].contains(&format);
        if format == FormatName::STRING {
            let numbers = from.ccsid.is_utf_16() || to.ccsid.is_utf_16();
            let transcoder = Transcoder::new(from, to, newline, numbers)?;
            if transcoder.is_text_unchanged() {
                self.record_description(DataDescription { format, encoding: to.encoding, ccsid: to.ccsid });
                return Ok(());
            }
            // A byte order mark is part of the UTF-16 encoding, not of the text.
            let mark = match from.encoding.byte_order() {
                ByteOrder::Big => [0xFE, 0xFF],
                ByteOrder::Little => [0xFF, 0xFE],
            };
            let leaves_utf_16 = from.ccsid.is_utf_16() && !to.ccsid.is_utf_16();
            transcoder
                .text(rest.strip_prefix(&mark).filter(|_| leaves_utf_16).unwrap_or(rest), &mut converted)?;
        } else if is_command && from.ccsid == Ccsid::EMBEDDED {
            let transcoder = Transcoder::for_embedded_ccsids(from, to, newline)?;
            pcf::convert_pcf(rest, &PcfTranscoders { base: &transcoder, default: None }, &mut converted)?;
        } else if is_command {
            let transcoder = Transcoder::new(from, to, newline, true)?;
            pcf::convert_pcf(
                rest,
                &PcfTranscoders { base: &transcoder, default: Some(&transcoder) },
                &mut converted,
            )?;
        } else if format == FormatName::TRIGGER {
            ensure(!from.ccsid.is_utf_16(), Reason::SOURCE_CCSID_ERROR)?;
            ensure(!to.ccsid.is_utf_16(), Reason::TARGET_CCSID_ERROR)?;
            trigger::convert_trigger(rest, &Transcoder::new(from, to, newline, true)?, &mut converted)?;
        } else if format == FormatName::IMS_VAR_STRING {
            ims::convert_ims(rest, &Transcoder::new(from, to, newline, true)?, &mut converted)?;
        } else {
            return Err(Reason::FORMAT_ERROR);
        }
        self.out().extend_from_slice(&converted);
        self.position = self.data.len();
        self.record_description(DataDescription { format, encoding: to.encoding, ccsid: to.ccsid });
        Ok(())
    }

    /// Returns the output buffer. The first call copies the input processed so far.
    fn out(&mut self) -> &mut Vec<u8> {
        self.out.get_or_insert_with(|| self.data[..self.position].to_vec())
    }

    /// Records the encoding and character set of the current part in the preceding header, or in the
    /// descriptor if there is no header.
    fn record_description(&mut self, description: DataDescription) {
        let Some(header) = self.header else {
            self.first_description = description;
            return;
        };
        // This header's description fields are reserved and must not change.
        if header.data_inherits_encoding {
            return;
        }
        let ccsid = match header.ccsid {
            Ccsid::INHERIT if description.ccsid == header.form.ccsid => Ccsid::INHERIT,
            ccsid if ccsid != Ccsid::INHERIT && description.ccsid == header.description.ccsid => ccsid,
            _ => description.ccsid,
        };
        let unchanged = ccsid == header.ccsid && description.encoding == header.description.encoding;
        if unchanged && self.out.is_none() {
            return;
        }
        let fields = [description.encoding.0, ccsid.0].map(|value| match header.form.encoding.byte_order() {
            ByteOrder::Big => value.to_be_bytes(),
            ByteOrder::Little => value.to_le_bytes(),
        });
        let out = self.out();
        for (field, bytes) in fields.iter().enumerate() {
            let at = header.description_offset + 4 * field;
            if let Some(slot) = out.get_mut(at..at + 4) {
                slot.copy_from_slice(bytes);
            }
        }
    }
}

/// Reads a header's description of the next part. The header's length has been validated, so the fields are
/// present.
fn next_description(header: &Header, bytes: &[u8], from: DataEncoding) -> DataDescription {
    let mut reader = Reader::new(bytes.get(header.description_offset..).unwrap_or_default(), from.coding());
    DataDescription {
        encoding: reader.field("", "Encoding").unwrap_or(from.encoding),
        ccsid: reader.field("", "CodedCharSetId").unwrap_or(from.ccsid),
        format: reader.field("", "Format").unwrap_or_default(),
    }
}

/// Converts a header that has passed `validate_header`.
fn convert_header(
    header: &Header,
    bytes: &[u8],
    transcoder: &Transcoder,
    out: &mut Vec<u8>,
) -> Result<(), Reason> {
    let start = out.len();
    let fixed = match header.length {
        LengthRule::Variable(_) => {
            header.versions.iter().map(|(_, length)| *length).max().unwrap_or_default()
        }
        LengthRule::Version | LengthRule::Fixed => bytes.len(),
    };
    layout::convert(&bytes[..fixed], header.fields, transcoder, out)?;
    match header.length {
        LengthRule::Version | LengthRule::Fixed => Ok(()),
        LengthRule::Variable(VariablePart::Rfh) => variable::convert_rfh(bytes, transcoder, out, start),
        LengthRule::Variable(VariablePart::Rfh2) => variable::convert_rfh2(bytes, transcoder, out),
        LengthRule::Variable(VariablePart::Rmh) => variable::convert_rmh(bytes, transcoder, out, start),
        LengthRule::Variable(VariablePart::Dh) => variable::convert_dh(bytes, transcoder, out, start),
        LengthRule::Variable(VariablePart::Eph) => pcf::convert_eph(bytes, transcoder, out, start),
    }
}
