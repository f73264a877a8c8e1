//! Checks a scenario file and translates it into a [`Plan`]. The scenario's times become real seconds here.

mod file;
#[cfg(test)]
mod tests;

use std::ops::Range;
use std::path::Path;

use clap::ValueEnum;
use mq_wire::QName;
use toml::Spanned;

use self::file::{
    Checked, DevicesSection, Field, FlowSection, GroupSection, Mistake, OnlineSection, OutageSection,
    ScenarioFile, forbid, optional,
};
use super::content::{Body, Content};
use super::external::ExternalChecks;
use super::link::LinkShape;
use super::online::{Online, Outage};
use super::payload::MessageDirection::{self, Down, Up};
use super::plan::{Delivery, Flow, Kind, Plan};
use super::protocols::Protocol;
use super::results::{ScenarioInfo, TimedEvent};
use super::schedule::{Schedule, Stage};

const DAY: f64 = 86_400.0;
const DEVICES_MAX: u32 = 1_000_000;
/// The ledger needs a byte for each message.
const FLOW_MESSAGES_MAX: u64 = 2_000_000_000;
const DEFAULT_PAYLOAD_BYTES: usize = 256;
const PUT_BY_USER: &str =
    "with [devices_only], your application puts to the devices; remove one of the two sections";

#[derive(Debug, thiserror::Error)]
pub(crate) enum ScenarioError {
    #[error(transparent)]
    Read(#[from] user_input::ReadError),
    #[error("{file}:{line}:{column}: {remedy}")]
    Invalid { file: String, line: usize, column: usize, remedy: String },
}

/// Reads a scenario. `speed` replaces that of the file, and `scale` multiplies the numbers of devices.
pub(crate) fn load(path: &Path, speed: Option<f64>, scale: f64) -> Result<Plan, ScenarioError> {
    parse(path, &user_input::read(path, user_input::Kind::CONFIGURATION.at_most_mib(1))?, speed, scale)
}

fn parse(path: &Path, text: &str, speed: Option<f64>, scale: f64) -> Result<Plan, ScenarioError> {
    let file = toml::from_str(text).map_err(|error: toml::de::Error| {
        let remedy = match error.message().trim() {
            "invalid type: map, expected a sequence" => {
                "write this section with double brackets: [[...]]".to_owned()
            }
            message => {
                message.replace("unknown field", "unknown key").replace("missing field", "add the key")
            }
        };
        Mistake(error.span().unwrap_or_default(), remedy.chars().take(300).collect())
    });
    file.and_then(|file| Builder::new(path, &file, speed, scale)?.build(&file, text)).map_err(
        |Mistake(span, remedy)| {
            let before = &text[..text.floor_char_boundary(span.start)];
            let column = before.chars().rev().take_while(|letter| *letter != '\n').count() + 1;
            ScenarioError::Invalid {
                file: path.display().to_string(),
                line: before.split('\n').count(),
                column,
                remedy,
            }
        },
    )
}

struct Builder<'a> {
    path: &'a Path,
    scale: f64,
    info: ScenarioInfo,
    stages: Vec<Stage>,
    plan: Plan,
}

impl<'a> Builder<'a> {
    /// Reads the clock and the stages.
    fn new(path: &'a Path, file: &ScenarioFile, speed: Option<f64>, scale: f64) -> Checked<Self> {
        let speed = speed.or(optional(&file.speed, |it| it.number(0.01..=1e6))?).unwrap_or(1.0);
        let (mut stages, mut end, mut load) =
            (Vec::new(), 0.0, if file.stage.is_empty() { 1.0 } else { 0.0 });
        for stage in &file.stage {
            let (length, target) =
                (stage.duration.positive_seconds()? / speed, stage.load.number(0.0..=1e6)?);
            let initial_load = if stage.ramp { load } else { target };
            stages.push(Stage {
                period: end..end + length,
                initial_load,
                slope: (target - initial_load) / length,
            });
            (end, load) = (end + length, target);
            stage
                .duration
                .require(end * speed <= 31.0 * DAY, "the stages last more than 31 days; shorten them")?;
        }
        if let Some(duration) = &file.duration {
            let seconds = duration.positive_seconds()? / speed;
            duration
                .require(seconds > end - 1e-6, "the stages last longer; raise or remove this duration")?;
            stages.push(Stage { initial_load: load, ..Stage::constant(end..seconds) });
            end = seconds;
        } else if stages.is_empty() {
            return Err(Mistake(
                0..0,
                "add a duration, such as duration = \"10m\", or [[stage]] sections".to_owned(),
            ));
        }
        let file_name = path.file_stem().unwrap_or_default().to_string_lossy();
        let start = |it: &Field| {
            it.time_of_day().ok_or_else(|| it.mistake("expected a time of day, such as \"06:00\""))
        };
        let info = ScenarioInfo {
            name: optional(&file.name, Field::text)?.unwrap_or(&file_name).to_owned(),
            seconds: end,
            speed,
            start_second_of_day: optional(&file.start, start)?,
            ..ScenarioInfo::default()
        };
        Ok(Self { path, scale, info, stages, plan: Plan::default() })
    }

