//! The warning about developer objects on a listener that other hosts can reach. `check`, `status` and the
//! log all use it.

/// The channels that `dev_objects` defines.
pub(crate) const DEVELOPER_CHANNELS: [&str; 2] = ["DEV.APP.SVRCONN", "DEV.ADMIN.SVRCONN"];

/// Returns the warning about exposed developer channels, or `None` if `channels` is empty.
pub(crate) fn developer_warning(channels: &[&str]) -> Option<String> {
    let commands: Vec<String> = channels.iter().map(|name| format!("DELETE CHANNEL({name})")).collect();
    (!channels.is_empty()).then(|| {
        format!(
            "developer objects are defined and other machines can reach an MQ listener; their channels bypass the usual \
             authority checks: set dev_objects = false in [queue_manager] and, on an existing store, run {}",
            commands.join(" and ")
        )
    })
}
