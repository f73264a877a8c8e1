//! Explains why a device receives no messages, from the core's state. The service adds problems with sources.

use mqe::DeviceName;
use mqe::area::{
    Counter, Credential, DeviceView, DownloadView, Protocol, QueueFullPolicy, Role, SuspectView,
    UnmatchedMessages,
};

use crate::core::devices::hosted::deliveries_max;
use crate::core::event_loop::Core;
use crate::core::operator::scheduled::ScheduledBacklog;
use crate::core::operator::stopped::diagnose_stopped;
use crate::schema::human::count;
use crate::schema::{Advice, DeviceDiagnosis, DeviceState, DownloadProgress, Problem, Remedy, human};

impl Core {
    pub(crate) fn diagnose(&self, name: &DeviceName) -> Result<DeviceDiagnosis, Problem> {
        let view = self.stores.area.device(name).ok_or_else(|| self.unknown_device_error(name))?;
        let snapshot = self.device_snapshot(view.clone(), crate::clock::now().wall_ms);
        let states = snapshot.states;
        let scheduled = ScheduledBacklog::of(*name, &self.stores);
        let refusals = &self.devices.refusals;
        let (downloads, sent_bytes) = self.stores.area.downloads(name);
        let progress = |DownloadView { id, length, position, sent_bytes, .. }| DownloadProgress {
            id: id.to_string(),
            length,
            position,
            sent_bytes,
        };
        let downloads = downloads.into_iter().map(progress).collect();
        let mut found =
            DeviceDiagnosis { device: snapshot.into(), downloads, sent_bytes, ..DeviceDiagnosis::default() };
        found.versions.extend(self.stores.area.standings(name).into_iter().map(Into::into));
        if let Some(moving) = &view.moving {
            let peer = moving.peer;
            if let Some(trouble) = &moving.trouble {
                let fact = format!("the transfer with gateway {peer} is blocked: {trouble}");
                found.obstacle("moving", Advice::new(fact, &self.lost_gateway_remedy(name, moving.role)));
            }

            match moving.role {
                Role::Home | Role::Leaving => {}
                Role::Away => {
                    found.note(
                        "moved",
                        Advice::new(format!("it has moved to gateway {peer}"), "; query that gateway"),
                    );
                }
                _ => found.note(
                    "moving",
                    format!("delivery resumes when its move to or from gateway {peer} finishes"),
                ),
            }

            if !matches!(moving.role, Role::Home | Role::Leaving) {
                // The device must log in here to be redirected, so refusals still matter.
                refusals.add_finding(name, &mut found);
                scheduled.add_to(&mut found);
                return Ok(found);
            }
        }

        diagnose_access(&view, &mut found);
        diagnose_stopped(name, &self.stores, &mut found);
        let lacks_token = states.contains(DeviceState::NoToken);
        if lacks_token {
            let fact = "it has no token, and this gateway requires one";
            let remedy = Remedy::EnrolDevices { device: found.device.id.clone() };
            found.obstacle("no-token", remedy.advise(fact, ": run ", ", unless it uses a certificate"));
        }

        refusals.add_finding(name, &mut found);
        // A refusal shows that the device has the right name and address.
        let is_explained = lacks_token || refusals.describe(name).is_some() && view.last_seen_ms.is_none();
        let unmatched = self.stores.area.unmatched_messages(name);
        if !is_explained && unmatched.as_ref().and_then(|all| all.count) != Some(view.waiting + view.in_doubt)
        {
            self.diagnose_session(&view, states.contains(DeviceState::Stuck), &mut found);
        }

        self.diagnose_suspect(name, &mut found);
        unmatched.iter().flat_map(describe_unmatched).for_each(|text| found.obstacle("unmatched", text));
        if states.contains(DeviceState::Full) {
            let policy = self.stores.area.classes().policy(name);
            let limit =
                format!("{} and {}", count(policy.messages_max, "message"), human::bytes(policy.bytes_max));
            let effect = match policy.when_full {
                QueueFullPolicy::DropOldest => "displace older ones",
                QueueFullPolicy::ExpiredFirst | QueueFullPolicy::Reject => "are refused",
            };
            let text = format!("it is at or near its limit of {limit}; further messages {effect}");
            found.obstacle("full", text);
        }

        if states.contains(DeviceState::NotReceiving)
            && !found.findings.iter().any(|finding| finding.is_obstacle)
        {
            let fact = "it connects, but its connections end without a delivery";
            found.obstacle(
                "not-receiving",
                Advice::new(fact, &format!("; `trace {}` shows why they end", found.device.id)),
            );
        }
        let mut blocking = self.releases.blocking_messages(&self.stores);
        if let Some(message) = blocking.find(|message| message.device.as_deref() == Some(name.as_str())) {
            found.obstacle("blocked-schedule", message.advice());
        }
        diagnose_intake(&view, &mut found);
        scheduled.add_to(&mut found);
        Ok(found)
    }

