//! The error type for PCF decoding.

use std::fmt;

use super::ParameterId;
use crate::{DecodeError, Reason};

/// The error for a malformed PCF message, with its location and the reason code that a command server
/// returns. The sender is always at fault.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PcfError {
    pub(super) reason: Reason,
    /// The affected parameter, if its id had been read. The response reports it as MQIACF_PARAMETER_ID.
    pub parameter: Option<ParameterId>,
    /// The structure, field, cause and offset from the start of the message (MQIACF_ERROR_OFFSET).
    pub error: DecodeError,
}

impl PcfError {
    /// Returns the MQRCCF reason code for the response.
    ///
    /// | Reason | Invalid input |
    /// |---|---|
    /// | 3001, 3002, 3003, 3005 | Type, StrucLength, Version or Control of the header |
    /// | 3004 | MsgSeqNumber of a command |
    /// | 3006, 3259 | ParameterCount of the header or a group is negative or too large, or groups nest too deeply |
    /// | 3009, 3010, 3024, 3028, 3241, 3245, 3255, 3258, 3264 | StrucLength of a parameter |
    /// | 3011, 3069, 3244, 3257, 3267 | The length of a string within its structure |
    /// | 3027, 3068 | Count of a list |
    /// | 3013 | Type of a parameter |
    /// | 3016 | A structure extends past the end of the message, or bytes are left over |
    /// | 3049 | Text or its character set |
    /// | 3242, 3246, 3266 | Operator of a filter |
    pub fn reason(&self) -> Reason {
        self.reason
    }
}

impl fmt::Display for PcfError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.error.fmt(f)?;
        if let Some(parameter) = self.parameter {
            write!(f, ", in parameter {parameter}")?;
        }
        write!(f, ", reason {}", self.reason)
    }
}

impl std::error::Error for PcfError {}
