//! The routes that show and change the members of a sharded gateway.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::Arc;

use mqe_exits::Deduplicate;
use serde_json::json;
use tokio::task::JoinSet;

use super::backend::Backend;
use super::routes::Context;
use crate::admin::ApiBuilder;
use crate::admin::params::NoParams;
use crate::clock;
use crate::core::sharding::{Contact, Member, MemberName, ShardingError, Topology};
use crate::core::{Core, CoreHandle};
use crate::schema::{
    MemberChange, MemberReport, MembersReport, OperationReport, Problem, ProblemKind, StatusReport,
    StepReport, human,
};
use crate::settings::is_address_list;
use crate::sharding::{CallError, Client, Shard};

const CONTACT_TIME_MAX: std::time::Duration = std::time::Duration::from_secs(1);
const REQUEST_BYTES_MAX: usize = 64 << 10;
/// The time after which a move of slots is a problem.
const STALLED_AFTER_MS: u64 = 30_000;

pub(super) fn routes(api: &mut ApiBuilder<Backend>) {
    api.get(
        "/members",
        "members",
        "List the members of a sharded gateway",
        |context: Context, NoParams {}, NoParams {}| async move {
            report(&context.backend, current_contacts(context.backend.hub()?).await).await
        },
    );
    let summary = "Add or drain a member, or accept a restored store";
    api.post(
        "/members/change",
        "change-members",
        summary,
        REQUEST_BYTES_MAX,
        |context, request: MemberChange| async move {
            context.run_audited("change-members", json!(request), change(&context.backend, request)).await
        },
    );
}

impl From<ShardingError> for Problem {
    fn from(error: ShardingError) -> Self {
        Self::refused(error)
    }
}

impl From<CallError> for Problem {
    fn from(error: CallError) -> Self {
        if matches!(error, CallError::Refused(_)) { Self::refused(error) } else { Self::unavailable(error) }
    }
}

impl Backend {
    pub(crate) fn hub(&self) -> Result<&Arc<Shard>, ShardingError> {
        let shard = self.shard.as_ref().ok_or(ShardingError::NotSharded)?;
        if shard.is_hub() { Ok(shard) } else { Err(ShardingError::NotTheHub) }
    }
}

/// Calls every member. One that is slow to respond is left out.
async fn current_contacts(shard: &Arc<Shard>) -> BTreeMap<MemberName, Contact> {
    let mut calls = JoinSet::new();
    for &Member { name, .. } in &shard.topology().members {
        let mut client = Client::new(shard, name);
        calls.spawn(async move {
            let status = tokio::time::timeout(CONTACT_TIME_MAX, client.status(None)).await.ok()?;
            Some((name, status.map_err(|error| error.to_string())))
        });
    }
    calls.join_all().await.into_iter().flatten().collect()
}

/// Describes the members. For one that is not in `current`, it uses the hub's last regular call.
async fn report(
    backend: &Backend,
    mut current: BTreeMap<MemberName, Contact>,
) -> Result<MembersReport, Problem> {
    let digests = backend.hub()?.digests();
    let read = |core: &Core| {
        (
            core.placement.topology(),
            core.placement.member_contacts(&core.stores),
            core.placement.pending_answers(),
        )
    };
    let (topology, contacts, answers_pending) = backend.core.query(read).await?;
    let members = contacts.into_iter().map(|(member, contact, queued_at_hub)| {
        let contact = current.remove(&member.name).or(contact);
        let unknown_owner = topology.unknown_owner.map(|name| ShardingError::UnknownOwner(name).to_string());
        let status = contact.clone().and_then(Result::ok);
        let responds = status.is_some();
        let status = status.unwrap_or_default();
        MemberReport {
            name: member.name.to_string(),
            slots: member.slots.len() as u64,
            is_draining: member.is_draining,
            responds,
            version: status.program,
            has_older_node: status.has_older_node,
            devices: status.devices,
            messages: status.messages,
            queued_at_hub,
            queued_at_member: status.queued,
            problem: unknown_owner.or(contact.and_then(|contact| problem(&member, contact, &digests))),
            listeners: member.endpoints.listeners,
            address: member.address,
        }
    });
    let step = topology.step.as_ref().map(|step| StepReport {
        from: step.from.to_string(),
        to: step.to.to_string(),
        slots: step.slots.len() as u64,
        phase: step.phase.name().to_owned(),
        began_ms: step.began_ms,
    });
    Ok(MembersReport {
        members: members.collect(),
        slots_to_move: topology.slots_to_move() as u64,
        step,
        answers_pending,
    })
}

