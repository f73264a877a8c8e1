//! Finds the paths that systemd gives the service a private copy of, and deletes when it stops.

use std::path::{Path, PathBuf};

use mqe_exits::{Audit, DataOptions};

use crate::settings::Config;

/// Returns a problem for the data directory and for each audit file, if it would be deleted.
pub(super) fn problems(config: &Config) -> Vec<String> {
    let audits = config.exits.iter().filter(|exit| exit.config.kind == Audit::KIND);
    let files = audits.filter_map(|exit| DataOptions::parse(&exit.config.data).ok()?.take("file"));
    let paths = files.map(PathBuf::from).chain([config.store.directory.clone()]);
    let private = paths.filter(|path| std::path::absolute(path).is_ok_and(|path| is_private(&path)));
    let describe = |path: PathBuf| {
        format!(
            "{} is private to the service's systemd sandbox, and is deleted when the service stops: use another path, \
             and add it to ReadWritePaths= with `systemctl edit`",
            path.display()
        )
    };
    private.map(describe).collect()
}

pub(super) fn is_under_systemd() -> bool {
    std::env::var_os("NOTIFY_SOCKET").is_some()
}

/// Returns whether systemd deletes `to` when the service stops, because of `PrivateTmp=` or `RemoveIPC=`.
pub(super) fn is_private(to: &Path) -> bool {
    let Some(real) = to.ancestors().find_map(|path| path.canonicalize().ok()) else { return false };
    if is_under_systemd() && real.starts_with("/dev/shm") {
        return true;
    }
    let mounts = std::fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let mounts = mounts.lines().filter_map(|line| {
        let mut fields = line.split(' ').skip(3);
        Some((fields.next()?, Path::new(fields.next()?)))
    });
    let innermost =
        mounts.filter(|(_, point)| real.starts_with(point)).max_by_key(|(_, point)| point.as_os_str().len());
    innermost.is_some_and(|(source, _)| source.contains("/systemd-private-"))
}
