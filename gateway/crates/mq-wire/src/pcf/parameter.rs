//! Parameters and their values.

use bytes::Bytes;

use super::ParameterId;
use crate::Ccsid;

/// A parameter of a command, response or event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Parameter {
    /// The parameter's identifier.
    pub id: ParameterId,
    /// The value, whose variant determines the wire structure.
    pub value: ParameterValue,
}

/// The value of a parameter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ParameterValue {
    /// A 32-bit integer (MQCFIN).
    Int(i32),
    /// A list of 32-bit integers (MQCFIL).
    IntList(Vec<i32>),
    /// A 64-bit integer (MQCFIN64).
    Int64(i64),
    /// A list of 64-bit integers (MQCFIL64).
    Int64List(Vec<i64>),
    /// A string (MQCFST).
    Text {
        /// The text. Decoding removes trailing blanks and zeros.
        text: String,
        /// The character set; [`Ccsid::DEFAULT`] selects the message's.
        ccsid: Ccsid,
    },
    /// A list of strings (MQCFSL).
    TextList {
        /// The strings, each as in [`ParameterValue::Text`]. Encoding pads them with blanks to the length of
        /// the longest.
        texts: Vec<String>,
        /// The character set of the strings.
        ccsid: Ccsid,
    },
    /// A byte string (MQCFBS).
    Bytes(Bytes),
    /// A group of parameters (MQCFGR).
    Group(Vec<Parameter>),
    /// A filter on an integer parameter (MQCFIF).
    IntFilter {
        /// How the parameter is compared.
        operator: Operator,
        /// The value to compare with.
        value: i32,
    },
    /// A filter on a string parameter (MQCFSF).
    TextFilter {
        /// How the parameter is compared.
        operator: Operator,
        /// The text to compare with, as in [`ParameterValue::Text`].
        text: String,
        /// The character set of the text.
        ccsid: Ccsid,
    },
    /// A filter on a byte string parameter (MQCFBF).
    BytesFilter {
        /// How the parameter is compared.
        operator: Operator,
        /// The bytes to compare with.
        bytes: Bytes,
    },
}

constants! {
    /// A filter's comparison operator. The LIKE and GEN forms take a pattern with a trailing asterisk and
    /// apply only to text. The command server must check that.
    pub struct Operator, "MQCFOP_" {
        LESS = 1, "less than the value";
        EQUAL = 2, "equal to the value";
        NOT_GREATER = 3, "less than or equal to the value";
        GREATER = 4, "greater than the value";
        NOT_EQUAL = 5, "not equal to the value";
        NOT_LESS = 6, "greater than or equal to the value";
        CONTAINS = 10, "the list contains the value";
        EXCLUDES = 13, "the list does not contain the value";
        LIKE = 18, "matches the pattern";
        NOT_LIKE = 21, "does not match the pattern";
        CONTAINS_GEN = 26, "an item in the list matches the pattern";
        EXCLUDES_GEN = 29, "no item in the list matches the pattern";
    }
}

impl Parameter {
    /// Creates an integer parameter.
    pub fn int(id: impl Into<ParameterId>, value: i32) -> Self {
        Self { id: id.into(), value: ParameterValue::Int(value) }
    }

    /// Creates an integer list parameter.
    pub fn ints(id: impl Into<ParameterId>, values: impl Into<Vec<i32>>) -> Self {
        Self { id: id.into(), value: ParameterValue::IntList(values.into()) }
    }

    /// Creates a string parameter in the message's character set.
    pub fn text(id: impl Into<ParameterId>, text: impl Into<String>) -> Self {
        Self { id: id.into(), value: ParameterValue::Text { text: text.into(), ccsid: Ccsid::DEFAULT } }
    }

    /// Creates a string list parameter in the message's character set.
    pub fn texts<T: Into<String>>(id: impl Into<ParameterId>, texts: impl IntoIterator<Item = T>) -> Self {
        let texts = texts.into_iter().map(Into::into).collect();
        Self { id: id.into(), value: ParameterValue::TextList { texts, ccsid: Ccsid::DEFAULT } }
    }

    /// Creates a byte string parameter.
    pub fn bytes(id: impl Into<ParameterId>, bytes: impl Into<Bytes>) -> Self {
        Self { id: id.into(), value: ParameterValue::Bytes(bytes.into()) }
    }

    /// Creates a group parameter.
    pub fn group(id: impl Into<ParameterId>, members: impl Into<Vec<Parameter>>) -> Self {
        Self { id: id.into(), value: ParameterValue::Group(members.into()) }
    }
}
