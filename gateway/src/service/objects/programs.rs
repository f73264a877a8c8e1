//! Runs the programs of SERVICE objects, from START SERVICE until they exit. They run as the gateway's user,
//! so they must be enabled in the configuration.
//!
//! No shell is involved. Inserts such as `+QMNAME+` are expanded after the command line is split into words,
//! so a value with spaces remains one argument.

use std::fs::File;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;
use std::time::Duration;

use mqsc::{Attribute, Attributes, Keyword, Name};
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::process::{Child, Command};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use crate::command_line::{SplitError, split_command_line};
use crate::core::ConnectionCount;

/// How long a program has to exit before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// Starts and monitors the programs of SERVICE objects.
pub(super) struct Programs {
    pub(super) environment: Arc<ProgramEnvironment>,
    /// The number of running programs that stop with the queue manager. Shutdown waits for them.
    pub(super) count: Arc<ConnectionCount>,
    pub(super) tasks: crate::supervisor::Supervisor,
    /// Cancelled when the queue manager begins to shut down.
    pub(super) quiesce: CancellationToken,
    /// Cancelled when the queue manager must stop immediately.
    pub(super) stop: CancellationToken,
    /// Receives the name of each SERVTYPE(SERVER) service whose program has exited.
    pub(super) exited: mpsc::UnboundedSender<Name>,
}

/// The reason why a service's program cannot be run.
#[derive(Debug, thiserror::Error)]
pub(super) enum ProgramError {
    #[error("STARTCMD is blank")]
    Blank,
    #[error(
        "cannot start STARTCMD {program:?}: {error} (STARTCMD must be a path; put arguments in STARTARG)"
    )]
    Start { program: String, error: io::Error },
    #[error(transparent)]
    Stop(io::Error),
    #[error("{attribute}: {error}")]
    Arguments { attribute: Attribute, error: SplitError },
    #[error("{attribute} {file:?}: {error}")]
    Output { attribute: Attribute, file: String, error: io::Error },
}

impl Programs {
    /// Starts a service's program. For SERVTYPE(SERVER), returns its process id and a token that stops it.
    /// For SERVTYPE(COMMAND), returns `None`, because those programs are not tracked.
    pub(super) fn start(
        &self,
        name: Name,
        attributes: &Attributes,
    ) -> Result<Option<(u32, CancellationToken)>, ProgramError> {
        let command = self.environment.command(attributes, Attribute::STARTCMD, Attribute::STARTARG, None)?;
        let child = command.ok_or(ProgramError::Blank)?.spawn().map_err(|error| {
            let program = attributes.text(Attribute::STARTCMD).unwrap_or_default();
            ProgramError::Start { program: program.to_owned(), error }
        })?;
        let pid = child.id().unwrap_or_default();
        tracing::info!(service = %name, process = pid, "service program started");
        let stop_requested = CancellationToken::new();
        let is_server = attributes.is(Attribute::SERVTYPE, Keyword::SERVER);
        let program = Program {
            child,
            name,
            pid,
            attributes: attributes.clone(),
            environment: Arc::clone(&self.environment),
            stop_requested: stop_requested.clone(),
            quiesce: self.quiesce.clone(),
            stop: self.stop.clone(),
        };
        let stops_with_qmgr = is_server && attributes.is(Attribute::CONTROL, Keyword::QMGR);
        let counted = stops_with_qmgr.then(|| self.count.register());
        let exited = self.exited.clone();
        self.tasks.spawn_job("watcher of a service program", async move {
            program.watch(stops_with_qmgr).await;
            drop(counted);
            if is_server {
                // The receiver is gone if the gateway has shut down.
                let _ = exited.send(name);
            }
        });
        Ok(is_server.then_some((pid, stop_requested)))
    }
}

/// A running program.
struct Program {
    child: Child,
    name: Name,
    pid: u32,
    attributes: Attributes,
    environment: Arc<ProgramEnvironment>,
    /// Cancelled by STOP SERVICE.
    stop_requested: CancellationToken,
    quiesce: CancellationToken,
    stop: CancellationToken,
}

