//! Reports the devices whose libraries have stopped or that a message blocks, in `status` and `devices show`.

use mqe::DeviceName;

use crate::core::unit::stores::Stores;
use crate::schema::{DeviceDiagnosis, human};

/// The number of devices that the problem names.
const EXAMPLES_MAX: usize = 3;
const CAUSE: &str = "a database was restored or copied, or two programs use one id";

pub(super) fn problems(stores: &Stores) -> impl Iterator<Item = String> {
    let stopped = name_devices(stores, stores.area.stopped_devices()).map(|(devices, first)| {
        format!(
            "the library has stopped at {devices}, because {CAUSE}; see `mqe-gateway devices show {first}`"
        )
    });
    let blocked = name_devices(stores, stores.area.blocked_devices()).map(|(devices, first)| {
        format!(
            "a message is sent again and again to {devices} without being settled, and later ones wait; its program \
             or its link may be failing; see `mqe-gateway devices show {first}`"
        )
    });
    stopped.into_iter().chain(blocked)
}

/// Returns the number of devices with some examples, and the id of the first.
fn name_devices(stores: &Stores, mut names: impl Iterator<Item = DeviceName>) -> Option<(String, String)> {
    let id = |name: DeviceName| stores.distinct_id(&name).unwrap_or_else(|| name.to_string());
    let examples = Vec::from_iter(names.by_ref().take(EXAMPLES_MAX).map(id));
    let first = examples.first()?.clone();
    Some((human::devices((examples.len() + names.count()) as u64, &examples), first))
}

pub(super) fn diagnose_stopped(name: &DeviceName, stores: &Stores, found: &mut DeviceDiagnosis) {
    if let Some(evidence) = stores.area.stop_evidence(name) {
        let text = format!(
            "its library has stopped, because {CAUSE} ({evidence:?}); stop any copy, and accept the restore at the device"
        );
        found.obstacle("restored", text);
    }
}
