//! An interactive runmqsc session: the numbered echo of commands, syntax errors, and the closing summary.
//!
//! Input is processed line by line, so a terminal and a file behave the same.

use std::fmt::Write as _;
use std::sync::Arc;

use crate::command::Command;
use crate::error::{SyntaxError, SyntaxErrorKind};
use crate::script::read_source;
use crate::secret;
use crate::source::{CommandSource, LineReader, is_comment_or_blank};
use crate::verb::Verb;

/// The state of a runmqsc session.
#[derive(Debug)]
pub struct Session {
    reader: LineReader,
    name: Arc<str>,
    echo: bool,
    /// The number of the most recent command.
    number: u32,
    commands_read: u32,
    syntax_errors: u32,
    failed_commands: u32,
    ended: bool,
}

/// An action for the caller. Steps must be performed in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Print this text.
    Print(String),
    /// Execute this command, print its outcome, and call [`Session::record_result`].
    Do {
        /// The parsed command.
        command: Box<Command>,
        /// The command text, with continuation lines joined.
        text: String,
    },
}

impl Session {
    /// Creates a session. `name` identifies the input in error messages, and `echo` is `false` for runmqsc's
    /// `-e` option.
    pub fn new(name: &str, echo: bool) -> Self {
        Self {
            reader: LineReader::default(),
            name: name.into(),
            echo,
            number: 0,
            commands_read: 0,
            syntax_errors: 0,
            failed_commands: 0,
            ended: false,
        }
    }

    /// Returns the banner to print before the first line.
    pub fn banner(queue_manager: &str) -> String {
        format!(
            "mqe-gateway {}\nStarting MQSC for queue manager {queue_manager}.\n\n\n",
            env!("CARGO_PKG_VERSION")
        )
    }

    /// Returns `true` once END has been read. Later input is ignored.
    pub fn has_ended(&self) -> bool {
        self.ended
    }

    /// Returns `true` if the input is evidently not MQSC, because its first 100 or more commands all have
    /// syntax errors.
    pub fn is_not_mqsc(&self) -> bool {
        self.syntax_errors >= 100 && self.syntax_errors == self.commands_read
    }

    /// Returns `true` if a command is waiting for a continuation line.
    pub fn is_open(&self) -> bool {
        self.reader.is_open()
    }

    /// Processes the next line, given without its line ending.
    pub fn line(&mut self, line: &str) -> Vec<Step> {
        let mut steps = Vec::new();
        let starts_command = !self.reader.is_open() && !is_comment_or_blank(line);
        let complete = self.reader.line(line);
        if self.echo {
            let shown = self.reader.masked_line(line, &complete);
            let echo = match starts_command {
                true => format!("{:6} : {shown}\n", self.number + 1),
                false => format!("       : {shown}\n"),
            };
            steps.push(Step::Print(echo));
        }
        for source in complete {
            if self.ended {
                break;
            }
            self.command(&source, &mut steps);
        }
        steps
    }

    /// Processes the end of the input.
    pub fn finish(&mut self) -> Vec<Step> {
        let mut steps = Vec::new();
        if let Some(source) = self.reader.finish().filter(|_| !self.ended) {
            self.command(&source, &mut steps);
        }
        steps
    }

    /// Records whether the command of a [`Step::Do`] failed.
    pub fn record_result(&mut self, failed: bool) {
        self.failed_commands += u32::from(failed);
    }

    fn command(&mut self, source: &CommandSource, steps: &mut Vec<Step>) {
        self.number += 1;
        match read_source(&self.name, source) {
            Ok(Command::End) => self.ended = true,
            Ok(command) => {
                self.commands_read += 1;
                steps.push(Step::Do { command: Box::new(command), text: source.text.trim().to_owned() });
            }
            Err(errors) => {
                self.commands_read += 1;
                self.syntax_errors += 1;
                steps.push(Step::Print(errors.iter().map(|problem| format_error(source, problem)).collect()));
            }
        }
    }

    /// Returns the closing summary lines.
    pub fn trailer(&self) -> String {
        let count = |number: u32, none: &str, one: &str, many: &str| match number {
            0 => format!("{none}\n"),
            1 => format!("{one}\n"),
            _ => format!("{number} {many}\n"),
        };
        let mut text = count(
            self.commands_read,
            "No MQSC commands read.",
            "One MQSC command read.",
            "MQSC commands read.",
        );
        text += &count(
            self.syntax_errors,
            "No commands have a syntax error.",
            "One command has a syntax error.",
            "commands have a syntax error.",
        );
        text + &count(
            self.failed_commands,
            "All valid MQSC commands were processed.",
            "One valid MQSC command could not be processed.",
            "valid MQSC commands could not be processed.",
        )
    }

    /// Returns the exit status: 0, or 10 if any command was invalid or failed.
    pub fn exit_status(&self) -> u8 {
        if self.syntax_errors + self.failed_commands == 0 { 0 } else { 10 }
    }
}

/// The maximum number of bytes of an invalid command that an error message repeats.
const SEGMENT_BYTES_MAX: usize = 2_048;

