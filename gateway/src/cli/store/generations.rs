//! The generations of a backup: linked copies in its `generations` directory, each named after its time.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::Context;
use clap::Args;
use jiff::civil::DateTime;
use store::tools;

use crate::report::human;

const DIRECTORY: &str = "generations";
/// A UTC time that sorts as text, and has no colon for file systems that refuse one.
const NAME_FORMAT: &str = "%Y-%m-%dT%H%M%S%.3fZ";

/// Which generations are kept.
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
    pub(super) fn is_given(&self) -> bool {
        self.keep.or(self.keep_days).is_some()
    }

    /// Adds the backup that was just made as a generation, and then deletes the surplus. Returns those that remain.
    pub(super) fn apply(&self, backup: &Path, time_ms: u64) -> anyhow::Result<Vec<String>> {
        let root = backup.join(DIRECTORY);
        let path = |time: &DateTime| root.join(time.strftime(NAME_FORMAT).to_string());
        let new = human::time(time_ms).context("the backup has an invalid time")?;
        let new = jiff::tz::Offset::UTC.to_datetime(new);
        tools::link_backup(backup, &path(&new))?;
        let mut times = Vec::new();
        for entry in std::fs::read_dir(&root).with_context(|| format!("cannot list {}", root.display()))? {
            let entry = entry?;
            // A generation that was renamed is the operator's, and stays.
            let time = DateTime::strptime(NAME_FORMAT, entry.file_name().as_encoded_bytes()).ok();
            times.extend(time.filter(|time| path(time) == entry.path()));
        }
        let finished = times.iter().copied().filter(|time| path(time).join("manifest").exists());
        let kept = self.select(finished.collect(), new);
        for surplus in times.iter().filter(|time| !kept.contains(time)).map(path) {
            tools::remove_backup(&surplus).with_context(|| format!("cannot remove {}", surplus.display()))?;
        }
        Ok(kept.iter().rev().map(|time| path(time).display().to_string()).collect())
    }

    /// Returns the generations to keep. Those dated after `new` come from a wrong clock, so they displace no others.
    fn select(&self, finished: BTreeSet<DateTime>, new: DateTime) -> BTreeSet<DateTime> {
        let newest_first = finished.range(..=new).rev().copied();
        let mut daily: Vec<_> = newest_first.clone().collect();
        daily.dedup_by_key(|time| time.date());
        let recent = newest_first.take(self.keep.unwrap_or(0).into());
        let daily = daily.into_iter().take(self.keep_days.unwrap_or(0).into());
        recent.chain(daily).chain(finished.range(new..).copied()).collect()
    }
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