    fn diagnose_session(&self, view: &DeviceView, is_stuck: bool, found: &mut DeviceDiagnosis) {
        let name = &view.name;
        let is_idle = view.session.is_some() && view.in_doubt == 0;
        let session = if is_idle { self.stores.area.hosted_session(name) } else { None };
        match session {
            Some((Protocol::Mqtt, false))
                if !self.placement.topic_rules(name, &self.stores).deliver.is_empty() =>
            {
                found.obstacle("no-subscription", "it is connected but has no subscription");
            }
            Some((Protocol::Mqtt, false)) => {
                let text =
                    format!("it is connected but has not subscribed to devices/{}/in/#", found.device.id);
                found.obstacle("no-subscription", text);
            }
            _ if view.session.is_some() && !found.downloads.is_empty() => {
                found.note(
                    "downloading",
                    "it has not confirmed a download; messages of the same or a lower priority wait for that",
                );
            }
            _ if self.stores.area.waits_for_http(name) => {
                let fact = "its MQTT subscription waits until it settles the message that was sent over HTTP";
                let remedy = Remedy::ResetDevice { device: name.to_string() };
                found.obstacle("needs-reset", remedy.advise(fact, "; ", " sends that again over MQTT"));
            }
            _ => {
                let Some(text) = diagnose_connection(view) else { return };
                match view.session {
                    Some(_) if is_stuck => found.obstacle("not-receiving", text),
                    Some(_) => found.note("not-receiving", text),
                    None if view.incarnation.0 == 0 && view.last_seen_ms.is_none() => {
                        found.note("never-connected", text);
                    }
                    None => found.note("offline", text),
                }
            }
        }
    }

    fn diagnose_suspect(&self, name: &DeviceName, found: &mut DeviceDiagnosis) {
        let Some(SuspectView { id, failures, .. }) = self.stores.area.first_suspect(name) else { return };
        let outlook = match (failures, deliveries_max(name, &self.placement, &self.stores)) {
            (None, _) => "it becomes a dead letter when the device next asks for messages".to_owned(),
            (Some(_), 0) => "deliveries_max sets no limit".to_owned(),
            (Some(failures), limit) => {
                format!(
                    "it becomes a dead letter after {}, and has had {failures}",
                    human::count_with(limit, "failed delivery", "failed deliveries")
                )
            }
        };
        let text = format!(
            "message {id} is sent again and again without being confirmed, and later ones wait for it; {outlook}"
        );
        let clause = format!("; `messages remove {name} {id} --force` removes it now, without a dead letter");
        found.obstacle("unconfirmed", Advice::new(text, &clause));
    }

    /// Returns the error for an unknown device, with any hints that apply to the name.
    pub(super) fn unknown_device_error(&self, name: &DeviceName) -> Problem {
        if self.placement.is_gateway_name(name) {
            let parked = self
                .unroutable_parked_problem()
                .map_or_else(String::new, |parked| format!("; {}", parked.text));
            return Problem::not_found(format!("{name} is the name of the gateway, not of a device{parked}"));
        }

        let unknown = format!("unknown device {name}");
        let device = name.to_string();
        let mut advice = match self.stores.area.parked().find(|parked| parked.device == *name) {
            Some(parked) => {
                let messages = human::count_with(parked.messages, "message is", "messages are");
                let fact = format!("{unknown}; {messages} parked for it");
                if self.stores.area.requires_token() {
                    Remedy::EnrolDevices { device }.advise(
                        fact,
                        ": ",
                        " delivers the backlog and issues a token",
                    )
                } else {
                    Remedy::ReleaseParked { device }.advise(fact, ": ", "")
                }
            }
            None if let Some(similar) = self.find_device_ignoring_case(name) => {
                format!("{unknown}; did you mean {similar}?").into()
            }
            None if self.stores.area.may_enrol(name) => {
                format!("{unknown}; it will be created by its first message or connection").into()
            }
            None if self.stores.area.requires_token() => {
                Remedy::EnrolDevices { device }.advise(unknown, "; create it with ", "")
            }
            None => Remedy::AddDevice { device }.advise(unknown, "; create it with ", ""),
        };

        if let Some(refusal) = self.devices.refusals.describe(name) {
            advice.fact += &format!("; {refusal}");
            advice.text += &format!("; {refusal}");
        }
        let problem = Problem::not_found(&advice.text);
        Problem { advice: advice.remedy.is_some().then(|| Box::new(advice)), ..problem }
    }

