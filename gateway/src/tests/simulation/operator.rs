//! The simulated operator of a service. While faults are injected, it acts at random. Afterwards it only
//! unblocks the queues that it blocked, and fixes the problems that `status`, `devices list` and `park list`
//! show. Everything else must recover automatically.

mod letters;
mod members;
mod remedies;
mod rollouts;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use mq_wire::MsgId;
use mqe::area::CopyRef;
use qmgr::TransactionalPut;
use sha2::{Digest, Sha512};

use super::application::{id, to_mq};
use super::context::{chance, pick, random_below, random_duration};
use super::feature::Feature::*;
use super::history::Event;
use super::host::Host;
use super::run::{Status, crowd_copies};
use super::scenario::{GROUP_MEMBERS, PASSWORD, REMOVED_DEVICE, SecondaryHttp, UNKNOWN_DEVICE, device_name};
use super::scenario::{MISSPELT_NAME, ROAMING_DEVICE, crowd};

use crate::admin::AdminService;
use crate::audit::Actor;
use crate::core::scan_copies;
use crate::core::tests::recount::Recount;
use crate::core::{CopyScan, Core};
use crate::schema::{
    BatchRequest, CopyFilter, DevicePassword, DeviceQuery, Intake, MessageQuery, MoveTarget, Operation,
    ParkAct, RemoveMode, SourceAct,
};
use crate::service::api::backend::Backend;
use crate::service::api::{batch, messages, send};

pub(super) const DEAD_LETTER_QUEUE: &str = "DEV.DEAD.LETTER.QUEUE";
const UNBLOCKED: &str = "MAXDEPTH(5000) PUT(ENABLED)";
/// With `DueWhileFull`, the dead-letter queue refuses puts until well after the series of scheduled messages are due.
const INHIBITED_UNTIL: Duration = Duration::from_secs(20);
const ACTION_INTERVAL_MS_MAX: u64 = 2_500;

pub(super) struct Operator<'a> {
    pub(super) host: &'a Host,
    pub(super) admin: Arc<Backend>,
}

