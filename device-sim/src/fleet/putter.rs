//! The application that puts to devices: units of work over several addresses, each put again if it was not committed.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use mq_wire::{
    Ccsid, Chars, Mqmd, Mqod, Mqpmo, MsgType, ObjectName, Persistence, PutOptions, QMgrName, ReportOptions,
};
use tokio::time;

use super::books::Work;
use super::payload::{Id, Stream, Way};
use super::shared::Shared;
use super::units::{Failed, Open, Units};

/// Pause before a unit of work that was backed out is tried again.
const PAUSE: Duration = Duration::from_millis(50);

/// Puts the messages of every `mq_connections`th device.
pub(super) async fn run(shared: Arc<Shared>, worker: u32) -> anyhow::Result<()> {
    let options = &shared.options;
    let mut units =
        Units::start(Arc::clone(&shared), options.put_state_queue, format!("put {worker}")).await?;
    let devices: Vec<u32> =
        (1..=options.devices).filter(|device| device % options.mq_connections == worker).collect();
    let (count, queues, unit) =
        (devices.len() as u64, u64::from(options.queues), u64::from(options.unit_messages));
    // Round by round, so that a unit of work is for many devices.
    let id = |index: u64| {
        let (round, device) = (index / count, devices[(index % count) as usize]);
        (Stream { way: Way::Down, device, queue: (round % queues) as u32 + 1 }, (round / queues) as u32 + 1)
    };
    let all = count * options.of_device(Way::Down);
    while units.last * unit < all {
        let first = units.last * unit;
        let items: Vec<Id> = (first..all.min(first + unit)).map(id).collect();
        if !options.holds_units {
            pace(&shared, &items).await;
        }
        put(&shared, &mut units, &items).await?;
    }
    units.end().await;
    Ok(())
}

/// One unit of work, until it is committed.
async fn put(shared: &Shared, units: &mut Units, items: &[Id]) -> anyhow::Result<()> {
    loop {
        let mut in_unit = 0;
        let attempted = attempt(shared, units, items, &mut in_unit).await;
        shared.progress.in_unit.fetch_sub(in_unit, Ordering::Relaxed);
        match attempted {
            Ok(()) => break,
            Err(Failed::For(error)) => return Err(error),
            Err(Failed::InDoubt) => {
                shared.note_trouble("a unit of work of the putting application was in doubt");
                if units.was_committed().await? {
                    break;
                }
                time::sleep(PAUSE).await;
            }
        }
    }
    Ok(())
}

async fn attempt(shared: &Shared, units: &mut Units, items: &[Id], in_unit: &mut u64) -> Result<(), Failed> {
    units.begin().await?;
    for item in items {
        let Open { connection, .. } = units.open()?;
        let (stream, _) = *item;
        let (od, to) = address(shared, stream);
        let mut md = Mqmd {
            format: Chars::cut("MQSTR"),
            ccsid: Ccsid::UTF_8,
            persistence: Persistence::PERSISTENT,
            ..Mqmd::default()
        };
        if shared.options.request_reply {
            md.msg_type = MsgType::REQUEST;
            md.reply_to_q = shared.options.reply_queue;
            md.report = ReportOptions::PASS_CORREL_ID;
            md.correl_id = shared.correl_id(stream.device % shared.options.mq_connections);
        }
        let options = PutOptions::SYNCPOINT | PutOptions::NEW_MSG_ID | PutOptions::FAIL_IF_QUIESCING;
        let pmo = Mqpmo { options, ..Mqpmo::default() };
        let payload = shared.payload(*item, shared.elapsed_us());
        if let Err(error) = connection.put1(od, md, pmo, payload).await {
            return Err(units.failed(format!("cannot put to {to}"), error));
        }
        *in_unit += 1;
        shared.progress.in_unit.fetch_add(1, Ordering::Relaxed);
    }
    if shared.options.holds_units {
        pace(shared, items).await;
    }
    units.commit(Work { sent: items.to_vec(), ..Work::default() }).await
}

async fn pace(shared: &Shared, items: &[Id]) {
    let at = shared.put_at(Way::Down, items.len() as u32);
    // A timer that is due already still waits for the clock's next tick.
    if at > time::Instant::now() {
        time::sleep_until(at).await;
    }
}

fn address(shared: &Shared, stream: Stream) -> (Mqod, String) {
    let options = &shared.options;
    let Stream { device, queue, .. } = stream;
    let name =
        format!("{}{}{}{device:05}", options.queue_text(queue), options.separator, options.device_prefix);
    let via: QMgrName = options.via;
    let to = format!("{name} at {via}");
    // The options were checked: names of the highest numbers are names.
    let od = Mqod { object_name: ObjectName(Chars::cut(&name)), object_q_mgr_name: via, ..Mqod::default() };
    (od, to)
}
