//! Consumes the parameters of a PCF command one by one. Any that remain at the end are invalid for the
//! command.

use std::collections::BTreeSet;

use mq_wire::pcf::{Parameter, ParameterId, ParameterValue};
use mq_wire::{NameError, Reason};

use super::CommandError;
use crate::command::Name;

/// The parameters of a PCF command, with a record of which have been consumed.
pub(super) struct Arguments<'a> {
    parameters: &'a [Parameter],
    /// The ids of the consumed parameters.
    taken: BTreeSet<ParameterId>,
    /// The number of required parameters consumed, which is also the index of the next one.
    required: usize,
}

impl<'a> Arguments<'a> {
    /// Wraps a message's parameters. Fails on a duplicate id or on more than one filter.
    pub(super) fn new(parameters: &'a [Parameter]) -> Result<Self, CommandError> {
        let mut ids = BTreeSet::new();
        let mut filters = 0;
        for parameter in parameters {
            if is_filter(parameter) {
                filters += 1;
            } else if !ids.insert(parameter.id) {
                let reason = match parameter.value {
                    ParameterValue::Text { .. } => Reason::CCF_CFST_DUPLICATE_PARM,
                    ParameterValue::TextList { .. } => Reason::CCF_CFSL_DUPLICATE_PARM,
                    ParameterValue::Bytes(_) => Reason::CCF_CFBS_DUPLICATE_PARM,
                    _ => Reason::CCF_CFIN_DUPLICATE_PARM,
                };
                return Err(CommandError::parameter(reason, parameter.id));
            }
        }
        if filters > 1 {
            return Err(CommandError::new(Reason::CCF_TOO_MANY_FILTERS));
        }
        Ok(Self { parameters, taken: BTreeSet::new(), required: 0 })
    }

    /// Takes the next required parameter. Required parameters must be first and in order.
    pub(super) fn required(&mut self, id: ParameterId) -> Result<&'a Parameter, CommandError> {
        let Some(next) = self.parameters.get(self.required) else {
            return Err(CommandError::parameter(Reason::CCF_PARM_COUNT_TOO_SMALL, id));
        };
        if next.id != id {
            let elsewhere = self.parameters.iter().any(|parameter| parameter.id == id);
            let reason =
                if elsewhere { Reason::CCF_PARM_SEQUENCE_ERROR } else { unknown_parameter_reason(next) };
            return Err(CommandError::parameter(reason, next.id));
        }
        self.required += 1;
        self.taken.insert(id);
        Ok(next)
    }

    pub(super) fn required_int(&mut self, id: ParameterId) -> Result<i32, CommandError> {
        as_int(self.required(id)?)
    }

    /// Takes an optional parameter.
    pub(super) fn optional(&mut self, id: ParameterId) -> Option<&'a Parameter> {
        let found = self.parameters.iter().find(|parameter| parameter.id == id && !is_filter(parameter))?;
        self.taken.insert(id).then_some(found)
    }

    pub(super) fn int(&mut self, id: ParameterId) -> Result<Option<i32>, CommandError> {
        self.optional(id).map(as_int).transpose()
    }

    pub(super) fn text(&mut self, id: ParameterId) -> Result<Option<&'a str>, CommandError> {
        self.optional(id).map(as_text).transpose()
    }

    /// Takes an optional boolean parameter, which is 1 for `true`, and 0 or absent for `false`.
    pub(super) fn flag(&mut self, id: ParameterId, invalid_reason: Reason) -> Result<bool, CommandError> {
        match self.int(id)? {
            None | Some(0) => Ok(false),
            Some(1) => Ok(true),
            Some(_) => Err(CommandError::parameter(invalid_reason, id)),
        }
    }

    /// Takes a required object name.
    pub(super) fn name(&mut self, id: ParameterId, length_max: usize) -> Result<Name, CommandError> {
        let text = as_text(self.required(id)?)?;
        Name::new(text, length_max).map_err(|error| name_error(id, length_max, &error))
    }

    /// Takes all remaining parameters.
    pub(super) fn rest(&mut self) -> impl Iterator<Item = &'a Parameter> {
        let remaining = self.parameters.iter().filter(|parameter| !self.taken.contains(&parameter.id));
        let remaining: Vec<_> = remaining.collect();
        self.taken.extend(remaining.iter().map(|parameter| parameter.id));
        remaining.into_iter()
    }

    /// Ignores all remaining parameters.
    pub(super) fn skip_rest(&mut self) {
        self.taken.extend(self.parameters.iter().map(|parameter| parameter.id));
    }

    /// Fails if any parameter has not been consumed.
    pub(super) fn finish(mut self) -> Result<(), CommandError> {
        match self.rest().next() {
            Some(stray) => Err(CommandError::parameter(unknown_parameter_reason(stray), stray.id)),
            None => Ok(()),
        }
    }
}

pub(super) fn is_filter(parameter: &Parameter) -> bool {
    matches!(
        parameter.value,
        ParameterValue::IntFilter { .. }
            | ParameterValue::TextFilter { .. }
            | ParameterValue::BytesFilter { .. }
    )
}

/// Returns the error for a name that is too long or contains invalid characters.
pub(super) fn name_error(id: ParameterId, length_max: usize, error: &NameError) -> CommandError {
    let reason = match error {
        NameError::TooLong { .. } => Reason::CCF_CFST_STRING_LENGTH_ERR,
        _ if length_max < 48 => Reason::CCF_CHANNEL_NAME_ERROR,
        _ => Reason::CCF_OBJECT_NAME_ERROR,
    };
    CommandError::parameter(reason, id)
}

/// Returns the reason code for a parameter that the command does not accept.
pub(super) fn unknown_parameter_reason(parameter: &Parameter) -> Reason {
    match parameter.value {
        ParameterValue::Int(_) | ParameterValue::Int64(_) => Reason::CCF_CFIN_PARM_ID_ERROR,
        ParameterValue::IntList(_) | ParameterValue::Int64List(_) => Reason::CCF_CFIL_PARM_ID_ERROR,
        ParameterValue::Text { .. } => Reason::CCF_CFST_PARM_ID_ERROR,
        ParameterValue::TextList { .. } => Reason::CCF_CFSL_PARM_ID_ERROR,
        ParameterValue::Bytes(_) => Reason::CCF_CFBS_PARM_ID_ERROR,
        ParameterValue::Group(_) => Reason::CCF_CFGR_PARM_ID_ERROR,
        ParameterValue::IntFilter { .. } => Reason::CCF_CFIF_PARM_ID_ERROR,
        ParameterValue::TextFilter { .. } => Reason::CCF_CFSF_PARM_ID_ERROR,
        ParameterValue::BytesFilter { .. } => Reason::CCF_CFBF_PARM_ID_ERROR,
    }
}

/// Returns the error for a parameter with an unexpected structure type.
pub(super) fn structure_type_error(id: ParameterId) -> CommandError {
    CommandError::parameter(Reason::CCF_STRUCTURE_TYPE_ERROR, id)
}

pub(super) fn as_int(parameter: &Parameter) -> Result<i32, CommandError> {
    if let ParameterValue::Int(number) = parameter.value {
        Ok(number)
    } else {
        Err(structure_type_error(parameter.id))
    }
}

pub(super) fn as_text(parameter: &Parameter) -> Result<&str, CommandError> {
    if let ParameterValue::Text { text, .. } = &parameter.value {
        Ok(text)
    } else {
        Err(structure_type_error(parameter.id))
    }
}
