//! PCF decoding. Every length is checked before use, and no count causes an allocation that the input size
//! does not justify.

use std::borrow::Cow;

use bytes::Bytes;

use super::kind::ParameterLayout;
use super::{
    CommandId, Control, Header, NESTING_MAX, Operator, Parameter, ParameterId, ParameterValue, PcfError, Type,
};
use crate::ccsid::{Charset, decode_with_charset};
use crate::{
    ByteOrder, Ccsid, Coding, CompCode, DecodeError, DecodeErrorKind, Encoding, Field, Reader, Reason,
};

/// Decodes one message sequentially.
pub(super) struct Decoder<'a> {
    reader: Reader<'a>,
    /// The name of the structure being decoded.
    structure: &'static str,
    /// The id of the current parameter, once it has been read.
    parameter: Option<ParameterId>,
    /// The name and offset of the last field read. Errors refer to it, because a field is validated after it
    /// is read.
    field: (&'static str, usize),
}

type Result<T> = std::result::Result<T, PcfError>;

impl<'a> Decoder<'a> {
    pub(super) fn new(coding: Coding, bytes: &'a [u8]) -> Self {
        let reader = Reader::new(bytes, coding);
        Self { reader, structure: Header::TITLE, parameter: None, field: ("Type", 0) }
    }

    /// Decodes the header and returns it with its ParameterCount.
    pub(super) fn header(&mut self) -> Result<(Header, usize)> {
        let message_type: Type = self.next("Type")?;
        let is_message = message_type.is_message();
        self.ensure(is_message, Reason::CCF_CFH_TYPE_ERROR, unknown_value(message_type.0))?;
        let length: i32 = self.next("StrucLength")?;
        let is_valid_length = usize::try_from(length) == Ok(Header::LENGTH);
        self.ensure(
            is_valid_length,
            Reason::CCF_CFH_LENGTH_ERROR,
            out_of_range(length, Header::LENGTH, Header::LENGTH as i64),
        )?;
        let version: i32 = self.next("Version")?;
        let is_known = (1..=Header::VERSION_MAX).contains(&version);
        self.ensure(is_known, Reason::CCF_CFH_VERSION_ERROR, DecodeErrorKind::Version { found: version })?;
        let command: CommandId = self.next("Command")?;
        let msg_seq_number: i32 = self.next("MsgSeqNumber")?;
        let control: i32 = self.next("Control")?;
        let control = Control::from_value(control)
            .ok_or_else(|| self.error(Reason::CCF_CFH_CONTROL_ERROR, unknown_value(control)))?;
        let comp_code: CompCode = self.next("CompCode")?;
        let reason: Reason = self.next("Reason")?;
        let count = self.length("ParameterCount", Reason::CCF_CFH_PARM_COUNT_ERROR)?;
        Ok((Header { message_type, version, command, msg_seq_number, control, comp_code, reason }, count))
    }

    /// Decodes the `count` top-level parameters.
    pub(super) fn parameters(&mut self, count: usize) -> Result<Vec<Parameter>> {
        self.members(count, Reason::CCF_CFH_PARM_COUNT_ERROR, 0)
    }

    /// Fails if any bytes follow the last parameter.
    pub(super) fn expect_end(&self) -> Result<()> {
        let left = self.reader.rest().len();
        if left == 0 {
            return Ok(());
        }
        let (structure, field, offset) = (Header::TITLE, "ParameterCount", self.reader.position());
        let error = DecodeError { structure, field, offset, kind: DecodeErrorKind::Left { left } };
        Err(PcfError { reason: Reason::CCF_MSG_LENGTH_ERROR, parameter: None, error })
    }

