//! The `endpoints.json` file in the data directory. It records the bound listener addresses, which commands
//! use to find the service, along with the service's names and its last lifecycle stage.

use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::schema::Listeners;

/// The contents of the endpoints file, which commands use to find the service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoints {
    /// The queue manager name; blank if written by a version that did not record it.
    #[serde(default)]
    pub queue_manager: String,
    /// The gateway name.
    #[serde(default)]
    pub gateway: String,
    /// The last recorded lifecycle stage.
    #[serde(default)]
    pub stage: Stage,
    /// The current or most recent listen addresses.
    #[serde(flatten)]
    pub listeners: Listeners,
}

/// The lifecycle stage of a service.
///
/// A killed service cannot update its stage; it is recognised by its unlocked data directory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// The service became ready.
    #[default]
    Running,
    /// Shutdown was requested.
    Quiescing,
    /// The service shut down cleanly.
    Ended,
    /// The service stopped immediately on request.
    EndedImmediately,
}

/// The name of the endpoints file in the data directory.
pub const ENDPOINTS_FILE: &str = "endpoints.json";

/// Writes the endpoints file atomically. The file is valid only for this run, so it is not synced.
pub fn write_endpoints(data: &Path, endpoints: &Endpoints) -> io::Result<()> {
    let text = serde_json::to_string_pretty(endpoints)? + "\n";
    let path = data.join(ENDPOINTS_FILE);
    if std::fs::read_to_string(&path).is_ok_and(|existing| existing == text) {
        return Ok(());
    }
    let temp_path = data.join("endpoints.json.new");
    let written = match std::fs::write(&temp_path, &text) {
        // The disk is full, so overwrite the old file in place: it already has a block allocated.
        Err(error) if error.kind() == io::ErrorKind::StorageFull => {
            let _ = std::fs::remove_file(&temp_path);
            std::fs::OpenOptions::new().write(true).open(&path).and_then(|mut file| {
                io::Write::write_all(&mut file, text.as_bytes())?;
                file.set_len(text.len() as u64)
            })
        }
        Err(error) => Err(error),
        Ok(()) => std::fs::rename(temp_path, &path),
    };
    written.map_err(|error| io::Error::new(error.kind(), format!("cannot write {}: {error}", path.display())))
}

/// Reads the endpoints file written by the most recent run.
pub fn read_endpoints(data: &Path) -> io::Result<Endpoints> {
    Ok(serde_json::from_str(&std::fs::read_to_string(data.join(ENDPOINTS_FILE))?)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_round_trip() {
        let folder = tempfile::tempdir().unwrap();
        let listeners =
            Listeners { mq: "127.0.0.1:1".into(), devices: "[::1]:2".into(), admin: "127.0.0.1:3".into() };
        let (queue_manager, gateway) = ("QM1".to_owned(), "GATE1".to_owned());
        let endpoints = Endpoints { queue_manager, gateway, stage: Stage::EndedImmediately, listeners };
        write_endpoints(folder.path(), &endpoints).unwrap();
        assert_eq!(read_endpoints(folder.path()).unwrap(), endpoints);
    }

    #[test]
    fn reads_file_from_older_version() {
        let folder = tempfile::tempdir().unwrap();
        let text = r#"{ "mq": "127.0.0.1:1", "devices": "127.0.0.1:2", "admin": "127.0.0.1:3" }"#;
        std::fs::write(folder.path().join(ENDPOINTS_FILE), text).unwrap();
        let read = read_endpoints(folder.path()).unwrap();
        assert_eq!((read.stage, read.queue_manager.as_str()), (Stage::Running, ""));
        assert_eq!(read.listeners.admin, "127.0.0.1:3");
    }
}
