//! The routes that list groups and their members. A large group takes many short queries, so that the core keeps
//! serving devices.

use std::sync::Arc;

use mqe::DeviceName;

use super::backend::Backend;
use super::routes::Context;
use crate::admin::ApiBuilder;
use crate::admin::params::{GroupPath, NoParams};
use crate::core::{Core, CoreHandle, GroupSummary};
use crate::schema::{GroupMember, GroupReport, Page, PageQuery, Problem, human};
use crate::settings::group_or_class_address;
use crate::sharding::Shard;

const PAGE_MEMBERS_MAX: usize = 1_000;

pub(super) fn routes(api: &mut ApiBuilder<Backend>) {
    api.get("/groups", "groups", "List the groups and classes that a message can address", groups).filtered();
    api.get("/groups/{group}", "group", "Get a group or class", group).filtered();
    api.get("/groups/{group}/members", "group-members", "List the members of a group or class", members)
        .filtered();
}

pub(super) async fn reports(core: &CoreHandle) -> Result<Vec<GroupReport>, Problem> {
    let mut reports = Vec::new();
    for summary in core.query(Core::group_summaries).await? {
        reports.push(with_member_count(core, summary).await?);
    }
    Ok(reports)
}

/// Describes what would happen to a message for a group: the steps, and whether any device would get it.
pub(super) async fn describe_route(
    (core, hub): (&CoreHandle, Option<&Arc<Shard>>),
    address: DeviceName,
) -> Result<(Vec<String>, bool), Problem> {
    let of_all = match hub {
        Some(hub) => super::gather::group(hub, address)
            .await
            .or_else(|it| if it.is_unavailable() { Err(it) } else { Ok(None) })?,
        None => None,
    };
    let group = match (of_all, core.query(move |core| core.group_summary(&address)).await?) {
        (Some(group), _) => group,
        (None, Ok(summary)) => with_member_count(core, summary).await?,
        (None, Err(unknown)) => return Ok((vec![unknown.detail], false)),
    };
    let kind = if group.kind == "class" { "class" } else { "group" };
    let mut steps = vec![
        format!("{kind} {} has {}; each gets a copy.", group.name, human::count(group.devices, "device")),
        format!("Users that may send to it: {}.", group.describe_senders()),
    ];
    steps.extend(group.warnings.iter().map(|warning| format!("Warning: {warning}.")));
    Ok((steps, group.devices > 0 && !group.senders.is_empty()))
}

async fn groups(context: Context, _: NoParams, _: NoParams) -> Result<Vec<GroupReport>, Problem> {
    let mut groups = reports(&context.backend.core).await?;
    groups.retain(|group| {
        group_or_class_address(&group.name).is_ok_and(|it| context.scope().covers_group(&it))
    });
    Ok(groups)
}

async fn group(context: Context, path: GroupPath, _: NoParams) -> Result<GroupReport, Problem> {
    let (core, address) = (&context.backend.core, address(&context, &path)?);
    with_member_count(core, core.query(move |core| core.group_summary(&address)).await??).await
}

async fn members(context: Context, path: GroupPath, query: PageQuery) -> Result<Page<GroupMember>, Problem> {
    let (address, limit) =
        (address(&context, &path)?, query.limit.unwrap_or(PAGE_MEMBERS_MAX).clamp(1, PAGE_MEMBERS_MAX));
    let after = query.after.as_deref().map(DeviceName::parse_name_or_class).transpose();
    let mut after = after.map_err(|error| Problem::malformed(format!("`after`: {error}")))?;
    let mut items = Vec::new();
    loop {
        let max = limit - items.len();
        let (found, next) =
            context.backend.core.query(move |core| core.member_reports(&address, after, max)).await??;
        items.extend(found);
        if next.is_none() || items.len() == limit {
            return Ok(Page { items, next: next.map(|name| name.to_string()) });
        }
        after = next;
    }
}

/// Parses a group's name. A limited role sees only its own groups, because another may have other devices.
fn address(context: &Context, GroupPath { group }: &GroupPath) -> Result<DeviceName, Problem> {
    let address = group_or_class_address(group).map_err(Problem::malformed)?;
    if !context.scope().covers_group(&address) {
        context.require_unlimited("group")?;
    }
    Ok(address)
}

async fn with_member_count(core: &CoreHandle, summary: GroupSummary) -> Result<GroupReport, Problem> {
    let GroupSummary { mut report, uncounted } = summary;
    let Some(address) = uncounted else { return Ok(report) };
    let mut after = None;
    loop {
        let page = core.query(move |core| core.member_names(&address, after)).await?;
        report.devices += page.members.len() as u64;
        after = page.next;
        if after.is_none() {
            return Ok(report);
        }
    }
}