    fn build(mut self, file: &ScenarioFile, text: &str) -> Checked<Plan> {
        if let Some(section) = &file.devices_only {
            let name = |it: &Field| {
                mq_wire::check_property_name(it.text()?).map_err(|error| it.mistake(error))?;
                it.text().map(str::to_owned)
            };
            self.plan.external = Some(ExternalChecks {
                sequence_property: optional(&section.sequence_property, name)?,
                time_property: optional(&section.time_property, name)?,
                messages_per_device: optional(&section.messages_per_device, |it| it.whole(1..=u32::MAX))?
                    .map(u64::from),
            });
        }
        if file.devices.is_empty() {
            return Err(Mistake(0..0, "add a [[devices]] section with a count".to_owned()));
        }
        file.devices.iter().try_for_each(|section| self.add_kind(section))?;
        file.outage.iter().try_for_each(|section| self.add_outage(section))?;
        file.group_message.iter().try_for_each(|section| self.add_group_message(section))?;
        // The flows from devices are numbered last, because replies have the numbers of their requests.
        for way in [Down, Up] {
            for (kind, section) in file.devices.iter().enumerate() {
                let flows = if way == Down { &section.receive } else { &section.send };
                flows.iter().try_for_each(|flow| self.add_flow(way, kind, flow))?;
            }
        }
        self.plan.payloads_may_change = file.check_payloads == Some(false);
        // Comments, layout and thresholds can change before a run is resumed.
        let mut keys: toml::Table = text.parse().unwrap_or_default();
        keys.retain(|key, _| !["name", "thresholds", "speed"].contains(&key));
        let described = serde_json::json!([keys, self.info.speed, self.scale]).to_string();
        self.info.fingerprint = format!("{:08x}", crc32fast::hash(described.as_bytes()));
        for field in &file.thresholds {
            self.plan.thresholds.push(field.text()?.parse().map_err(|error| field.mistake(error))?);
        }
        self.info.events.sort_by(|a, b| a.seconds.total_cmp(&b.seconds));
        self.info.kinds =
            self.plan.kinds.iter().map(|kind| (kind.name.clone(), kind.numbers.len() as u64)).collect();
        Ok(Plan { scenario: Some(self.info), ..self.plan })
    }

    fn add_kind(&mut self, section: &DevicesSection) -> Checked<()> {
        let kinds = &self.plan.kinds;
        let first = kinds.last().map_or(1, |kind| kind.numbers.end);
        let count = ((f64::from(section.count.whole(1..=DEVICES_MAX)?) * self.scale).round() as u32).max(1);
        section
            .count
            .require(count <= DEVICES_MAX + 1 - first, "a scenario can have up to 1,000,000 devices")?;
        let default_prefix =
            if kinds.is_empty() { "DEVSIM".to_owned() } else { format!("DEVSIM{}_", kinds.len() + 1) };
        let prefix = optional(&section.prefix, Field::text)?.unwrap_or(&default_prefix).to_owned();
        let name = optional(&section.name, Field::text)?.unwrap_or(&prefix).to_owned();
        let [at_prefix, at_name] =
            [&section.prefix, &section.name].map(|it| it.as_ref().unwrap_or(&section.count));
        mqe::DeviceId::new(&format!("{prefix}{count:05}")).map_err(|error| at_prefix.mistake(error))?;
        let stem = |prefix: &str| prefix.trim_end_matches(char::is_numeric).replace(['-', ':'], "_");
        at_prefix.require(
            kinds.iter().all(|kind| stem(&kind.prefix) != stem(&prefix)),
            "an earlier [[devices]] section could have the same device names; change a letter of the prefix",
        )?;
        at_name.require(
            kinds.iter().all(|kind| kind.name != name),
            "an earlier [[devices]] section has this name; change it",
        )?;
        let protocol = optional(&section.protocol, |it| {
            Protocol::from_str(it.text()?, true)
                .map_err(|_| it.mistake("expected \"native\", \"mqtt\", \"http\" or \"mixed\""))
        })?;
        if !matches!(protocol, Some(Protocol::Mqtt | Protocol::Mixed)) {
            forbid([&section.qos], "only MQTT has a QoS; remove it, or set protocol = \"mqtt\"")?;
        }
        if self.plan.external.is_none() {
            forbid([&section.reply], "without [devices_only], move reply to a [[devices.receive]] section")?;
            forbid(
                [&section.failure_rate],
                "only your own application can request results; add [devices_only]",
            )?;
        }
        let link = section.link.as_ref().map(|link| {
            Ok(LinkShape {
                bytes_per_second: optional(&link.speed, Field::link_speed)?.unwrap_or(f64::INFINITY),
                delay: std::time::Duration::from_secs_f64(
                    optional(&link.delay, Field::seconds)?.unwrap_or(0.0),
                ),
                cut_after: optional(&link.cut_after, Field::cut_distance)?,
            })
        });
        self.plan.kinds.push(Kind {
            name,
            prefix,
            numbers: first..first + count,
            protocol: protocol.unwrap_or_default(),
            qos: Vec::from_iter(optional(&section.qos, |it| it.whole(1..=2))?.map(|qos| qos as u8)),
            online: self.online(section.online.as_ref())?,
            link: link.transpose()?,
            reply: optional(&section.reply, |it| self.content(it))?,
            failure_rate: optional(&section.failure_rate, |it| it.number(0.0..=1.0))?.unwrap_or(0.0),
        });
        Ok(())
    }

