//! Handles commands for MQTT and HTTP devices, whose session state the core stores.

use mq_wire::Reason;
use mqe::area::{Counter, SelectionUpdate, SessionAction, WillId};
use mqe::frame::Put;
use mqe::{ConnId, DeviceName, Incarnation, RequestId, Uid};
use store::{Commit, DiskSpace, Position};
use tokio::sync::oneshot;

use super::Devices;
use super::puts::{is_put_outdated, write_or_dead_letter};
use super::refusals::RefusedAction;
use crate::core::messages::DevicePut;
use crate::core::placement::Placement;
use crate::core::storage::Storage;
use crate::core::turn::{Turn, reply};
use crate::core::undelivered::policy::{Custody, Verdict};
use crate::core::unit::Unit;
use crate::core::unit::stores::Stores;
use crate::refusal::RefusedBy;

/// Changes to an MQTT connection's subscriptions, and to the messages that they match.
#[derive(Debug, Default)]
pub(crate) struct SubscriptionUpdate {
    /// The new filters; see [`mqe::area::Area::set_subscriptions`].
    pub(crate) filters: Option<Vec<(String, u8)>>,
    pub(crate) selection: SelectionUpdate,
}

/// A command for the session of an MQTT or HTTP device. If there is no session, the reply channel is dropped.
#[derive(Debug)]
pub(crate) enum SessionCommand {
    /// Applies updates to the session's state. See [`mqe::area::Area::apply_session_actions`].
    UpdateState {
        conn: ConnId,
        request: RequestId,
        steps: Vec<SessionAction>,
        subscriptions: Option<Box<SubscriptionUpdate>>,
    },
    /// Reserves an incarnation number for a device that chooses its own put sequence numbers.
    Reserve {
        conn: ConnId,
        expected: Option<mqe::area::Checkpoint>,
        responder: oneshot::Sender<(Incarnation, Position)>,
    },
    /// Selects the incarnation, and so the sequence numbering, for the next put. See
    /// [`mqe::area::Area::select_put_incarnation`].
    SetPutNumbering { conn: ConnId, reserved: Option<Incarnation>, responder: oneshot::Sender<bool> },
    /// Records a refusal that happened outside the core, for `devices show`.
    Refused { device: DeviceName, action: RefusedAction, detail: String },
    /// Requests the wills that are due.
    DueWills { responder: oneshot::Sender<Vec<(WillId, DeviceName, Put)>> },
    /// Requests the wills that must be processed before a device's new connection publishes.
    PendingWills { device: DeviceName, responder: oneshot::Sender<Vec<(WillId, DeviceName, Put)>> },
    /// Wills that have run through the exits. Unless `can_wait` is set, a full queue makes them dead letters.
    Wills { wills: Vec<(WillId, DevicePut)>, can_wait: bool },
    /// QoS 0 publications that got BUSY, or would get it. They are put or dead-lettered now.
    Diverted { conn: ConnId, puts: Vec<DevicePut> },
    /// QoS 0 publications that were lost with their session.
    Dropped { device: DeviceName, count: u64 },
    /// Counts a failed delivery, in any device protocol. See [`mqe::area::Area::count_failed_delivery`].
    FailedDelivery { device: DeviceName, uid: Uid },
    /// See [`mqe::area::Area::clear_failed_deliveries`].
    ClearFailures { device: DeviceName },
    /// See [`mqe::area::Area::retract_failed_delivery`].
    RetractFailure { device: DeviceName },
    /// See [`mqe::area::Area::set_blocked`].
    Blocked { device: DeviceName, uid: Uid },
    /// Responds with the position at which the connection's earlier commands are durable.
    Position { responder: oneshot::Sender<Position> },
    /// Counts the delivery that an MQTT client left unsettled. See [`mqe::area::Area::count_ignored_delivery`].
    IgnoredDelivery { device: DeviceName, uid: Uid },
    /// Records that a device's library has stopped or continues. See [`mqe::area::Area::set_stopped`].
    SetStopped { device: DeviceName, evidence: Option<String> },
    /// Flags messages as suspected poison messages. See [`mqe::area::Area::suspect`].
    SuspectedPoison { device: DeviceName, uids: Vec<Uid> },
    /// Responds once the connection's earlier commands have been applied.
    Barrier { responder: oneshot::Sender<()> },
}

