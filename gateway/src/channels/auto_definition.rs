//! Channel auto-definition: calls CHADEXIT, and validates its changes with the MQSC parser.

use mq_wire::Reason;
use mqe_exits::channel::{ChannelContext, ChannelDefinition, ChannelExitError, ExitPoint, NamedExit};
use mqsc::{Attributes, SyntaxError, Value};
use qmgr::AutoDefinition;

use super::{ChannelServer, call_core};
use crate::core::{ChannelCommand, CoreHandle, Stopped};

/// The reason CHADEXIT did not produce a definition.
#[derive(Debug, thiserror::Error)]
enum ExitRefusal {
    #[error(transparent)]
    Unavailable(ChannelExitError),
    #[error(transparent)]
    Suppressed(ChannelExitError),
    #[error("CHADEXIT('{exit}') returned an invalid definition: {why}")]
    Invalid { exit: String, why: InvalidChanges },
}

/// The reason an exit's changes do not form an ALTER command.
#[derive(Debug, thiserror::Error)]
enum InvalidChanges {
    #[error("{command}")]
    NotAlter { command: String },
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))]
    Syntax(Vec<SyntaxError>),
}

impl ChannelServer {
    /// Defines a server-connection channel for a client, if auto-definition is enabled. Returns whether the
    /// channel now exists.
    pub(crate) async fn define_for_client(
        &self,
        core: &CoreHandle,
        caller: &ChannelContext,
        exposed: bool,
    ) -> Result<bool, Stopped> {
        let (channel, address) = (caller.name, caller.address);
        match call_core(core, |responder| ChannelCommand::LookUpModel {
            channel,
            address,
            exposed,
            responder,
        })
        .await?
        {
            Some(definition) => self.define(core, caller, definition).await,
            // Another client may have defined the channel meanwhile.
            None => Ok(core.channel(channel).await?.is_some()),
        }
    }

    /// Runs the auto-definition exit and defines the channel. Returns whether the channel now exists.
    pub(super) async fn define(
        &self,
        core: &CoreHandle,
        caller: &ChannelContext,
        mut definition: AutoDefinition,
    ) -> Result<bool, Stopped> {
        let verdict = match self.exit_changes(caller, &definition).await {
            Ok(changes) => {
                definition.attributes.merge(&changes);
                Ok(())
            }
            Err(detail) => {
                tracing::warn!(channel = %caller.name, "{detail}");
                Err(match detail {
                    ExitRefusal::Unavailable(_) => Reason::CCF_USER_EXIT_NOT_AVAILABLE,
                    ExitRefusal::Suppressed(_) => Reason::CCF_SUPPRESSED_BY_EXIT,
                    ExitRefusal::Invalid { .. } => Reason::CCF_CHAD_EXIT_ERROR,
                })
            }
        };
        let definition = Box::new(definition);
        let outcome =
            call_core(core, |responder| ChannelCommand::Define { definition, verdict, responder }).await?;
        match outcome {
            Ok(()) => tracing::info!(channel = %caller.name, "channel auto-defined"),
            Err(reason) => {
                tracing::warn!(channel = %caller.name, %reason, "channel auto-definition refused");
            }
        }
        Ok(outcome.is_ok())
    }

    /// Runs CHADEXIT, and returns the attributes that it changed.
    async fn exit_changes(
        &self,
        caller: &ChannelContext,
        definition: &AutoDefinition,
    ) -> Result<Attributes, ExitRefusal> {
        if definition.exit.is_empty() {
            return Ok(Attributes::new());
        }
        let exit = NamedExit {
            point: ExitPoint::AutoDefinition,
            name: definition.exit.clone(),
            data: String::new(),
        };
        let exits = self.exits.start(caller.clone(), vec![exit]).await;
        let exits = exits.map_err(ExitRefusal::Unavailable)?;
        let model = to_exit_definition(definition);
        let modified = exits.define(model.clone()).await.map_err(ExitRefusal::Suppressed)?;
        read_changes(&model, &modified)
            .map_err(|detail| ExitRefusal::Invalid { exit: definition.exit.clone(), why: detail })
    }
}

/// Converts a definition to the form that an exit receives.
fn to_exit_definition(definition: &AutoDefinition) -> ChannelDefinition {
    let mut exit_definition = ChannelDefinition::default();
    for (attribute, value) in definition.attributes.iter() {
        exit_definition.set_list(&attribute.to_string(), value_to_strings(value));
    }
    exit_definition.set("CHLTYPE", definition.kind.type_words().map_or("", |(_, word)| word));
    exit_definition
}

fn value_to_strings(value: &Value) -> Vec<String> {
    match value {
        Value::Int(number) => vec![number.to_string()],
        Value::Text(text) => vec![text.clone()],
        Value::Keyword(word) => vec![word.to_string()],
        Value::Flag(flag) => vec![flag.to_string()],
        Value::Name(name) => vec![name.to_string()],
        Value::List(values) => values.iter().flat_map(value_to_strings).collect(),
    }
}

/// Returns the attributes that differ from the model, parsed as an ALTER command.
fn read_changes(
    model: &ChannelDefinition,
    modified: &ChannelDefinition,
) -> Result<Attributes, InvalidChanges> {
    let mut command = format!("ALTER CHANNEL(NEW) CHLTYPE({})", model.value("CHLTYPE").unwrap_or_default());
    for (attribute, values) in modified.iter().filter(|(attribute, values)| model.list(attribute) != *values)
    {
        let values: Vec<String> = values.iter().map(|value| quoted(value)).collect();
        let values = if values.is_empty() { quoted("") } else { values.join(",") };
        command += &format!(" {attribute}({values})");
    }
    match mqsc::read_command(&command) {
        Ok(mqsc::Command::Alter(alter)) => Ok(alter.attributes),
        Ok(_) => Err(InvalidChanges::NotAlter { command }),
        Err(errors) => Err(InvalidChanges::Syntax(errors)),
    }
}

/// Quotes a value unless it is a number or keyword. Other text may come from the remote end, and must stay a
/// single value.
fn quoted(value: &str) -> String {
    let bare =
        !value.is_empty() && value.bytes().all(|byte| byte.is_ascii_uppercase() || byte.is_ascii_digit());
    if bare { value.to_owned() } else { format!("'{}'", value.replace('\'', "''")) }
}

#[cfg(test)]
mod tests {
    use mqsc::Attribute;

    use super::*;

    #[test]
    fn exit_changes_are_validated_and_quoted() {
        let mut model = ChannelDefinition::default();
        model.set("CHLTYPE", "RCVR");
        let with = |attribute: &str, value: &str| {
            let mut modified = model.clone();
            modified.set(attribute, value);
            read_changes(&model, &modified)
        };
        assert_eq!(with("CHLTYPE", "RCVR").unwrap(), Attributes::new());
        assert_eq!(with("mrrty", "3").unwrap().int(Attribute::MRRTY), Some(3));
        let hostile = "x') MCAUSER('mqm";
        assert_eq!(with("DESCR", hostile).unwrap().text(Attribute::DESCR), Some(hostile));
        for (attribute, value) in
            [("CHLTYPE", "SVR"), ("CHANNEL", "B"), ("BATCHSZ", "0"), ("XMITQ", "Q"), ("DESCR", "a\nb")]
        {
            assert!(with(attribute, value).is_err(), "{attribute}");
        }
    }
}