    /// Decodes `count` parameters, where `count` is the field just read. Fails with the reason `too_many` if
    /// the input holds fewer.
    fn members(&mut self, count: usize, too_many: Reason, depth: usize) -> Result<Vec<Parameter>> {
        let (structure, parameter, field) = (self.structure, self.parameter, self.field);
        // Do not preallocate, because `count` is untrusted.
        let mut members = Vec::new();
        while members.len() < count {
            if self.reader.rest().is_empty() {
                (self.structure, self.parameter, self.field) = (structure, parameter, field);
                return Err(self.error(too_many, count_out_of_range(count, 0, members.len())));
            }
            members.push(self.parameter(depth)?);
        }
        Ok(members)
    }

    fn parameter(&mut self, depth: usize) -> Result<Parameter> {
        (self.structure, self.parameter) = ("parameter", None);
        let start = self.reader.position();
        let parameter_type: Type = self.next("Type")?;
        let kind = ParameterLayout::for_type(parameter_type)
            .ok_or_else(|| self.error(Reason::CCF_STRUCTURE_TYPE_ERROR, unknown_value(parameter_type.0)))?;
        self.structure = kind.title;
        let variable_length = self.struc_length(kind, start)?;
        let id: ParameterId = self.next("Parameter")?;
        self.parameter = Some(id);
        let value = match parameter_type {
            Type::INTEGER => ParameterValue::Int(self.next("Value")?),
            Type::INTEGER64 => {
                let _reserved: i32 = self.next("Reserved")?;
                ParameterValue::Int64(self.next("Value")?)
            }
            Type::INTEGER_LIST => ParameterValue::IntList(self.numbers(variable_length)?),
            Type::INTEGER64_LIST => ParameterValue::Int64List(self.numbers(variable_length)?),
            Type::STRING => {
                let ccsid: Ccsid = self.next("CodedCharSetId")?;
                let (charset, resolved) = self.charset(ccsid)?;
                let bytes = self.string(
                    "StringLength",
                    "String",
                    variable_length,
                    Reason::CCF_CFST_STRING_LENGTH_ERR,
                )?;
                ParameterValue::Text { text: self.text(bytes, charset, resolved)?, ccsid }
            }
            Type::STRING_LIST => self.string_list(variable_length)?,
            Type::BYTE_STRING => {
                let bytes = self.string(
                    "StringLength",
                    "String",
                    variable_length,
                    Reason::CCF_CFBS_STRING_LENGTH_ERR,
                )?;
                ParameterValue::Bytes(Bytes::copy_from_slice(bytes))
            }
            Type::INTEGER_FILTER => {
                let operator = self.operator(Reason::CCF_CFIF_OPERATOR_ERROR)?;
                ParameterValue::IntFilter { operator, value: self.next("FilterValue")? }
            }
            Type::STRING_FILTER => {
                let operator = self.operator(Reason::CCF_CFSF_OPERATOR_ERROR)?;
                let ccsid: Ccsid = self.next("CodedCharSetId")?;
                let (charset, resolved) = self.charset(ccsid)?;
                let reason = Reason::CCF_CFSF_FILTER_VAL_LEN_ERR;
                let bytes = self.string("FilterValueLength", "FilterValue", variable_length, reason)?;
                ParameterValue::TextFilter { operator, text: self.text(bytes, charset, resolved)?, ccsid }
            }
            Type::BYTE_STRING_FILTER => {
                let operator = self.operator(Reason::CCF_CFBF_OPERATOR_ERROR)?;
                let reason = Reason::CCF_CFBF_FILTER_VAL_LEN_ERR;
                let bytes = self.string("FilterValueLength", "FilterValue", variable_length, reason)?;
                ParameterValue::BytesFilter { operator, bytes: Bytes::copy_from_slice(bytes) }
            }
            // GROUP is the only remaining parameter type.
            _ => {
                let reason = Reason::CCF_CFGR_PARM_COUNT_ERROR;
                let count = self.length("ParameterCount", reason)?;
                self.ensure(depth < NESTING_MAX, reason, count_out_of_range(depth + 1, 0, NESTING_MAX))?;
                ParameterValue::Group(self.members(count, reason, depth + 1)?)
            }
        };
        Ok(Parameter { id, value })
    }

