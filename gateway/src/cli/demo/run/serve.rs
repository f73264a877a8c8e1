//! `demo --serve`: keeps an application and a fleet running, with some faults to find in the console.

use std::io::{self, Write};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use device_sim::device::{Device, DeviceOptions, StateLocation, text_message};
use mq_client::Connection;
use mq_wire::{FormatName, GetOptions, Mqgmo, Mqmd, Mqod, Mqpmo, OpenOptions, Persistence};
use mqe::fields::Value;
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::GATEWAY;
use super::child::Service;
use crate::admin::Operators;
use crate::erased::boxed;
use crate::schema::{Grant, Intake, Operation, Role};
use crate::settings::DEFAULT_FILE;

const CONFIG: &str = r#"
[devices]
onboarding = "pattern"
events_queue = "DEV.QUEUE.3"
[[class]]
name = "shops"
pattern = "SHOP*"
newest_only = ["PRICES"]
[[class]]
name = "pumps"
pattern = "PUMP*"
[[group]]
name = "north"
pattern = "SHOP00*"
"#;
const REPLY_QUEUE: &str = "DEV.QUEUE.1";
const EVENTS_QUEUE: &str = "DEV.QUEUE.3";
const UPDATE_QUEUE: &str = "SOFTWARE";
const WATCHED_DEVICE: &str = "SHOP0002";
const PUT_INTERVAL: Duration = Duration::from_millis(25);
/// A price list follows this many orders.
const PRICE_LIST_INTERVAL: u32 = 1_000;
/// The time without a message after which a device disconnects.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3);

/// Runs until SIGINT or SIGTERM.
pub(crate) async fn serve(devices: u32) -> anyhow::Result<()> {
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    let directory = tempfile::tempdir().context("cannot create a temporary directory")?;
    std::fs::write(directory.path().join(DEFAULT_FILE), CONFIG)?;
    let service = Service::start(directory.path()).await?;
    let token = Operators::update_file(&service.data(), |operators| {
        operators.add("demo", Grant::unlimited(Role::Admin), None)
    })?;
    let mut application = Connection::connect(&service.connect_options()?).await?;
    inject_faults(&service, &mut application).await?;
    service
        .operate(Operation::AddToGroup { group: "pilot".to_owned(), devices: [2, 6].map(device_name).into() })
        .await?;
    start_rollout(&mut application).await?;

    let mut tasks = JoinSet::new();
    tasks.spawn(boxed(put_orders(application, devices)));
    for queue in [REPLY_QUEUE, EVENTS_QUEUE] {
        tasks.spawn(boxed(consume(Connection::connect(&service.connect_options()?).await?, queue)));
    }
    for number in 0..devices {
        let state = directory.path().join("devices").join(device_name(number));
        tasks.spawn(boxed(connect_periodically(service.devices.clone(), number, state)));
    }
    println!(
        "{devices} simulated devices connect from time to time, take their orders and reply.\n\
         The northern shops get price lists, each of which replaces the last: follow or cancel one under Deliveries.\n\
         A software update is rolling out to the shops in waves, and some of them fail to apply it.\n\
         An application reads the presence events, and prints those of {WATCHED_DEVICE} here.\n\
         One device is paused, and there are dead letters and parked messages to find.\n\
         MQ clients can connect to {}, and commands take --data {}\n\n\
         Console: http://{}/console/login#token={token}\n\n\
         Press Ctrl-C to stop. The data is then deleted.",
        service.mq,
        service.data().display(),
        service.admin,
    );
    tokio::select! {
        biased;
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
        Some(result) = tasks.join_next() => result?.context("the simulation stopped")?,
    }
    tasks.shutdown().await;
    service.stop().await
}

fn device_name(number: u32) -> String {
    format!("{}{:04}", if number.is_multiple_of(4) { "PUMP" } else { "SHOP" }, number + 1)
}

/// Creates problems to find in the console: a paused device, dead letters whose cause has been fixed, one
/// to redirect, and messages for an unknown device.
async fn inject_faults(service: &Service, application: &mut Connection) -> anyhow::Result<()> {
    let (paused, refusing) = (device_name(6), device_name(2));
    service.operate(Operation::AddDevice { device: paused.clone() }).await?;
    service.operate(Operation::PauseDevice { device: paused.clone() }).await?;
    service.operate(Operation::AddDevice { device: refusing.clone() }).await?;
    service.operate(Operation::DisableDevice { device: refusing.clone(), intake: Intake::Refuse }).await?;
    for (order, device) in
        (0..).zip([&*refusing, &refusing, "KIOSK1", "KIOSK1"].into_iter().chain([&*paused; 25]))
    {
        put_order(application, device, order).await?;
    }
    put(application, "ORDERS", "an order without a device".to_owned()).await?;
    service.wait_for_dead_letters(3).await?;
    service.operate(Operation::EnableDevice { device: refusing }).await
}

