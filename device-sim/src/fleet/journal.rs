//! A run's journal, `fleet.jsonl` in its state directory: a header line, then one event per line. It is never
//! synced, so it survives a kill of the simulator but not a power failure. It is emptied when the run
//! completes.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, BufRead, BufReader, Write};
use std::path::{Path, PathBuf};

use anyhow::Context;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::plan::Plan;
use super::run_state::RunState;

const FILE_NAME: &str = "fleet.jsonl";

/// The journal's first line, which identifies the run.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Header {
    /// The run id, which every payload contains.
    pub(super) run: u64,
    pub(super) seed: u64,
    /// The start of the run, in microseconds since the Unix epoch.
    pub(super) begun_us: u64,
    /// The options that must not change when the run is resumed.
    pub(super) shape: Value,
}

#[derive(Debug)]
pub(super) struct Journal {
    file: File,
    path: PathBuf,
    /// The directory that holds the stores of this run's devices.
    pub(super) stores: PathBuf,
}

impl Journal {
    pub(super) fn has_unfinished_run(directory: &Path) -> bool {
        fs::metadata(directory.join(FILE_NAME)).is_ok_and(|file| file.len() > 0)
    }

    /// Resumes the unfinished run in `directory`, or starts the run `new` if there is none.
    pub(super) fn open(
        directory: &Path,
        new: Header,
        plan: &Plan,
    ) -> anyhow::Result<(Self, Header, RunState)> {
        let path = directory.join(FILE_NAME);
        fs::create_dir_all(directory)?;
        let file = OpenOptions::new().create(true).read(true).append(true).open(&path)?;
        match file.try_lock() {
            Err(TryLockError::WouldBlock) => {
                anyhow::bail!("it is in use by another fleet; give each fleet its own --state")
            }
            locked => locked.map_err(io::Error::from)?,
        }
        let replayed = replay(&file, plan)?;
        let is_new = replayed.is_none();
        let (header, mut state) = replayed.unwrap_or_else(|| (new.clone(), RunState::new(new.run, plan)));
        anyhow::ensure!(
            header.shape == new.shape,
            "it holds an unfinished run with different options, {}; repeat its command to resume it, or use another --state",
            header.shape
        );
        let mut journal = Self { file, path, stores: directory.join(format!("devices-{:016x}", header.run)) };
        if is_new {
            journal.append(&header)?;
        } else {
            let resumed = super::run_state::Event::Resumed;
            journal.append(&resumed)?;
            state.apply(resumed);
        }
        fs::create_dir_all(&journal.stores)?;
        Ok((journal, header, state))
    }

    pub(super) fn append(&mut self, entry: &impl Serialize) -> anyhow::Result<()> {
        let mut line = serde_json::to_vec(entry)?;
        line.push(b'\n');
        self.file.write_all(&line).with_context(|| format!("cannot write {}", self.path.display()))
    }

    /// Removes a completed run's state, so that the directory can be reused.
    pub(super) fn finish(self) -> io::Result<()> {
        self.file.set_len(0)?;
        fs::remove_dir_all(&self.stores)
    }
}

/// Replays all complete lines, and truncates a final line that was torn by a kill.
fn replay(file: &File, plan: &Plan) -> anyhow::Result<Option<(Header, RunState)>> {
    let (mut reader, mut line) = (BufReader::new(file), Vec::new());
    let (mut replayed, mut length): (Option<(Header, RunState)>, u64) = (None, 0);
    while reader.read_until(b'\n', &mut line)? > 0 && line.ends_with(b"\n") {
        let damaged = || format!("fleet.jsonl is damaged at byte {length}; remove it to start a new run");
        if let Some((_, state)) = &mut replayed {
            state.apply(serde_json::from_slice(&line).with_context(damaged)?);
        } else {
            let header: Header = serde_json::from_slice(&line).with_context(damaged)?;
            let state = RunState::new(header.run, plan);
            replayed = Some((header, state));
        }
        length += line.len() as u64;
        line.clear();
    }
    file.set_len(length)?;
    Ok(replayed)
}

#[cfg(test)]
mod tests {
    use super::super::payload::{MessageDirection, Stream};
    use super::super::run_state::Event;
    use super::*;

    #[test]
    fn resumes_only_matching_unfinished_run() {
        let directory = tempfile::tempdir().unwrap();
        let open = |run, shape: u32| {
            Journal::open(
                directory.path(),
                Header { run, seed: 0, begun_us: 0, shape: shape.into() },
                &Plan::default(),
            )
        };
        let (mut journal, ..) = open(1, 7).unwrap();
        journal
            .append(&Event::Sent(vec![(Stream { way: MessageDirection::Up, device: 1, queue: 1 }, 1)]))
            .unwrap();
        journal.file.write_all(b"{\"torn").unwrap();
        assert!(open(2, 7).unwrap_err().to_string().contains("another fleet"));
        drop(journal);
        assert!(open(2, 8).unwrap_err().to_string().contains("different options"));
        drop(open(2, 7).unwrap());
        let (journal, header, state) = open(2, 7).unwrap();
        assert_eq!((header.run, state.ledger.put(MessageDirection::Up), state.restarts), (1, 1, 2));
        journal.finish().unwrap();
        assert_eq!(open(2, 8).unwrap().1.run, 2);
    }
}
