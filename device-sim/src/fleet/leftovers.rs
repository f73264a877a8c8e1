//! Keeps a run away from messages that are not its own: those of an earlier run, and those of real devices.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use mq_wire::{Mqod, Selector};
use mqe::device_end::{Device, DeviceSettings, DeviceState};
use mqe::frame::{Decoded, Frame, Splitter};
use mqe::{DeviceId, DeviceMessage};
use mqe_device::{DeviceError, DeviceOptions, ErrorCode};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time;

use super::client::{Client, Network, connect};
use super::disk::{Disk, MessageFilter};
use super::getter::inquire;
use super::payload::LabelError;
use super::ports::socket_factory;
use super::protocols::DeviceProtocol;
use super::shared::Shared;
use super::units::connect_once;
use crate::proxy::nth_address;

/// The number of devices that are checked at a time.
const CHECKS_MAX: usize = 256;
/// The time for which the check of a device is retried.
const RETRY_TIME: Duration = Duration::from_secs(5);
const ANSWER_TIME_MAX: Duration = Duration::from_secs(15);
const REMEDY: &str = "Use another device prefix, or pass --take-leftovers to consume such messages";

/// Returns a filter that stops the run before a device confirms a message that the run did not put.
pub(super) fn filter(shared: &Arc<Shared>, device: u32, id: DeviceId) -> Option<MessageFilter> {
    let shared =
        (shared.plan.external.is_none() && !shared.plan.takes_leftovers).then(|| Arc::clone(shared))?;
    Some(Box::new(move |envelope, payload| {
        let Ok(message @ DeviceMessage { queue, .. }) =
            DeviceMessage::from_envelope(envelope, payload.clone())
        else {
            return true;
        };
        let is_foreign = shared.label_at(device, &message) == Err(LabelError::Foreign);
        if is_foreign {
            shared.abort.send_replace(Some(format!(
                "{id} was sent a message on {queue} that is not from this run, and left it at the gateway. {REMEDY}. \
                 If an exit changes the payloads, run a scenario with check_payloads = false"
            )));
        }
        !is_foreign
    }))
}

/// Fails if leftovers would spoil the run, and returns warnings otherwise. Every device logs in, so that it is a
/// member of its groups from the start.
pub(super) async fn check(shared: Arc<Shared>) -> anyhow::Result<Vec<String>> {
    let (plan, mut warnings) = (&shared.plan, Vec::new());
    if plan.needs_reply_queue() {
        warnings.extend(check_reply_queue(&shared).await?);
    }
    if plan.takes_leftovers && !plan.has_groups() {
        return Ok(warnings);
    }
    let (mut devices, mut checks) = (plan.devices(), JoinSet::new());
    loop {
        for device in devices.by_ref().take(CHECKS_MAX.min(shared.options.connections) - checks.len()) {
            let (shared, id) = (Arc::clone(&shared), plan.device_id(device)?);
            checks.spawn(async move { (id, has_messages(&shared, device, id).await) });
        }
        match checks.join_next().await.transpose()? {
            None => return Ok(warnings),
            Some((id, Ok(has_messages))) => ensure!(
                !has_messages || plan.takes_leftovers,
                "messages are already waiting for {id}, from an earlier run or for a real device; none was consumed. {REMEDY}"
            ),
            Some((id, Err(error))) if plan.scenario.is_some() || error.is::<DeviceError>() => {
                return Err(error.context(format!("device {id}")));
            }
            // `fleet` may start before the gateway does. The filter still protects other messages.
            Some((id, Err(error))) => {
                warnings.push(format!("could not check for leftovers: device {id}: {error:#}"));
                return Ok(warnings);
            }
        }
    }
}

async fn check_reply_queue(shared: &Shared) -> anyhow::Result<Option<String>> {
    let queue = shared.options.reply_queue;
    let Some(mut connection) = connect_once(shared).await else { return Ok(None) };
    let selectors = [Selector::IA_CURRENT_Q_DEPTH, Selector::IA_MAX_Q_DEPTH, Selector::IA_OPEN_INPUT_COUNT];
    let found =
        inquire(&mut connection, Mqod { object_name: queue.into(), ..Mqod::default() }, selectors).await;
    let _ = connection.disconnect().await;
    // Messages on a queue that has readers may belong to another shard or fleet.
    let Some([depth @ (1..), maximum, 0]) = found else { return Ok(None) };
    let text = format!(
        "the reply queue {queue} is at depth {depth} of {maximum}, and this run will not read those messages; \
         remove them with CLEAR QLOCAL({queue}) in runmqsc, or use another --reply-queue"
    );
    ensure!(2 * depth < maximum, text);
    Ok(Some(text))
}

