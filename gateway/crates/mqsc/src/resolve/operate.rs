//! Parses the operational commands: CLEAR, MOVE, PING, REFRESH, RESET, RESOLVE, RESUME, START, STOP and
//! SUSPEND.

use mq_wire::{Chars, QName};

use super::{ErrorReported, Resolver};
use crate::command::{Command, ComponentKind, Name, Start, Stop, StopChannel, StopMode};
use crate::error::SyntaxErrorKind;
use crate::parse::Parameter;
use crate::refresh::{MINUTES_MAX, OBJECT_TYPES, RefreshConfiguration};
use crate::verb::{Noun, Verb};

/// The maximum length of an object name.
const NAME_LENGTH: usize = 48;
/// The maximum channel sequence number.
pub(crate) const SEQUENCE_MAX: i32 = 999_999_999;
/// The minimum, maximum and default data length of PING CHANNEL, in bytes.
pub(crate) const PING_BYTES: (i32, i32, i32) = (16, 32_768, 64);
/// The default initiation queue for START CHINIT.
pub(crate) const INITIATION_QUEUE: &str = "SYSTEM.CHANNEL.INITQ";
/// The default listener for START LISTENER.
pub(crate) const DEFAULT_LISTENER: &str = "SYSTEM.DEFAULT.LISTENER.TCP";

impl Resolver {
    pub(super) fn operational_command(
        &mut self,
        verb: Verb,
        noun: &Noun,
        object: &Parameter,
        rest: &[Parameter],
    ) -> Result<Command, ErrorReported> {
        match (verb, noun.word) {
            (Verb::Clear, "QLOCAL") => {
                let queue = self.object_name(noun, object, rest)?;
                self.expect_no_parameters(verb, rest);
                Ok(Command::Clear { queue })
            }
            (Verb::Move, _) => self.move_messages(noun, object, rest),
            (Verb::Ping, "QMGR") => {
                self.expect_no_value(object);
                self.expect_no_parameters(verb, rest);
                Ok(Command::PingQueueManager)
            }
            (Verb::Ping, _) => {
                let channel = self.object_name(noun, object, rest)?;
                let (min, max, mut length) = PING_BYTES;
                for parameter in rest {
                    match parameter.keyword.value().as_str() {
                        "DATALEN" => length = self.number(parameter, min, max)?,
                        _ => self.report_unknown(verb, parameter),
                    }
                }
                Ok(Command::PingChannel { channel, length })
            }
            (Verb::Reset, "CHANNEL") => {
                let channel = self.object_name(noun, object, rest)?;
                let mut sequence = 1;
                for parameter in rest {
                    match parameter.keyword.value().as_str() {
                        "SEQNUM" => sequence = self.number(parameter, 1, SEQUENCE_MAX)?,
                        _ => self.report_unknown(verb, parameter),
                    }
                }
                Ok(Command::ResetChannel { channel, sequence })
            }
            (Verb::Reset, "QSTATS") => {
                let pattern = self.pattern(noun, object, rest)?;
                self.expect_no_parameters(verb, rest);
                Ok(Command::ResetQueueStatistics { pattern })
            }
            (Verb::Reset, "QMGR") => self.reset_queue_manager(object, rest),
            (Verb::Resolve, _) => self.resolve_channel(noun, object, rest),
            (Verb::Refresh, "SECURITY") => self.refresh_security(object, rest),
            (Verb::Refresh, "QMGR") if rest.iter().any(is_configuration_type) => {
                self.refresh_configuration(object, rest)
            }
            (Verb::Start, _) => self.start(noun, object, rest),
            (Verb::Stop, _) => self.stop(noun, object, rest),
            // Commands for clusters and other unsupported features do nothing, so their parameters are not
            // checked.
            _ => Ok(Command::NoEffect { verb, noun: noun.word }),
        }
    }

