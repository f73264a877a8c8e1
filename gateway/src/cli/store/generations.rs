//! Manages backup generations: hard-linked copies in the backup's `generations` directory, each named after
//! its timestamp.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::Args;
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;
use store::tools;

use crate::schema::human;

const DIRECTORY: &str = "generations";
/// The format of a generation's name: a UTC time that sorts as text, without colons because some file systems
/// reject them.
const NAME_FORMAT: &str = "%Y-%m-%dT%H%M%S%.3fZ";

/// The options that select which backup generations are kept.
#[derive(Debug, Args)]
pub(super) struct Retention {
    /// Keep the last N backups in TO/generations, where they share unchanged files; implies --incremental
    #[arg(long, value_name = "N", conflicts_with = "admin", value_parser = clap::value_parser!(u16).range(1..))]
    keep: Option<u16>,
    /// Also keep the last backup of each of the last N days (UTC) that have one
    #[arg(long, value_name = "N", conflicts_with = "admin", value_parser = clap::value_parser!(u16).range(1..))]
    keep_days: Option<u16>,
}

impl Retention {
    pub(super) fn is_enabled(&self) -> bool {
        self.keep.or(self.keep_days).is_some()
    }

    /// Adds the backup that was just made as a generation, then deletes the surplus ones. Returns the same
    /// lists as [`Self::plan`].
    pub(super) fn apply(&self, backup: &Path, time_ms: u64) -> anyhow::Result<(Vec<String>, Vec<String>)> {
        tools::link_backup(backup, &generation_path(backup, utc(time_ms)?))?;
        let (kept, surplus) = self.plan(backup, time_ms)?;
        for path in &surplus {
            tools::remove_backup(path.as_ref()).with_context(|| format!("cannot remove {path}"))?;
        }
        Ok((kept, surplus))
    }

    /// Returns the generations that a backup at `time_ms` would keep and those that it would delete, each
    /// sorted newest first.
    pub(super) fn plan(&self, backup: &Path, time_ms: u64) -> anyhow::Result<(Vec<String>, Vec<String>)> {
        let (new, mut all) = (utc(time_ms)?, generation_times(backup)?);
        let finished =
            all.iter().copied().filter(|time| generation_path(backup, *time).join("manifest").exists());
        let kept = self.select(finished.chain([new]).collect(), new);
        all.retain(|time| !kept.contains(time));
        let paths = |times: BTreeSet<_>| {
            times.into_iter().rev().map(|time| generation_path(backup, time).display().to_string()).collect()
        };
        Ok((paths(kept), paths(all)))
    }

    /// Returns the generations to keep. Any dated after `new` come from an incorrect clock, so they are kept
    /// without counting against the limits.
    fn select(&self, finished: BTreeSet<DateTime>, new: DateTime) -> BTreeSet<DateTime> {
        let newest_first = finished.range(..=new).rev().copied();
        let mut daily: Vec<_> = newest_first.clone().collect();
        daily.dedup_by_key(|time| time.date());
        let recent = newest_first.take(self.keep.unwrap_or(0).into());
        let daily = daily.into_iter().take(self.keep_days.unwrap_or(0).into());
        recent.chain(daily).chain(finished.range(new..).copied()).collect()
    }
}

/// Returns `true` if `path` names a generation of a backup.
pub(super) fn is_generation(path: &Path) -> bool {
    let backup = path.parent().and_then(Path::parent);
    backup.zip(generation_time(path)).is_some_and(|(backup, time)| generation_path(backup, time) == path)
}

/// Returns the time of the newest generation of the backup that `generation` belongs to.
pub(super) fn newest_sibling_time(generation: &Path) -> Option<Timestamp> {
    let generation = generation.canonicalize().ok()?;
    let backup = generation.parent().filter(|parent| parent.ends_with(DIRECTORY))?.parent()?;
    Offset::UTC.to_timestamp(generation_times(backup).ok()?.pop_last()?).ok()
}

/// Returns the times of a backup's generations. A generation that the operator has renamed is ignored.
fn generation_times(backup: &Path) -> anyhow::Result<BTreeSet<DateTime>> {
    let root = backup.join(DIRECTORY);
    let mut times = BTreeSet::new();
    if root.exists() {
        for entry in std::fs::read_dir(&root).with_context(|| format!("cannot list {}", root.display()))? {
            let path = entry?.path();
            times.extend(generation_time(&path).filter(|_| is_generation(&path)));
        }
    }
    Ok(times)
}

fn generation_path(backup: &Path, time: DateTime) -> PathBuf {
    backup.join(DIRECTORY).join(time.strftime(NAME_FORMAT).to_string())
}

fn generation_time(generation: &Path) -> Option<DateTime> {
    DateTime::strptime(NAME_FORMAT, generation.file_name()?.as_encoded_bytes()).ok()
}

fn utc(time_ms: u64) -> anyhow::Result<DateTime> {
    Ok(Offset::UTC.to_datetime(human::time(time_ms).context("the backup has an invalid time")?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recent_daily_and_future_generations_are_kept() {
        let at = |(day, hour): &(i8, i8)| jiff::civil::date(2030, 1, *day).at(*hour, 0, 0, 0);
        let all = [(1, 9), (2, 8), (2, 9), (5, 7), (5, 8), (5, 9), (9, 9)];
        let check = |keep, keep_days, expected: &[(i8, i8)]| {
            let kept = Retention { keep, keep_days }.select(all.iter().map(at).collect(), at(&(5, 9)));
            assert_eq!(kept, expected.iter().map(at).collect());
        };
        check(Some(1), None, &[(5, 9), (9, 9)]);
        check(Some(2), Some(2), &[(2, 9), (5, 8), (5, 9), (9, 9)]);
        check(None, Some(9), &[(1, 9), (2, 9), (5, 9), (9, 9)]);
    }
}
