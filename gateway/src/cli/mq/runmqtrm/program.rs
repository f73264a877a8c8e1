//! Builds the command line for the program named in a trigger message, with that message as a text argument,
//! and starts the program.

use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::OsStringExt;
use std::process::Stdio;

use mq_client::GetResult;
use mq_wire::{ApplType, Coding, DecodeError, Feedback, FormatName, Mqtm, QMgrName, Reader, field_text};
use tokio::process::{Child, Command};

use crate::command_line::split_command_line;

/// The shell used for `--shell`.
const SHELL: &str = "/bin/sh";

/// The reason why no program was started for a message.
#[derive(Debug, thiserror::Error)]
pub(super) enum LaunchError {
    /// The message format is not MQTRIG.
    #[error("not a trigger message: the format is {0:?}, expected MQTRIG")]
    Format(FormatName),
    /// The message is too short, or has the wrong structure id or version.
    #[error("malformed trigger message: {0}")]
    Malformed(#[from] DecodeError),
    /// The message is too long.
    #[error("the trigger message has {0} bytes, expected 684")]
    Length(usize),
    /// The application type is for another platform, or for a channel.
    #[error("application type {} is not supported, only APPLTYPE(UNIX){}", .0, channel_hint(*.0))]
    Type(ApplType),
    /// APPLICID is blank.
    #[error("the process definition has a blank APPLICID")]
    Blank,
    /// The command uses shell syntax, but `--shell` was not given.
    #[error("{attribute} uses shell syntax, which requires --shell: {source}")]
    ShellSyntax {
        /// The name of the process attribute that contains the shell syntax.
        attribute: &'static str,
        /// The error from splitting the attribute into arguments.
        source: crate::command_line::SplitError,
    },
    /// The operating system could not start the program.
    #[error("cannot start {program:?}: {source}")]
    Spawn { program: OsString, source: io::Error },
}

fn channel_hint(kind: ApplType) -> &'static str {
    let hint = "; a transmission queue's trigger messages are for the channel initiator: INITQ(SYSTEM.CHANNEL.INITQ)";
    if kind == ApplType::UNKNOWN { hint } else { "" }
}

impl LaunchError {
    /// Returns the feedback code to record in the dead letter.
    pub(super) fn feedback(&self) -> Feedback {
        match self {
            Self::Format(_) | Self::Malformed(_) | Self::Length(_) => Feedback::TM_ERROR,
            Self::Type(_) => Feedback::APPL_TYPE_ERROR,
            Self::Blank | Self::ShellSyntax { .. } | Self::Spawn { .. } => Feedback::APPL_CANNOT_BE_STARTED,
        }
    }

    /// Returns `true` if a retry may succeed without intervention: the system is out of processes or memory,
    /// or the executable is being written.
    pub(super) fn is_temporary(&self) -> bool {
        use io::ErrorKind::{ExecutableFileBusy, OutOfMemory, WouldBlock};
        matches!(self, Self::Spawn { source, .. }
            if matches!(source.kind(), WouldBlock | OutOfMemory | ExecutableFileBusy))
    }
}

/// Decodes a retrieved message as a trigger message.
pub(super) fn trigger_message(received: &GetResult) -> Result<Mqtm, LaunchError> {
    if received.md.format != FormatName::TRIGGER {
        return Err(LaunchError::Format(received.md.format));
    }
    let mut reader =
        Reader::new(&received.data, Coding::detect(received.md.encoding, received.md.ccsid, &received.data));
    let message = Mqtm::decode(&mut reader)?;
    if !reader.rest().is_empty() {
        return Err(LaunchError::Length(received.total_length as usize));
    }
    Ok(message)
}