    fn move_messages(
        &mut self,
        noun: &Noun,
        object: &Parameter,
        rest: &[Parameter],
    ) -> Result<Command, ErrorReported> {
        let from = self.object_name(noun, object, rest)?;
        let (mut to, mut add) = (None, false);
        for parameter in rest {
            let word = parameter.keyword.value();
            match word.as_str() {
                "TOQLOCAL" => {
                    self.check_duplicate(&parameter.keyword, &word);
                    to = Some(self.parse_name(noun, parameter));
                }
                "TYPE" => {
                    self.check_duplicate(&parameter.keyword, &word);
                    add = self.choice(parameter, &["MOVE", "ADD"])? == 1;
                }
                _ => self.report_unknown(Verb::Move, parameter),
            }
        }
        match to {
            Some(to) => Ok(Command::Move { from, to, add }),
            None => self.fail_missing(object, "TOQLOCAL"),
        }
    }

    fn reset_queue_manager(
        &mut self,
        object: &Parameter,
        rest: &[Parameter],
    ) -> Result<Command, ErrorReported> {
        self.expect_no_value(object);
        let mut kind = None;
        for parameter in rest {
            let word = parameter.keyword.value();
            match word.as_str() {
                "TYPE" => {
                    self.check_duplicate(&parameter.keyword, &word);
                    kind =
                        Some(self.choice(parameter, &["STATISTICS", "ADVANCELOG", "ARCHLOG", "REDUCELOG"])?);
                }
                "ARCHIVED" | "REDUCE" => {
                    self.single_word(parameter)?;
                }
                _ => self.report_unknown(Verb::Reset, parameter),
            }
        }
        match kind {
            Some(0) => Ok(Command::ResetStatistics),
            Some(_) => Ok(Command::NoEffect { verb: Verb::Reset, noun: "QMGR" }),
            None => self.fail_missing(object, "TYPE"),
        }
    }

    fn resolve_channel(
        &mut self,
        noun: &Noun,
        object: &Parameter,
        rest: &[Parameter],
    ) -> Result<Command, ErrorReported> {
        let channel = self.object_name(noun, object, rest)?;
        let mut commit = None;
        for parameter in rest {
            let word = parameter.keyword.value();
            match word.as_str() {
                "ACTION" => {
                    self.check_duplicate(&parameter.keyword, &word);
                    commit = Some(self.choice(parameter, &["BACKOUT", "COMMIT"])? == 1);
                }
                _ => self.report_unknown(Verb::Resolve, parameter),
            }
        }
        match commit {
            Some(commit) => Ok(Command::ResolveChannel { channel, commit }),
            None => self.fail_missing(object, "ACTION"),
        }
    }

    /// Parses REFRESH QMGR TYPE(CONFIGEV).
    fn refresh_configuration(
        &mut self,
        object: &Parameter,
        rest: &[Parameter],
    ) -> Result<Command, ErrorReported> {
        self.expect_no_value(object);
        let mut refresh = RefreshConfiguration::ALL;
        for parameter in rest {
            let word = parameter.keyword.value();
            match word.as_str() {
                "TYPE" => self.check_duplicate(&parameter.keyword, &word),
                "OBJECT" => {
                    self.check_duplicate(&parameter.keyword, &word);
                    let words: Vec<_> = OBJECT_TYPES.iter().map(|object_type| object_type.word).collect();
                    refresh.object_type = OBJECT_TYPES[self.choice(parameter, &words)?];
                }
                "NAME" => {
                    self.check_duplicate(&parameter.keyword, &word);
                    let name = self.single_value(parameter).ok_or(ErrorReported)?;
                    refresh.pattern = self.parse_pattern(name, NAME_LENGTH)?;
                }
                "INCLINT" => refresh.minutes = self.number(parameter, 0, MINUTES_MAX)?,
                _ => self.report_unknown(Verb::Refresh, parameter),
            }
        }
        Ok(refresh.into_command())
    }

