//! Finds the resends that were queued for a device here, before it moved from the gateway that had their first messages.

use std::collections::BTreeSet;

use bytes::Bytes;
use mqe::{DeviceMessage, DeviceName};
use store::Id;
use tokio::sync::oneshot;

use crate::core::{
    Command, Core, CoreHandle, InspectCommand, InspectedMessage, Lane, MessageOperation, MessageOwner,
    QueuedOrder,
};
use crate::schema::Problem;
use crate::{clock, system};

/// The number of messages that are checked at once.
const PAGE_MESSAGES: usize = 1_000;

/// Withdraws the resends for devices whose move is about to end, after which a resend would replace the versions that have moved.
/// Returns the devices with one that cannot be withdrawn yet. Nothing of the search is stored, because each attempt repeats it.
pub(crate) async fn withdraw(
    core: &CoreHandle,
    devices: BTreeSet<DeviceName>,
) -> anyhow::Result<Vec<DeviceName>> {
    if devices.is_empty() || !core.exit_state().has_keys() {
        return Ok(Vec::new());
    }
    let select = move |core: &Core| {
        let now_ms = clock::now().wall_ms;
        let (undecided, mut others): (Vec<_>, Vec<_>) = devices
            .iter()
            .partition(|device| core.placement.has_undecided_resend(device, &core.stores, now_ms));
        others.retain(|device| core.placement.may_have_resends(device, &core.stores));
        (undecided, others)
    };
    let (undecided, suspects) = core.query(select).await?;
    for device in suspects {
        search_queue(core, device).await?;
    }
    Ok(undecided)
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
        let next = page.last().map(|last| Id::from_u64(last.view.id.as_u64() + 1));
        let orders = system::blocking(move || Vec::from_iter(page.iter().filter_map(order_in))).await?;
        operate(core, device, |responder| MessageOperation::WithdrawResends { orders, responder }).await?;
        let Some(next) = next else { return Ok(()) };
        from = next;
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
