//! Warns if a restore was given a backup or an audit trail that is out of date, or that belongs to another
//! gateway.

use std::cell::LazyCell;
use std::path::Path;

use jiff::{SignedDuration, Timestamp};
use store::tools;

use super::generations;
use super::trails::Trails;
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
    trails: &Trails,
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
    let is_mirrored = tools::is_backup_of_mirror(from);
    if trails.is_empty() {
        warnings.extend(mirror_warning(trails, is_mirrored));
        return warnings;
    }
    let (history, places) = (&trails.history, trails.places());
    if let Some(newer) = history.backups.last().filter(|last| last.time_ms > created_ms) {
        let time = human::time_and_age(newer.time_ms, clock::now().wall_ms);
        warnings.push(format!("a newer backup exists: it was made at {time} in {}", newer.to));
    }
    warnings.extend(trail_warnings(trails, created_at, is_mirrored));
    if let Some(newest) = generations::newest_sibling_time(from)
        .filter(|newest| *newest > created_at.max(trail_end_time(trails)))
    {
        warnings.push(format!(
            "the gateway made a backup at {newest:.0}, after the audit trail in {places} ends, so later revocations are \
             missing; replay the trail of the data directory that was used last"
        ));
    }
    let is_recorded = history.backups.iter().any(|backup| backup.time_ms == created_ms);
    // One of several trails may record the backup although another is foreign.
    let needs_check = !is_recorded || trails.paths.len() + trails.schemas.len() > 1;
    let (backup_origin, mut is_origin_known) = (LazyCell::new(|| Identity::read_origin(from)), false);
    for old in trails.paths.iter().filter(|_| needs_check) {
        let Some(origin) = Identity::read_origin(old).filter(|_| backup_origin.is_some()) else { continue };
        is_origin_known = true;
        if Some(origin) != *backup_origin {
            warnings.push(format!(
                "the backup and {} belong to different gateways; check both paths",
                old.display()
            ));
        }
    }
    if !is_recorded && is_mirrored {
        warnings.push(format!(
            "the audit trail in {places} does not record this backup, so it is incomplete or the backup was made on a \
             stopped node; in that case run `store replay --since` with the time at which that node stopped"
        ));
    } else if !is_recorded && !is_origin_known {
        warnings.push(format!(
            "the audit trail in {places} does not record this backup; check that it belongs to the same gateway and \
             is complete"
        ));
    }
    warnings
}

/// Returns warnings if the audit trails may be missing operations after `since`.
pub(super) fn trail_warnings(trails: &Trails, since: Timestamp, is_mirrored: bool) -> Vec<String> {
    const REMEDY: &str = "later revocations are missing if the gateway ran on, so replay its current trail with `store replay`";
    let (mut warnings, old_path) = (Vec::from_iter(mirror_warning(trails, is_mirrored)), trails.places());
    let end_time = trail_end_time(trails);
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
    let children =
        trails.paths.iter().flat_map(std::fs::read_dir).flatten().flatten().map(|entry| entry.path());
    warnings.extend(children.filter(|path| tools::is_data_directory(path)).map(|path| {
        format!(
            "{} is a data directory too, and its audit trail was not read; check which one is current",
            path.display()
        )
    }));
    warnings
}

/// Returns a warning if the gateway is mirrored, but the trail in its database was not read.
fn mirror_warning(trails: &Trails, is_mirrored: bool) -> Option<String> {
    let is_mirrored = is_mirrored || trails.paths.iter().any(|path| store::mirror::is_replica(path));
    let cause = match &trails.schema_error {
        // After a schema was renamed, nothing has the configured name.
        _ if !trails.schemas.is_empty() => return None,
        Some(error) => format!("{error:#}"),
        None if is_mirrored => {
            "the store was mirrored, but no database was read; pass a node's --config".to_owned()
        }
        None => return None,
    };
    Some(if trails.paths.is_empty() {
        format!(
            "nothing was replayed, so tokens that were revoked after the backup work again: {cause}. If the database is \
             lost, replay the data directories of the nodes"
        )
    } else {
        format!(
            "{cause}. A node's directory lacks what the other nodes did after it lost contact with the database, so \
             replay the directories of all nodes"
        )
    })
}

/// Returns the time up to which the trails are complete. The one in a database is always current.
fn trail_end_time(trails: &Trails) -> Timestamp {
    let used = trails.paths.iter().filter_map(|path| last_used_at(path));
    used.chain((!trails.schemas.is_empty()).then(now)).fold(trails.history.span.1, Timestamp::max)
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