fn problem(member: &Member, contact: Contact, own_digests: &BTreeMap<String, String>) -> Option<String> {
    let name = member.name;
    let status = match contact {
        Ok(status) if status.store == member.store => status,
        Ok(_) => return Some(ShardingError::OtherStore(name).to_string()),
        Err(error) => return Some(format!("member {error}; the messages for its devices wait at the hub")),
    };
    let differing = own_digests
        .iter()
        .filter(|(part, digest)| status.digests.get(*part).is_some_and(|its| its != *digest));
    let differing = Vec::from_iter(differing.map(|(part, _)| part.as_str())).join(", ");
    let differs = (!differing.is_empty()).then(|| {
        format!(
            "member {name} differs from the hub in {differing}: correct its configuration, and run `reload`"
        )
    });
    differs.or(status
        .obstacle
        .map(|obstacle| format!("member {name} neither gives nor takes slots, because {obstacle}")))
}

/// Adds the members and their problems to the status of a hub.
pub(super) async fn add_to_status(backend: &Backend, status: &mut StatusReport) -> Result<(), Problem> {
    if backend.hub().is_err() {
        return Ok(());
    }
    let report = report(backend, BTreeMap::new()).await?;
    status
        .add_problems(ProblemKind::Member, report.members.iter().filter_map(|member| member.problem.clone()));
    let now_ms = clock::now().wall_ms;
    let stalled = report.step.iter().filter(|step| step.began_ms + STALLED_AFTER_MS < now_ms);
    let stalled = stalled.map(|StepReport { from, to, slots, phase, began_ms }| {
        format!(
            "{} from {from} to {to} have been {phase} for {}, and their devices wait: fix the other problems of these members",
            human::count(*slots, "slot"),
            human::age(*began_ms, now_ms)
        )
    });
    status.add_problems(ProblemKind::Member, stalled);
    status.members = Some(report);
    Ok(())
}

/// Applies a change to the members. It is durable when this returns.
pub(crate) async fn change(backend: &Backend, request: MemberChange) -> Result<OperationReport, Problem> {
    let shard = backend.hub()?;
    let core = backend.core.live_connection().await?;
    let done = match request {
        MemberChange::Add { name, address } => vec![add(shard, &core, parse_name(&name)?, address).await?],
        MemberChange::Drain { name } => {
            let name = parse_name(&name)?;
            core.update_durably(move |core, turn| {
                core.placement.drain_member(name, &mut core.presence, &mut core.stores, turn)
            })
            .await??;
            vec![format!("{name} gives up its slots")]
        }
        MemberChange::Accept { addresses } => {
            accept(shard, &core, addresses, &deduplicating_exits(backend)).await?
        }
    };
    done.iter().for_each(|line| tracing::info!(what = line, "operator action"));
    Ok(OperationReport { done })
}

async fn add(
    shard: &Arc<Shard>,
    core: &CoreHandle,
    name: MemberName,
    address: Option<String>,
) -> Result<String, Problem> {
    let mut found = None;
    if let Some(address) = address.filter(|_| name != shard.hub) {
        let refuse = |error| Problem::refused(format!("{error}; the address must be its [sharding] listen"));
        let status = client_at(shard, name, &address)?.status(None).await.map_err(refuse)?;
        found = Some((address, status));
    }
    core.update_durably(move |core, turn| {
        core.placement.add_member(name, found, &mut core.presence, &mut core.stores, turn)
    })
    .await??;
    Ok(format!("{name} takes its share of the slots"))
}

