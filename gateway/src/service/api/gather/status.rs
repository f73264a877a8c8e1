//! Adds the members' devices, messages and problems to the hub's status.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::Members;
use crate::core::sharding::MemberName;
use crate::schema::{AreaReport, AttentionCause, DeviceState, Problem, ProblemKind, StatusReport};

const ATTENTION_MAX: usize = 10;

impl Members {
    pub(super) async fn status(&self) -> Result<StatusReport, Problem> {
        let mut answers = self.call_all::<StatusReport>(|_| self.request.target.clone(), None).await;
        let own = answers.iter().position(|(member, _)| *member == self.shard.hub).unwrap_or_default();
        let mut status = answers.remove(own).1?;
        for (member, answer) in answers {
            match answer {
                Ok(other) => add_member(&mut status, member, other),
                Err(problem) => {
                    if !status
                        .problems
                        .iter()
                        .any(|known| known.starts_with(&format!("member {member} does not respond")))
                    {
                        status.add_problems(ProblemKind::Member, [problem.detail]);
                    }
                    let listed = status.members.iter_mut().flat_map(|report| &mut report.members);
                    listed.filter(|it| it.name == member.to_string()).for_each(|it| it.responds = false);
                    status.missing_members.push(member.to_string());
                }
            }
        }
        Ok(status)
    }
}

fn add_member(status: &mut StatusReport, member: MemberName, other: StatusReport) {
    status.device_connections += other.device_connections;
    status.device_connections_total += other.device_connections_total;
    status.blocking.extend(other.blocking);
    for problem in other.problems {
        let kind = other.problem_kinds.get(&problem).copied().unwrap_or(ProblemKind::Member);
        status.add_problems(kind, [format!("at member {member}: {problem}")]);
    }
    add_area(&mut status.area, other.area);
}

fn add_area(sum: &mut AreaReport, other: AreaReport) {
    macro_rules! add {
        ($sum:expr, $other:expr, $($field:ident)+) => { $($sum.$field += $other.$field;)+ };
    }
    add!(sum, other, devices devices_with_messages messages bytes in_doubt parked parked_bytes owed puts_waiting);
    add!(sum, other, index_bytes index_bytes_max evicted_devices evictions loads rebuilds);
    for (sum, other) in
        sum.classes.iter_mut().zip(&other.classes).filter(|(sum, other)| sum.name == other.name)
    {
        add!(sum, other, devices messages bytes fanning_out);
    }
    sum.oldest_age_s = sum.oldest_age_s.max(other.oldest_age_s);
    sum.backlog.add(&other.backlog);
    add_counts(&mut sum.ends, other.ends);
    add_counts(&mut sum.states, other.states);
    sum.attention.extend(other.attention);
    sum.attention.sort_by_key(|device| Reverse(device.waiting + device.in_doubt));
    sum.attention.truncate(ATTENTION_MAX);
    for cause in other.causes {
        match sum.causes.iter_mut().find(|known| known.state == cause.state) {
            Some(known) => {
                known.devices += cause.devices;
                known.examples.extend(cause.examples);
                known.examples.truncate(AttentionCause::EXAMPLES_MAX);
            }
            None => sum.causes.push(cause),
        }
    }
    sum.causes.sort_by_key(|cause| DeviceState::CAUSES.iter().position(|state| state.name() == cause.state));
}

pub(super) fn add_counts(sum: &mut BTreeMap<String, u64>, other: BTreeMap<String, u64>) {
    other.into_iter().for_each(|(key, count)| *sum.entry(key).or_default() += count);
}
