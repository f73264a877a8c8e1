//! Parameters and their values.

use bytes::Bytes;

use super::ParameterId;
use crate::Ccsid;

/// A parameter of a command, an answer or an event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Parameter {
    /// What it is.
    pub id: ParameterId,
    /// Its value, which says its structure too.
    pub value: ParameterValue,
}

/// The value of a parameter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ParameterValue {
    /// MQCFIN.
    Int(i32),
    /// MQCFIL.
    IntList(Vec<i32>),
    /// MQCFIN64.
    Int64(i64),
    /// MQCFIL64.
    Int64List(Vec<i64>),
    /// MQCFST.
    Text {
        /// The text, without blanks and zeros at its end when it was read.
        text: String,
        /// Its character set; [`Ccsid::DEFAULT`] is that of the message.
        ccsid: Ccsid,
    },
    /// MQCFSL.
    TextList {
        /// The texts, each as in [`ParameterValue::Text`]. They are written with blanks to the length of the longest.
        texts: Vec<String>,
        /// Their character set.
        ccsid: Ccsid,
    },
    /// MQCFBS.
    Bytes(Bytes),
    /// MQCFGR: the parameters of the group.
    Group(Vec<Parameter>),
    /// MQCFIF.
    IntFilter {
        /// How the parameter is compared.
        operator: Operator,
        /// With what.
        value: i32,
    },
    /// MQCFSF.
    TextFilter {
        /// How the parameter is compared.
        operator: Operator,
        /// With what, as in [`ParameterValue::Text`].
        text: String,
        /// The character set of the text.
        ccsid: Ccsid,
    },
    /// MQCFBF.
    BytesFilter {
        /// How the parameter is compared.
        operator: Operator,
        /// With what.
        bytes: Bytes,
    },
}

constants! {
    /// How a filter compares. LIKE and the GEN forms, which take patterns with an asterisk at the end, are for text only:
    /// that is for the command server to check.
    pub struct Operator, "MQCFOP_" {
        LESS = 1, "less than the value";
        EQUAL = 2, "the value";
        NOT_GREATER = 3, "the value or less";
        GREATER = 4, "greater than the value";
        NOT_EQUAL = 5, "not the value";
        NOT_LESS = 6, "the value or greater";
        CONTAINS = 10, "a list that has the value";
        EXCLUDES = 13, "a list that has not the value";
        LIKE = 18, "fits the pattern";
        NOT_LIKE = 21, "does not fit the pattern";
        CONTAINS_GEN = 26, "a list that has what fits the pattern";
        EXCLUDES_GEN = 29, "a list that has nothing that fits the pattern";
    }
}

impl Parameter {
    /// An integer.
    pub fn int(id: impl Into<ParameterId>, value: i32) -> Self {
        Self { id: id.into(), value: ParameterValue::Int(value) }
    }

    /// Integers.
    pub fn ints(id: impl Into<ParameterId>, values: impl Into<Vec<i32>>) -> Self {
        Self { id: id.into(), value: ParameterValue::IntList(values.into()) }
    }

    /// Text in the character set of the message.
    pub fn text(id: impl Into<ParameterId>, text: impl Into<String>) -> Self {
        Self { id: id.into(), value: ParameterValue::Text { text: text.into(), ccsid: Ccsid::DEFAULT } }
    }

    /// Texts in the character set of the message.
    pub fn texts<T: Into<String>>(id: impl Into<ParameterId>, texts: impl IntoIterator<Item = T>) -> Self {
        let texts = texts.into_iter().map(Into::into).collect();
        Self { id: id.into(), value: ParameterValue::TextList { texts, ccsid: Ccsid::DEFAULT } }
    }

    /// Bytes.
    pub fn bytes(id: impl Into<ParameterId>, bytes: impl Into<Bytes>) -> Self {
        Self { id: id.into(), value: ParameterValue::Bytes(bytes.into()) }
    }

    /// A group.
    pub fn group(id: impl Into<ParameterId>, members: impl Into<Vec<Parameter>>) -> Self {
        Self { id: id.into(), value: ParameterValue::Group(members.into()) }
    }
}
