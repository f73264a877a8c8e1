//! The journal of a run, `fleet.jsonl` in its state directory: a head, then one event a line. It is written and not synced:
//! it outlives a kill of the simulator, not a power cut of its machine. It is emptied when the run is over.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, BufRead, BufReader, Write};
use std::path::{Path, PathBuf};

use anyhow::Context;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::books::Books;

/// Which run it is.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Head {
    /// Names the run in every payload.
    pub(super) run: u64,
    pub(super) seed: u64,
    /// Its start, in microseconds since 1970.
    pub(super) begun_us: u64,
    /// The options that must stay as they are.
    pub(super) shape: Value,
}

#[derive(Debug)]
pub(super) struct Journal {
    file: File,
    path: PathBuf,
    /// Where the devices of this run have their stores.
    pub(super) stores: PathBuf,
}

impl Journal {
    /// Goes on with the run that was left unfinished in the directory, or else begins the new one.
    pub(super) fn open(directory: &Path, new: Head) -> anyhow::Result<(Self, Head, Books)> {
        let path = directory.join("fleet.jsonl");
        fs::create_dir_all(directory)?;
        let file = OpenOptions::new().create(true).read(true).append(true).open(&path)?;
        match file.try_lock() {
            Err(TryLockError::WouldBlock) => {
                anyhow::bail!("it is in use by another fleet; give each fleet its own --state")
            }
            locked => locked.map_err(io::Error::from)?,
        }
        let found = read(&file)?;
        let is_new = found.is_none();
        let (head, mut books) = found.unwrap_or_else(|| (new.clone(), Books::new(new.run)));
        anyhow::ensure!(
            head.shape == new.shape,
            "it holds an unfinished run with different options, {}; pass those options to resume it, or use another --state",
            head.shape
        );
        let mut journal = Self { file, path, stores: directory.join(format!("devices-{:016x}", head.run)) };
        if is_new {
            journal.append(&head)?;
        } else {
            let resumed = super::books::Event::Resumed;
            journal.append(&resumed)?;
            books.apply(resumed);
        }
        fs::create_dir_all(&journal.stores)?;
        Ok((journal, head, books))
    }

    pub(super) fn append(&mut self, entry: &impl Serialize) -> anyhow::Result<()> {
        let mut line = serde_json::to_vec(entry)?;
        line.push(b'\n');
        self.file.write_all(&line).with_context(|| format!("cannot write {}", self.path.display()))
    }

    /// The run is over: the directory is free for the next.
    pub(super) fn finish(self) -> io::Result<()> {
        self.file.set_len(0)?;
        fs::remove_dir_all(&self.stores)
    }
}

/// Reads all whole lines, and cuts off one that a kill has torn.
fn read(file: &File) -> anyhow::Result<Option<(Head, Books)>> {
    let (mut reader, mut line) = (BufReader::new(file), Vec::new());
    let (mut found, mut length): (Option<(Head, Books)>, u64) = (None, 0);
    while reader.read_until(b'\n', &mut line)? > 0 && line.ends_with(b"\n") {
        let damaged = || format!("fleet.jsonl is damaged at byte {length}; remove it to start a new run");
        if let Some((_, books)) = &mut found {
            books.apply(serde_json::from_slice(&line).with_context(damaged)?);
        } else {
            let head: Head = serde_json::from_slice(&line).with_context(damaged)?;
            let books = Books::new(head.run);
            found = Some((head, books));
        }
        length += line.len() as u64;
        line.clear();
    }
    file.set_len(length)?;
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::super::books::Event;
    use super::super::payload::{Stream, Way};
    use super::*;

    #[test]
    fn an_unfinished_run_goes_on_and_no_other() {
        let directory = tempfile::tempdir().unwrap();
        let open = |run, shape: u32| {
            Journal::open(directory.path(), Head { run, seed: 0, begun_us: 0, shape: shape.into() })
        };
        let (mut journal, ..) = open(1, 7).unwrap();
        journal.append(&Event::Sent(vec![(Stream { way: Way::Up, device: 1, queue: 1 }, 3)])).unwrap();
        journal.file.write_all(b"{\"torn").unwrap();
        assert!(open(2, 7).unwrap_err().to_string().contains("another fleet"));
        drop(journal);
        assert!(open(2, 8).unwrap_err().to_string().contains("different options"));
        drop(open(2, 7).unwrap());
        let (journal, head, books) = open(2, 7).unwrap();
        assert_eq!((head.run, books.ledger.put(Way::Up), books.restarts), (1, 3, 2));
        journal.finish().unwrap();
        assert_eq!(open(2, 8).unwrap().1.run, 2);
    }
}
