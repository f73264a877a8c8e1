//! The configuration and the devices that a seed chooses.
//!
//! Each feature is switched on or off for a whole run. A run with few features lets the model check them
//! strictly, and one with many tests how they combine.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::path::Path;

use super::application::PROPERTY;
use super::context::{chance, pick, random_below};
use super::feature::Feature::{self, *};
use super::workload::{self, ExitAction, Message, Route};

/// The number of class members, which are the first devices.
pub(super) const MEMBERS: usize = 3;
/// The members of a group that overlaps the class. The first matches its pattern, and the operator adds the others.
pub(super) const GROUP_MEMBERS: std::ops::Range<usize> = 1..5;
/// A device that the gateway does not know until the operator adds it.
pub(super) const UNKNOWN_DEVICE: usize = 6;
/// A name that never becomes a device. The operator redirects its messages to the unknown device.
pub(super) const MISSPELT_NAME: &str = "SHOP66";
/// A device that never connects, and that the operator removes.
pub(super) const REMOVED_DEVICE: usize = 7;
/// A device in no group, which the operator moves between the gateways.
pub(super) const ROAMING_DEVICE: usize = 5;
/// The devices that the operator adds to the group `tills` and removes from it. One matches its pattern.
pub(super) const TILLS: std::ops::Range<usize> = 0..UNKNOWN_DEVICE;
pub(super) const FIRST_TILL: usize = 2;
/// The replacement key of the messages to the tills.
pub(super) const TILLS_KEY: i32 = 3;
/// The number of devices in the class `crowd`. They never connect, so their copies outlive the other messages.
pub(super) const CROWD: u64 = 40;
/// The password that MQTT devices send. It is ignored until the operator imports it.
pub(super) const PASSWORD: &str = "short";
pub(super) const RELEASES_MAX: u32 = 3;
pub(super) const RETRIES_MAX: u32 = 3;
pub(super) const EXIT_TIME_LIMIT_MS: u64 = 400;
/// The size of the outbox in a run with invalid messages. It is below that of a large message.
pub(super) const OUTBOX_BYTES_MAX: usize = 16_000;
/// The length above which a message is downloaded, in a run with downloads.
pub(super) const DOWNLOAD_BYTES: u32 = 10_000;
pub(super) const AGE_SECONDS_MAX: u64 = 8;

/// The host and name of the hub and of each member.
pub(super) const SHARDS: [(&str, &str); 3] = [("gateway", "GATE1"), ("member1", "M1"), ("member2", "M2")];

/// Returns the host of the hub or member with this name.
pub(super) fn shard_host(name: &str) -> &'static str {
    SHARDS.iter().find(|(_, other)| *other == name).unwrap().0
}

pub(super) fn device_name(device: usize) -> String {
    format!("{}{device}", if device < MEMBERS { "SHOP" } else { "DEV" })
}

