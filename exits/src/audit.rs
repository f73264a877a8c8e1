//! The `audit` exit.

use std::fs::{File, OpenOptions};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

use async_trait::async_trait;
use mq_wire::Persistence;
use serde_json::json;

use crate::{DataOptions, Direction, ExitContext, ExitError, ExitMessage, ExitResponse, ReceiveExit};

/// `audit`: writes one line of JSON per message, recording who sent what to whom.
///
/// The exit never changes or refuses a message. If a line cannot be written, the exit fails and `on_failure`
/// applies; `pass` keeps messages flowing.
///
/// | Option | Values |
/// |---|---|
/// | `file` | The file to append to. Without it, lines go to the log at level `info` with target `audit` |
/// | `max_bytes` | The size at which the file is renamed to `FILE.1`, replacing an older one: 4096 to 1099511627776, default 67108864 |
///
/// Reloading the exits reopens the file, which supports external log rotation.
///
/// A line has `time_ms`, `direction`, `source`, `queue`, `queue_manager`, `message_id`, `correlation_id`,
/// `user`, `put_time`, `persistent`, `priority`, `format` and `bytes`. Message data is never written. A
/// message that is processed twice after a crash produces two lines.
#[derive(Debug)]
pub struct Audit {
    file: Option<PathBuf>,
    max_bytes: u64,
    open: Mutex<Option<OpenFile>>,
}

#[derive(Debug)]
struct OpenFile {
    file: File,
    bytes: u64,
}

impl Audit {
    /// The exit's kind in the configuration.
    pub const KIND: &'static str = "audit";

    /// Creates the exit from its data string.
    pub fn from_data(data: &str) -> Result<Self, ExitError> {
        let mut options = DataOptions::parse(data)?;
        let file = options.take("file").map(|file| user_input::value::path(file.as_ref()));
        let file = file.transpose().map_err(|why| ExitError::option("file", why))?;
        let max_bytes = options.take_number("max_bytes", 4096, 1 << 40)?.unwrap_or(64 << 20);
        options.finish(&["file", "max_bytes"])?;
        Ok(Self { file, max_bytes, open: Mutex::default() })
    }

    /// Writes a line in a single call, so that it does not interleave with lines from other appenders.
    fn write(&self, line: &str) -> std::io::Result<()> {
        let Some(path) = &self.file else {
            tracing::info!(target: "audit", "{}", line.trim_end());
            return Ok(());
        };
        let mut slot = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        let mut open = match slot.take() {
            Some(open) => open,
            None => OpenFile::open(path)?,
        };
        if open.bytes > 0 && open.bytes + line.len() as u64 > self.max_bytes {
            let mut older = path.clone().into_os_string();
            older.push(".1");
            // If the rename fails, write nothing. The size limit still holds, and every message fails with
            // this error.
            std::fs::rename(path, older)?;
            open = OpenFile::open(path)?;
        }
        if let Err(error) = open.file.write_all(line.as_bytes()) {
            // Remove the partial line, or the next line would be joined to it.
            open.file.set_len(open.bytes)?;
            return Err(error);
        }
        open.bytes += line.len() as u64;
        *slot = Some(open);
        Ok(())
    }
}

impl OpenFile {
    fn open(path: &Path) -> std::io::Result<Self> {
        let file = OpenOptions::new().create(true).append(true).open(path)?;
        let bytes = file.metadata()?.len();
        Ok(Self { file, bytes })
    }
}

#[async_trait]
impl ReceiveExit for Audit {
    async fn init(&self, _: &crate::InitContext) -> Result<(), ExitError> {
        // Reopen the file, because an operator may have renamed it before running `exits reload`.
        *self.open.lock().unwrap_or_else(PoisonError::into_inner) = None;
        // Detect an unwritable path at startup instead of on the first message.
        match &self.file {
            Some(path) => OpenFile::open(path)
                .map(drop)
                .map_err(|error| ExitError::failed(format!("{}: {error}", path.display()))),
            None => Ok(()),
        }
    }