    /// Parses REFRESH SECURITY, optionally followed by `(*)`.
    fn refresh_security(&mut self, object: &Parameter, rest: &[Parameter]) -> Result<Command, ErrorReported> {
        if object.values.is_some() && self.single_value(object).is_none_or(|value| value.text != "*") {
            self.expect_no_value(object);
        }
        for parameter in rest {
            let word = parameter.keyword.value();
            match word.as_str() {
                "TYPE" => {
                    self.check_duplicate(&parameter.keyword, &word);
                    self.choice(parameter, &["AUTHSERV", "SSL", "CONNAUTH", "CLASSES"])?;
                }
                _ => self.report_unknown(Verb::Refresh, parameter),
            }
        }
        Ok(Command::RefreshSecurity)
    }

    fn start(
        &mut self,
        noun: &Noun,
        object: &Parameter,
        rest: &[Parameter],
    ) -> Result<Command, ErrorReported> {
        let (target, mut name) = self.parse_target(noun, object, rest)?;
        let mut is_telemetry = false;
        let mut ignore_state = false;
        for parameter in rest {
            let word = parameter.keyword.value();
            match word.as_str() {
                "INITQ" if target == ComponentKind::ChannelInitiator => {
                    name = self.initiation_queue(parameter, &word)?;
                }
                "IGNSTATE" => ignore_state = self.parse_yes_no(parameter)?,
                "CHLTYPE" if target == ComponentKind::Channel => {
                    self.choice(parameter, &["MQTT"])?;
                    is_telemetry = true;
                }
                _ => self.report_unknown(Verb::Start, parameter),
            }
        }
        if is_telemetry {
            return Ok(Command::NoEffect { verb: Verb::Start, noun: noun.word });
        }
        Ok(Command::Start(Start { what: target, name, ignore_state }))
    }

    fn stop(
        &mut self,
        noun: &Noun,
        object: &Parameter,
        rest: &[Parameter],
    ) -> Result<Command, ErrorReported> {
        match noun.word {
            "CHANNEL" => return self.stop_channel(noun, object, rest),
            "CONN" => return self.stop_connection(noun, object, rest),
            _ => {}
        }
        let (target, mut name) = self.parse_target(noun, object, rest)?;
        let mut ignore_state = false;
        for parameter in rest {
            let word = parameter.keyword.value();
            match word.as_str() {
                "INITQ" if target == ComponentKind::ChannelInitiator => {
                    name = self.initiation_queue(parameter, &word)?;
                }
                "IGNSTATE" => ignore_state = self.parse_yes_no(parameter)?,
                _ => self.report_unknown(Verb::Stop, parameter),
            }
        }
        Ok(Command::Stop(Stop::Other { what: target, name, ignore_state }))
    }

    fn initiation_queue(&mut self, parameter: &Parameter, word: &str) -> Result<Name, ErrorReported> {
        self.check_duplicate(&parameter.keyword, word);
        let Some(value) = self.single_value(parameter) else { return Err(ErrorReported) };
        self.check_name(value, 48)
    }

    /// Returns the target of START or STOP and its name. The TCP listener and the channel initiator have
    /// default names.
    fn parse_target(
        &mut self,
        noun: &Noun,
        object: &Parameter,
        rest: &[Parameter],
    ) -> Result<(ComponentKind, Name), ErrorReported> {
        let to_name = |text: &str| Name::from(QName(Chars::truncated(text)));
        Ok(match noun.word {
            "CHINIT" => {
                self.expect_no_value(object);
                (ComponentKind::ChannelInitiator, to_name(INITIATION_QUEUE))
            }
            "CMDSERV" => {
                self.expect_no_value(object);
                (ComponentKind::CommandServer, Name::BLANK)
            }
            "LISTENER" if object.values.is_none() => (ComponentKind::Listener, to_name(DEFAULT_LISTENER)),
            "LISTENER" => (ComponentKind::Listener, self.object_name(noun, object, rest)?),
            "SERVICE" => (ComponentKind::Service, self.object_name(noun, object, rest)?),
            _ => (ComponentKind::Channel, self.object_name(noun, object, rest)?),
        })
    }

