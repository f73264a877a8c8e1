//! Raises the process's open file limit to fit the fleet, as far as the system allows.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::options::FleetOptions;
use super::plan::Plan;
use super::protocols::DeviceProtocol;

/// The number of file descriptors reserved for uses other than connections.
const RESERVED_DESCRIPTORS: u64 = 128;

/// Raises the open file limit to twice what the fleet needs, as far as the system allows, and reduces the
/// fleet's connections if the limit is still too low. Returns a note for the user if it did either.
pub(super) fn fit_open_file_limit(options: &mut FleetOptions, plan: &Plan) -> Option<String> {
    let devices = plan.devices().len().max(1);
    options.connections = options.connections.min(devices);
    // An HTTP device uses a second socket while it puts. So does an MQTT device while it downloads.
    let downloads = plan.may_have_long_messages();
    let with_two = plan.devices().filter(|device| match plan.protocol(*device) {
        DeviceProtocol::Native => false,
        DeviceProtocol::Mqtt(_) => downloads,
        DeviceProtocol::Http => true,
    });
    let sockets = 1.0 + with_two.count() as f64 / devices as f64;
    // A proxied connection uses two more sockets in this process, and they may outlive the connection.
    let per_device = sockets * (1.0 + 4.0 * options.faults.faulty_link_fraction());
    let reserved = RESERVED_DESCRIPTORS + 2 * u64::from(options.mq_connections);
    let required = (options.connections as f64 * per_device).ceil() as u64 + reserved;
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let old_limit = current?;
    let raised = maximum.unwrap_or(u64::MAX).min(2 * required).max(old_limit);
    let new_limit =
        setrlimit(Resource::Nofile, Rlimit { current: Some(raised), maximum }).map_or(old_limit, |()| raised);
    if new_limit < required {
        options.connections = ((new_limit.saturating_sub(reserved) as f64 / per_device) as usize).max(1);
        return Some(format!(
            "only {} will connect at a time: the open file limit is {new_limit}, and the whole fleet needs {required}; \
             raise the hard limit (ulimit -Hn)",
            user_input::count(options.connections, "device")
        ));
    }
    (new_limit > old_limit).then(|| format!("raised the limit of open files from {old_limit} to {new_limit}"))
}