    fn online(&self, section: Option<&OnlineSection>) -> Checked<Online> {
        let Some(OnlineSection { from, to, spread, on, off }) = section else {
            return Ok(Online { periods: self.periods(&None, &None)?, ..Online::default() });
        };
        let length = |it: &Field| {
            it.require(
                self.real(it)? >= 0.001,
                "this is under 1 ms of real time; raise it, or lower the speed",
            )?;
            self.real(it)
        };
        let cycle = optional(on, length)?.zip(optional(off, length)?);
        if cycle.is_none() {
            forbid([on, off], "a cycle needs both on and off")?;
        }
        let spread = optional(spread, |it| self.real(it))?.unwrap_or(0.0);
        Ok(Online { periods: self.periods(from, to)?, spread, cycle, outages: Vec::new() })
    }

    fn add_outage(&mut self, section: &OutageSection) -> Checked<()> {
        let (kinds, length) =
            (self.kinds(&section.devices)?, section.duration.positive_seconds()? / self.info.speed);
        let fraction = optional(&section.fraction, |it| it.number(0.0..=1.0))?.unwrap_or(1.0);
        let reconnect_within = optional(&section.reconnect_within, |it| self.real(it))?.unwrap_or(0.0);
        let names = Vec::from_iter(kinds.iter().map(|kind| self.plan.kinds[*kind].name.as_str())).join(", ");
        for seconds in self.moments(&section.at)? {
            let outage = Outage { period: seconds..seconds + length, fraction, reconnect_within };
            kinds.iter().for_each(|kind| self.plan.kinds[*kind].online.outages.push(outage.clone()));
            let text = format!("Outage of {:.0} % of {names}", fraction * 100.0);
            self.info.events.push(TimedEvent { seconds, until_seconds: Some(seconds + length), text });
        }
        Ok(())
    }

    fn add_group_message(&mut self, section: &GroupSection) -> Checked<()> {
        section.group.require(self.plan.external.is_none(), PUT_BY_USER)?;
        let (group, times) = (section.group.text()?, self.moments(&section.at)?);
        let is_name = group.chars().all(|letter| letter.is_ascii_alphanumeric() || "._".contains(letter));
        section
            .group
            .require(is_name, "expected a group's name of letters, digits, . and _, without the /")?;
        let queue = device_queue(&section.queue, &format!("/{group}"))?;
        let delivery = self.delivery(&section.reply, &section.priority, &section.replace)?;
        let text = format!(
            "{queue} to group {group}{}",
            if delivery.replaces { ", replacing a waiting copy" } else { "" }
        );
        self.info.events.extend(times.iter().map(|at| TimedEvent {
            seconds: *at,
            until_seconds: None,
            text: text.clone(),
        }));
        let flow = Flow {
            way: Down,
            number: self.next_flow_number(),
            queue,
            devices: self
                .kinds(&section.devices)?
                .iter()
                .map(|kind| self.plan.kinds[*kind].numbers.clone())
                .collect(),
            schedule: Schedule::At(times),
            content: self.payload(&section.payload)?,
            delivery: Delivery { group: Some(group.to_owned()), ..delivery },
        };
        self.plan.flows[Down as usize].push(flow);
        Ok(())
    }