impl Devices {
    pub(in crate::core) fn handle_session_command(
        &mut self,
        command: SessionCommand,
        placement: &mut Placement,
        storage: &Storage,
        stores: &mut Stores,
        turn: &mut Turn,
    ) {
        match command {
            SessionCommand::UpdateState { conn, request, steps, subscriptions } => {
                if let Some(update) = subscriptions {
                    update
                        .filters
                        .inspect(|filters| stores.area.set_subscriptions(conn, filters, &mut turn.batch));
                    stores.area.update_selection(conn, update.selection);
                }
                stores.area.apply_session_actions(
                    turn.mqe_now(),
                    (conn, request),
                    &steps,
                    &mut turn.batch,
                    &mut turn.area_effects,
                );
            }
            SessionCommand::Reserve { conn, expected, responder } => {
                if let Some(incarnation) = stores.area.reserve_for_checkpoint(conn, expected, &mut turn.batch)
                {
                    reply(responder, (incarnation, storage.position(turn)));
                }
            }
            SessionCommand::SetPutNumbering { conn, reserved, responder } => {
                if let Some(is_valid) = stores.area.select_put_incarnation(conn, reserved, &mut turn.batch) {
                    reply(responder, is_valid);
                }
            }
            SessionCommand::Refused { device, action, detail } => {
                self.refusals.record(device, action, &detail);
            }
            SessionCommand::DueWills { responder } => {
                reply(responder, stores.area.take_due_wills(turn.now.wall_ms));
            }
            SessionCommand::PendingWills { device, responder } => {
                reply(responder, stores.area.pending_wills(&device));
            }
            SessionCommand::Wills { wills, can_wait } => {
                for (will, put) in wills {
                    if !stores.area.has_will(will) {
                        continue;
                    }
                    if is_put_outdated(&put, stores, turn) {
                        break;
                    }
                    self.put_unacknowledged(put, Some(will), can_wait, placement, stores, turn);
                }
            }
            SessionCommand::Diverted { conn, puts } => {
                for put in puts {
                    if is_put_outdated(&put, stores, turn) {
                        break;
                    }
                    match stores.area.withdraw_put(conn, put.sequence) {
                        Some(true) => self.put_unacknowledged(put, None, false, placement, stores, turn),
                        // The put is already in an outbox.
                        Some(false) => {}
                        None => drop_puts(put.device, 1, None, stores, turn),
                    }
                }
            }
            SessionCommand::Dropped { device, count } => drop_puts(device, count, None, stores, turn),
            SessionCommand::FailedDelivery { device, uid } => {
                let limit = deliveries_max(&device, placement, stores);
                stores.area.count_failed_delivery(&device, uid, limit, &mut turn.batch);
            }
            SessionCommand::ClearFailures { device } => {
                stores.area.clear_failed_deliveries(&device, &mut turn.batch);
            }
            SessionCommand::RetractFailure { device } => {
                let limit = deliveries_max(&device, placement, stores);
                stores.area.retract_failed_delivery(&device, limit, &mut turn.batch);
            }
            SessionCommand::Blocked { device, uid } => stores.area.set_blocked(&device, uid, &mut turn.batch),
            SessionCommand::Position { responder } => reply(responder, storage.position(turn)),
            SessionCommand::IgnoredDelivery { device, uid } => {
                let limit = deliveries_max(&device, placement, stores);
                stores.area.count_ignored_delivery(&device, uid, limit, &mut turn.batch);
            }
            SessionCommand::SetStopped { device, evidence } => {
                stores.area.set_stopped(&device, evidence, &mut turn.batch);
            }
            SessionCommand::SuspectedPoison { device, uids } => stores.area.suspect(&device, &uids),
            SessionCommand::Barrier { responder } => reply(responder, ()),
        }
    }

    /// Puts a will or a QoS 0 publication, outside the put history. It is put, dead-lettered or counted as
    /// refused, and a will is removed in the same unit. If `can_wait` is set, a temporary refusal leaves it
    /// pending instead.
    fn put_unacknowledged(
        &mut self,
        put: DevicePut,
        will: Option<WillId>,
        can_wait: bool,
        placement: &mut Placement,
        stores: &mut Stores,
        turn: &mut Turn,
    ) {
        let DevicePut { device, mut body, mut options, .. } = put;
        if turn.disk_space == DiskSpace::Short {
            (body, options.refused_body) = (Err(Reason::MEDIUM_FULL), None);
        }

        let mut unit = Unit::begin(stores, turn);
        let written = write_or_dead_letter(device, &mut body, &mut options, can_wait, placement, &mut unit);
        let Err(reason) = written.outcome else {
            will.into_iter().for_each(|will| unit.stores.area.remove_will(will, &mut unit.record));
            unit.stores.area.count_puts(&device, Counter::PutTaken, 1, &mut unit.record);
            self.record_put(device, &written, &mut unit);
            return unit.commit(placement);
        };

        unit.back_out(placement);
        if (Custody::Gateway { can_wait }).decide(RefusedBy::Gateway(reason)) == Verdict::Wait {
            return;
        }
        self.record_refused_put(
            device,
            if will.is_some() { RefusedAction::Will } else { RefusedAction::Put },
            &written,
            reason,
            stores,
        );
        drop_puts(device, 1, will, stores, turn);
    }
}

/// Returns the device's delivery limit, or 0 if it has none.
pub(in crate::core) fn deliveries_max(device: &DeviceName, placement: &Placement, stores: &Stores) -> u8 {
    placement.rules(device, stores).deliveries_max
}

/// Counts puts that were neither put nor dead-lettered, and removes `will` if there is one.
fn drop_puts(device: DeviceName, count: u64, will: Option<WillId>, stores: &mut Stores, turn: &mut Turn) {
    let mut commit = Commit::default();
    stores.area.count_puts(&device, Counter::PutRefused, count, &mut commit);
    will.into_iter().for_each(|will| stores.area.remove_will(will, &mut commit));
    turn.batch.commit(commit);
}