/// Formats a syntax error as runmqsc does, and adds its position, the offending word and what was expected.
fn format_error(source: &CommandSource, error: &SyntaxError) -> String {
    let (amq, problem, position) = (error.mistake.amq(), &error.mistake, error.place);
    let mut text = format!("{}: {}\n", amq.with_letter(), amq.text());
    let segment = source.text.trim();
    // Do not repeat a line that looks nothing like MQSC, because it may be from a file of tokens.
    if !segment.is_empty() && (segment.contains('(') || !matches!(problem, SyntaxErrorKind::Verb { .. })) {
        let shown = &segment[..segment.floor_char_boundary(SEGMENT_BYTES_MAX)];
        let more = if shown.len() < segment.len() { " ..." } else { "" };
        _ = writeln!(text, "{}{more}", secret::mask(shown));
    }
    _ = writeln!(text, "line {}, column {}: {problem}", position.line, position.column);
    if matches!(problem, SyntaxErrorKind::Verb { .. }) {
        let verbs: Vec<_> = Verb::WORDS.to_vec();
        _ = writeln!(text, "Valid MQSC commands are: {}", verbs.join(", "));
    }
    text
}

#[cfg(test)]
mod tests {
    use pretty_assertions::assert_eq;

    use super::*;

    /// Runs a script through a session. Commands that contain FAIL fail.
    fn run_session(script: &str) -> (String, u8) {
        let mut session = Session::new("in", true);
        let mut out =
            Session::banner("QM1").lines().skip(1).map(|line| format!("{line}\n")).collect::<String>();
        let mut steps = Vec::new();
        for line in script.lines() {
            if session.has_ended() {
                break;
            }
            steps.extend(session.line(line));
            run_steps(&mut session, &mut steps, &mut out);
        }
        steps.extend(session.finish());
        run_steps(&mut session, &mut steps, &mut out);
        (out + &session.trailer(), session.exit_status())
    }

    fn run_steps(session: &mut Session, steps: &mut Vec<Step>, out: &mut String) {
        for step in steps.drain(..) {
            match step {
                Step::Print(text) => out.push_str(&text),
                Step::Do { text, .. } => {
                    let failed = text.contains("FAIL");
                    out.push_str(if failed { "failed\n" } else { "done\n" });
                    session.record_result(failed);
                }
            }
        }
    }

    #[test]
    fn echoes_numbers_and_counts_commands() {
        let (out, status) = run_session(
            "* a comment\ndefine ql(app.q) replace +\n\n  maxdepth(100)\ndis ql(app.q) maxdepth; def ql(b)\nend\nnot read\n",
        );
        let expected = "Starting MQSC for queue manager QM1.\n\n\n       \
: * a comment\n     1 : define ql(app.q) replace +\n       : \n       :   maxdepth(100)\ndone\n     2 : dis ql(app.q) maxdepth; \
def ql(b)\ndone\ndone\n     4 : end\n3 MQSC commands read.\nNo commands have a syntax error.\nAll valid MQSC commands were \
processed.\n";
        assert_eq!((out.as_str(), status), (expected, 0));
    }

    #[test]
    fn reports_error_positions_and_counts() {
        let (out, status) = run_session("def ql(a) maxdepth(x)\nfoo\ndef ql(FAIL)\ndef ql(b) +\n");
        for part in [
            "AMQ8405E: Syntax error.\ndef ql(a) maxdepth(x)\nline 1, column 11: MAXDEPTH: \"X\" is not a number\n",
            "line 2, column 1: \"foo\" is not a command",
            "Valid MQSC commands are: ALTER, CLEAR, DEFINE",
            "AMQ8406E: Unexpected end of input.\ndef ql(b)\n",
            "4 MQSC commands read.\n3 commands have a syntax error.\nOne valid MQSC command could not be processed.\n",
        ] {
            assert!(out.contains(part), "{part}\nis not in\n{out}");
        }
        assert_eq!(status, 10);
        assert_eq!(run_session("").0.lines().last(), Some("All valid MQSC commands were processed."));
    }

    #[test]
    fn passwords_are_not_echoed() {
        let (out, _) = run_session(
            "def chl(c) chltype(sdr) password('hu''sh)') userid(u)\ndef authinfo(a) authtype(crlldap) ldappwd(hush\n",
        );
        assert!(!out.contains("hush") && !out.contains("hu''sh"), "{out}");
        assert!(out.contains("userid(u)"), "{out}");
        // The keyword and its value are split across lines, as in `tests/cases/mqsc/32-split-anywhere.mqsc`.
        let (out, _) = run_session(
            "def chl(c) chltype(sdr) conname(h) PASSW-\nORD  (+\n  'tulip-\n77') xmitq(x); dis ql(a)\nfoo\n",
        );
        assert!(!out.contains("tulip") && !out.contains("77"), "{out}");
        assert!(out.contains("xmitq(x); dis ql(a)"), "{out}");
        // Syntax errors in a password parameter must not reveal the password.
        let (out, _) = run_session(
            "def chl(c) chltype(sdr) password(hush two(x\ndef chl(c) chltype(sdr) password 'hush'\n",
        );
        assert!(!out.contains("hush") && !out.contains("two"), "{out}");
    }
}
