//! Explains why a device receives no messages, from the core's state. The service adds problems with sources.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use mqe::DeviceName;
use mqe::area::{AreaEffect, Counter, Credential, DeviceView, Protocol, Role, UnmatchedMessages};
use mqe::frame::{ErrorCode, Frame};

use super::status::{device_report, format_time};
use crate::core::event_loop::Core;
use crate::schema::{DeviceDiagnosis, Problem};

/// The maximum number of names whose last refusal is kept. It is bounded because a client can claim any name.
const REFUSALS_MAX: usize = 4_096;

/// The most recent refusal for each device.
#[derive(Debug, Default)]
pub(in crate::core) struct RefusalLog {
    last: BTreeMap<DeviceName, Option<(u64, &'static str, String)>>,
    order: VecDeque<DeviceName>,
    /// The devices that logged in with a store that the gateway does not accept. Only known devices reach
    /// that check.
    need_reset: BTreeSet<DeviceName>,
}

impl RefusalLog {
    pub(in crate::core) fn record_login(&mut self, device: DeviceName, explanation: &str) {
        self.record(device, "a connection with this name", explanation);
    }

    pub(in crate::core) fn record(&mut self, device: DeviceName, action: &'static str, explanation: &str) {
        if self
            .last
            .insert(device, Some((crate::clock::now().wall_ms, action, explanation.to_owned())))
            .is_none()
        {
            self.order.push_back(device);
        }
        if self.order.len() > REFUSALS_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.last.remove(&oldest);
        }
    }

    /// Records the outcome of a HELLO on a connection.
    pub(in crate::core) fn record_login_outcome(
        &mut self,
        device: DeviceName,
        login_conn: mqe::ConnId,
        effects: &[AreaEffect],
    ) {
        for effect in effects {
            match effect {
                AreaEffect::Frame { conn, frame: Frame::Redirect { .. }, .. } if *conn == login_conn => {
                    // The ERROR frame that follows a redirect is not a refusal.
                    self.last.get_mut(&device).map(Option::take);
                    return;
                }
                AreaEffect::Frame { conn, frame: Frame::Error { code, text, .. }, .. }
                    if *conn == login_conn =>
                {
                    if *code == ErrorCode::INCARNATION {
                        self.need_reset.insert(device);
                    }
                    self.record_login(device, text);
                }
                AreaEffect::Frame { frame: Frame::Welcome(_), .. } => {
                    self.clear_reset_needed(&device);
                    _ = self.last.get_mut(&device).map(Option::take);
                }
                _ => {}
            }
        }
    }

    /// Records that a device does not need a reset.
    pub(in crate::core) fn clear_reset_needed(&mut self, device: &DeviceName) {
        self.need_reset.remove(device);
    }

    /// Returns the `status` line about devices that stay locked out until an operator acts.
    pub(in crate::core) fn describe_lockouts(&self) -> Option<String> {
        const LISTED_DEVICES_MAX: usize = 20;
        let names: Vec<String> =
            self.need_reset.iter().take(LISTED_DEVICES_MAX).map(ToString::to_string).collect();
        let (count, names) = (self.need_reset.len(), names.join(" "));
        let more = if count > LISTED_DEVICES_MAX { " ..." } else { "" };
        (count > 0).then(|| {
            format!(
                "{count} devices were refused because their stored state does not match the gateway's; \
                 to readmit them: `mqe-gateway devices reset {names}{more}`, or with --file"
            )
        })
    }

    fn describe(&self, device: &DeviceName) -> Option<String> {
        let (at_ms, action, explanation) = self.last.get(device)?.as_ref()?;
        let remedy = self.need_reset.get(device).map(|name| format!("; `devices reset {name}` readmits it"));
        Some(format!(
            "{action} was refused at {}: {explanation}{}",
            format_time(*at_ms),
            remedy.unwrap_or_default()
        ))
    }
}