    /// Reads and validates StrucLength, and returns the length of the variable part. Fails unless the input
    /// contains the whole structure.
    fn struc_length(&mut self, kind: &ParameterLayout, start: usize) -> Result<usize> {
        let length: i32 = self.next("StrucLength")?;
        let (found, total) = (length, usize::try_from(length).unwrap_or_default());
        let max = if kind.has_variable_part { i64::from(i32::MAX) } else { kind.fixed as i64 };
        let is_valid_length = total >= kind.fixed && (kind.has_variable_part || total == kind.fixed);
        self.ensure(is_valid_length, kind.length_error, out_of_range(found, kind.fixed, max))?;
        let multiple = DecodeErrorKind::Multiple { found, of: 4 };
        self.ensure(total.is_multiple_of(4), kind.length_error, multiple)?;
        let left = start + total - self.reader.position();
        let available = self.reader.rest().len();
        let truncated = DecodeErrorKind::Truncated { needed: left, left: available };
        self.ensure(left <= available, Reason::CCF_MSG_LENGTH_ERROR, truncated)?;
        Ok(total - kind.fixed)
    }

    /// Decodes a list of integers, which must fill the variable part exactly.
    fn numbers<T: Field>(&mut self, variable_length: usize) -> Result<Vec<T>> {
        let reason = Reason::CCF_CFIL_COUNT_ERROR;
        let count = self.length("Count", reason)?;
        let bytes = count.checked_mul(T::LENGTH);
        self.ensure(
            bytes == Some(variable_length),
            reason,
            count_out_of_range(count, variable_length / T::LENGTH, variable_length / T::LENGTH),
        )?;
        (0..count).map(|_| self.next("Values")).collect()
    }