    fn stop_connection(
        &mut self,
        noun: &Noun,
        object: &Parameter,
        rest: &[Parameter],
    ) -> Result<Command, ErrorReported> {
        self.require_name(noun, object, rest)?;
        let connection = self.single_word(object)?;
        for parameter in rest {
            match parameter.keyword.value().as_str() {
                // EXTCONN is the part of the connection id that identifies the queue manager, and is ignored.
                "EXTCONN" => _ = self.single_word(parameter)?,
                _ => self.report_unknown(Verb::Stop, parameter),
            }
        }
        Ok(Command::Stop(Stop::Connection { connection }))
    }

    fn stop_channel(
        &mut self,
        noun: &Noun,
        object: &Parameter,
        rest: &[Parameter],
    ) -> Result<Command, ErrorReported> {
        let name = self.object_name(noun, object, rest)?;
        let mut mode = StopMode::Quiesce;
        let mut is_telemetry = false;
        let (mut status, mut queue_manager, mut connection, mut ignore_state) = (None, None, None, false);
        for parameter in rest {
            let word = parameter.keyword.value();
            match word.as_str() {
                "MODE" => {
                    self.check_duplicate(&parameter.keyword, &word);
                    mode = match self.choice(parameter, &["QUIESCE", "FORCE", "TERMINATE"])? {
                        0 => StopMode::Quiesce,
                        1 => StopMode::Force,
                        _ => StopMode::Terminate,
                    };
                }
                "STATUS" => {
                    self.check_duplicate(&parameter.keyword, &word);
                    status = Some(self.choice(parameter, &["INACTIVE", "STOPPED"])? == 1);
                }
                "QMNAME" => {
                    self.check_duplicate(&parameter.keyword, &word);
                    let Some(value) = self.single_value(parameter) else { return Err(ErrorReported) };
                    queue_manager = Some(self.check_name(value, 48)?);
                }
                "CONNAME" => {
                    self.check_duplicate(&parameter.keyword, &word);
                    connection = Some(self.single_word(parameter)?);
                }
                "CHLTYPE" => {
                    self.choice(parameter, &["MQTT"])?;
                    is_telemetry = true;
                }
                "IGNSTATE" => ignore_state = self.parse_yes_no(parameter)?,
                _ => self.report_unknown(Verb::Stop, parameter),
            }
        }
        if is_telemetry {
            return Ok(Command::NoEffect { verb: Verb::Stop, noun: noun.word });
        }
        // By default a channel stays stopped, but a selected instance may restart automatically.
        let all = queue_manager.is_none() && connection.is_none();
        let stays_stopped = status.unwrap_or(all);
        let stop = StopChannel { name, mode, stays_stopped, queue_manager, connection, ignore_state };
        Ok(Command::Stop(Stop::Channel(stop)))
    }

    fn expect_no_parameters(&mut self, verb: Verb, rest: &[Parameter]) {
        rest.iter().for_each(|parameter| self.report_unknown(verb, parameter));
    }

    pub(super) fn report_unknown(&mut self, verb: Verb, parameter: &Parameter) {
        let word = &parameter.keyword;
        self.report(word, self.unknown_parameter_error(verb, &word.text));
    }

    pub(super) fn fail_missing<T>(
        &mut self,
        object: &Parameter,
        word: &'static str,
    ) -> Result<T, ErrorReported> {
        self.fail(&object.keyword, SyntaxErrorKind::Missing { word: word.to_owned() })
    }
}

/// Returns `true` for the parameter TYPE(CONFIGEV).
fn is_configuration_type(parameter: &Parameter) -> bool {
    parameter.keyword.value() == "TYPE"
        && matches!(parameter.values.as_deref(), Some([value]) if value.value() == "CONFIGEV")
}