/// Returns the program and arguments to run for a trigger message.
///
/// Without a shell, these are the arguments in APPLICID, the trigger message, and the arguments in ENVRDATA.
/// With a shell, the script is `APPLICID "$1" ENVRDATA` and the trigger message is its first parameter. The
/// shell therefore never parses the message, regardless of the contents of TRIGDATA, USERDATA or the queue
/// name, and even if APPLICID has an unclosed quote.
fn command_line(message: &Mqtm, q_mgr: QMgrName, shell: bool) -> Result<Vec<OsString>, LaunchError> {
    if message.appl_type != ApplType::UNIX {
        return Err(LaunchError::Type(message.appl_type));
    }
    let (program, environment) =
        (field_text(message.appl_id.trimmed()), field_text(message.env_data.trimmed()));
    let (program, environment) = (program.as_bytes(), environment.as_bytes());
    if program.is_empty() {
        return Err(LaunchError::Blank);
    }
    let argument = OsString::from_vec(message.to_mqtmc2(q_mgr).to_vec());
    if shell {
        let line = [program, b" \"$1\" ", environment].concat();
        return Ok(vec![SHELL.into(), "-c".into(), OsString::from_vec(line), SHELL.into(), argument]);
    }
    let split = |attribute, line| {
        split_command_line(line).map_err(|source| LaunchError::ShellSyntax { attribute, source })
    };
    let mut line = split("APPLICID", program)?;
    line.push(argument);
    line.extend(split("ENVRDATA", environment)?);
    Ok(line)
}

/// The options for starting programs.
#[derive(Debug, Clone, Default)]
pub(super) struct LaunchOptions {
    /// Whether to run programs through a shell.
    pub(super) shell: bool,
    /// The MQSERVER value for started programs: the monitor's own address, if one was specified.
    pub(super) server: Option<String>,
}

/// Starts the program for `message`.
///
/// The program inherits the monitor's output, which needs no forwarding and outlives the monitor. It has no
/// standard input, and runs in its own process group so that a terminal signal that stops the monitor does
/// not reach it.
pub(super) fn start(message: &Mqtm, q_mgr: QMgrName, launch: &LaunchOptions) -> Result<Child, LaunchError> {
    let mut line = command_line(message, q_mgr, launch.shell)?.into_iter();
    let program = line.next().ok_or(LaunchError::Blank)?;
    let mut command = Command::new(&program);
    command.args(line).stdin(Stdio::null()).process_group(0);
    command.envs(launch.server.iter().map(|server| ("MQSERVER", server)));
    command.spawn().map_err(|source| LaunchError::Spawn { program, source })
}

#[cfg(test)]
mod tests {
    use bytes::{Bytes, BytesMut};
    use mq_wire::{Ccsid, Chars, Encoding, Mqgmo, Mqmd, Reason, Writer};

    use super::*;

    fn message(program: &str, environment: &str) -> Mqtm {
        Mqtm {
            q_name: "APP.Q".parse().unwrap(),
            appl_type: ApplType::UNIX,
            appl_id: Chars::truncated(program),
            env_data: Chars::truncated(environment),
            user_data: Chars::truncated("two  blanks, \"quotes\", it's $(id) `id` ; touch pwned"),
            ..Mqtm::default()
        }
    }

    fn get_result(format: FormatName, coding: Coding, data: impl Into<Bytes>) -> GetResult {
        let data = data.into();
        let encoding = if coding.order == mq_wire::ByteOrder::Big { Encoding(273) } else { Encoding::NATIVE };
        let md = Mqmd { format, encoding, ccsid: coding.ccsid, ..Mqmd::default() };
        let total_length = data.len() as u32;
        GetResult { reason: Reason::NONE, md, gmo: Mqgmo::default(), total_length, data }
    }

    fn bytes(message: &Mqtm, coding: Coding) -> BytesMut {
        let mut data = BytesMut::new();
        message.encode(&mut Writer::new(&mut data, coding));
        data
    }

    #[test]
    fn decodes_trigger_messages_and_rejects_others() {
        let expected = message("/bin/true", "");
        let mainframe = Coding { order: mq_wire::ByteOrder::Big, ccsid: Ccsid(1047) };
        for coding in [Coding::NATIVE, mainframe] {
            let found =
                trigger_message(&get_result(FormatName::TRIGGER, coding, bytes(&expected, coding))).unwrap();
            assert_eq!(found, expected);
        }
        let check = |format, data: &[u8], part: &str| {
            let error = trigger_message(&get_result(format, Coding::NATIVE, data.to_vec())).unwrap_err();
            assert_eq!(error.feedback(), Feedback::TM_ERROR);
            assert!(error.to_string().contains(part), "{error}");
        };
        let data = bytes(&expected, Coding::NATIVE);
        check(FormatName::STRING, &data, "MQSTR");
        check(FormatName::TRIGGER, b"", "malformed");
        check(FormatName::TRIGGER, &data[..683], "malformed");
        check(FormatName::TRIGGER, &[&data[..], b" "].concat(), "685 bytes");
        check(FormatName::TRIGGER, &[b"TMC ", &data[4..]].concat(), "StrucId");
        check(FormatName::TRIGGER, &[&data[..4], &[2, 0, 0, 0], &data[8..]].concat(), "ersion");
    }