impl Program {
    /// Waits until the program exits, or until the queue manager stops and leaves it running.
    async fn watch(mut self, stops_with_qmgr: bool) {
        let (name, process) = (self.name, self.pid);
        let exited = tokio::select! {
            exited = self.child.wait() => exited,
            () = self.stop_requested.cancelled() => self.terminate().await,
            () = self.quiesce.cancelled(), if stops_with_qmgr => self.terminate().await,
            () = self.stop.cancelled(), if !stops_with_qmgr => {
                tracing::info!(service = %name, process, "service program left running; only CONTROL(QMGR) services stop with the queue \
                     manager");
                return;
            }
        };
        match exited {
            Ok(status) if status.success() => {
                tracing::info!(service = %name, process, "service program exited");
            }
            Ok(status) => tracing::warn!(service = %name, process, %status, "service program exited"),
            Err(error) => {
                tracing::warn!(service = %name, process, %error, "cannot determine the service program's exit status");
            }
        }
    }

    /// Stops the program with STOPCMD, or with SIGTERM if there is none. Kills it if it does not exit in
    /// time.
    async fn terminate(&mut self) -> io::Result<ExitStatus> {
        let command = self.environment.command(
            &self.attributes,
            Attribute::STOPCMD,
            Attribute::STOPARG,
            Some(self.pid),
        );
        let started = command.and_then(|command| {
            command.map(|mut command| command.spawn().map_err(ProgramError::Stop)).transpose()
        });
        match started {
            Ok(Some(_)) => {}
            Ok(None) => self.signal(Signal::TERM),
            Err(error) => {
                tracing::warn!(service = %self.name, why = error.to_string(), "cannot start STOPCMD; sending SIGTERM to the service program");
                self.signal(Signal::TERM);
            }
        }
        tokio::select! {
            exited = self.child.wait() => return exited,
            () = tokio::time::sleep(STOP_TIMEOUT) => {}
            () = self.stop.cancelled() => {}
        }
        tracing::warn!(service = %self.name, process = self.pid, "service program did not stop on request; killing it");
        self.signal(Signal::KILL);
        self.child.wait().await
    }

    /// Sends a signal to the program's whole process group.
    fn signal(&self, signal: Signal) {
        if let Some(group) = i32::try_from(self.pid).ok().and_then(Pid::from_raw) {
            // The program may have just exited.
            let _ = kill_process_group(group, signal);
        }
    }
}

/// The values of the inserts, and the environment variables for programs.
#[derive(Debug)]
pub(super) struct ProgramEnvironment {
    q_mgr: String,
    data: PathBuf,
    /// The path of the gateway's executable.
    executable: PathBuf,
    /// The value of MQSERVER, with which programs that use mq-client or IBM's libraries find this queue
    /// manager.
    server: String,
    is_tool: fn(&str) -> bool,
}

impl ProgramEnvironment {
    pub(super) fn new(
        q_mgr: &str,
        data: &Path,
        mq: SocketAddr,
        is_tool: fn(&str) -> bool,
    ) -> io::Result<Self> {
        let ip = if mq.ip().is_unspecified() { IpAddr::V4(Ipv4Addr::LOCALHOST) } else { mq.ip() };
        Ok(Self {
            q_mgr: q_mgr.to_owned(),
            data: std::path::absolute(data)?,
            executable: std::env::current_exe()?,
            server: format!("DEV.ADMIN.SVRCONN/TCP/{ip}({})", mq.port()),
            is_tool,
        })
    }

    /// Builds the command from a program attribute and an arguments attribute. Returns `None` if the program
    /// is blank.
    fn command(
        &self,
        attributes: &Attributes,
        program: Attribute,
        arguments: Attribute,
        process: Option<u32>,
    ) -> Result<Option<Command>, ProgramError> {
        let text = |attribute| attributes.text(attribute).unwrap_or_default().trim();
        let file = self.expand_inserts(text(program), process);
        if file.is_empty() {
            return Ok(None);
        }
        let mut command = self.program(&file);
        let words = split_command_line(text(arguments).as_bytes())
            .map_err(|error| ProgramError::Arguments { attribute: arguments, error })?;
        command.args(words.iter().map(|word| self.expand_inserts(&word.to_string_lossy(), process)));
        command.env("MQSERVER", &self.server).env("MQE_DATA", &self.data);
        command.stdin(Stdio::null()).process_group(0);
        let output = |attribute| match self.expand_inserts(text(attribute), process) {
            file if file.is_empty() => Ok(None),
            file => {
                let opened = File::options().append(true).create(true).open(&file);
                opened.map(Some).map_err(|error| ProgramError::Output { attribute, file, error })
            }
        };
        command.stdout(output(Attribute::STDOUT)?.map_or_else(Stdio::null, Stdio::from));
        // Without a STDERR file, the output goes to the gateway's log, where an operator would expect it.
        command.stderr(output(Attribute::STDERR)?.map_or_else(Stdio::inherit, Stdio::from));
        Ok(Some(command))
    }

