//! Completes logins, and records the device store's notices about them.

use mqe::area::{AreaEffect, NoticeKind};
use mqe::frame::{ErrorCode, Frame};
use mqe::{ConnId, RequestId};

use super::Devices;
use super::recent_logins::LoginOrder;
use crate::core::placement::Placement;
use crate::core::storage::Storage;
use crate::core::turn::Turn;
use crate::core::unit::stores::Stores;

const OVERTAKEN: &str =
    "the device has logged in on a later connection, whose session this clean start would discard";

/// A HELLO, with the transport's information about the sender.
#[derive(Debug)]
pub(crate) struct DeviceLogin {
    pub(crate) request: RequestId,
    pub(crate) id: mqe::DeviceId,
    pub(crate) hello: mqe::frame::Hello,
    pub(crate) caller: mqe::area::LoginClientInfo,
    /// The session parameters of an MQTT or HTTP device.
    pub(crate) join: Option<Box<mqe::area::SessionParams>>,
    /// Set only for MQTT, whose clean start discards a session.
    pub(crate) order: Option<LoginOrder>,
}

impl Devices {
    pub(super) fn complete_login(
        &mut self,
        conn: ConnId,
        login: DeviceLogin,
        placement: &Placement,
        storage: &Storage,
        stores: &mut Stores,
        turn: &mut Turn,
    ) {
        let DeviceLogin { request, id, hello, caller, mut join, order } = login;
        let (before, device) = (turn.area_effects.len(), hello.device);
        stores.area.set_time(turn.mqe_now());
        if stores.area.login(
            turn.mqe_now(),
            (conn, request),
            &hello,
            caller,
            &mut turn.batch,
            &mut turn.area_effects,
        ) {
            if let Some(join) = &mut join {
                if let Some(order) = order
                    && !self.recent_logins.admit(device, order, join, turn.now.instant)
                {
                    // The device itself is logged in, so operators are not shown a refusal.
                    let frame = Frame::error(ErrorCode::FENCED, 0, OVERTAKEN);
                    turn.area_effects.push(AreaEffect::Frame { conn, needs: None, request, frame });
                    turn.area_effects.push(AreaEffect::Close { conn, why: ErrorCode::FENCED });
                    return;
                }
                let rules = &placement.rules(&device, stores).topics;
                if join.mqtt_level < 5 {
                    join.window = join.window.min(rules.mqtt3_window);
                }
                join.window = rules.burst.map_or(join.window, |burst| join.window.min(burst.messages));
                join.drops_expired = !rules.repeat_expired;
            }

            stores.area.set_login_params(conn, id, join);
            stores.area.hello_from(
                caller.address,
                (conn, request),
                &hello,
                &mut turn.batch,
                &mut turn.area_effects,
            );
        }
        self.refusals.record_login_outcome(device, caller.address, conn, &turn.area_effects[before..]);
        self.send_welcome_early(before, placement, storage, stores, turn);
    }

    /// Logs and audits the notices that the device store has generated.
    pub(in crate::core) fn handle_notices(
        &mut self,
        batch: &mut store::Batch,
        placement: &Placement,
        stores: &mut Stores,
    ) {
        for notice in stores.area.take_notices() {
            match notice.kind {
                // The notice has more detail than the response to the device.
                NoticeKind::LoginRefused => self.refusals.record_login(notice.device, &notice.text),
                NoticeKind::Removed | NoticeKind::Moved => {
                    self.blocked_puts.forget_device(notice.device, batch);
                }
                _ => {}
            }
            placement.log_notice(&notice);
        }
        for (device, (address, text)) in self.refusals.take_unrecorded() {
            stores.area.note_refusal(&device, address, &text);
        }
    }
}