/// Asks every member for its topology and store, and continues from the newest topology.
async fn accept(
    shard: &Arc<Shard>,
    core: &CoreHandle,
    addresses: BTreeMap<String, String>,
    deduplicating: &[String],
) -> Result<Vec<String>, Problem> {
    let addresses = addresses.into_iter().map(|(name, address)| Ok((parse_name(&name)?, address)));
    let addresses: BTreeMap<_, _> = addresses.collect::<Result<_, Problem>>()?;
    let mut newest = Topology::clone(&shard.topology());
    let mut stores = BTreeMap::new();
    let mut unreachable = BTreeMap::new();
    loop {
        let known = newest.members.iter().map(|member| (&member.name, &member.address));
        let is_asked = |name: &MemberName| stores.contains_key(name) || unreachable.contains_key(name);
        let Some((&name, address)) = addresses.iter().chain(known).find(|(name, _)| !is_asked(name)) else {
            break;
        };
        let mut client =
            if name == shard.hub { Client::new(shard, name) } else { client_at(shard, name, address)? };
        match async { Ok::<_, CallError>((client.status(None).await?, client.topology().await?)) }.await {
            Ok((status, _)) if name == shard.hub => drop(stores.insert(name, status.store)),
            Ok((status, topology)) => {
                stores.insert(name, status.store);
                let is_hub_lost =
                    newest.members.len() == 1 && addresses.contains_key(&name) && topology.members.len() > 1;
                if topology.version > newest.version || is_hub_lost {
                    newest = topology;
                }
            }
            Err(error) => drop(unreachable.insert(name, error)),
        }
    }
    // A restored hub may list a member that has been drained since.
    let needed = unreachable
        .into_iter()
        .find(|(name, _)| newest.member(*name).is_some() || addresses.contains_key(name));
    if let Some((_, error)) = needed {
        return Err(Problem::refused(format!(
            "{error}; start every member first, with an empty data directory if its own is lost"
        )));
    }
    let changed = core
        .update_durably(move |core, turn| {
            core.placement.accept_stores(
                newest,
                &stores,
                addresses,
                &mut core.presence,
                &mut core.stores,
                turn,
            )
        })
        .await?;
    let mut lines = Vec::from_iter(
        changed.iter().map(|name| format!("the gateway continues with the store that {name} has now")),
    );
    if changed.iter().any(|name| *name != shard.hub) {
        lines.extend(deduplicating.iter().map(|exit| {
            format!(
                "exit {exit} has the keys of the messages that a member has lost, and discards their resends; \
                 give those new keys, or remove theirs with `mqe-gateway exits state clear {exit} KEY`"
            )
        }));
    }
    if changed.contains(&shard.hub) {
        lines.extend(deduplicating.iter().map(|exit| {
            format!(
                "exit {exit} has lost its keys from after the hub's backup, so a resend of such a message now arrives even if \
                 the first did; until now, the members have discarded resends of the puts that the hub has lost"
            )
        }));
    }
    Ok(if lines.is_empty() { vec!["no store has changed".to_owned()] } else { lines })
}

fn deduplicating_exits(backend: &Backend) -> Vec<String> {
    let exits = backend.chain.status().exits.into_iter();
    exits.filter(|exit| exit.kind == Deduplicate::KIND).map(|exit| exit.name).collect()
}

fn client_at(shard: &Arc<Shard>, name: MemberName, address: &str) -> Result<Client, Problem> {
    if !is_address_list(address) {
        return Err(Problem::invalid(
            "address",
            format!("{address:?} is not host:port, as in \"member1.example.com:7415\""),
        ));
    }
    Ok(Client::new(shard, name).with_address(address))
}

fn parse_name(name: &str) -> Result<MemberName, Problem> {
    name.parse().map_err(|error| Problem::invalid("name", format!("{name:?}: {error}")))
}

/// Returns where a proxy finds the devices of each slot. Each line has a listener's name, a host, a port and the member's
/// slots as a hexadecimal bitmap. The host `-` is that of the hub. An empty table leaves the proxy with its last one.
pub(super) fn slot_table(topology: &Topology, now_ms: u64) -> String {
    let mut table = String::new();
    for member in
        topology.members.iter().filter(|member| !member.slots.is_empty() && topology.is_trusted(now_ms))
    {
        for (name, address) in &member.endpoints.listeners {
            let host = Some(address.ip()).filter(|host| !host.is_unspecified()).or(member.endpoints.host);
            let host = host.map_or("-".to_owned(), |host| host.to_canonical().to_string());
            // Writing to a `String` cannot fail.
            _ = writeln!(table, "{name} {host} {} {}", address.port(), hex::encode(member.slots.as_bytes()));
        }
    }
    table
}
