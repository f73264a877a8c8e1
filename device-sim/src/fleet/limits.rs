//! How many files and sockets a process may have: raised for fleets, as far as the system allows.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::options::FleetOptions;

/// Descriptors beside those of connections.
const OTHERS: u64 = 128;

/// Raises the limit as far as the system allows, and lowers the fleet's connections if that is not enough. Gives a sentence
/// on it, if the limit matters.
pub(super) fn fit(options: &mut FleetOptions, sockets: f64) -> Option<String> {
    options.connections = options.connections.min(options.devices as usize);
    // A connection through the proxy has two more ends here, which may outlive it.
    let each = sockets * (1.0 + 4.0 * options.faults.of_links());
    let others = OTHERS + 2 * u64::from(options.mq_connections);
    let wanted = (options.connections as f64 * each).ceil() as u64 + others;
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let before = current?;
    let raised = maximum.unwrap_or(u64::MAX).min(2 * wanted).max(before);
    let now =
        setrlimit(Resource::Nofile, Rlimit { current: Some(raised), maximum }).map_or(before, |()| raised);
    if now < wanted {
        options.connections = ((now.saturating_sub(others) as f64 / each) as usize).max(1);
        return Some(format!(
            "only {} devices will connect at a time: the open file limit is {now}, and the whole fleet needs {wanted}; \
             raise the hard limit (ulimit -Hn)",
            options.connections
        ));
    }
    (now > before).then(|| format!("raised the limit of open files from {before} to {now}"))
}