    #[test]
    fn trigger_argument_is_between_applicid_and_envrdata() {
        let message = message("'/opt/my app/serve' -q", "last \"one more\"");
        let line = command_line(&message, "QM1".parse().unwrap(), false).unwrap();
        let argument = OsString::from_vec(message.to_mqtmc2("QM1".parse().unwrap()).to_vec());
        let words = ["/opt/my app/serve", "-q", "", "last", "one more"].map(OsString::from);
        assert_eq!(line[..2], words[..2]);
        assert_eq!(line[2], argument);
        assert_eq!(line[3..], words[3..]);
    }

    #[test]
    fn launch_errors_have_feedback_codes() {
        let check = |message: &Mqtm, feedback, part: &str| {
            let error = start(message, QMgrName::BLANK, &LaunchOptions::default()).unwrap_err();
            assert_eq!(error.feedback(), feedback);
            assert!(error.to_string().contains(part), "{error}");
            assert!(!error.is_temporary());
        };
        let cannot_start = Feedback::APPL_CANNOT_BE_STARTED;
        check(&message("", ""), cannot_start, "blank");
        check(&message("/no/such/program", ""), cannot_start, "/no/such/program");
        check(&message("/etc/passwd", ""), cannot_start, "/etc/passwd");
        check(
            &message("runmqdlq < rules", ""),
            cannot_start,
            "APPLICID uses shell syntax, which requires --shell",
        );
        check(&message("/bin/true", "&"), cannot_start, "ENVRDATA uses shell syntax");
        let other = |appl_type| Mqtm { appl_type, ..message("/bin/true", "") };
        check(&other(ApplType::CICS), Feedback::APPL_TYPE_ERROR, "CICS");
        check(&other(ApplType::UNKNOWN), Feedback::APPL_TYPE_ERROR, "SYSTEM.CHANNEL.INITQ");
    }

    /// The program receives the whole trigger message as one argument, and the shell executes none of it.
    #[tokio::test]
    async fn shell_never_executes_message_data() {
        let folder = tempfile::tempdir().unwrap();
        let out = folder.path().join("out");
        let folder_path = folder.path().display();
        let all_chars: String = (1..=64).map(char::from).collect();
        let launch = LaunchOptions { shell: true, server: None };
        let hostile = [
            "\"; touch PWNED; \"",
            "'; touch PWNED; '",
            "$(touch PWNED) `touch PWNED`",
            "\n touch PWNED \n",
            "\\\" ; touch PWNED # \\",
            "&& touch PWNED || touch PWNED > PWNED",
            "* ? ~ ! {a,b} $HOME $1 $@",
            all_chars.as_str(),
            "\u{e4}\u{ff}\u{80}",
        ];
        // The last two commands have an unclosed quote. Such a command is invalid, but message data must
        // still not be executed.
        let programs = ["printf %s", "printf '%s' 2> /dev/null", "printf '%s", "printf \"%s"];
        for program in programs {
            for data in hostile {
                let _ = std::fs::remove_file(&out);
                let message = Mqtm {
                    trigger_data: Chars::truncated(data),
                    user_data: Chars::truncated(&data.replace("PWNED", &format!("{folder_path}/pwned"))),
                    q_name: mq_wire::QName(Chars::truncated("$(touch pwned)'\"")),
                    ..message(program, &format!("> {folder_path}/out"))
                };
                let mut child = start(&message, "QM1".parse().unwrap(), &launch).unwrap();
                let status = child.wait().await.unwrap();
                if program.matches(['\'', '"']).count() % 2 == 0 {
                    assert!(status.success());
                    let found = std::fs::read(&out).unwrap();
                    assert_eq!(found, message.to_mqtmc2("QM1".parse().unwrap()), "{data:?}");
                }
                let entries: Vec<_> =
                    std::fs::read_dir(folder.path()).unwrap().map(|f| f.unwrap().file_name()).collect();
                assert!(entries.iter().all(|name| name == "out"), "{program} {data:?}: {entries:?}");
            }
        }
        assert!(!std::path::Path::new("pwned").exists() && !std::path::Path::new("PWNED").exists());
    }
}
