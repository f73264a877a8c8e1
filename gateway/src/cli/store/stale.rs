//! Warns if a restore was given a backup or an audit trail that is out of date, or that belongs to another
//! gateway.

use std::path::Path;

use jiff::{SignedDuration, Timestamp};
use store::tools;

use super::generations;
use crate::audit::replay::History;
use crate::cli::location::LocationArgs;
use crate::clock;
use crate::core::Identity;
use crate::schema::human;

/// The age above which a backup is reported as stale.
const BACKUP_AGE_MAX: SignedDuration = SignedDuration::from_hours(24);
/// The age above which an audit trail is reported as stale. Hourly backups keep a running gateway's trail
/// more recent than this.
const TRAIL_AGE_MAX: SignedDuration = SignedDuration::from_hours(2);

/// Returns warnings about the backup in `from`, created at `created_at`, and about the audit trail that is
/// replayed onto it.
pub(super) fn restore_warnings(
    from: &Path,
    created_at: Timestamp,
    trail: Option<(&Path, &History)>,
    location: &LocationArgs,
) -> Vec<String> {
    let (mut warnings, created_ms) = (Vec::new(), created_at.as_millisecond().cast_unsigned());
    if now().duration_since(created_at) > BACKUP_AGE_MAX {
        warnings.push(format!(
            "the backup is from {}; everything stored since then is lost",
            human::time_and_age(created_ms, clock::now().wall_ms)
        ));
    }
    if let Some(file) = location.file()
        && let Ok(config) = location.config()
        && let Some(name) = Identity::read_queue_manager_name(from)
        && name != config.queue_manager.name.to_string()
    {
        let (file, configured) = (file.display(), config.queue_manager.name);
        warnings.push(format!("the backup belongs to queue manager {name}, but {file} is for {configured}"));
    }
    let Some((old, history)) = trail else { return warnings };
    if let Some(newer) = history.backups.last().filter(|last| last.time_ms > created_ms) {
        let time = human::time_and_age(newer.time_ms, clock::now().wall_ms);
        warnings.push(format!("a newer backup exists: it was made at {time} in {}", newer.to));
    }
    warnings.extend(trail_warnings(old, history, created_at));
    if let Some(newest) = generations::newest_sibling_time(from)
        .filter(|newest| *newest > created_at.max(trail_end_time(old, history)))
    {
        warnings.push(format!(
            "the gateway made a backup at {newest:.0}, after the audit trail in {} ends, so later revocations are \
             missing; replay the trail of the data directory that was used last",
            old.display()
        ));
    }
    if !history.backups.iter().any(|backup| backup.time_ms == created_ms) {
        let origins = Identity::read_origin(old).and_then(|old| Some((old, Identity::read_origin(from)?)));
        let old = old.display();
        match origins {
            Some((trail_origin, backup_origin)) if trail_origin == backup_origin => {}
            Some(_) => warnings.push(format!("the backup and {old} belong to different gateways; check both paths")),
            None => warnings.push(format!(
                "the audit trail in {old} does not record this backup; check that it belongs to the same gateway and \
                 is complete"
            )),
        }
    }
    warnings
}

/// Returns warnings if the audit trail in `old` may be missing operations after `since`.
pub(super) fn trail_warnings(old: &Path, history: &History, since: Timestamp) -> Vec<String> {
    const REMEDY: &str = "later revocations are missing if the gateway ran on, so replay its current trail with `store replay`";
    let (mut warnings, old_path) = (Vec::new(), old.display());
    let end_time = trail_end_time(old, history);
    if end_time < since {
        warnings.push(format!(
            "the audit trail in {old_path} ends at {end_time:.0}, before the backup; {REMEDY}"
        ));
    } else if now().duration_since(end_time) > TRAIL_AGE_MAX {
        warnings.push(format!(
            "the audit trail in {old_path} ends at {end_time:.0}, over two hours ago; {REMEDY}"
        ));
    }
    // Look for a nested data directory, because `mv` moves a directory into its target if the target exists.
    let children = std::fs::read_dir(old).into_iter().flatten().flatten().map(|entry| entry.path());
    warnings.extend(children.filter(|path| tools::is_data_directory(path)).map(|path| {
        format!(
            "{} is a data directory too, and its audit trail was not read; check which one is current",
            path.display()
        )
    }));
    warnings
}

fn trail_end_time(old: &Path, history: &History) -> Timestamp {
    last_used_at(old).map_or(history.span.1, |used| used.max(history.span.1))
}

/// Returns the time at which a service last used a data directory. The audit trail cannot show this, because
/// it has no entries for periods without operations.
fn last_used_at(directory: &Path) -> Option<Timestamp> {
    if tools::is_in_use(directory).ok()? {
        return Some(now());
    }
    directory.join("checkpoint").metadata().ok()?.modified().ok()?.try_into().ok()
}

fn now() -> Timestamp {
    human::time(clock::now().wall_ms).unwrap_or_default()
}
