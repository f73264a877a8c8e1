//! Finds the resends that were queued for a device here, before it moved from the gateway that had their first messages.

use bytes::Bytes;
use mqe::peer::Request;
use mqe::{DeviceMessage, DeviceName};
use store::Id;

use crate::core::{
    Command, CoreHandle, InspectCommand, InspectedMessage, KeyCollisions, Lane, MessageOperation,
    MessageOwner, PeerCommand, QueuedOrder,
};
use crate::system;

/// The number of messages that are listed at once.
const PAGE_MESSAGES: usize = 1_000;

/// Withdraws the resends for the devices whose move these requests would end. Nothing of the search is stored, because the peer
/// sends the keys again with each END.
pub(super) async fn withdraw(
    core: &CoreHandle,
    requests: &[(DeviceName, Request)],
    collisions: KeyCollisions,
) -> anyhow::Result<()> {
    let mut queued = Vec::new();
    for &(device, ref request) in requests {
        if matches!(request, Request::End(..))
            && collisions.concern(&device)
            && core.query(move |core| core.placement.may_have_resends(&device, &core.stores)).await?
        {
            queued.extend(queued_orders(core, device).await?);
        }
    }
    if !queued.is_empty() {
        let command = |responder| Command::Peer(PeerCommand::WithdrawResends { queued, responder });
        core.call(Lane::Request, command).await?;
    }
    Ok(())
}

async fn queued_orders(core: &CoreHandle, device: DeviceName) -> anyhow::Result<Vec<QueuedOrder>> {
    let mut orders = Vec::new();
    let mut from = Id::from_u64(0);
    loop {
        let list = |responder| {
            let operation = MessageOperation::List { from, count: PAGE_MESSAGES, responder };
            Command::Inspect(InspectCommand::Messages { device: MessageOwner::Device(device), operation })
        };
        let page =
            core.call(Lane::Request, list).await?.map_err(|problem| anyhow::anyhow!(problem.detail))?;
        let Some(last) = page.last() else { return Ok(orders) };
        from = Id::from_u64(last.view.id.as_u64() + 1);
        let read = move || Vec::from_iter(page.iter().filter_map(|message| order_in(message, device)));
        orders.extend(system::blocking(read).await?);
    }
}

/// Returns a queued message's keys. One that cannot be read is not delivered either.
fn order_in(
    InspectedMessage { view, kept, body, .. }: &InspectedMessage,
    device: DeviceName,
) -> Option<QueuedOrder> {
    if kept.is_some() {
        return None;
    }
    let message = DeviceMessage::from_envelope(&body.open().ok()?.envelope, Bytes::new()).ok()?;
    QueuedOrder::of(view.id, device, &message)
}