    fn add_flow(
        &mut self,
        way: MessageDirection,
        kind: usize,
        section: &Spanned<FlowSection>,
    ) -> Checked<()> {
        let (numbers, at_section) = (self.plan.kinds[kind].numbers.clone(), |remedy: &str| {
            Mistake(section.span(), remedy.to_owned())
        });
        let FlowSection { queue, every, rate, at, from, to, payload, reply, expiry, priority, replace } =
            section.get_ref();
        if way == Up {
            forbid(
                [reply, expiry, priority, replace],
                "this key works only in [[devices.receive]]; remove it",
            )?;
        }
        let queue = match (way, self.plan.external.is_some(), queue) {
            (Down, true, _) => return Err(at_section(PUT_BY_USER)),
            (Down, false, Some(queue)) => {
                let longest = self.plan.device_id(numbers.end - 1).map_err(|error| queue.mistake(error))?;
                device_queue(queue, &longest.name().to_string())?
            }
            (Up, true, Some(queue)) => QName::new(queue.text()?).map_err(|error| queue.mistake(error))?,
            (Up, false, Some(queue)) => {
                return Err(
                    queue.mistake("without [devices_only], devices put to --reply-queue; remove this key")
                );
            }
            (Up, false, None) => QName::BLANK,
            (_, _, None) => return Err(at_section("add a queue, such as queue = \"ORDERS\"")),
        };
        let periodic = |interval: f64| {
            let periods = self.periods(from, to)?;
            let stages =
                periods.iter().flat_map(|period| self.stages.iter().filter_map(|stage| stage.within(period)));
            Ok(Schedule::Every { interval: interval / self.info.speed, stages: stages.collect() })
        };
        let schedule = match (every, rate, at) {
            (Some(every), None, None) => periodic(every.positive_seconds()?)?,
            (None, Some(rate), None) => {
                periodic(numbers.len() as f64 / (rate.number(0.0001..=1e7)? * self.scale))?
            }
            (None, None, Some(at)) => {
                forbid([from, to], "from and to work only with every or rate; remove them")?;
                Schedule::At(self.moments(at)?)
            }
            _ => return Err(at_section("give exactly one of every, rate and at, such as every = \"10s\"")),
        };
        if schedule.len(numbers.len() as u64) > FLOW_MESSAGES_MAX {
            return Err(at_section(
                "this makes more than two billion messages; lower the rate or the duration",
            ));
        }
        let expiry = optional(expiry, Field::positive_seconds)?.map(|seconds| seconds / self.info.speed);
        let (content, delivery) =
            (self.payload(payload)?, Delivery { expiry, ..self.delivery(reply, priority, replace)? });
        let flow = Flow {
            way,
            number: self.next_flow_number(),
            queue,
            devices: vec![numbers],
            schedule,
            content,
            delivery,
        };
        self.plan.flows[way as usize].push(flow);
        Ok(())
    }

    fn next_flow_number(&self) -> u32 {
        self.plan.flows.iter().map(|flows| flows.len() as u32).sum::<u32>() + 1
    }

    fn delivery(
        &self,
        reply: &Option<Field>,
        priority: &Option<Field>,
        replace: &Option<Field>,
    ) -> Checked<Delivery> {
        Ok(Delivery {
            reply: optional(reply, |it| self.content(it))?,
            priority: optional(priority, |it| it.whole(0..=9))?.map(u32::cast_signed),
            replaces: optional(replace, Field::flag)?.unwrap_or(false),
            ..Delivery::default()
        })
    }

    fn payload(&self, field: &Option<Field>) -> Checked<Content> {
        field.as_ref().map_or(Ok(Content::generated(DEFAULT_PAYLOAD_BYTES)), |field| self.content(field))
    }