/// Starts a rollout that lasts for a while. One of its two pilot shops is paused.
async fn start_rollout(application: &mut Connection) -> anyhow::Result<()> {
    let mut message = text_message(UPDATE_QUEUE.parse()?, "version 2.4");
    message.descriptor.persistence = Persistence::PERSISTENT;
    for (name, value) in [
        ("mqe_replace", "software"),
        ("mqe_retain", "true"),
        ("mqe_result", "true"),
        ("mqe_waves", "pilot,25%,50%,100%"),
        ("mqe_wave_failures", "25"),
        ("mqe_wave_success", "75"),
        ("mqe_wave_timeout", "90"),
    ] {
        message.properties.set(name, Value::Unicode(value.to_owned()))?;
    }
    let (md, body) = message.to_mq_with_descriptor(message.descriptor.clone());
    let object_name = format!("{UPDATE_QUEUE}%/shops").parse()?;
    let od = Mqod { object_name, object_q_mgr_name: GATEWAY.parse()?, ..Mqod::default() };
    application.put1(od, md, Mqpmo::default(), body).await?;
    Ok(())
}

async fn put_order(application: &mut Connection, device: &str, order: u32) -> anyhow::Result<()> {
    let body = format!(r#"{{"order": {order}, "item": "A-{}", "quantity": {}}}"#, order % 97, order % 9 + 1);
    put(application, &format!("ORDERS%{device}"), body).await
}

async fn put(application: &mut Connection, address: &str, body: String) -> anyhow::Result<()> {
    let (object_name, object_q_mgr_name) = (address.parse()?, GATEWAY.parse()?);
    let od = Mqod { object_name, object_q_mgr_name, ..Mqod::default() };
    let md = Mqmd {
        persistence: Persistence::PERSISTENT,
        format: FormatName::STRING,
        reply_to_q: REPLY_QUEUE.parse()?,
        ..Mqmd::default()
    };
    application.put1(od, md, Mqpmo::default(), body.into()).await?;
    Ok(())
}

/// Puts orders at a varying rate, so that the console's charts are not flat.
async fn put_orders(mut application: Connection, devices: u32) -> anyhow::Result<()> {
    for order in (0..u32::MAX).cycle() {
        let outcome = if order % PRICE_LIST_INTERVAL == PRICE_LIST_INTERVAL / 10 {
            let version = order / PRICE_LIST_INTERVAL + 1;
            put(&mut application, "PRICES%/north", format!(r#"{{"price_list": {version}}}"#)).await
        } else {
            put_order(&mut application, &device_name(order.wrapping_mul(7_919) % devices), order).await
        };
        match outcome {
            // Ignore errors that leave the connection usable, because an operator may have inhibited puts in
            // the console.
            Err(error) if !application.is_usable() => return Err(error),
            _ => sleep(PUT_INTERVAL.mul_f64(1.5 + (f64::from(order) / 300.0).sin())).await,
        }
    }
    Ok(())
}

/// Reads a queue, and prints the messages that name the watched device.
async fn consume(mut application: Connection, queue: &str) -> anyhow::Result<()> {
    let od = Mqod { object_name: queue.parse()?, ..Mqod::default() };
    let handle = application.open(od, OpenOptions::INPUT_SHARED).await?.handle;
    loop {
        let gmo = Mqgmo { options: GetOptions::WAIT, wait_interval: 10_000, ..Mqgmo::default() };
        match application.get_whole(handle, Mqmd::default(), gmo).await {
            Err(error) if error.is_broken() => return Err(error.into()),
            Err(_) => sleep(IDLE_TIMEOUT).await,
            Ok(message) => {
                let text = message
                    .as_ref()
                    .map(|message| String::from_utf8_lossy(&message.data))
                    .unwrap_or_default();
                if text.contains(WATCHED_DEVICE) {
                    writeln!(io::stdout(), "{}", user_input::escape(&text))?;
                }
            }
        }
    }
}

/// Connects one device periodically. Each device has its own offline period, between 10 and 70 seconds.
async fn connect_periodically(gateway: String, number: u32, state: PathBuf) -> anyhow::Result<()> {
    let offline = Duration::from_secs((10 + number * 37 % 61).into());
    sleep(offline * (number % 10) / 10).await;
    loop {
        let defaults = DeviceOptions::new(gateway.clone(), device_name(number).parse()?);
        // An operator may have locked the device out, in which case it tries again later.
        let _ = run_device_session(
            DeviceOptions { place: StateLocation::Directory(state.clone()), ..defaults },
            number,
        )
        .await;
        sleep(offline).await;
    }
}

async fn run_device_session(options: DeviceOptions, number: u32) -> anyhow::Result<()> {
    let mut device = Device::open(options).await?;
    while let Some(order) = device.next(IDLE_TIMEOUT).await? {
        // Only some orders get a reply, so that the lines of the chart differ.
        let reply = order.reply("done").filter(|_| order.uid.id.as_u64().is_multiple_of(3));
        let result =
            || if number % 11 == 10 { order.failed("not enough disk space") } else { order.applied() };
        let result = (order.message.queue.trimmed() == UPDATE_QUEUE.as_bytes()).then(result);
        device.answer(&[order.uid], reply.into_iter().chain(result).collect()).await?;
    }
    device.close(IDLE_TIMEOUT).await?;
    Ok(())
}