    async fn receive(
        &self,
        cx: &mut ExitContext,
        message: &mut ExitMessage,
    ) -> Result<ExitResponse, ExitError> {
        if cx.is_dry_run() {
            return Ok(ExitResponse::Ok);
        }
        let header = message.xqh().ok();
        let md = header.as_ref().map(|header| &header.msg_desc);
        let content = message.payload_after_mqmde().ok();
        let time = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let line = json!({
            "time_ms": u64::try_from(time.as_millis()).unwrap_or(u64::MAX),
            "direction": match cx.direction() {
                Direction::FromMq => "from-mq",
                Direction::FromDevice => "from-device",
            },
            "source": cx.source(),
            "queue": header.as_ref().map(|header| header.remote_q_name.to_string()),
            "queue_manager": header.as_ref().map(|header| header.remote_q_mgr_name.to_string()),
            "message_id": md.map(|md| hex::encode(md.msg_id.0)),
            "correlation_id": md.map(|md| hex::encode(md.correl_id.0)),
            "user": md.map(|md| md.user_identifier.text()),
            "put_time": md.map(|md| format!("{}{}", md.put_date.text(), md.put_time.text())),
            "persistent": md.map(|md| md.persistence == Persistence::PERSISTENT),
            "priority": md.map(|md| md.priority),
            "format": content.map(|(description, _)| description.format.text()),
            "bytes": content.map_or(message.bytes(), |(_, data)| data).len(),
        });
        self.write(&format!("{line}\n"))
            .map_err(|error| ExitError::failed(format!("cannot write the audit file: {error}")))?;
        Ok(ExitResponse::Ok)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use crate::testing::{Harness, TestMessage};

    #[tokio::test]
    async fn logs_each_message_and_rotates_file() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("audit.jsonl");
        let exit = Audit::from_data(&format!("file={} max_bytes=4096", file.display())).unwrap();
        let mut harness = Harness::new(exit);
        harness.init().await.unwrap();
        for number in 0..30 {
            let mut message =
                TestMessage::to("ORDERS", "DEV1").payload(vec![b'x'; number]).in_group().build();
            assert_eq!(harness.run(&mut message).await.unwrap(), ExitResponse::Ok);
        }
        let read = |name: &str| std::fs::read_to_string(folder.path().join(name)).unwrap();
        let (older, newer) = (read("audit.jsonl.1"), read("audit.jsonl"));
        assert!(older.len() <= 4096 && newer.len() <= 4096);
        let lines: Vec<Value> =
            older.lines().chain(newer.lines()).map(|line| serde_json::from_str(line).unwrap()).collect();
        assert_eq!(lines.last().unwrap()["bytes"], 29);
        let first = &lines[0];
        assert_eq!(
            (first["queue"].as_str(), first["queue_manager"].as_str()),
            (Some("ORDERS"), Some("DEV1"))
        );
        assert_eq!((&first["direction"], &first["format"]), (&json!("from-mq"), &json!("MQSTR")));
    }

    #[tokio::test]
    async fn size_limit_holds_when_rotation_fails() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("audit.jsonl");
        // A rename cannot replace a non-empty directory with a file.
        std::fs::create_dir_all(folder.path().join("audit.jsonl.1/x")).unwrap();
        let exit = Audit::from_data(&format!("file={} max_bytes=4096", file.display())).unwrap();
        let mut harness = Harness::new(exit);
        let mut outcomes = Vec::new();
        for _ in 0..30 {
            let mut message = TestMessage::to("ORDERS", "DEV1").build();
            outcomes.push(harness.run(&mut message).await.is_ok());
        }
        let written = outcomes.iter().filter(|written| **written).count();
        assert!(written > 0 && outcomes[..written].iter().all(|written| *written), "{outcomes:?}");
        assert!(written < 30 && std::fs::metadata(&file).unwrap().len() <= 4096);
    }

    #[tokio::test]
    async fn init_reopens_renamed_file() {
        let folder = tempfile::tempdir().unwrap();
        let [file, renamed] = ["audit.jsonl", "yesterday"].map(|name| folder.path().join(name));
        let mut harness = Harness::new(Audit::from_data(&format!("file={}", file.display())).unwrap());
        for _ in 0..2 {
            harness.init().await.unwrap();
            let mut message = TestMessage::to("ORDERS", "DEV1").build();
            harness.run(&mut message).await.unwrap();
            std::fs::rename(&file, &renamed).unwrap();
        }
        assert_eq!(std::fs::read_to_string(&renamed).unwrap().lines().count(), 1);
    }

    #[tokio::test]
    async fn unwritable_file_fails_init() {
        let harness = Harness::new(Audit::from_data("file=/proc/none/audit").unwrap());
        assert!(harness.init().await.unwrap_err().to_string().contains("/proc/none/audit"));
    }
}
