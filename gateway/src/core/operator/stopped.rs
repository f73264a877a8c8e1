//! Reports the devices whose libraries have stopped, in `status` and `devices show`.

use mqe::DeviceName;

use crate::core::unit::stores::Stores;
use crate::schema::{DeviceDiagnosis, human};

/// The number of devices that the problem names.
const EXAMPLES_MAX: usize = 3;
const CAUSE: &str = "a database was restored or copied, or two programs use one id";

pub(super) fn stopped_problem(stores: &Stores) -> Option<String> {
    let id = |name: DeviceName| stores.distinct_id(&name).unwrap_or_else(|| name.to_string());
    let examples = Vec::from_iter(stores.area.stopped_devices().take(EXAMPLES_MAX).map(id));
    let first = examples.first()?;
    let devices = human::devices(stores.area.stopped_devices().count() as u64, &examples);
    Some(format!(
        "the library has stopped at {devices}, because {CAUSE}; see `mqe-gateway devices show {first}`"
    ))
}

pub(super) fn diagnose_stopped(name: &DeviceName, stores: &Stores, found: &mut DeviceDiagnosis) {
    if let Some(evidence) = stores.area.stop_evidence(name) {
        let text = format!(
            "its library has stopped, because {CAUSE} ({evidence:?}); stop any copy, and accept the restore at the device"
        );
        found.obstacle("restored", text);
    }
}