    fn content(&self, field: &Field) -> Checked<Content> {
        let choice = |item: &Field| {
            let Some(table) = item.value().as_table() else {
                return Ok((Body::Generated(item.size()?), 1.0));
            };
            let [size, file, weight] =
                ["size", "file", "weight"].map(|key| table.get(key).map(|value| item.part(value)));
            let body = match (size, file, table.len() - usize::from(weight.is_some())) {
                (Some(size), _, 1) => Body::Generated(size.size()?),
                (_, Some(file), 1) => {
                    let typed = user_input::value::path(Path::new(file.text()?))
                        .map_err(|error| item.mistake(error))?;
                    let data =
                        user_input::read_bytes(&self.path.with_file_name(typed), user_input::Kind::MESSAGE);
                    let data = data.map_err(|error| {
                        item.mistake(format!("{error}; paths are relative to the scenario"))
                    })?;
                    Body::File {
                        is_text: str::from_utf8(&data).is_ok() && !data.contains(&0),
                        data: data.into(),
                    }
                }
                _ => {
                    return Err(
                        item.mistake("give each payload either a size or a file, and optionally a weight")
                    );
                }
            };
            Ok((body, optional(&weight, |it| it.number(0.0001..=1e9))?.unwrap_or(1.0)))
        };
        field.items()?.iter().map(choice).collect::<Checked<_>>().map(Content)
    }

    /// Returns the indexes of the named kinds of device, or of all.
    fn kinds(&self, names: &Option<Field>) -> Checked<Vec<usize>> {
        let known = Vec::from_iter(self.plan.kinds.iter().map(|kind| kind.name.as_str()));
        let named = optional(names, Field::items)?.unwrap_or_default();
        for name in &named {
            name.require(
                known.contains(&name.text()?),
                format!("expected the name of a [[devices]] section: {}", known.join(", ")),
            )?;
        }
        let is_named = |index: &usize| named.iter().any(|name| name.value().as_str() == Some(known[*index]));
        Ok((0..known.len()).filter(|index| names.is_none() || is_named(index)).collect())
    }

    /// Converts a length of scenario time.
    fn real(&self, field: &Field) -> Checked<f64> {
        Ok(field.seconds()? / self.info.speed)
    }

    /// Returns the occurrences of a time, in order. A time of day repeats daily, from before the run until after it.
    fn occurrences(&self, field: &Field) -> Checked<Vec<f64>> {
        let Some(second_of_day) = field.time_of_day() else {
            let remedy =
                "expected a time of day such as \"07:30\", or a time since the start such as \"90s\"";
            return Ok(vec![self.real(field).map_err(|_| field.mistake(remedy))?]);
        };
        let ScenarioInfo { start_second_of_day, seconds, speed, .. } = self.info;
        let start = start_second_of_day
            .ok_or_else(|| field.mistake("a time of day needs start = \"HH:MM\" at the top of the file"))?;
        let first = (second_of_day - start).rem_euclid(DAY);
        Ok((-1..=(seconds * speed / DAY) as i32 + 1)
            .map(|day| (first + f64::from(day) * DAY) / speed)
            .collect())
    }

    /// Returns the occurrences of one or more times within the run, in order.
    fn moments(&self, field: &Field) -> Checked<Vec<f64>> {
        let mut all = Vec::new();
        for item in field.items()? {
            let before = all.len();
            all.extend(
                self.occurrences(&item)?.into_iter().filter(|at| (0.0..=self.info.seconds).contains(at)),
            );
            item.require(
                all.len() > before,
                format!("{} is after the end; move it, or raise the duration", item.value()),
            )?;
        }
        all.sort_by(f64::total_cmp);
        Ok(all)
    }

    /// Returns the periods from each occurrence of `from` to the next one of `to`.
    fn periods(&self, from: &Option<Field>, to: &Option<Field>) -> Checked<Vec<Range<f64>>> {
        let mut starts = optional(from, |it| self.occurrences(it))?.unwrap_or(vec![0.0]);
        let ends = optional(to, |it| self.occurrences(it))?.unwrap_or(vec![f64::MAX]);
        if ends.len() == 1 {
            starts = Vec::from_iter(starts.into_iter().find(|start| *start >= 0.0));
        }
        let periods =
            starts.into_iter().filter_map(|start| Some(start..*ends.iter().find(|end| **end > start)?));
        let periods =
            Vec::from_iter(periods.filter(|period| period.end > 0.0 && period.start < self.info.seconds));
        if periods.is_empty() {
            forbid(
                [from, to],
                "no part of the run lies between from and to; change them, or raise the duration",
            )?;
        }
        Ok(periods)
    }
}

/// Reads the name of a device's queue, which must fit into an address together with `addressee`.
fn device_queue(field: &Field, addressee: &str) -> Checked<QName> {
    let (text, queue) = (field.text()?, QName::new(field.text()?).map_err(|error| field.mistake(error))?);
    field.require(!text.contains('%'), "give only the queue's name, without % and a device")?;
    let address = format!("{text}%{addressee}");
    field.require(
        QName::new(&address).is_ok(),
        format!("{address} exceeds 48 characters; shorten the queue or the prefix"),
    )?;
    Ok(queue)
}