    /// Reads a length-prefixed string and skips its padding.
    fn string(
        &mut self,
        length: &'static str,
        field: &'static str,
        variable_length: usize,
        reason: Reason,
    ) -> Result<&'a [u8]> {
        let length = self.length(length, reason)?;
        self.ensure(length <= variable_length, reason, count_out_of_range(length, 0, variable_length))?;
        let bytes = self.bytes(field, variable_length)?;
        Ok(&bytes[..length])
    }

    /// Decodes a list of equal-length strings.
    fn string_list(&mut self, variable_length: usize) -> Result<ParameterValue> {
        let ccsid: Ccsid = self.next("CodedCharSetId")?;
        let (charset, resolved) = self.charset(ccsid)?;
        let count = self.length("Count", Reason::CCF_CFSL_COUNT_ERROR)?;
        let (count_field, count_offset) = self.field;
        let reason = Reason::CCF_CFSL_STRING_LENGTH_ERR;
        let length = self.length("StringLength", reason)?;
        let total = count.checked_mul(length).filter(|total| *total <= variable_length);
        let total = total.ok_or_else(|| {
            self.error(reason, count_out_of_range(length, 0, variable_length / count.max(1)))
        })?;
        // Some clients send zero-length strings. They consume no input, so limit their count to the
        // structure's length in bytes.
        let max = ParameterLayout::STRING_LIST.fixed + variable_length;
        if length == 0 && count > max {
            return Err(self.error_at(
                count_field,
                count_offset,
                Reason::CCF_CFSL_COUNT_ERROR,
                count_out_of_range(count, 0, max),
            ));
        }
        let bytes = &self.bytes("Strings", variable_length)?[..total];
        let texts = match length {
            0 => vec![String::new(); count],
            _ => bytes
                .chunks_exact(length)
                .map(|bytes| self.text(bytes, charset, resolved))
                .collect::<Result<_>>()?,
        };
        Ok(ParameterValue::TextList { texts, ccsid })
    }

    fn operator(&mut self, reason: Reason) -> Result<Operator> {
        let operator: Operator = self.next("Operator")?;
        self.ensure(operator.name().is_some(), reason, unknown_value(operator.0))?;
        Ok(operator)
    }

    /// Resolves the CodedCharSetId field that was just read.
    fn charset(&self, ccsid: Ccsid) -> Result<(Charset, Ccsid)> {
        resolve_charset(ccsid, self.reader.coding())
            .ok_or_else(|| self.error(Reason::CCF_CCSID_ERROR, DecodeErrorKind::Text { ccsid }))
    }

    /// Decodes the string that was just read, and trims trailing blanks and zeros.
    fn text(&self, bytes: &[u8], charset: Charset, ccsid: Ccsid) -> Result<String> {
        let text = decode_with_charset(bytes, charset)
            .ok_or_else(|| self.error(Reason::CCF_CCSID_ERROR, DecodeErrorKind::Text { ccsid }))?;
        let length = text.trim_end_matches([' ', '\0']).len();
        Ok(match text {
            Cow::Borrowed(text) => text[..length].to_owned(),
            Cow::Owned(mut text) => {
                text.truncate(length);
                text
            }
        })
    }

    /// Reads a length or count, which must not be negative.
    fn length(&mut self, field: &'static str, reason: Reason) -> Result<usize> {
        let found: i32 = self.next(field)?;
        usize::try_from(found).map_err(|_| self.error(reason, out_of_range(found, 0, i64::from(i32::MAX))))
    }

    fn next<T: Field>(&mut self, field: &'static str) -> Result<T> {
        self.field = (field, self.reader.position());
        let value = self.reader.field(self.structure, field);
        value.map_err(|error| self.truncation_error(error))
    }

    fn bytes(&mut self, field: &'static str, length: usize) -> Result<&'a [u8]> {
        self.field = (field, self.reader.position());
        let bytes = self.reader.take(self.structure, field, length);
        bytes.map_err(|error| self.truncation_error(error))
    }

    /// Returns the error for a message that ends inside a structure.
    fn truncation_error(&self, error: DecodeError) -> PcfError {
        PcfError { reason: Reason::CCF_MSG_LENGTH_ERROR, parameter: self.parameter, error }
    }

    fn ensure(&self, condition: bool, reason: Reason, kind: DecodeErrorKind) -> Result<()> {
        if condition { Ok(()) } else { Err(self.error(reason, kind)) }
    }

    /// Returns an error for the last field read.
    fn error(&self, reason: Reason, kind: DecodeErrorKind) -> PcfError {
        let (field, offset) = self.field;
        self.error_at(field, offset, reason, kind)
    }

    fn error_at(
        &self,
        field: &'static str,
        offset: usize,
        reason: Reason,
        kind: DecodeErrorKind,
    ) -> PcfError {
        let error = DecodeError { structure: self.structure, field, offset, kind };
        PcfError { reason, parameter: self.parameter, error }
    }
}

/// Returns the character set and effective CCSID of a string that declares `ccsid` in a message with
/// `coding`, or `None` if it is unsupported.
pub(super) fn resolve_charset(ccsid: Ccsid, coding: Coding) -> Option<(Charset, Ccsid)> {
    let ccsid = if ccsid == Ccsid::DEFAULT { coding.ccsid } else { ccsid };
    let encoding = match coding.order {
        ByteOrder::Big => Encoding::BIG,
        ByteOrder::Little => Encoding::LITTLE,
    };
    Some((Charset::lookup(ccsid, encoding)?, ccsid))
}

fn unknown_value(found: i32) -> DecodeErrorKind {
    DecodeErrorKind::Value { found }
}

fn out_of_range(found: i32, min: usize, max: i64) -> DecodeErrorKind {
    DecodeErrorKind::Range { found: i64::from(found), min: min as i64, max }
}

fn count_out_of_range(found: usize, min: usize, max: usize) -> DecodeErrorKind {
    DecodeErrorKind::Range { found: found as i64, min: min as i64, max: max as i64 }
}
