//! Runs the service as a process for this package's tests: starts it, waits until it is ready, and kills it
//! on drop.

use std::ffi::OsStr;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

/// The timeout for the `ready` line. A debug build on a busy host needs several seconds.
const READY_TIME_MAX: Duration = Duration::from_secs(60);

/// A running service, which is killed on drop.
pub(crate) struct ServiceProcess(Child);

impl ServiceProcess {
    /// Starts `command` with `run`, ephemeral ports and any extra arguments. Also returns a function that
    /// looks up a field of the `ready` line by name.
    #[expect(clippy::unwrap_used, reason = "without the service there is nothing to test")]
    pub(crate) fn start(
        command: &mut Command,
        extra_args: &[&OsStr],
    ) -> (Self, impl Fn(&str) -> String + use<>) {
        let any = "127.0.0.1:0";
        let mut child = command
            .args(["run", "--listen-mq", any, "--listen-devices", any, "--listen-admin", any])
            .args(extra_args)
            .env_remove("MQE_DATA")
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut out = BufReader::new(child.stdout.take().unwrap());
        // Create the guard now, so that the process is killed if it never becomes ready.
        let running = Self(child);
        let (sender, receiver) = mpsc::channel();
        std::thread::spawn(move || {
            let mut line = String::new();
            let read = out.read_line(&mut line).map(|_| line);
            // The receiver is gone if the test has timed out.
            let _ = sender.send(read);
        });
        let line = receiver.recv_timeout(READY_TIME_MAX).unwrap().unwrap();
        assert!(line.starts_with("ready queue-manager=QM1 gateway=GATE1 mq="), "{line:?}");
        let ready_field = move |name: &str| {
            let mut words = line.split_whitespace().filter_map(|ready_field| ready_field.split_once('='));
            words.find(|(found, _)| *found == name).unwrap().1.to_owned()
        };
        (running, ready_field)
    }
}

impl Drop for ServiceProcess {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
