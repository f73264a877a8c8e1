//! The hub's task for each member, which sends it the topology and asks for its status.

use std::sync::Arc;
use std::time::Duration;

use super::{Client, RETRY_DELAY, Shard};
use crate::core::sharding::{MemberName, MemberStatus, Topology};
use crate::core::{CoreHandle, Stopped};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn run(shard: Arc<Shard>, name: MemberName) {
    // Reconnect to the core after each journal recovery.
    while let Ok(core) = shard.core.live_connection().await {
        let Err(Stopped) = poll(&shard, &core, name).await;
        tokio::time::sleep(RETRY_DELAY).await;
    }
    std::future::pending::<()>().await;
}

async fn poll(
    shard: &Arc<Shard>,
    core: &CoreHandle,
    name: MemberName,
) -> Result<std::convert::Infallible, Stopped> {
    let mut client = Client::new(shard, name);
    let mut its_version = None;
    let mut last_error = None;
    loop {
        let topology = core.update_durably(|core, _| core.placement.topology()).await?;
        let Some(member) = topology.member(name) else {
            shard.changed_since(topology.version).await;
            continue;
        };
        let offered = (its_version != Some(topology.version)).then(|| Topology::clone(&topology));
        let asked_at = Some(crate::clock::instant());
        let contact = client.status(offered).await.map_err(|error| error.to_string());
        let contact = contact.map(|status| MemberStatus { asked_at, ..status });
        its_version = contact.as_ref().ok().map(|status| status.version);
        let error = contact.as_ref().err().cloned();
        match (&last_error, &error) {
            (None, Some(error)) => tracing::warn!(member = %name, error, "lost contact with a member"),
            (Some(_), None) => tracing::info!(member = %name, "in contact with a member again"),
            _ => {}
        }
        last_error = error;
        let expects_letters = contact.as_ref().ok().and_then(|status| status.expects_letters);
        let recorded = core.update(move |core, turn| {
            core.placement.record_contact(name, contact, &mut core.presence, &mut core.stores, turn);
            core.may_have_letters(turn)
        });
        let (may_have_letters, _) = recorded.await?;
        if expects_letters == Some(!may_have_letters) {
            // The next status shows whether this has arrived.
            _ = client.expect_letters(may_have_letters).await;
        }
        let is_awaited = topology.is_in_step(name) || member.is_draining && name != shard.hub;
        let pause = if is_awaited || last_error.is_some() { RETRY_DELAY } else { POLL_INTERVAL };
        _ = tokio::time::timeout(pause, shard.changed_since(topology.version)).await;
    }
}
