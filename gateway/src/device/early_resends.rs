//! Finds the resends that were queued for a device here, before it moved from the gateway that had their first messages.

use bytes::Bytes;
use mqe::peer::Request;
use mqe::{DeviceMessage, DeviceName};
use store::Id;
use tokio::sync::oneshot;

use crate::core::{
    Command, CoreHandle, InspectCommand, InspectedMessage, KeyCollisions, Lane, MessageOperation,
    MessageOwner, QueuedOrder,
};
use crate::schema::Problem;
use crate::system;

/// The number of messages that are checked at once.
const PAGE_MESSAGES: usize = 1_000;

/// Withdraws the resends for the devices whose move these requests would end. That must precede END, after which a resend would
/// replace the versions that have moved. Nothing of the search is stored, because the peer sends the keys again with each END.
pub(super) async fn withdraw(
    core: &CoreHandle,
    requests: &[(DeviceName, Request)],
    collisions: KeyCollisions,
) -> anyhow::Result<()> {
    for &(device, ref request) in requests {
        if matches!(request, Request::End(..))
            && collisions.concern(&device)
            && core.query(move |core| core.placement.may_have_resends(&device, &core.stores)).await?
        {
            search_queue(core, device).await?;
        }
    }
    Ok(())
}

async fn search_queue(core: &CoreHandle, device: DeviceName) -> anyhow::Result<()> {
    let mut from = Id::from_u64(0);
    loop {
        let page = operate(core, device, |responder| MessageOperation::List {
            from,
            count: PAGE_MESSAGES,
            responder,
        })
        .await?;
        let Some(last) = page.last() else { return Ok(()) };
        from = Id::from_u64(last.view.id.as_u64() + 1);
        let orders = system::blocking(move || Vec::from_iter(page.iter().filter_map(order_in))).await?;
        operate(core, device, |responder| MessageOperation::WithdrawResends { orders, responder }).await?;
    }
}

async fn operate<T>(
    core: &CoreHandle,
    device: DeviceName,
    operation: impl FnOnce(oneshot::Sender<Result<T, Problem>>) -> MessageOperation,
) -> anyhow::Result<T> {
    let device = MessageOwner::Device(device);
    let command =
        |responder| Command::Inspect(InspectCommand::Messages { device, operation: operation(responder) });
    core.call(Lane::Request, command).await?.map_err(|problem| anyhow::anyhow!(problem.detail))
}

/// Returns a queued message's keys. A scheduled one is checked at its time, and one that cannot be read is not delivered.
fn order_in(message: &InspectedMessage) -> Option<QueuedOrder> {
    if message.kept.is_some() {
        return None;
    }
    let envelope = message.body.open().ok()?.envelope;
    QueuedOrder::of(message.view.id, &DeviceMessage::from_envelope(&envelope, Bytes::new()).ok()?)
}
