//! Converts the configured onboarding rules, classes and limits to the device store's types.

use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use mqe::area::{
    Class, Classes, FleetRules, LoginSettings, Onboarding, ParkLimits, Policy, QueueFullPolicy,
    TOKEN_BYTES_MIN, TokenDigest,
};

use crate::settings::{self, Config, DeviceClass, Devices};

/// The maximum token length, chosen so that an enrolment key and a token fit in one HELLO.
const TOKEN_BYTES_MAX: usize = 1_000;

/// Builds the fleet rules from the configuration, and reads the enrolment key files.
pub(crate) fn fleet_rules(config: &Config) -> anyhow::Result<FleetRules> {
    let devices = &config.devices;
    let (onboarding, logins) = onboarding(config);
    Ok(FleetRules {
        onboarding,
        logins,
        classes: classes(config)?,
        total_messages_max: optional_limit(devices.total_messages_max).unwrap_or(u64::MAX),
        total_bytes_max: optional_limit(devices.total_bytes_max)
            .unwrap_or_else(|| half_of_disk(&config.store.directory)),
        park: ParkLimits {
            messages_max: config.park.messages_max,
            bytes_max: config.park.bytes_max,
            time_max: Duration::from_secs(u64::from(config.park.hours_max) * 3600),
        },
    })
}

fn classes(config: &Config) -> anyhow::Result<Classes> {
    let class = |DeviceClass { name, devices }: &DeviceClass| {
        Ok(Class {
            name: name.clone(),
            pattern: devices.pattern.to_string(),
            policy: policy(devices).with_context(|| format!("[[class]] {name}"))?,
            total_messages_max: optional_limit(devices.total_messages_max).unwrap_or(u64::MAX),
            total_bytes_max: optional_limit(devices.total_bytes_max).unwrap_or(u64::MAX),
        })
    };
    let default = policy(&config.devices).context("[devices]")?;
    Ok(Classes { default, named: config.classes.iter().map(class).collect::<anyhow::Result<_>>()? })
}

/// Returns the rules for creating devices automatically, and the login settings.
fn onboarding(config: &Config) -> (Onboarding, LoginSettings) {
    let devices = &config.devices;
    let all = config.classes.iter().map(|class| &class.devices).chain([devices]);
    let patterns: Vec<String> = all.map(|devices| devices.pattern.to_string()).collect();
    let (patterns, registering) = match config.onboarding() {
        settings::Onboarding::Open => (vec!["*".to_owned()], vec!["*".to_owned()]),
        settings::Onboarding::Pattern => (patterns.clone(), patterns),
        settings::Onboarding::Registered => (Vec::new(), patterns),
        settings::Onboarding::Listed | settings::Onboarding::Auto => (Vec::new(), Vec::new()),
    };
    let logins = LoginSettings {
        require_token: config.requires_tokens(),
        registering,
        failures_per_minute_max: devices.failed_logins_per_minute_max,
        enrolments_per_minute_max: optional_limit(devices.enrolments_per_minute_max).unwrap_or(u32::MAX),
    };
    (Onboarding { patterns, devices_max: devices.count_max }, logins)
}

/// Converts a configured limit, where 0 means no limit.
fn optional_limit<T: Default + PartialEq>(value: T) -> Option<T> {
    (value != T::default()).then_some(value)
}

/// Validates a token or enrolment key, and returns its digest. The error never includes the token.
pub(crate) fn token_digest(token: &str) -> anyhow::Result<TokenDigest> {
    anyhow::ensure!(
        (TOKEN_BYTES_MIN..=TOKEN_BYTES_MAX).contains(&token.len())
            && token.bytes().all(|byte| byte.is_ascii_graphic() && byte != b':'),
        "a token or key must be {TOKEN_BYTES_MIN} to {TOKEN_BYTES_MAX} visible ASCII characters without \
         a colon; generate one with `openssl rand -hex 32`"
    );
    Ok(TokenDigest::of(token.as_bytes()))
}

fn policy(devices: &Devices) -> anyhow::Result<Policy> {
    let seconds = |seconds: u32| optional_limit(seconds.into()).map(Duration::from_secs);
    let key =
        |file: &Path| enrolment_key(file).with_context(|| format!("enrolment_key_file {}", file.display()));
    Ok(Policy {
        messages_max: u32::try_from(devices.messages_max).unwrap_or(u32::MAX),
        bytes_max: devices.bytes_max,
        when_full: match devices.when_full {
            settings::WhenFull::ExpiredFirst => QueueFullPolicy::ExpiredFirst,
            settings::WhenFull::Reject => QueueFullPolicy::Reject,
            settings::WhenFull::DropOldest => QueueFullPolicy::DropOldest,
        },
        age_max: seconds(devices.age_seconds_max),
        in_doubt_age_max: seconds(devices.in_doubt_seconds_max),
        releases_max: u8::try_from(devices.releases_max).unwrap_or(u8::MAX),
        fifo: devices.order == settings::DeliveryOrder::Fifo,
        enrolment_key: devices.enrolment_key_file.as_deref().map(key).transpose()?,
    })
}

fn enrolment_key(file: &Path) -> anyhow::Result<TokenDigest> {
    token_digest(user_input::read(file, user_input::Kind::SECRET)?.trim())
}

/// Returns the default size limit for all devices together: half of the file system.
fn half_of_disk(directory: &Path) -> u64 {
    let disk = rustix::fs::statvfs(directory).ok();
    half_size(disk.map(|disk| disk.f_blocks.saturating_mul(disk.f_frsize))).unwrap_or_else(|| {
        tracing::warn!(
            directory = %directory.display(),
            "the size of the file system is unknown, so devices have no total size limit; set [devices] \
             total_bytes_max"
        );
        u64::MAX
    })
}

/// Halves a file system size. Zero counts as unknown, because some file systems, such as FUSE, report it when
/// they have no size.
fn half_size(size: Option<u64>) -> Option<u64> {
    size.and_then(|size| optional_limit(size / 2))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_file_system_size_means_no_limit() {
        assert_eq!([Some(1_000), Some(0), None].map(half_size), [Some(500), None, None]);
        assert_eq!(half_of_disk("/proc".as_ref()), u64::MAX, "it reports no blocks");
    }
}