    /// Builds the command for a program path. If the path does not exist but names an IBM MQ tool that the
    /// gateway implements, runs the gateway's executable instead, so that `+MQ_INSTALL_PATH+/bin/runmqtrm`
    /// works unchanged.
    fn program(&self, file: &str) -> Command {
        let path = Path::new(file);
        let tool = path.file_name().and_then(|name| name.to_str()).filter(|name| (self.is_tool)(name));
        match tool {
            Some(tool) if !path.exists() => {
                let mut command = Command::new(&self.executable);
                command.arg0(tool);
                command
            }
            _ => Command::new(path),
        }
    }

    fn expand_inserts(&self, text: &str, process: Option<u32>) -> String {
        let install_path = self.executable.parent().and_then(Path::parent).unwrap_or(Path::new("/"));
        let data = self.data.display().to_string();
        let mut text = text
            .replace("+QMNAME+", &self.q_mgr)
            .replace("+MQ_INSTALL_PATH+", &install_path.display().to_string())
            .replace("+MQ_DATA_PATH+", &data)
            .replace("+MQ_Q_MGR_DATA_PATH+", &data);
        if let Some(process) = process {
            text = text.replace("+MQ_SERVER_PID+", &process.to_string());
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use mqsc::Value;

    use super::*;

    fn environment() -> ProgramEnvironment {
        ProgramEnvironment {
            q_mgr: "QM1".to_owned(),
            data: "/var/my data".into(),
            executable: "/opt/mqe/bin/mqe-gateway".into(),
            server: String::new(),
            is_tool: crate::cli::is_tool,
        }
    }

    #[test]
    fn expanded_inserts_stay_single_arguments() {
        let check = |program: &str, arguments: &str, expected: &[&str]| {
            let mut attributes = Attributes::new();
            attributes.set(Attribute::STOPCMD, Value::Text(program.to_owned()));
            attributes.set(Attribute::STOPARG, Value::Text(arguments.to_owned()));
            let command = environment()
                .command(&attributes, Attribute::STOPCMD, Attribute::STOPARG, Some(17))
                .unwrap()
                .unwrap();
            let command = command.as_std();
            let line: Vec<_> = std::iter::once(command.get_program()).chain(command.get_args()).collect();
            assert_eq!(line, expected);
        };
        check("/bin/kill ", "+MQ_SERVER_PID+", &["/bin/kill", "17"]);
        check(
            "+MQ_INSTALL_PATH+/meter/stop.sh",
            "-q +QMNAME+ -data \"+MQ_Q_MGR_DATA_PATH+\" -common +MQ_DATA_PATH+/x +OTHER+",
            &[
                "/opt/mqe/meter/stop.sh",
                "-q",
                "QM1",
                "-data",
                "/var/my data",
                "-common",
                "/var/my data/x",
                "+OTHER+",
            ],
        );
        // The path does not exist, but the gateway implements this tool.
        check("/opt/mqm/bin/runmqtrm", "-m +QMNAME+", &["/opt/mqe/bin/mqe-gateway", "-m", "QM1"]);
    }

    #[test]
    fn handles_blank_and_invalid_attributes() {
        let mut attributes = Attributes::new();
        assert!(
            environment()
                .command(&attributes, Attribute::STARTCMD, Attribute::STARTARG, None)
                .unwrap()
                .is_none()
        );
        attributes.set(Attribute::STARTCMD, Value::Text("/bin/true".to_owned()));
        attributes.set(Attribute::STARTARG, Value::Text("> log".to_owned()));
        let error =
            environment().command(&attributes, Attribute::STARTCMD, Attribute::STARTARG, None).unwrap_err();
        assert!(error.to_string().starts_with("STARTARG: '>' is a shell metacharacter"), "{error}");
        attributes.set(Attribute::STARTARG, Value::Text(String::new()));
        attributes.set(Attribute::STDOUT, Value::Text("/no/such/folder/out".to_owned()));
        let error =
            environment().command(&attributes, Attribute::STARTCMD, Attribute::STARTARG, None).unwrap_err();
        assert!(error.to_string().starts_with("STDOUT \"/no/such/folder/out\": "), "{error}");
    }
}
