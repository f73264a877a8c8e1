//! Finds the limits that would refuse the longest message that `message_bytes_max` permits.

use mq_wire::QName;

use crate::cli::http::ServiceArgs;
use crate::cli::mq::runmqsc::Target;
use crate::cli::run::Settings;
use crate::service::Offline;
use crate::settings::{Config, DeviceProtocol};

/// The number of objects of one kind that are named. The rest are only counted.
const NAMED_MAX: usize = 20;

pub(super) fn warnings(settings: &Settings, config: &Config) -> Vec<String> {
    let mut found = configured_limits(config);
    found.extend(notice_warning(config).map(str::to_owned));
    if let Some(needed) = config.needed_maxmsgl() {
        let unchecked =
            |error| vec![format!("MAXMSGL of the embedded queue manager was not checked: {error:#}")];
        found.extend(embedded_limits(settings, config, needed).unwrap_or_else(unchecked));
        found.extend(config.sources.iter().map(|source| config.source_name(source)).map(|name| {
            format!(
                "source {name} needs MAXMSGL({needed}); `mqe-gateway sources test {name}` checks its objects"
            )
        }));
    }
    found
}

fn configured_limits(config: &Config) -> Vec<String> {
    let mut found = Vec::new();
    for (section, devices) in config.devices_with_long_messages() {
        let mut limits = vec![
            ("bytes_max".to_owned(), devices.bytes_max),
            ("total_bytes_max".to_owned(), devices.total_bytes_max),
            ("[park] bytes_max".to_owned(), config.park.bytes_max),
        ];
        let outboxes =
            config.sources.iter().map(|source| (config.source_name(source), source.outbox_bytes_max));
        limits.extend(outboxes.map(|(name, limit)| (format!("outbox_bytes_max of source {name}"), limit)));
        let exits = config.exits.iter().map(|exit| &exit.config);
        limits.extend(exits.map(|exit| {
            (format!("message_bytes_max of exit {}", exit.display_name()), exit.message_bytes_max as u64)
        }));
        let longest = u64::from(devices.message_bytes_max);
        limits.retain(|(_, limit)| (1..=longest).contains(limit));
        found.extend(limits.iter().map(|(key, limit)| {
            format!("{section}: a message of message_bytes_max = {longest} does not fit into {key} = {limit}")
        }));
    }
    found
}

fn notice_warning(config: &Config) -> Option<&'static str> {
    let listener = |protocol| config.device_listeners().find(|(listener, _)| listener.protocol == protocol);
    let mut all = config.classes.iter().map(|class| &class.devices).chain([&config.devices]);
    let has_notices = all.any(|devices| devices.message_bytes_max > devices.notice_above_bytes);
    let warning = match listener(DeviceProtocol::Http) {
        None => {
            "MQTT devices fetch a message above notice_above_bytes over HTTP, so it becomes a dead letter; set [http] listen"
        }
        Some((http, _)) if http.tls && config.http.public_url.is_none() => {
            "notices for MQTT devices have the HTTP listener's IP address, which its certificate may lack; set [http] public_url"
        }
        Some(_) => return None,
    };
    (has_notices && listener(DeviceProtocol::Mqtt).is_some()).then_some(warning)
}

/// Asks the running service, or else the queue manager as it will be after the next start.
fn embedded_limits(settings: &Settings, config: &Config, needed: u32) -> anyhow::Result<Vec<String>> {
    let empty_directory = tempfile::tempdir()?;
    let mut target = if store::tools::is_in_use(&config.store.directory).unwrap_or(false) {
        Target::Running(Box::new(ServiceArgs::new(None, &settings.location, &mqe_tls::TlsArgs::default())))
    } else {
        let mut config = config.clone();
        if !store::tools::is_data_directory(&config.store.directory) {
            config.store.directory = empty_directory.path().to_owned();
        }
        Target::Stopped(Box::new(Offline::rehearse_start(config)?))
    };
    let is_on_the_way = |queue: &str| {
        let mut destinations = config.devices_with_long_messages().flat_map(|(_, devices)| &devices.may_put);
        (config.gateway.local && QName::new(queue) == Ok(QName(config.gateway.name.0)))
            || destinations.any(|pattern| mqe::area::matches(pattern.queue.as_bytes(), queue.as_bytes()))
    };
    let mut found = Vec::new();
    for (kind, objects) in [("QMGR", "QMGR"), ("QLOCAL", "QLOCAL(*)"), ("CHANNEL", "CHANNEL(*)")] {
        let mut reply = Vec::new();
        target.run(&format!("DISPLAY {objects} MAXMSGL"), &mut reply)?;
        let mut low = Vec::new();
        for object in String::from_utf8_lossy(&reply).split("\nAMQ") {
            let value = |key: &str| Some(object.split_once(&format!(" {key}("))?.1.split_once(')')?.0);
            let Some(length) = value("MAXMSGL").and_then(|text| text.parse::<u32>().ok()) else { continue };
            let subject = match (value("QUEUE"), value("CHANNEL"), value("CHLTYPE")) {
                (Some(name), ..) | (_, Some(name), _) if name.starts_with("SYSTEM.") => continue,
                (Some(name), ..) if !is_on_the_way(name) => continue,
                (Some(name), ..) => format!("QLOCAL('{name}')"),
                // A channel with MAXMSGL(0) has the queue manager's limit.
                (_, Some(name), Some(kind)) if length > 0 => format!("CHANNEL('{name}') CHLTYPE({kind})"),
                (_, Some(_), _) => continue,
                _ => kind.to_owned(),
            };
            low.extend((length < needed).then(|| {
                format!("MAXMSGL({length}) is too low for message_bytes_max; raise it with ALTER {subject} MAXMSGL({needed})")
            }));
        }
        let unnamed = low.len().saturating_sub(NAMED_MAX);
        found.extend(low.into_iter().take(NAMED_MAX));
        found.extend(
            (unnamed > 0)
                .then(|| format!("and {unnamed} more: DISPLAY {objects} WHERE(MAXMSGL LT {needed})")),
        );
    }
    target.close().map(|()| found)
}
