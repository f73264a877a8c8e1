//! Parses the operational commands: CLEAR, MOVE, PING, REFRESH, RESET, RESOLVE, RESUME, START, STOP and
//! SUSPEND.

use mq_wire::{Chars, QName};

use super::{Hopeless, Resolver};
use crate::command::{Command, Name, Runs, Start, Stop, StopChannel, StopMode};
use crate::error::Mistake;
use crate::parse::Parameter;
use crate::verb::{Noun, Verb};

/// The maximum channel sequence number.
pub(crate) const SEQUENCE_MAX: i32 = 999_999_999;
/// The minimum, maximum and default data length of PING CHANNEL, in bytes.
pub(crate) const PING_BYTES: (i32, i32, i32) = (16, 32_768, 64);
/// The default initiation queue for START CHINIT.
pub(crate) const INITIATION_QUEUE: &str = "SYSTEM.CHANNEL.INITQ";
/// The default listener for START LISTENER.
pub(crate) const DEFAULT_LISTENER: &str = "SYSTEM.DEFAULT.LISTENER.TCP";

impl Resolver {
    pub(super) fn operate(
        &mut self,
        verb: Verb,
        noun: &Noun,
        object: &Parameter,
        rest: &[Parameter],
    ) -> Result<Command, Hopeless> {
        match (verb, noun.word) {
            (Verb::Clear, "QLOCAL") => {
                let queue = self.name_behind(noun, object, rest)?;
                self.nothing_more(verb, rest);
                Ok(Command::Clear { queue })
            }
            (Verb::Move, _) => self.move_messages(noun, object, rest),
            (Verb::Ping, "QMGR") => {
                self.bare(object);
                self.nothing_more(verb, rest);
                Ok(Command::PingQueueManager)
            }
            (Verb::Ping, _) => {
                let channel = self.name_behind(noun, object, rest)?;
                let (min, max, mut length) = PING_BYTES;
                for parameter in rest {
                    match parameter.keyword.value().as_str() {
                        "DATALEN" => length = self.number(parameter, min, max)?,
                        _ => self.unknown(verb, parameter),
                    }
                }
                Ok(Command::PingChannel { channel, length })
            }
            (Verb::Reset, "CHANNEL") => {
                let channel = self.name_behind(noun, object, rest)?;
                let mut sequence = 1;
                for parameter in rest {
                    match parameter.keyword.value().as_str() {
                        "SEQNUM" => sequence = self.number(parameter, 1, SEQUENCE_MAX)?,
                        _ => self.unknown(verb, parameter),
                    }
                }
                Ok(Command::ResetChannel { channel, sequence })
            }
            (Verb::Reset, "QSTATS") => {
                let pattern = self.pattern(noun, object, rest)?;
                self.nothing_more(verb, rest);
                Ok(Command::ResetQueueStatistics { pattern })
            }
            (Verb::Reset, "QMGR") => self.reset_queue_manager(object, rest),
            (Verb::Resolve, _) => self.resolve_channel(noun, object, rest),
            (Verb::Refresh, "SECURITY") => self.refresh_security(object, rest),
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
    ) -> Result<Command, Hopeless> {
        let from = self.name_behind(noun, object, rest)?;
        let (mut to, mut add) = (None, false);
        for parameter in rest {
            let word = parameter.keyword.value();
            match word.as_str() {
                "TOQLOCAL" => {
                    self.once(&parameter.keyword, &word);
                    to = Some(self.name_in(noun, parameter));
                }
                "TYPE" => {
                    self.once(&parameter.keyword, &word);
                    add = self.choice(parameter, &["MOVE", "ADD"])? == 1;
                }
                _ => self.unknown(Verb::Move, parameter),
            }
        }
        match to {
            Some(to) => Ok(Command::Move { from, to, add }),
            None => self.missing(object, "TOQLOCAL"),
        }
    }

    fn reset_queue_manager(&mut self, object: &Parameter, rest: &[Parameter]) -> Result<Command, Hopeless> {
        self.bare(object);
        let mut kind = None;
        for parameter in rest {
            let word = parameter.keyword.value();
            match word.as_str() {
                "TYPE" => {
                    self.once(&parameter.keyword, &word);
                    kind =
                        Some(self.choice(parameter, &["STATISTICS", "ADVANCELOG", "ARCHLOG", "REDUCELOG"])?);
                }
                "ARCHIVED" | "REDUCE" => {
                    self.one_word(parameter)?;
                }
                _ => self.unknown(Verb::Reset, parameter),
            }
        }
        match kind {
            Some(0) => Ok(Command::ResetStatistics),
            Some(_) => Ok(Command::NoEffect { verb: Verb::Reset, noun: "QMGR" }),
            None => self.missing(object, "TYPE"),
        }
    }

    fn resolve_channel(
        &mut self,
        noun: &Noun,
        object: &Parameter,
        rest: &[Parameter],
    ) -> Result<Command, Hopeless> {
        let channel = self.name_behind(noun, object, rest)?;
        let mut commit = None;
        for parameter in rest {
            let word = parameter.keyword.value();
            match word.as_str() {
                "ACTION" => {
                    self.once(&parameter.keyword, &word);
                    commit = Some(self.choice(parameter, &["BACKOUT", "COMMIT"])? == 1);
                }
                _ => self.unknown(Verb::Resolve, parameter),
            }
        }
        match commit {
            Some(commit) => Ok(Command::ResolveChannel { channel, commit }),
            None => self.missing(object, "ACTION"),
        }
    }

    /// Parses REFRESH SECURITY, optionally followed by `(*)`.
    fn refresh_security(&mut self, object: &Parameter, rest: &[Parameter]) -> Result<Command, Hopeless> {
        if object.values.is_some() && self.one(object).is_none_or(|value| value.text != "*") {
            self.bare(object);
        }
        for parameter in rest {
            let word = parameter.keyword.value();
            match word.as_str() {
                "TYPE" => {
                    self.once(&parameter.keyword, &word);
                    self.choice(parameter, &["AUTHSERV", "SSL", "CONNAUTH", "CLASSES"])?;
                }
                _ => self.unknown(Verb::Refresh, parameter),
            }
        }
        Ok(Command::RefreshSecurity)
    }

    fn start(&mut self, noun: &Noun, object: &Parameter, rest: &[Parameter]) -> Result<Command, Hopeless> {
        let (what, mut name) = self.what_runs(noun, object, rest)?;
        let mut ignore_state = false;
        for parameter in rest {
            let word = parameter.keyword.value();
            match word.as_str() {
                "INITQ" if what == Runs::ChannelInitiator => {
                    name = self.initiation_queue(parameter, &word)?;
                }
                "IGNSTATE" => ignore_state = self.yes_or_no(parameter)?,
                _ => self.unknown(Verb::Start, parameter),
            }
        }
        Ok(Command::Start(Start { what, name, ignore_state }))
    }

    fn stop(&mut self, noun: &Noun, object: &Parameter, rest: &[Parameter]) -> Result<Command, Hopeless> {
        match noun.word {
            "CHANNEL" => return self.stop_channel(noun, object, rest),
            "CONN" => return self.stop_connection(noun, object, rest),
            _ => {}
        }
        let (what, mut name) = self.what_runs(noun, object, rest)?;
        let mut ignore_state = false;
        for parameter in rest {
            let word = parameter.keyword.value();
            match word.as_str() {
                "INITQ" if what == Runs::ChannelInitiator => {
                    name = self.initiation_queue(parameter, &word)?;
                }
                "IGNSTATE" => ignore_state = self.yes_or_no(parameter)?,
                _ => self.unknown(Verb::Stop, parameter),
            }
        }
        Ok(Command::Stop(Stop::Other { what, name, ignore_state }))
    }

    fn initiation_queue(&mut self, parameter: &Parameter, word: &str) -> Result<Name, Hopeless> {
        self.once(&parameter.keyword, word);
        let Some(value) = self.one(parameter) else { return Err(Hopeless) };
        self.checked(value, 48)
    }

    /// Returns the target of START or STOP and its name. The TCP listener and the channel initiator have
    /// default names.
    fn what_runs(
        &mut self,
        noun: &Noun,
        object: &Parameter,
        rest: &[Parameter],
    ) -> Result<(Runs, Name), Hopeless> {
        let named = |text: &str| Name::from(QName(Chars::cut(text)));
        Ok(match noun.word {
            "CHINIT" => {
                self.bare(object);
                (Runs::ChannelInitiator, named(INITIATION_QUEUE))
            }
            "CMDSERV" => {
                self.bare(object);
                (Runs::CommandServer, Name::BLANK)
            }
            "LISTENER" if object.values.is_none() => (Runs::Listener, named(DEFAULT_LISTENER)),
            "LISTENER" => (Runs::Listener, self.name_behind(noun, object, rest)?),
            "SERVICE" => (Runs::Service, self.name_behind(noun, object, rest)?),
            _ => (Runs::Channel, self.name_behind(noun, object, rest)?),
        })
    }

    fn stop_connection(
        &mut self,
        noun: &Noun,
        object: &Parameter,
        rest: &[Parameter],
    ) -> Result<Command, Hopeless> {
        self.needs_name(noun, object, rest)?;
        let connection = self.one_word(object)?;
        for parameter in rest {
            match parameter.keyword.value().as_str() {
                // EXTCONN is the part of the connection id that identifies the queue manager, and is ignored.
                "EXTCONN" => _ = self.one_word(parameter)?,
                _ => self.unknown(Verb::Stop, parameter),
            }
        }
        Ok(Command::Stop(Stop::Connection { connection }))
    }

    fn stop_channel(
        &mut self,
        noun: &Noun,
        object: &Parameter,
        rest: &[Parameter],
    ) -> Result<Command, Hopeless> {
        let name = self.name_behind(noun, object, rest)?;
        let mut mode = StopMode::Quiesce;
        let (mut status, mut queue_manager, mut connection, mut ignore_state) = (None, None, None, false);
        for parameter in rest {
            let word = parameter.keyword.value();
            match word.as_str() {
                "MODE" => {
                    self.once(&parameter.keyword, &word);
                    mode = match self.choice(parameter, &["QUIESCE", "FORCE", "TERMINATE"])? {
                        0 => StopMode::Quiesce,
                        1 => StopMode::Force,
                        _ => StopMode::Terminate,
                    };
                }
                "STATUS" => {
                    self.once(&parameter.keyword, &word);
                    status = Some(self.choice(parameter, &["INACTIVE", "STOPPED"])? == 1);
                }
                "QMNAME" => {
                    self.once(&parameter.keyword, &word);
                    let Some(value) = self.one(parameter) else { return Err(Hopeless) };
                    queue_manager = Some(self.checked(value, 48)?);
                }
                "CONNAME" => {
                    self.once(&parameter.keyword, &word);
                    connection = Some(self.one_word(parameter)?);
                }
                "IGNSTATE" => ignore_state = self.yes_or_no(parameter)?,
                _ => self.unknown(Verb::Stop, parameter),
            }
        }
        // By default a channel stays stopped, but a selected instance may restart automatically.
        let all = queue_manager.is_none() && connection.is_none();
        let stays_stopped = status.unwrap_or(all);
        let stop = StopChannel { name, mode, stays_stopped, queue_manager, connection, ignore_state };
        Ok(Command::Stop(Stop::Channel(stop)))
    }

    fn nothing_more(&mut self, verb: Verb, rest: &[Parameter]) {
        rest.iter().for_each(|parameter| self.unknown(verb, parameter));
    }

    pub(super) fn unknown(&mut self, verb: Verb, parameter: &Parameter) {
        let word = &parameter.keyword;
        self.wrong(word, self.no_parameter(verb, &word.text));
    }

    pub(super) fn missing<T>(&mut self, object: &Parameter, word: &'static str) -> Result<T, Hopeless> {
        self.hopeless(&object.keyword, Mistake::Missing { word: word.to_owned() })
    }
}