pub(super) fn crowd() -> impl Iterator<Item = String> {
    (0..CROWD).map(|number| format!("CROWD{number}"))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Protocol {
    Native,
    Mqtt(MqttClient),
    Http,
}

/// How a native or MQTT device uses HTTP as a second protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SecondaryHttp {
    No,
    Puts,
    PutsAndReceives,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct MqttClient {
    pub(super) is_v5: bool,
    pub(super) qos: u8,
    pub(super) session: Session,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Session {
    Persistent,
    Clean,
    /// The session expires a few seconds after a disconnection. MQTT 5 only.
    Expiring,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Device {
    pub(super) protocol: Protocol,
    pub(super) secondary_http: SecondaryHttp,
    /// The download rate in bytes per second, if the link is slow.
    pub(super) link_rate: Option<u64>,
}

impl Device {
    pub(super) fn mqtt(&self) -> Option<MqttClient> {
        match self.protocol {
            Protocol::Mqtt(client) => Some(client),
            Protocol::Native | Protocol::Http => None,
        }
    }

    pub(super) fn has_two_receivers(&self) -> bool {
        self.secondary_http == SecondaryHttp::PutsAndReceives
    }

    /// Returns `true` if the device's main protocol lets it reject or release a message.
    pub(super) fn can_refuse(&self) -> bool {
        self.mqtt().is_none_or(|client| client.is_v5 && client.qos > 0)
    }
}

#[derive(Debug, Default)]
pub(super) struct Scenario {
    pub(super) features: BTreeSet<Feature>,
    /// The devices that connect, including [`UNKNOWN_DEVICE`].
    pub(super) devices: Vec<Device>,
    /// The messages, indexed by their number.
    pub(super) messages: Vec<Message>,
    pub(super) segment_bytes: u64,
    /// The gateway's configuration without its limits.
    settings: String,
    /// The section that only the hub of a sharded gateway has.
    source_settings: String,
    /// The sections that both gateways have.
    exit_settings: String,
    /// The initial limits, and a second set. Reloads switch between the two.
    pub(super) limits: [Limits; 2],
}

/// Configuration lines for the sections that a reload applies.
#[derive(Debug, Default)]
pub(super) struct Limits {
    pub(super) devices: String,
    class: String,
    park: String,
    total_messages_max: Option<u64>,
    total_bytes_max: Option<u64>,
}

impl Scenario {
    pub(super) fn generate() -> Self {
        let mut scenario = Self::default();
        scenario.choose_features();
        scenario.choose_devices();
        scenario.segment_bytes = pick(&[64 << 10, 64 << 10, 256 << 10]);
        scenario.choose_settings();
        let retry_limit =
            if scenario.has(RetryLimit) { format!("retries_max = {RETRIES_MAX}\n") } else { String::new() };
        scenario.exit_settings = format!(
            "[[exit]]\nkind = 'destination-rewrite'\n[[exit]]\nkind = 'scripted'\n\
             time_limit_ms = {EXIT_TIME_LIMIT_MS}\non_failure = '{}'\n{}\n{retry_limit}[mqtt]\nack_seconds_max = 8\n",
            pick(&["dead-letter", "dead-letter", "pass", "stop", "retry"]),
            pick(&["", "", "concurrency = 4"]),
        );
        scenario.limits[0] = scenario.choose_limits();
        if scenario.has(Reloads) {
            scenario.limits[1] = scenario.choose_limits();
        }
        scenario.messages = workload::generate(&scenario);
        scenario.misspell_addresses();
        if scenario.messages.len().is_multiple_of(2) {
            scenario.features.insert(ExitState);
            let concurrency = if scenario.messages.len().is_multiple_of(4) { 4 } else { 0 };
            let is_atomic = scenario.messages.len() % 8 < 4;
            scenario.features.extend(is_atomic.then_some(AtomicExit));
            scenario.exit_settings.insert_str(
                0,
                &format!("[[exit]]\nkind = 'tally'\nconcurrency = {concurrency}\natomic = {is_atomic}\n"),
            );
            if scenario.has(Properties) {
                scenario.add_duplicates();
            } else {
                scenario.add_duplicate_puts();
            }
        }
        if scenario.messages.len() % 5 < 2 {
            scenario.add_downloads();
        }
        if scenario.has(BrokenLinks) && scenario.messages.len().is_multiple_of(11) {
            scenario.features.insert(Proxy);
            scenario.exit_settings.push_str("behind_proxy = true\n");
        }
        if (0..scenario.devices.len()).any(|device| scenario.exchanges_batches(device)) {
            scenario.features.insert(Batches);
        }
        if scenario.versions().next().is_some() {
            scenario.features.extend(scenario.messages.len().is_multiple_of(3).then_some(Rollbacks));
            if scenario.messages.len() % 7 < 3 {
                scenario.add_overlapping_versions();
            }
        }
        scenario
    }

    /// Gives the tills' key to the messages that have one for another group or a single device.
    fn add_overlapping_versions(&mut self) {
        for message in &mut self.messages {
            if message.key == Some(1) && message.route != Route::ToTills {
                message.key = Some(TILLS_KEY);
                self.features.insert(OverlappingVersions);
            }
        }
    }

    /// Adds `deduplicate`, and gives some messages the key of the previous one with the same recipients. On a sharded gateway, the
    /// resend of one that expires is for any device in half of the cases, and so can take another route.
    fn add_duplicates(&mut self) {
        self.features.insert(Deduplication);
        self.exit_settings.insert_str(0, "[[exit]]\nkind = 'deduplicate'\ndata = 'key=property:number'\n");

        let is_sharded = self.has(Sharding);
        let mut unpaired: Vec<(Route, usize)> = Vec::new();
        let mut expiring: Option<usize> = None;
        for message in &mut self.messages {
            // A version, or an exit that emits or redirects, decides on its own who gets what.
            let has_own_recipients = message.route == Route::ToTills
                || matches!(message.exit, ExitAction::Emit | ExitAction::Redirect(_));
            if !message.has_property || message.is_emitted || has_own_recipients {
                continue;
            }
            if is_sharded && matches!(message.route, Route::ToDevice(device) if device != UNKNOWN_DEVICE) {
                message.duplicates = expiring.take();
                if message.duplicates.is_none() && message.expiry.is_some() && message.number % 2 == 1 {
                    expiring = Some(message.number);
                }
                if message.duplicates.is_some() || expiring.is_some() {
                    continue;
                }
            }
            match unpaired.iter().position(|(route, _)| *route == message.route) {
                Some(index) => message.duplicates = Some(unpaired.remove(index).1),
                None if message.number.is_multiple_of(2) => unpaired.push((message.route, message.number)),
                None => {}
            }
        }
    }

    /// Gives pairs of puts one key. Two gateways share only the keys of a device that moves, so its pairs are its own.
    fn add_duplicate_puts(&mut self) {
        self.exit_settings.insert_str(0, "[[exit]]\nkind = 'claim'\ndirection = 'from-device'\n");

        let mut unpaired = std::collections::BTreeMap::new();
        for number in 0..self.messages.len() {
            let Some(device) = self.messages[number].sender() else { continue };
            let is_roaming = self.may_roam(device);
            if let Some(first) = unpaired.remove(&is_roaming) {
                self.features.insert(DuplicatePuts);
                self.messages[number].put_key = Some(first);
            } else if is_roaming || number.is_multiple_of(3) {
                unpaired.insert(is_roaming, number);
                self.messages[number].put_key = Some(number);
            }
        }
    }

    /// Lengthens a fifth of the messages for devices. A backlog has enough long ones.
    fn add_downloads(&mut self) {
        self.features.insert(Downloads);
        let count = if self.has(Backlog) { 0 } else { self.messages.len() };
        for message in self.messages[..count].iter_mut().step_by(5).filter(|it| it.sender().is_none()) {
            message.filler_bytes = message.filler_bytes.max(11_000 + message.number * 997 % 25_000);
        }
    }

    /// Returns whether a native or HTTP device downloads in ranges. Some have older firmware.
    pub(super) fn downloads(&self, device: usize) -> bool {
        self.has(Downloads) && device != MEMBERS
    }

    /// Returns whether a device's messages pass a proxy. Over HTTP and the native protocol, it acts as the libraries do.
    pub(super) fn is_behind_proxy(&self, device: usize) -> bool {
        let acknowledges = self.devices[device].mqtt().is_none_or(|client| client.qos > 0);
        self.has(Proxy) && acknowledges && !self.devices[device].has_two_receivers()
    }

    /// Returns whether such a device acts as the libraries of version 0.1.14, which make no statement about a crash.
    pub(super) fn has_released_library(&self, device: usize) -> bool {
        self.is_behind_proxy(device) && (device + self.messages.len()).is_multiple_of(2)
    }

    /// Returns whether an HTTP device's proxy is an nginx that adds no header.
    pub(super) fn has_hidden_proxy(&self, device: usize) -> bool {
        self.is_behind_proxy(device) && (device + self.messages.len()) % 4 < 2
    }

    pub(super) fn exchanges_batches(&self, device: usize) -> bool {
        let is_http = self.devices[device].protocol == Protocol::Http;
        is_http && !self.has_released_library(device) && (device + self.messages.len()) % 5 < 3
    }

    pub(super) fn is_download(&self, message: usize) -> bool {
        self.has(Downloads) && self.messages[message].data_bytes() > DOWNLOAD_BYTES as usize
    }

    /// Sends the applications' messages for the unknown device to a wrong name, if they can be parked there.
    fn misspell_addresses(&mut self) {
        let can_park = (self.has(FleetRule) || self.has(CustomRule))
            && self.limits.iter().all(|limits| limits.park != "messages_max = 0\n");
        if self.has(UnknownDevice) && can_park && chance(40) {
            self.features.insert(Misspelt);
            for message in self.messages.iter_mut().filter(|it| !it.is_from_operator && !it.is_emitted) {
                message.is_misspelt = message.route == Route::ToDevice(UNKNOWN_DEVICE);
            }
        }
    }

    pub(super) fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    pub(super) fn may_roam(&self, device: usize) -> bool {
        self.has(Moves) && device == ROAMING_DEVICE
    }

    /// Returns the messages that an exit emits for a message.
    pub(super) fn parts(&self, message: &Message) -> &[Message] {
        let count = match message.exit {
            ExitAction::Split(count) => count,
            exit => usize::from(exit == ExitAction::Emit),
        };
        &self.messages[message.number + 1..][..count]
    }

    /// Iterates over the versions of the message to the tills.
    pub(super) fn versions(&self) -> impl Iterator<Item = &Message> {
        self.messages.iter().filter(|message| message.route == Route::ToTills)
    }

    /// Returns the host of the queue manager that the applications use.
    pub(super) fn source_host(&self) -> &'static str {
        if self.has(RemoteSource) { "hq" } else { "gateway" }
    }

    /// Returns the lowest `total_messages_max` and `total_bytes_max` that are ever in effect.
    pub(super) fn lowest_total_limits(&self) -> (u64, u64) {
        let lowest = |limit: fn(&Limits) -> Option<u64>| self.limits.iter().filter_map(limit).min();
        let messages = lowest(|limits| limits.total_messages_max);
        let bytes = lowest(|limits| limits.total_bytes_max);
        (messages.unwrap_or(u64::MAX), bytes.unwrap_or(u64::MAX))
    }

    /// Returns the lowest value that a limit in `[devices]` ever has.
    pub(super) fn lowest_device_limit(&self, key: &str) -> u64 {
        lowest_value(self.limits.iter().flat_map(|limits| limits.devices.lines()), key)
    }

    pub(super) fn lowest_class_limit(&self) -> u64 {
        lowest_value(self.limits.iter().flat_map(|limits| limits.class.lines()), "total_messages_max")
    }

    /// Returns whether a few puts, reports or events can fill an outbox, or a member's queue to the hub.
    pub(super) fn has_small_outbox(&self) -> bool {
        lowest_value(self.source_settings.lines(), "outbox_messages_max") < 1_000
            || self.has(RemoteSource) && self.has(InvalidMessages)
            || self.has(Sharding) && self.has(GatewayLimit)
    }

    /// Returns the hosts of the gateway, which are several if it is sharded.
    pub(super) fn gateway_hosts(&self) -> Vec<&'static str> {
        SHARDS[..if self.has(Sharding) { SHARDS.len() } else { 1 }].iter().map(|(host, _)| *host).collect()
    }

    /// Returns the configuration of the gateway, or of one of its members, with the first or second set of limits, or with none.
    pub(super) fn gateway_config(&self, is_member: bool, folder: &Path, limits: Option<usize>) -> String {
        let none = Limits::default();
        let limits = limits.map_or(&none, |index| &self.limits[index]);
        let Limits { class, park, .. } = limits;
        let listed = (0..=REMOVED_DEVICE).filter(|device| *device != UNKNOWN_DEVICE);
        let mut listed: Vec<String> = listed.map(device_name).collect();
        if self.has(Backlog) {
            listed.extend(crowd());
        }
        let events_queue = if self.has(Presence) { "EVENTS" } else { "" };
        format!(
            "{}{}{}{}{}listed = {listed:?}\nevents_queue = '{events_queue}'\nevents_http_idle_seconds = 3\n\
             [[group]]\nname = 'north'\npattern = 'SHOP1'\n[[group]]\nname = 'tills'\npattern = 'SHOP{FIRST_TILL}'\n\
             [[class]]\nname = 'crowd'\npattern = 'CROWD*'\nmessages_max = 1000\nbytes_max = 100000000\n\
             [[class]]\nname = 'shops'\npattern = 'SHOP*'\n{class}[park]\n{park}",
            service_config("QM1", folder),
            self.settings,
            if is_member { "" } else { &self.source_settings },
            self.exit_settings,
            self.devices_section(limits),
        )
    }

    /// Returns the configuration of the second gateway, which has no limits.
    pub(super) fn peer_config(&self, folder: &Path) -> String {
        let service = service_config("QM2", folder);
        let devices = self.devices_section(&Limits::default());
        format!("{service}[gateway]\nname = 'GATE2'\n{}{devices}", self.exit_settings)
    }

    fn devices_section(&self, limits: &Limits) -> String {
        let Limits { devices, total_messages_max, total_bytes_max, .. } = limits;
        // A device that crashes with unread data resets its connection, which the delivery limit does not
        // count.
        let needs_limit = self.has(PoisonMessages) && !devices.contains("in_doubt_seconds_max");
        let last_resort = if needs_limit { "in_doubt_seconds_max = 240\n" } else { "" };
        let rules = format!("'ORDERS -> shop/{{id}}/orders', '* -> $cfg/{{queue}}/{{property:{PROPERTY}}}'");
        let deliver = if self.has(Templates) { &rules } else { "" };
        let order = if self.has(Fifo) { "fifo" } else { "priority" };
        let firmware = match self.has(FirmwareClass) {
            true => {
                "resume_wait_ms = 300\nrepeat_expired = false\nburst_messages_max = 2\nburst_pause_ms = 50\n"
            }
            false => "",
        };
        let notices = if self.has(Downloads) {
            format!("notice_above_bytes = {DOWNLOAD_BYTES}\n")
        } else {
            String::new()
        };
        format!(
            "[devices]\nbehind_proxy = {}\nonboarding = 'listed'\nheartbeat_seconds = 5\nqos_min = 0\ndeliver = [{deliver}]\n\
             releases_max = {RELEASES_MAX}\ndeliveries_max = 4\norder = '{order}'\n\
             total_messages_max = {}\ntotal_bytes_max = {}\n{devices}{last_resort}{firmware}{notices}",
            self.has(Proxy),
            total_messages_max.unwrap_or(0),
            total_bytes_max.unwrap_or(0),
        )
    }

    fn choose_features(&mut self) {
        self.features.insert(pick(&[LocalSource, RemoteSource]));
        self.features.insert(pick(&[FleetRule, CompatRule, DlqRule, CustomRule]));
        let percent = pick(&[20, 40, 70]);
        let common = [
            ExitRefuses,
            ExitFails,
            ExitStalls,
            ExitChanges,
            ExitRetries,
            ExitSplits,
            ExitPerCopy,
            Priorities,
            Expiry,
            Properties,
            Groups,
            LargeMessages,
            ClassMessages,
            GroupMessages,
            DeviceLimit,
            GatewayLimit,
            BlockedReplyQueue,
            BlockedDeadLetterQueue,
            BlockedPutQueue,
            ByteRate,
            SlowLink,
            PoisonMessages,
            Reloads,
            Presence,
            Replacements,
            Cancellations,
            OperatorActions,
            UnknownDevice,
            Rejections,
            Releases,
            Templates,
            Passwords,
            OperatorSends,
            LetterRetries,
            InvalidMessages,
            Blockers,
            SetAside,
            Ignoring,
            Scheduling,
            Results,
            CurrentMessages,
            Rollouts,
        ];
        let rare = [
            ExitStopsSource,
            ClassLimit,
            AgeLimit,
            InDoubtLimit,
            Fifo,
            FirmwareClass,
            NonPersistent,
            UnknownReplyQueue,
            RemovedDevice,
            FullDisk,
            Moves,
        ];
        self.features.extend(common.into_iter().filter(|_| chance(percent)));
        self.features.extend(rare.into_iter().filter(|_| chance(percent / 2)));
        self.features.extend([Reports, Crashes, BrokenLinks, FailingDisk].into_iter().filter(|_| chance(75)));
        self.features.extend(self.has(Templates).then_some(Properties));
        if self.has(LetterRetries) && chance(40) {
            self.features.extend([ExitChanges, GroupMessages, pick(&[Rejections, DeviceLimit])]);
        }
        if self.has(Scheduling) && chance(if self.has(LocalSource) { 40 } else { 20 }) {
            self.features.extend([DueWhileFull, DeviceLimit, BlockedDeadLetterQueue]);
        }
        let is_sharded =
            !self.has(Moves) && (chance(25) || std::env::var_os("MQE_SIMULATION_SHARDED").is_some());
        self.features.extend(is_sharded.then_some(Sharding));
        self.features.extend((is_sharded && chance(80)).then_some(Resizing));
        let is_fast = !self.has(ByteRate) && !self.has(SlowLink);
        let dependent = [
            (PutWait, self.has(RemoteSource) || self.has(Sharding)),
            (Backlog, is_fast),
            (RetryLimit, self.has(ExitRetries)),
            (BodyFiles, self.has(LargeMessages) && is_fast),
            // Only these two rules apply, because the others would retry a refused group forever.
            (GroupsRefused, self.has(Groups) && (self.has(FleetRule) || self.has(DlqRule))),
        ];
        self.features.extend(
            dependent.iter().filter(|(_, applies)| *applies && chance(50)).map(|(feature, _)| feature),
        );
        if self.has(BodyFiles) && chance(80) {
            self.features.insert(TightMemory);
        }
    }

    fn choose_devices(&mut self) {
        for device in 0..UNKNOWN_DEVICE + usize::from(self.has(UnknownDevice)) {
            let is_v5 = chance(50);
            let sessions = [Session::Persistent, Session::Persistent, Session::Clean, Session::Expiring];
            let session = pick(&sessions[..3 + usize::from(is_v5)]);
            let client = MqttClient { is_v5, qos: pick(&[0, 1, 1, 2, 2, 2]), session };
            let (protocol, feature) = match random_below(8) {
                0..=2 => (Protocol::Native, Native),
                3..=6 => (Protocol::Mqtt(client), Mqtt),
                _ => (Protocol::Http, Http),
            };
            self.features.insert(feature);
            let secondary_http = match random_below(10) {
                _ if feature == Http => SecondaryHttp::No,
                0 => SecondaryHttp::Puts,
                1 => SecondaryHttp::PutsAndReceives,
                _ => SecondaryHttp::No,
            };
            if secondary_http != SecondaryHttp::No {
                self.features
                    .extend([TwoProtocols, if feature == Mqtt { MqttAndHttp } else { NativeAndHttp }]);
                self.features
                    .extend((secondary_http == SecondaryHttp::PutsAndReceives).then_some(TwoReceivers));
            }
            if feature == Mqtt {
                self.features.extend([
                    if is_v5 { Mqtt5 } else { Mqtt311 },
                    [Qos0, Qos1, Qos2][usize::from(client.qos)],
                    [PersistentSession, CleanSession, ExpiringSession][session as usize],
                ]);
            }
            let is_slow = self.has(SlowLink) && (device == 0 || chance(40));
            self.devices.push(Device {
                protocol,
                secondary_http,
                link_rate: is_slow.then(|| 2_000 + random_below(6_000)),
            });
        }
    }

    fn choose_settings(&mut self) {
        let batch = pick(&[1, 3, 10, 50]);
        let rule = match () {
            () if self.has(FleetRule) => "'fleet'".to_owned(),
            () if self.has(DlqRule) => "'dlq'".to_owned(),
            () if self.has(CustomRule) => "'scripted'".to_owned(),
            () => format!("'compat'\nundelivered_data = 'first=1 max=2 tries={}'", pick(&[2, 5, 10])),
        };
        if !self.has(GroupsRefused) && batch != 10 {
            self.features.insert(Segments);
        }
        let segments = match () {
            () if self.has(GroupsRefused) => "refuse",
            () if self.has(Segments) => "join",
            () => "carry",
        };
        let mut text = format!(
            "[gateway]\nlocal = {}\nbatch_messages_max = {batch}\nundelivered = {rule}\nsegments = '{segments}'\n\
             exit_instances = {}\n",
            self.has(LocalSource),
            1 + random_below(3),
        );
        if self.has(ByteRate) {
            let (scope, rate) = pick(&[("device", 2_000), ("device", 8_000), ("fleet", 8_000)]);
            writeln!(text, "[limits]\n{scope}_bytes_per_second_max = {rate}").unwrap();
        }
        // `TightMemory` is never combined with a byte rate, so `[limits]` appears only once.
        if self.has(TightMemory) {
            text.push_str("[limits]\nincoming_bytes_max = 1048576\nupload_stall_seconds_max = 5\n");
        }
        if self.has(RemoteSource) {
            self.source_settings = format!(
                "[[source]]\nname = 'hq'\nconnect = 'DEV.ADMIN.SVRCONN/TCP/hq(1414)'\nwait_seconds = 2\n\
                 batch_messages_max = {batch}\npipelined_gets = {}\nasynchronous_puts = {}\nput_wait = {}\n\
                 outbox_messages_max = {}\noutbox_bytes_max = {}\n",
                chance(50),
                chance(50),
                self.has(PutWait) && !self.has(Sharding),
                pick(&[3, 1_000, 1_000]),
                if self.has(InvalidMessages) { OUTBOX_BYTES_MAX } else { 256 << 20 },
            );
        }
        self.settings = text;
    }

    fn choose_limits(&mut self) -> Limits {
        let mut limits = Limits::default();
        let mut set = |line: String| writeln!(limits.devices, "{line}").unwrap();
        if self.has(DeviceLimit) {
            let policies = [
                ("reject", WhenFullReject),
                ("expired-first", WhenFullExpiredFirst),
                ("drop-oldest", WhenFullDropOldest),
            ];
            let (policy, feature) = pick(&policies[..if self.has(DueWhileFull) { 2 } else { 3 }]);
            self.features.insert(feature);
            set(format!("when_full = '{policy}'"));
            set(if self.has(DueWhileFull) {
                "messages_max = 1".to_owned()
            } else if chance(70) {
                format!("messages_max = {}", 1 + random_below(4))
            } else {
                format!("bytes_max = {}", pick(&[1_500, 45_000]))
            });
        }
        if self.has(GatewayLimit) {
            if self.has(Backlog) {
                // The crowd's copies fit only if they share their bodies, and if delivered data does not count.
                limits.total_bytes_max = Some(700_000);
            } else if chance(60) {
                limits.total_messages_max = Some(2 + random_below(10));
            } else {
                limits.total_bytes_max = Some(pick(&[4_000, 30_000, 50_000]));
            }
        }
        if self.has(AgeLimit) {
            set(format!("age_seconds_max = {AGE_SECONDS_MAX}"));
        }
        if self.has(InDoubtLimit) {
            set(format!("in_doubt_seconds_max = {}", 3 + random_below(10)));
        }
        if self.has(ClassLimit) {
            limits.class = format!("total_messages_max = {}\n", 2 + random_below(6));
        }
        limits.park = format!("messages_max = {}\n", pick(&[0, 2, 1_000, 1_000]));
        limits
    }
}

/// Returns the sections that the gateway and the remote queue manager have in common.
pub(super) fn service_config(name: &str, folder: &Path) -> String {
    let script = folder.join("queues.mqsc");
    format!("[store]\ndirectory = {folder:?}\n[queue_manager]\nname = '{name}'\nmqsc = [{script:?}]\n")
}

fn lowest_value<'a>(lines: impl Iterator<Item = &'a str>, key: &str) -> u64 {
    let values = lines.filter_map(|line| line.strip_prefix(key)?.strip_prefix(" = ")?.parse().ok());
    values.min().unwrap_or(u64::MAX)
}