async fn has_messages(shared: &Shared, device: u32, id: DeviceId) -> anyhow::Result<bool> {
    let (protocol, tls) = (shared.plan.protocol(device), shared.tls.connector_for(id.name())?);
    let list = shared.protocols.listeners(&shared.options.gateway)[protocol.listener_index()];
    let flag = ["--gateway", "--mqtt", "--http"][protocol.listener_index()];
    let (started, limit) = (time::Instant::now(), shared.protocols.timeout.unwrap_or(ANSWER_TIME_MAX));
    let mut attempts = 0;
    loop {
        let address = nth_address(list, attempts);
        let token = shared.options.tokens.get(id.name()).unwrap_or_default();
        let attempt = async {
            if protocol == DeviceProtocol::Native {
                let settings = DeviceSettings { token, ..DeviceSettings::new(id.name()) };
                return ask_natively(
                    connect(address, tls.as_ref(), socket_factory(&shared.plan), limit).await?,
                    id,
                    settings,
                )
                .await;
            }
            let (mut store, offered) = (Disk::default().open()?, Arc::new(Notify::new()));
            let notifier = Arc::clone(&offered);
            store.filter = Some(Box::new(move |_, _| {
                notifier.notify_one();
                false
            }));
            let options =
                DeviceOptions { token, get_wait: Duration::ZERO, ..DeviceOptions::new(address, id.name()) };
            let network = Network { tls: tls.clone(), ..Network::default() };
            let client = Client::open(protocol, id, options, store, network, shared)?;
            let mut watch = client.watch();
            let status = tokio::select! {
                () = offered.notified() => return Ok(true),
                status = watch.wait_for(|it| it.empty > 0 || it.error.is_some() || it.trouble.is_some() || client.is_downloading()) => status?.clone(),
            };
            if client.is_downloading() {
                return Ok(true);
            }
            status.error.map_or(Ok(()), Err)?;
            status.trouble.map_or(Ok(false), |trouble| Err(anyhow::Error::msg(trouble)))
        };
        attempts += 1;
        match time::timeout(limit, attempt).await.context("no answer").and_then(|answer| answer) {
            Err(error) if error.is::<DeviceError>() => {
                return Err(error.context("cannot log in; check its name and --token-file"));
            }
            Err(_) if started.elapsed() < RETRY_TIME || attempts < list.split(',').count() => {
                time::sleep(Duration::from_millis(50)).await;
            }
            answer => {
                return answer
                    .with_context(|| format!("cannot log in at {flag} {list} (a TLS listener needs --ca)"));
            }
        }
    }
}

/// Sends only HELLO, whose answer has the number of waiting messages. A complete login would replace the state of
/// a real device with the same name.
async fn ask_natively(
    mut socket: Box<dyn mq_client::Transport>,
    id: DeviceId,
    settings: DeviceSettings,
) -> anyhow::Result<bool> {
    let now = std::time::Instant::now();
    let mut protocol = Device::new(now, settings, DeviceState::default()).with_id(id);
    protocol.connected(now);
    while let Some(bytes) = protocol.poll_output() {
        socket.write_all(&bytes).await?;
    }
    socket.flush().await?;
    let (mut frames, mut buffer) = (Splitter::new(64 * 1024), [0; 512]);
    loop {
        if let Some(frame) = frames.next_frame()? {
            return match Frame::decode(&frame)?.1 {
                Decoded::Frame(Frame::Welcome(welcome)) => Ok(welcome.waiting > 0),
                Decoded::Frame(Frame::Error { retry_after_ms: 1.., text, .. }) => {
                    Err(anyhow::Error::msg(text))
                }
                Decoded::Frame(Frame::Error { code, text, .. }) if code != ErrorCode::MOVED => {
                    Err(DeviceError::Refused { code, text }.into())
                }
                _ => Ok(false),
            };
        }
        let length = socket.read(&mut buffer).await?;
        ensure!(length > 0, "the gateway closed the connection");
        frames.extend(&buffer[..length]);
    }
}