    /// Finds a device whose name differs only in case. In a large fleet, mixed-case names may be missed.
    pub(super) fn find_device_ignoring_case(&self, name: &DeviceName) -> Option<String> {
        const SCANNED_MAX: usize = 2_000;
        let typed = name.to_string();
        let folded = [typed.to_ascii_uppercase(), typed.to_ascii_lowercase()];
        let folded = folded.iter().filter_map(|text| self.stores.area.device(&text.parse().ok()?));
        let mut names = folded
            .chain(self.stores.area.devices(None).take(SCANNED_MAX))
            .map(|device| device.name.to_string());
        names.find(|similar| similar.eq_ignore_ascii_case(&typed))
    }
}

/// Adds the restrictions that an operator has set.
fn diagnose_access(DeviceView { standing, .. }: &DeviceView, found: &mut DeviceDiagnosis) {
    let name = found.device.id.clone();
    let state = standing.access.name().trim_end_matches("-refusing");
    let enable = |fact: String| Remedy::EnableDevice { device: name.clone() }.advise(fact, "; run ", "");
    if !standing.access.may_connect() {
        found.obstacle("disabled", enable(format!("it is {state} and cannot connect")));
    }
    if !standing.access.takes_messages() {
        found.obstacle("refusing", enable(format!("it is {state}, so it refuses new messages")));
    }
    if standing.paused {
        let remedy = Remedy::ResumeDevice { device: name.clone() };
        found.obstacle("paused", remedy.advise("it is paused", "; run ", ""));
    }
    if standing.credential == Credential::Revoked {
        let remedy = Remedy::RotateTokens { device: name.clone() };
        found.obstacle("revoked", remedy.advise("its token is revoked", "; run ", " to issue a new one"));
    }
}

/// Adds what became of the messages that are not waiting.
fn diagnose_intake(view: &DeviceView, found: &mut DeviceDiagnosis) {
    let counted = |counter| view.counters.get(counter);
    let refusals = [(counted(Counter::RefusedDisabled), "disabled"), (counted(Counter::RefusedFull), "full")];
    for (times, state) in refusals.iter().filter(|(times, _)| *times > 0) {
        let text = format!(
            "messages for it were refused {} while it was {state}, which normally makes them dead letters",
            count(times, "time")
        );
        let clause = format!("; see `dead-letters list --device {}`", view.name);
        found.note("refused-messages", Advice::new(text, &clause));
    }

    match counted(Counter::Accepted) {
        _ if view.waiting + view.in_doubt > 0 => {}
        0 if refusals.iter().any(|(times, _)| *times > 0) => {}
        0 => found.note(
            "empty",
            Advice::new(
                "no message has ever arrived for it at this gateway",
                "; check the address with `route QUEUE QMGR`",
            ),
        ),
        all => {
            let delivered = counted(Counter::Delivered);
            let all = count(all, "message");
            found.note("empty", format!("no messages are waiting; it has received {delivered} of {all}"));
        }
    }
}

fn describe_unmatched(UnmatchedMessages { count, examples, .. }: &UnmatchedMessages<'_>) -> Vec<String> {
    let verb = if count.is_some() { "matches" } else { "of its last connection matched" };
    let named =
        examples.iter().map(|(id, topic)| format!("no subscription {verb} message {id} on {topic:?}"));
    let total = count.filter(|count| *count > examples.len());
    named
        .chain(total.map(|count| {
            format!(
                "{} no subscription",
                human::count_with(count, "message in all matches", "messages in all match")
            )
        }))
        .collect()
}

fn diagnose_connection(view: &DeviceView) -> Option<String> {
    let in_doubt = view.in_doubt;
    Some(match view.session {
        None if view.incarnation.0 == 0 && view.last_seen_ms.is_none() => {
            "it has never connected, and the gateway does not initiate connections; check the name and \
             address configured on the device"
                .to_owned()
        }
        None if in_doubt > 0 => {
            format!(
                "it is not connected, and has not confirmed {} that it was sent",
                count(in_doubt, "message")
            )
        }
        None => "it is not connected".to_owned(),
        Some(_) if !view.resumed => "it is connected but has not sent RESUME".to_owned(),
        Some(_) if view.in_doubt_full => {
            format!("it has {} in doubt, and receives no more until it confirms", count(in_doubt, "message"))
        }
        Some(_) if in_doubt > 0 => {
            format!("it was sent {} that it has not confirmed yet", count(in_doubt, "message"))
        }
        Some(_) if view.waiting == 0 || view.standing.paused => return None,
        Some(_) if view.asking => "it has deferred the waiting messages".to_owned(),
        Some(_) => "it is connected but is not requesting messages (GET)".to_owned(),
    })
}
