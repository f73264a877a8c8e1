//! Runs the service on a failing disk. It must recover within the same process, and keep each acknowledged
//! message exactly once.
//!
//! The failure is not simulated: the shell limits the file size, so a journal write fails.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Read};
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};

const PROGRAM: &str = env!("CARGO_BIN_EXE_mqe-gateway");

/// 8 MiB in the 512-byte blocks that POSIX `ulimit` uses. A journal segment grows larger than this.
const FILE_BLOCKS_MAX: u32 = 16_384;

/// A running service, which is killed on drop.
struct Service {
    child: Child,
    mq: String,
}

impl Service {
    /// Starts the service with a file size limit. SIGXFSZ is ignored, so that exceeding the limit fails the
    /// write.
    #[expect(clippy::unwrap_used, reason = "without the service there is nothing to test")]
    fn start(folder: &Path) -> Self {
        let script = format!(
            "trap '' XFSZ; ulimit -f {FILE_BLOCKS_MAX}; exec \"$0\" run --listen-mq 127.0.0.1:0 --listen-devices \
             127.0.0.1:0 --listen-admin 127.0.0.1:0 2> log"
        );
        let mut child = Command::new("sh")
            .args(["-c", &script, PROGRAM])
            .current_dir(folder)
            .env_remove("MQE_DATA")
            .env_remove("RUST_LOG")
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut line = String::new();
        BufReader::new(child.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
        let mut service = Self { child, mq: String::new() };
        let mq = line.split_whitespace().find_map(|word| word.strip_prefix("mq="));
        let (host, port) = mq.and_then(|mq| mq.rsplit_once(':')).unwrap();
        service.mq = format!("DEV.APP.SVRCONN/TCP/{host}({port})");
        service
    }

    #[expect(clippy::unwrap_used, reason = "without the tool there is nothing to test")]
    fn run_tool(&self, folder: &Path, args: &[&str]) -> Output {
        Command::new(PROGRAM)
            .args(args)
            .current_dir(folder)
            .env_remove("MQE_DATA")
            .env_remove("MQE_ADMIN_TOKEN")
            .env("MQSERVER", &self.mq)
            .stdin(Stdio::null())
            .output()
            .unwrap()
    }

    /// Runs a tool that prints one JSON object per line, and returns the message ids.
    #[expect(clippy::unwrap_used, reason = "without the ids there is nothing to test")]
    fn ids(&self, folder: &Path, args: &[&str]) -> Vec<String> {
        let output = self.run_tool(folder, args);
        let lines = String::from_utf8_lossy(&output.stdout).into_owned();
        let id = |line: &str| {
            let message: serde_json::Value = serde_json::from_str(line).unwrap();
            message["message_id"].as_str().unwrap().to_owned()
        };
        lines.lines().map(id).collect()
    }

    #[expect(clippy::unwrap_used, reason = "without the statistic there is nothing to test")]
    fn recoveries(&self, folder: &Path) -> u64 {
        let output = self.run_tool(folder, &["status", "--json"]);
        let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        report["store"]["recoveries"].as_u64().unwrap()
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn recovers_in_process_from_failed_write() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let mut service = Service::start(folder);
    std::fs::write(folder.join("data"), vec![b'x'; 500_000]).unwrap();
    let mut acknowledged = BTreeSet::new();
    // Each segment holds several of these messages, and each recovery starts a new segment.
    let put = ["amqsput", "DEV.QUEUE.1", "--persistent", "--file", "data", "--count", "10", "--json"];
    for _ in 0..20 {
        acknowledged.extend(service.ids(folder, &put));
        if service.recoveries(folder) >= 2 {
            break;
        }
    }
    let log = std::fs::read_to_string(folder.join("log")).unwrap();
    assert!(service.recoveries(folder) >= 2, "{log}");
    assert!(log.contains("the store has recovered; resuming service"), "{log}");
    let received = service.ids(folder, &["amqsget", "DEV.QUEUE.1", "--wait", "0", "--json"]);
    let unique: BTreeSet<String> = received.iter().cloned().collect();
    assert_eq!(unique.len(), received.len(), "no message is duplicated");
    assert!(acknowledged.is_subset(&unique), "nothing that was acknowledged is lost");
    let text = String::from_utf8_lossy(&service.run_tool(folder, &["status"]).stdout).into_owned();
    assert!(text.contains("PROBLEM: the store recovered from"), "{text}");
    assert!(
        service.run_tool(folder, &["dmpmqcfg", "-t", "qmgr"]).status.success(),
        "commands still work after the recovery"
    );

    // The original process is still running, and printed `ready` only once.
    assert!(service.child.try_wait().unwrap().is_none());
    let mut remaining_output = String::new();
    service.child.kill().unwrap();
    service.child.stdout.take().unwrap().read_to_string(&mut remaining_output).unwrap();
    assert_eq!(remaining_output, "");
    drop(service);
    let service = Service::start(folder);
    assert_eq!(
        service.ids(folder, &["amqsget", "DEV.QUEUE.1", "--wait", "0", "--json"]),
        Vec::<String>::new()
    );
}