impl Core {
    pub(crate) fn diagnose(&self, name: &DeviceName) -> Result<DeviceDiagnosis, Problem> {
        let view = self.area.device(name).ok_or_else(|| self.unknown_device_error(name))?;
        let (access_state, policy, mut explanation) =
            (view.standing, self.area.classes().policy(name), Vec::new());
        if let Some(moving) =
            view.moving.as_ref().filter(|moving| !matches!(moving.role, Role::Home | Role::Leaving))
        {
            explanation.push(match moving.role {
                Role::Away => format!("it has moved to gateway {}; query that gateway", moving.peer),
                _ => format!("delivery resumes when its move to or from gateway {} finishes", moving.peer),
            });
            // The device must log in here to be redirected, so refusals still matter.
            explanation.extend(self.inspector.refusals.describe(name));
            return Ok(DeviceDiagnosis { device: device_report(view), why: explanation });
        }
        let state = access_state.access.name();
        if !access_state.access.may_connect() {
            explanation.push(format!("it is {state} and cannot connect; run `devices enable {name}`"));
        }
        if !access_state.access.takes_messages() {
            explanation
                .push(format!("it is {state}, so it refuses new messages; run `devices enable {name}`"));
        }
        if access_state.paused {
            explanation.push(format!("it is paused; run `devices resume {name}`"));
        }
        if access_state.credential == Credential::Revoked {
            explanation.push("its token is revoked; run `devices rotate` to issue a new one".to_owned());
        }
        let refused = self.inspector.refusals.describe(name);
        // A refusal shows that the device has the right name and address.
        let missing_token = self.missing_token_warning(name);
        let is_explained = (refused.is_some() && view.last_seen_ms.is_none()) || missing_token.is_some();
        explanation.extend(missing_token.into_iter().chain(refused));
        let idle =
            match self.area.hosted_session(name).filter(|_| view.session.is_some() && view.in_doubt == 0) {
                Some((Protocol::Mqtt, false)) if !self.topic_rules(name).deliver.is_empty() => {
                    Some("it is connected but has no subscription".to_owned())
                }
                Some((Protocol::Mqtt, false)) => {
                    let id = self.area.id_of(name).unwrap_or((*name).into());
                    Some(format!("it is connected but has not subscribed to devices/{id}/in/#"))
                }
                _ if self.area.waits_for_http(name) => Some(format!(
                    "its MQTT subscription waits until it settles the message that was sent over HTTP; \
                     `devices reset {name}` sends that again over MQTT"
                )),
                _ => None,
            };
        let unmatched = self.area.unmatched_messages(name);
        let is_all_unmatched =
            unmatched.as_ref().and_then(|all| all.count) == Some(view.waiting + view.in_doubt);
        explanation.extend(
            idle.or_else(|| diagnose_connection(&view)).filter(|_| !is_explained && !is_all_unmatched),
        );
        explanation.extend(unmatched.iter().flat_map(describe_unmatched));
        let messages = view.waiting + view.in_doubt;
        if messages >= policy.messages_max as usize || view.bytes >= policy.bytes_max / 10 * 9 {
            explanation.push(format!(
                "it is at or near its limit of {} messages and {} bytes; further messages are \
                 undelivered or displace older ones",
                policy.messages_max, policy.bytes_max
            ));
        }
        if messages == 0 {
            explanation.push(match view.counters.get(Counter::Accepted) {
                0 => {
                    "no message has ever arrived for it; check the address with `route QUEUE QMGR`".to_owned()
                }
                all => format!(
                    "no messages are waiting; of {all} messages, {} were delivered",
                    view.counters.get(Counter::Delivered)
                ),
            });
        }
        Ok(DeviceDiagnosis { device: device_report(view), why: explanation })
    }

    /// Returns the error for an unknown device, with any hints that apply to the name.
    pub(in crate::core) fn unknown_device_error(&self, name: &DeviceName) -> Problem {
        if self.is_gateway_name(name) {
            let parked =
                self.unroutable_parked_problem().map_or_else(String::new, |parked| format!("; {parked}"));
            return Problem::not_found(format!("{name} is the name of the gateway, not of a device{parked}"));
        }
        let remedy = match self.area.parked().find(|parked| parked.device == *name) {
            Some(parked) if self.area.requires_token() => {
                format!(
                    "{} messages are parked for it: `devices enrol {name}` gives it those and a token",
                    parked.messages
                )
            }
            Some(parked) => {
                format!("{} messages are parked for it: `park release {name}`", parked.messages)
            }
            None if let Some(similar) = self.find_device_ignoring_case(name) => {
                format!("did you mean {similar}?")
            }
            None if self.area.may_enrol(name) => {
                "it will be created by its first message or connection".to_owned()
            }
            None if self.area.requires_token() => format!("create it with `devices enrol {name}`"),
            None => format!("create it with `devices add {name}` or `devices enrol`"),
        };
        let refused = self
            .inspector
            .refusals
            .describe(name)
            .map_or_else(String::new, |explanation| format!("; {explanation}"));
        Problem::not_found(format!("unknown device {name}; {remedy}{refused}"))
    }

    /// Finds a device whose name differs only in case. In a large fleet, mixed-case names may be missed.
    pub(super) fn find_device_ignoring_case(&self, name: &DeviceName) -> Option<String> {
        const SCANNED_MAX: usize = 2_000;
        let typed = name.to_string();
        let folded = [typed.to_ascii_uppercase(), typed.to_ascii_lowercase()];
        let folded = folded.iter().filter_map(|text| self.area.device(&text.parse().ok()?));
        let mut names =
            folded.chain(self.area.devices(None).take(SCANNED_MAX)).map(|device| device.name.to_string());
        names.find(|similar| similar.eq_ignore_ascii_case(&typed))
    }
}

fn describe_unmatched(UnmatchedMessages { count, examples, .. }: &UnmatchedMessages<'_>) -> Vec<String> {
    let verb = if count.is_some() { "matches" } else { "of its last connection matched" };
    let named =
        examples.iter().map(|(id, topic)| format!("no subscription {verb} message {id} on {topic:?}"));
    let total = count.filter(|count| *count > examples.len());
    named.chain(total.map(|count| format!("{count} messages in all match no subscription"))).collect()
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
            format!("it is not connected; its next connection will resolve {in_doubt} in-doubt messages")
        }
        None => "it is not connected".to_owned(),
        Some(_) if !view.resumed => "it is connected but has not sent RESUME".to_owned(),
        Some(_) if view.in_doubt_full => {
            format!("it has {in_doubt} unconfirmed messages and receives no more until it confirms them")
        }
        Some(_) if in_doubt > 0 => format!("it was sent {in_doubt} messages that it has not confirmed yet"),
        Some(_) if view.waiting == 0 || view.standing.paused => return None,
        Some(_) if view.asking => "it has deferred the waiting messages".to_owned(),
        Some(_) => "it is connected but is not requesting messages (GET)".to_owned(),
    })
}