impl Operator<'_> {
    pub(super) async fn run(&self) -> Infallible {
        let run = &self.host.run;
        self.add_first_members().await;
        while self.host.is_gateway() && run.awaits_group() {
            let devices = GROUP_MEMBERS.skip(1).map(device_name).collect();
            match self.perform(Operation::AddToGroup { group: "north".to_owned(), devices }).await {
                Ok(_) => run.record_global(Event::GroupFilled),
                Err(_) => tokio::time::sleep(Duration::from_millis(100)).await,
            }
        }
        while !run.faults_have_stopped() {
            self.block_or_unblock_queues().await;
            self.recount().await;
            if self.host.peer_name().is_some() {
                self.move_schedule().await;
            }
            if let Some(peer) = self.host.peer_name().filter(|_| chance(20)) {
                self.move_roaming_device(peer).await;
            }
            if run.scenario.has(SetAside) {
                self.set_aside_at_random().await;
            }
            self.retry_dead_letters().await;
            if self.host.is_gateway() {
                self.resize_at_random().await;
                self.steer_at_random().await;
                self.act_at_random().await;
            } else if self.host.is_shard() && chance(30) {
                self.control_sources(SourceAct::Start).await;
            }
            tokio::time::sleep(random_duration(ACTION_INTERVAL_MS_MAX)).await;
        }
        for queue in ["REPORTS", "EVENTS", "SALES", DEAD_LETTER_QUEUE] {
            while !self.alter(queue, UNBLOCKED).await {
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        }
        self.retry_dead_letters().await;
        let mut keeps_versions = self.host.is_gateway();
        loop {
            if let Some(status) = self.read_status().await {
                self.fix_reported_problems(&status).await;
                if keeps_versions {
                    keeps_versions = self.finish_rollouts(&status).await;
                }
                if run.is_settled() && crowd_copies(&status.report) > 0 {
                    for device in crowd() {
                        self.operate(Operation::PurgeDevice { device }).await;
                    }
                }
                run.status.lock().unwrap().insert(self.host.name, status);
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    /// Compares the service's totals with its disk, unless the core is busy.
    async fn recount(&self) -> Option<Recount> {
        let disk = Arc::clone(&self.host.disk);
        let core = self.admin.core.live_connection().await.ok()?;
        let recount = core.update(move |core, turn| core.recount(turn, || disk.content()));
        let recount = recount.await.ok()?.0?;
        let violation = |difference| Event::Violation(format!("{}: {difference}", self.host.name));
        self.host.run.record_global(recount.differences.first().map_or(Event::Recounted, violation));
        Some(recount)
    }

    /// Sometimes sends the roaming device's scheduled messages after it, if `devices show` finds that it has left some behind.
    async fn move_schedule(&self) {
        let run = &self.host.run;
        let device = device_name(ROAMING_DEVICE);
        let Ok(shown) = self.admin.device(&device).await else { return };
        if shown.scheduled == 0 || shown.device.moving.is_none() || chance(30) {
            return;
        }

        run.record_global(Event::ScheduleMoveRequested);
        if self.operate(Operation::MoveScheduled { device }).await && self.host.is_gateway() {
            run.record_global(Event::ScheduleMoved);
        }
    }

    async fn move_roaming_device(&self, peer: &str) {
        let device = device_name(ROAMING_DEVICE);
        if chance(15) {
            self.operate(Operation::AbandonMove { device }).await;
        } else if self.operate(Operation::MoveDevice { device, to: MoveTarget::Peer(peer.to_owned()) }).await
        {
            let event = if self.host.is_gateway() { Event::DepartureStarted } else { Event::ReturnStarted };
            self.host.run.record_global(event);
        }
    }

    async fn block_or_unblock_queues(&self) {
        let queues = [
            (BlockedReplyQueue, "REPORTS"),
            (BlockedPutQueue, "SALES"),
            (Presence, "EVENTS"),
            (BlockedDeadLetterQueue, DEAD_LETTER_QUEUE),
        ];
        for (feature, queue) in queues {
            let run = &self.host.run;
            if queue == DEAD_LETTER_QUEUE && run.scenario.has(DueWhileFull) && run.now() < INHIBITED_UNTIL {
                self.alter(queue, "PUT(DISABLED)").await;
            } else if run.scenario.has(feature) && chance(30) {
                self.alter(
                    queue,
                    pick(&["MAXDEPTH(0)", "MAXDEPTH(1)", "PUT(DISABLED)", UNBLOCKED, UNBLOCKED]),
                )
                .await;
            }
        }
    }

    /// Gives the devices that use only MQTT a new hash of their password, which disconnects them.
    async fn import_passwords(&self) {
        let salt = [random_below(256) as u8; 12];
        let output = Sha512::digest([PASSWORD.as_bytes(), &salt].concat());
        let hash = format!("$6${}${}", BASE64_STANDARD.encode(salt), BASE64_STANDARD.encode(output));
        let devices = (self.host.run.scenario.devices[..UNKNOWN_DEVICE].iter().enumerate())
            .filter(|(_, device)| device.mqtt().is_some() && device.secondary_http == SecondaryHttp::No)
            .map(|(index, _)| DevicePassword { device: device_name(index), password_hash: hash.clone() });
        self.operate(Operation::ImportPasswords { devices: devices.collect() }).await;
    }

    async fn send_due_messages(&self) {
        let run = &self.host.run;
        for message in run
            .scenario
            .messages
            .iter()
            .filter(|message| message.is_from_operator && message.due <= run.now())
        {
            if run.history().events_for_message(message.number).any(|event| *event == Event::SendStarted) {
                continue;
            }
            run.record(message.number, Event::SendStarted);
            let (od, md, body) = to_mq(message);
            let put =
                TransactionalPut { queue: od.object_name.into(), q_mgr: od.object_q_mgr_name, md, body };
            match send::submit(&self.admin, put, None, &crate::schema::Scope::default()).await {
                Ok(_) => run.record(message.number, Event::Accepted),
                Err(problem) if problem.is_unavailable() => {}
                Err(_) => run.record(message.number, Event::Refused),
            }
        }
    }

    /// Pauses or resumes every device.
    async fn operate_in_bulk(&self, operation: fn(String) -> Operation) {
        let request = BatchRequest {
            operations: (0..=REMOVED_DEVICE).map(device_name).map(operation).collect(),
            dry_run: false,
        };
        let outcome = match self.gather("/operate/batch", &request).await {
            Some(outcome) => outcome,
            None => batch::perform(&self.admin, &Actor::with_name("token", "operator"), request).await,
        };
        self.host.run.record_global(Event::Note(format!("{outcome:?}")));
    }

    async fn act_at_random(&self) {
        let (run, scenario) = (&self.host.run, &self.host.run.scenario);
        if scenario.has(Reloads) && chance(30) {
            self.reload(Some(random_below(2) as usize)).await;
        }
        let last_due =
            scenario.messages.iter().rposition(|message| message.due <= run.now() && message.wants_summary);
        if let Some(number) = last_due.filter(|_| scenario.has(Cancellations) && chance(30)) {
            run.record(number, Event::CancelRequested);
            self.operate(Operation::CancelMessage { message_id: MsgId(id(b'M', number)).to_string() }).await;
        }
        self.send_due_messages().await;
        if scenario.has(Passwords) && chance(15) {
            self.import_passwords().await;
        }
        if scenario.has(UnknownDevice) && chance(5) {
            self.operate(Operation::AddDevice { device: device_name(UNKNOWN_DEVICE) }).await;
        }
        if scenario.has(Misspelt) && chance(40) {
            self.redirect_misspelt().await;
        }
        if scenario.has(RemovedDevice) && chance(10) {
            let mode = pick(&[RemoveMode::Return, RemoveMode::Purge, RemoveMode::Drain]);
            if mode == RemoveMode::Purge {
                run.record_global(Event::Purge { device: Some(REMOVED_DEVICE) });
            }
            self.remove_device(mode).await;
        }
        if chance(30) {
            self.control_sources(SourceAct::Start).await;
        }
        if !scenario.has(OperatorActions) {
            return;
        }
        let mut scheduled =
            scenario.messages.iter().filter(|it| it.not_before > Some(run.now()) && run.is_sent(it.number));
        if let Some(device) = scheduled.find_map(|message| message.recipients().next())
            && chance(15)
        {
            self.purge(device).await;
        }

        let index = random_below(scenario.devices.len() as u64) as usize;
        let device = device_name(index);
        let operation = match random_below(16) {
            0 if chance(30) => return self.operate_in_bulk(|device| Operation::PauseDevice { device }).await,
            2 => return self.operate_in_bulk(|device| Operation::ResumeDevice { device }).await,
            0..=1 => Operation::PauseDevice { device },
            3..=4 => Operation::ResumeDevice { device },
            5 => Operation::DisableDevice { device, intake: Intake::Keep },
            6 => {
                run.record_global(Event::RefuseNewMessages { device: index });
                Operation::DisableDevice { device, intake: Intake::Refuse }
            }
            7..=9 => return self.enable(index).await,
            10 => return self.purge(index).await,
            11 => {
                let messages =
                    messages::device_messages(&self.admin.core, &device, MessageQuery::default()).await;
                let Some(message) = messages.ok().and_then(|mut page| page.items.pop()) else { return };
                let number = run.history().message_in(self.host.name, message.id.parse().unwrap());
                match number {
                    Some(number) if !scenario.has(Sharding) => run.record(number, Event::RemovalRequested),
                    // The message is not on the disk yet, or its id may be that of another at a member.
                    _ => run.record_global(Event::Purge { device: Some(index) }),
                }
                Operation::RemoveMessage { device, id: message.id, force: false }
            }
            12 if chance(30) => {
                run.record_global(Event::Purge { device: None });
                Operation::Park { act: ParkAct::Purge, device: None }
            }
            13 => Operation::ReloadExits {},
            _ => return self.control_sources(pick(&[SourceAct::Stop, SourceAct::Pause])).await,
        };
        self.operate(operation).await;
    }

    async fn read_status(&self) -> Option<Status> {
        let at = self.host.run.now();
        let (report, health) = self.admin.status_and_health().await.ok()?;
        let mut diagnoses = Vec::new();
        let waiting =
            messages::devices(&self.admin.core, DeviceQuery { waiting: true, ..DeviceQuery::default() })
                .await;
        let waiting = waiting.into_iter().flat_map(|page| page.items);
        for device in waiting.filter(|device| device.class.as_deref() != Some("crowd")) {
            let diagnosis_text = self.admin.device(&device.name).await.map(|diagnosis| diagnosis.why);
            diagnoses.push(format!("{}: {:?}", device.name, diagnosis_text.unwrap_or_default()));
        }
        let count = self.host.run.scenario.messages.len();
        let scan = |number| {
            CopyScan::new(MsgId(id(b'M', number)), CopyRef::MIN, Some((CopyFilter::All, usize::MAX)))
        };
        let read_records = move |core: &Core| {
            (0..count).map(|number| scan_copies(scan(number), &core.placement, &core.stores).listed).collect()
        };
        let completed = self.read_completed().await?;
        let records = self.admin.core.query(read_records).await.ok()?;
        let tallies = self.admin.core.exit_state().list("tally", &Default::default(), usize::MAX).into_iter();
        let tallies = tallies
            .map(|it| (String::from_utf8(it.key).unwrap(), super::exits::tally_count(&it.value)))
            .collect();
        let standings = self.read_standings().await;
        Some(Status {
            at,
            report,
            health,
            diagnoses,
            records,
            completed,
            standings,
            tallies,
            recount: self.recount().await,
        })
    }

    async fn redirect_misspelt(&self) -> bool {
        let device = MISSPELT_NAME.to_owned();
        self.operate(Operation::RedirectParked { device, to: device_name(UNKNOWN_DEVICE) }).await
    }

    async fn enable(&self, device: usize) {
        if self.operate(Operation::EnableDevice { device: device_name(device) }).await {
            self.host.run.record_global(Event::Enabled { device });
        }
    }

    async fn purge(&self, device: usize) {
        let run = &self.host.run;
        let started = run.now();
        run.record_global(Event::Purge { device: Some(device) });
        if self.operate(Operation::PurgeDevice { device: device_name(device) }).await {
            run.record_global(Event::Emptied { device, started, is_purge: true });
        }
    }

    async fn remove_device(&self, mode: RemoveMode) {
        let run = &self.host.run;
        let started = run.now();
        run.record_global(Event::DeviceRemovalRequested);
        let operation = Operation::RemoveDevice { device: device_name(REMOVED_DEVICE), mode, force: false };
        // A member does not have the scheduled messages.
        if self.operate(operation).await && mode != RemoveMode::Drain && self.host.is_gateway() {
            run.record_global(Event::Emptied {
                device: REMOVED_DEVICE,
                started,
                is_purge: mode == RemoveMode::Purge,
            });
        }
    }

    async fn control_sources(&self, act: SourceAct) {
        self.operate(Operation::Source { name: None, act, new_queue_manager: false, outbox: None }).await;
    }

    async fn reload(&self, limits: Option<usize>) {
        self.host.write_config(limits);
        self.host.run.record_global(Event::Note(format!("the configuration file has the limits {limits:?}")));
        self.operate(Operation::Reload { remove: None, dry_run: false }).await;
    }

    /// Returns whether the operation succeeded.
    async fn operate(&self, operation: Operation) -> bool {
        self.host.run.record_global(Event::Note(format!("{}: {operation:?}", self.host.name)));
        let outcome = self.perform(operation).await;
        if let Err(error) = &outcome {
            self.host.run.record_global(Event::Note(format!("the operation failed: {error}")));
        }
        if self.host.is_gateway() {
            self.host.run.record_global(Event::OperationEnded);
        }
        outcome.is_ok()
    }

    /// Returns whether the queue was altered.
    async fn alter(&self, queue: &str, attributes: &str) -> bool {
        let command = format!("ALTER QLOCAL({queue}) {attributes}");
        self.host.run.record_global(Event::Note(format!("{}: {command}", self.host.name)));
        let is_put_queue = queue == "SALES" && self.host.is_gateway();
        if is_put_queue && attributes != UNBLOCKED {
            self.host.run.record_global(Event::PutQueueBlocked);
        }

        let response = self.admin.mqsc(&command.as_str().into(), Actor::with_name("token", "operator")).await;
        let is_altered = response.is_ok_and(|response| !response.failed);
        if is_put_queue && attributes == UNBLOCKED && is_altered {
            self.host.run.record_global(Event::PutQueueUnblocked);
        }
        is_altered
    }
}
