//! PCF structure types, and the layout of each parameter type.

use crate::Reason;

constants! {
    /// The type of a PCF structure: a message type in a header, or a parameter type.
    pub struct Type, "MQCFT_" {
        COMMAND = 1, "message: a command";
        RESPONSE = 2, "message: a response, or one message of a response";
        EVENT = 7, "message: an event";
        USER = 8, "message: user-defined";
        TRACE_ROUTE = 10, "message: trace-route";
        REPORT = 12, "message: an activity report";
        COMMAND_XR = 16, "message: a command that accepts extended (z/OS) responses";
        XR_MSG = 17, "message: an informational or error message in an extended response";
        XR_ITEM = 18, "message: an item in an extended response";
        XR_SUMMARY = 19, "message: the summary that ends an extended response";
        STATISTICS = 21, "message: statistics";
        ACCOUNTING = 22, "message: accounting";
        APP_ACTIVITY = 26, "message: an activity trace";
        STATUS = 27, "message: status between queue managers";
        INTEGER = 3, "MQCFIN, an integer";
        STRING = 4, "MQCFST, a string";
        INTEGER_LIST = 5, "MQCFIL, a list of integers";
        STRING_LIST = 6, "MQCFSL, a list of strings";
        BYTE_STRING = 9, "MQCFBS, a byte string";
        INTEGER_FILTER = 13, "MQCFIF, an integer filter";
        STRING_FILTER = 14, "MQCFSF, a string filter";
        BYTE_STRING_FILTER = 15, "MQCFBF, a byte string filter";
        GROUP = 20, "MQCFGR, a group of parameters";
        INTEGER64 = 23, "MQCFIN64, a 64-bit integer";
        INTEGER64_LIST = 25, "MQCFIL64, a list of 64-bit integers";
    }
}

impl Type {
    /// Returns `true` if this can be a message type. Unknown positive types are accepted.
    pub fn is_message(self) -> bool {
        self.0 > 0 && ParameterLayout::for_type(self).is_none()
    }
}

/// The layout that all parameters of one type share.
#[derive(Debug)]
pub(super) struct ParameterLayout {
    pub(super) for_type: Type,
    /// The structure's name in the IBM MQ reference.
    pub(super) title: &'static str,
    /// The length of the fixed part.
    pub(super) fixed: usize,
    /// Whether a variable part follows the fixed part.
    pub(super) has_variable_part: bool,
    /// The reason code for an invalid StrucLength.
    pub(super) length_error: Reason,
}

impl ParameterLayout {
    pub(super) const INTEGER: Self = Self::fixed(Type::INTEGER, "MQCFIN", 16, Reason::CCF_CFIN_LENGTH_ERROR);
    pub(super) const STRING: Self = Self::variable(Type::STRING, "MQCFST", 20, Reason::CCF_CFST_LENGTH_ERROR);
    pub(super) const INTEGER_LIST: Self =
        Self::variable(Type::INTEGER_LIST, "MQCFIL", 16, Reason::CCF_CFIL_LENGTH_ERROR);
    pub(super) const STRING_LIST: Self =
        Self::variable(Type::STRING_LIST, "MQCFSL", 24, Reason::CCF_CFSL_LENGTH_ERROR);
    pub(super) const BYTES: Self =
        Self::variable(Type::BYTE_STRING, "MQCFBS", 16, Reason::CCF_CFBS_LENGTH_ERROR);
    pub(super) const INTEGER_FILTER: Self =
        Self::fixed(Type::INTEGER_FILTER, "MQCFIF", 20, Reason::CCF_CFIF_LENGTH_ERROR);
    pub(super) const STRING_FILTER: Self =
        Self::variable(Type::STRING_FILTER, "MQCFSF", 24, Reason::CCF_CFSF_LENGTH_ERROR);
    pub(super) const BYTES_FILTER: Self =
        Self::variable(Type::BYTE_STRING_FILTER, "MQCFBF", 20, Reason::CCF_CFBF_LENGTH_ERROR);
    pub(super) const GROUP: Self = Self::fixed(Type::GROUP, "MQCFGR", 16, Reason::CCF_CFGR_LENGTH_ERROR);
    // The 64-bit types have no reason codes of their own, so they use the 32-bit ones.
    pub(super) const INTEGER64: Self =
        Self::fixed(Type::INTEGER64, "MQCFIN64", 24, Reason::CCF_CFIN_LENGTH_ERROR);
    pub(super) const INTEGER64_LIST: Self =
        Self::variable(Type::INTEGER64_LIST, "MQCFIL64", 16, Reason::CCF_CFIL_LENGTH_ERROR);

    const ALL: &'static [Self] = &[
        Self::INTEGER,
        Self::STRING,
        Self::INTEGER_LIST,
        Self::STRING_LIST,
        Self::BYTES,
        Self::INTEGER_FILTER,
        Self::STRING_FILTER,
        Self::BYTES_FILTER,
        Self::GROUP,
        Self::INTEGER64,
        Self::INTEGER64_LIST,
    ];

    /// Returns the layout of a parameter type, or `None` for any other type.
    pub(super) fn for_type(parameter_type: Type) -> Option<&'static Self> {
        Self::ALL.iter().find(|kind| kind.for_type == parameter_type)
    }

    const fn fixed(parameter_type: Type, title: &'static str, fixed: usize, length_error: Reason) -> Self {
        Self { for_type: parameter_type, title, fixed, has_variable_part: false, length_error }
    }

    const fn variable(parameter_type: Type, title: &'static str, fixed: usize, length_error: Reason) -> Self {
        Self { for_type: parameter_type, title, fixed, has_variable_part: true, length_error }
    }
}
