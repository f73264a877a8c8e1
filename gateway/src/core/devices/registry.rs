//! The device registry: logins, permissions, and operator changes to credentials and states.

use std::collections::BTreeSet;
use std::sync::Arc;

use mq_wire::{QMgrName, Reason};
use mqe::area::{
    Access, AreaEffect, Credential, LoginClientInfo, Notice, NoticeKind, OnboardError, Protocol, RemovalMode,
    TokenDigest,
};
use mqe::frame::{ErrorCode, Frame, Hello};
use mqe::{ConnId, DeviceId, DeviceName};
use qmgr::Rights;
use serde_json::{Value, json};

use super::permissions::{ClassRights, ForbiddenDestination, QueueLocation, TopicRules};
use crate::audit::{Actor, Entry};
use crate::core::command::{DeviceLogin, DevicePutBody};
use crate::core::event_loop::{Core, Turn};
use crate::core::{OperationError, OperationResult};
use crate::schema::{
    ClassReport, DeviceIdentity, DeviceToken, Intake, Problem, RemoveMode, human, long_name_warning,
};

const OVERTAKEN: &str =
    "the device has logged in on a later connection, whose session this clean start would discard";

type TokenDigests = Vec<(DeviceId, TokenDigest)>;

impl Core {
    pub(super) fn complete_login(&mut self, conn: ConnId, login: DeviceLogin, turn: &mut Turn) {
        let DeviceLogin { request, id, hello, caller, mut join, order } = login;
        let (before, device) = (turn.area_effects.len(), hello.device);
        self.area.set_time(turn.mqe_now());
        if self.area.login(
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
                let rules = &self.rules(&device).topics;
                join.window = rules.burst.map_or(join.window, |burst| join.window.min(burst.messages));
                join.drops_expired = !rules.repeat_expired;
            }
            self.area.set_login_params(conn, id, join);
            self.area.hello_from(
                caller.address,
                (conn, request),
                &hello,
                &mut turn.batch,
                &mut turn.area_effects,
            );
        }
        self.inspector.refusals.record_login_outcome(
            (device, caller.address),
            conn,
            &turn.area_effects[before..],
        );
        self.send_welcome_early(turn, before);
    }

    pub(crate) fn accepts_credentials(&self, hello: &Hello, caller: LoginClientInfo) -> bool {
        self.area.accepts_credentials(hello, caller)
    }

    pub(in crate::core) fn rules(&self, device: &DeviceName) -> &ClassRights {
        self.context.device_rights.for_class(self.area.classes().index_of(device))
    }

    /// Checks a destination against a device's `may_put`, without recording a refusal.
    pub(crate) fn may_put(
        &self,
        device: &DeviceName,
        queue: &mq_wire::QName,
        q_mgr: QMgrName,
    ) -> Result<(), ForbiddenDestination> {
        self.rules(device).may_put(queue, self.classify_queue_manager(q_mgr))
    }

    /// Returns a device's class and groups, for an exit.
    pub(crate) fn device_info(&self, name: &DeviceName) -> mqe_exits::DeviceInfo {
        let (area, mut info) = (&self.area, mqe_exits::DeviceInfo::default());
        info.is_known = area.device(name).is_some();
        info.class = area.classes().class_for(name).map(|class| class.name.clone());
        let groups =
            area.groups_of(name).chain(area.groups().filter(|group| !info.is_known && group.matches(name)));
        let groups = groups.filter(|group| group.class.is_none() && !group.is_all_devices());
        info.groups = groups.map(|group| group.address.group_name().to_owned()).collect();
        info
    }

    /// Returns a page with at most one member of a group, or `None` if there is no such group.
    pub(crate) fn next_member(
        &self,
        group: &DeviceName,
        after: Option<DeviceName>,
    ) -> Option<mqe::area::MemberPage> {
        Some(self.area.members(&self.area.group(group)?, after, 1))
    }

    pub(crate) fn topic_rules(&self, device: &DeviceName) -> Arc<TopicRules> {
        Arc::clone(&self.rules(device).topics)
    }

    pub(crate) fn mqtt_session(&self, device: &DeviceName) -> Option<mqe::area::MqttSessionView> {
        self.area.mqtt_session(device)
    }

    /// Returns whether a login without a certificate must have a token or password.
    pub(crate) fn needs_token(&self, device: &DeviceName) -> bool {
        let credential = self.area.access_state(device).map(|(_, state)| state.credential);
        self.area.requires_token() || matches!(credential, Ok(Credential::Token(_) | Credential::Revoked))
    }

    /// Resolves a device id or MQ name that an operator entered.
    pub(crate) fn resolve_device(&self, text: &str) -> Result<DeviceName, OperationError> {
        let id = parse_id(text)?;
        match self.area.id_of(&id.name()) {
            Some(bound) if bound != id && id != id.name().into() => {
                Err(OperationError::NameTaken { id, owner: Box::new(bound) })
            }
            _ => Ok(id.name()),
        }
    }

    pub(crate) fn identity(&self, text: &str) -> Result<DeviceIdentity, Problem> {
        let name = self.resolve_device(text).map_err(Problem::malformed)?;
        let view = self.area.device(&name).ok_or_else(|| self.unknown_device_error(&name))?;
        let protocol = match self.area.hosted_session(&name) {
            Some((Protocol::Http, _)) => Some("http"),
            Some(_) => Some("mqtt"),
            None => (view.incarnation.0 > 0).then_some("native"),
        };
        let groups =
            self.area.groups_of(&name).filter(|group| group.class.is_none() && !group.is_all_devices());
        Ok(DeviceIdentity {
            id: self.area.id_of(&name).unwrap_or(name.into()).to_string(),
            name: name.to_string(),
            mq_address: self.mq_address(&name),
            protocol: protocol.map(str::to_owned),
            address: self.area.last_address(&name).map(|address| address.to_string()),
            has_password: self.area.has_password(&name),
            groups: groups.map(|group| group.address.group_name().to_owned()).collect(),
        })
    }

    /// Returns the address to which an MQ application puts messages for a device.
    fn mq_address(&self, device: &DeviceName) -> String {
        let gateway = self.context.primary_name();
        let separator = self.rules(device).separator;
        let address = format!("QUEUE{separator}{device}");
        match mqe_exits::jms_safe_address("QUEUE", separator, &device.to_string()) {
            Some(jms) if jms != address => format!("{address} at {gateway} (in JMS: {jms})"),
            _ => format!("{address} at {gateway}"),
        }
    }

    /// Binds a device to an id, and returns notes on its MQ address for the operator.
    pub(super) fn bind_device_id(&mut self, id: DeviceId, turn: &mut Turn) -> Result<String, OperationError> {
        self.area.bind_id(id, &mut turn.batch)?;
        let name = id.name();
        let address = (id != name.into()).then(|| format!("; its MQ address is {}", self.mq_address(&name)));
        let warning = long_name_warning(id.as_str()).map(|warning| format!("; warning: {warning}"));
        Ok(address.into_iter().chain(warning).collect())
    }

    /// Checks that a device may make this put, and returns the rights to put with. Called after the exits, so
    /// that it checks the final destination.
    pub(in crate::core) fn authorise_put(
        &self,
        device: DeviceName,
        body: &DevicePutBody,
    ) -> Result<Rights, Reason> {
        match self.forbidden_action(device, body) {
            Some(action) => Err(self.not_authorized(device, action)),
            None if self.is_authorised_by_section(body.may_emit.as_deref(), &body.queue, body.q_mgr) => {
                Ok(Rights::Device)
            }
            None => Ok(Rights::DeviceAs(self.rules(&device).user)),
        }
    }

    /// Returns whether the section of the exit that emitted a message authorises its destination.
    pub(crate) fn is_authorised_by_section(
        &self,
        may_emit: Option<&[String]>,
        queue: &mq_wire::QName,
        q_mgr: QMgrName,
    ) -> bool {
        may_emit.is_some_and(|patterns| {
            self.context.device_rights.for_class(None).may_emit(
                patterns,
                queue,
                self.classify_queue_manager(q_mgr),
            )
        })
    }

    /// Returns the incarnation under which a connection's puts are numbered.
    pub(crate) fn put_incarnation(&self, conn: ConnId) -> mqe::Incarnation {
        self.area.put_incarnation(conn).unwrap_or(mqe::Incarnation(0))
    }

    /// Describes what a put would do that its device may not, as in "put to QUEUE: the rule that forbids it".
    pub(in crate::core) fn forbidden_action(
        &self,
        device: DeviceName,
        body: &DevicePutBody,
    ) -> Option<String> {
        let rules = self.rules(&device);
        let md = &body.message.descriptor;
        if let Err(forbidden) = rules.may_put(&body.queue, self.classify_queue_manager(body.q_mgr))
            && !self.is_authorised_by_section(body.may_emit.as_deref(), &body.queue, body.q_mgr)
        {
            return Some(format!("put to {forbidden}"));
        }
        if body.token.is_some_and(|(token, _)| token == md.reply_to_q) {
            return None;
        }
        let allowed =
            rules.may_reply_to(&device, &md.reply_to_q, self.classify_queue_manager(md.reply_to_q_mgr));
        allowed.err().map(|forbidden| format!("reply to {forbidden}"))
    }

    pub(in crate::core) fn not_authorized(&self, device: DeviceName, text: String) -> Reason {
        self.log_notice(&Notice { device, kind: NoticeKind::NotAuthorized, text });
        Reason::NOT_AUTHORIZED
    }

    /// Logs and audits the notices that the device store has generated.
    pub(in crate::core) fn handle_notices(&mut self, batch: &mut store::Batch) {
        for notice in self.area.take_notices() {
            match notice.kind {
                // The notice has more detail than the response to the device.
                NoticeKind::LoginRefused => self.inspector.refusals.record_login(notice.device, &notice.text),
                NoticeKind::Removed | NoticeKind::Moved => {
                    self.blocked_puts.forget_device(notice.device, batch);
                }
                _ => {}
            }
            self.log_notice(&notice);
        }
        for (device, (address, text)) in self.inspector.refusals.take_unrecorded() {
            self.area.note_refusal(&device, address, &text);
        }
    }

    pub(in crate::core) fn class_reports(&self) -> Vec<ClassReport> {
        self.area
            .class_usage()
            .map(|(class, usage)| ClassReport {
                name: class.name.clone(),
                pattern: class.pattern.clone(),
                devices: usage.devices,
                messages: usage.messages,
                bytes: usage.bytes,
                fanning_out: self.area.pending_fan_outs(&class.name) as u64,
            })
            .collect()
    }

    pub(in crate::core) fn check_device_name(&self, device: &DeviceName) -> Result<(), OperationError> {
        if self.is_gateway_name(device) {
            return Err(OperationError::GatewayName(*device));
        }
        if !self.area.owns(device) && self.area.device(device).is_none() {
            return Err(OperationError::OtherMember(*device));
        }
        Ok(())
    }

    /// Checks that a device can be added, and returns its name.
    pub(in crate::core) fn check_addition(&self, text: &str) -> Result<DeviceName, OperationError> {
        let device = self.resolve_device(text)?;
        self.check_device_name(&device)?;
        match self.area.device(&device) {
            Some(_) => Err(OnboardError::Exists { device }.into()),
            None => Ok(device),
        }
    }

    pub(crate) fn add_device(&mut self, text: &str, turn: &mut Turn) -> OperationResult {
        let device = self.check_addition(text)?;
        self.area.add_device(device, &mut turn.batch)?;
        let added = format!("device {text} is added{}", self.bind_device_id(parse_id(text)?, turn)?);
        Ok([added].into_iter().chain(self.missing_token_warning(&device)).collect())
    }

    /// Returns a warning if a device cannot log in because it was added without a token.
    pub(in crate::core) fn missing_token_warning(&self, device: &DeviceName) -> Option<String> {
        self.lacks_token(&self.area.device(device)?).then(|| {
            let id = self.distinct_id(device).unwrap_or_else(|| device.to_string());
            format!("device {id} has no token, and [devices] has require_token: run `devices enrol {id}`, unless it uses a certificate")
        })
    }

    /// Checks a list of initial tokens. Repeating a token is not an error, so that an interrupted list can be
    /// sent again.
    pub(in crate::core) fn check_enrolment(
        &self,
        devices: &[DeviceToken],
    ) -> Result<TokenDigests, OperationError> {
        let tokens = self.read_tokens(devices)?;
        for (id, token) in &tokens {
            let device = &id.name();
            self.check_device_name(device)?;
            match self.area.access_state(device).map(|(_, state)| state.credential) {
                Ok(Credential::Token(old)) if old != *token => {
                    return Err(OperationError::HasToken(*device));
                }
                // Refuse revoked devices, so that an old token list cannot reinstate a stolen token.
                Ok(Credential::Revoked) => {
                    return Err(OperationError::Revoked(*device));
                }
                Ok(_) | Err(OnboardError::Unknown { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(tokens)
    }

    /// Enrols all of the devices or none.
    pub(crate) fn enrol_devices(&mut self, devices: &[DeviceToken], turn: &mut Turn) -> OperationResult {
        let tokens = self.check_enrolment(devices)?;
        for (id, _) in &tokens {
            if self.area.device(&id.name()).is_none() {
                self.area.add_device(id.name(), &mut turn.batch)?;
            }
        }
        self.set_tokens(&tokens, true, "is enrolled", turn)
    }

    /// Rotates the tokens of all of the devices or none.
    pub(crate) fn rotate_tokens(
        &mut self,
        devices: &[DeviceToken],
        immediately: bool,
        turn: &mut Turn,
    ) -> OperationResult {
        self.set_tokens(&self.check_rotation(devices)?, !immediately, "has a new token", turn)
    }

    pub(in crate::core) fn check_rotation(
        &self,
        devices: &[DeviceToken],
    ) -> Result<TokenDigests, OperationError> {
        let tokens = self.read_tokens(devices)?;
        for (id, _) in &tokens {
            self.area.access_state(&id.name())?;
        }
        Ok(tokens)
    }

    /// Returns the number of a device's messages that are waiting, in doubt or arriving.
    pub(in crate::core) fn stored_message_count(&self, device: &DeviceName) -> usize {
        self.area.device(device).map_or(0, |view| view.waiting + view.in_doubt + view.arriving)
    }

    pub(crate) fn revoke_device(&mut self, device: &str, turn: &mut Turn) -> OperationResult {
        self.area.revoke(&self.resolve_device(device)?, &mut turn.batch, &mut turn.area_effects)?;
        Ok(vec![format!("device {device} is revoked")])
    }

    /// Disables a device, or enables it if `disabled` is `None`.
    pub(crate) fn set_device_disabled(
        &mut self,
        device: &str,
        disabled: Option<Intake>,
        turn: &mut Turn,
    ) -> OperationResult {
        let (access, action) = match disabled {
            None => (Access::Enabled, "enabled"),
            Some(Intake::Keep) => (Access::DisabledKeeping, "disabled; new messages are kept for it"),
            Some(Intake::Refuse) => (Access::DisabledRefusing, "disabled; new messages for it are refused"),
        };
        self.area.set_access(
            &self.resolve_device(device)?,
            access,
            &mut turn.batch,
            &mut turn.area_effects,
        )?;
        Ok(vec![format!("device {device} is {action}")])
    }

    pub(crate) fn pause_device(&mut self, device: &str, paused: bool, turn: &mut Turn) -> OperationResult {
        self.area.set_paused(
            turn.mqe_now(),
            &self.resolve_device(device)?,
            paused,
            &mut turn.batch,
            &mut turn.area_effects,
        )?;
        let action = if paused { "paused; its messages are kept and not delivered" } else { "resumed" };
        Ok(vec![format!("device {device} is {action}")])
    }

    pub(crate) fn remove_device(
        &mut self,
        device: &str,
        mode: RemoveMode,
        force: bool,
        turn: &mut Turn,
    ) -> OperationResult {
        let device = self.resolve_device(device)?;
        let (messages, outcome) = (self.stored_message_count(&device), mode.describe_outcome());
        let warning = self.lost_gateway_warning(&device);
        let is_removed = self.area.retire(
            turn.mqe_now(),
            &device,
            mode.into(),
            force,
            &mut turn.batch,
            &mut turn.area_effects,
        )?;
        self.inspector.refusals.clear_reset_needed(&device);
        let removed = match (is_removed, messages) {
            (true, 0) => format!("device {device} is removed"),
            (true, _) => format!(
                "device {device} is removed; its {} {outcome}",
                human::count_with(messages, "message is", "messages are")
            ),
            (false, _) => {
                format!(
                    "device {device} will be removed when its {} {outcome}",
                    human::count_with(messages, "message is", "messages are")
                )
            }
        };
        let returns = self.context.state_factory.lists(&device).then(|| {
            format!("warning: the next reload or start adds device {device} again, unless you take it out of [devices] listed")
        });
        Ok([removed].into_iter().chain(warning).chain(returns).collect())
    }

    fn set_tokens(
        &mut self,
        tokens: &[(DeviceId, TokenDigest)],
        overlap: bool,
        action: &str,
        turn: &mut Turn,
    ) -> OperationResult {
        let mut lines = Vec::new();
        for (id, token) in tokens {
            let (device, address) = (&id.name(), self.bind_device_id(*id, turn)?);
            self.area.set_token(device, *token, overlap, &mut turn.batch, &mut turn.area_effects)?;
            let rotating = self.area.device(device).is_some_and(|view| view.rotating);
            let old_token_note =
                if rotating { "; the old token is valid until the new one is used" } else { "" };
            lines.push(format!("device {id} {action}{old_token_note}{address}"));
        }
        Ok(lines)
    }

    fn read_tokens(&self, devices: &[DeviceToken]) -> Result<TokenDigests, OperationError> {
        let (mut seen, mut tokens) = (BTreeSet::new(), Vec::new());
        for DeviceToken { device, token_sha256 } in devices {
            if !seen.insert(self.resolve_device(device)?) {
                return Err(OperationError::ListedTwice(device.clone()));
            }
            let invalid = || OperationError::InvalidDigest(device.clone());
            tokens.push((parse_id(device)?, TokenDigest::from_hex(token_sha256).ok_or_else(invalid)?));
        }
        Ok(tokens)
    }

    fn classify_queue_manager(&self, q_mgr: QMgrName) -> QueueLocation {
        if self.context.names.contains(&q_mgr) {
            QueueLocation::Gateway(q_mgr)
        } else if q_mgr.is_blank()
            || q_mgr == self.queue_manager.name()
            || self.source_name_for(&q_mgr).is_some()
        {
            QueueLocation::Direct(q_mgr)
        } else {
            QueueLocation::Other(q_mgr)
        }
    }

    fn log_notice(&self, Notice { device, kind, text }: &Notice) {
        let entry = |details| Entry::new(Actor::with_name("device", device), kind.name(), details);
        self.context.audit.record_access(&match kind {
            NoticeKind::LoginRefused | NoticeKind::NotAuthorized => entry(Value::Null).mark_refused(text),
            _ => entry(json!({ "what": text })),
        });
        if kind.is_warning() {
            tracing::warn!(%device, event = kind.name(), "{text}");
        } else {
            tracing::debug!(%device, event = kind.name(), "{text}");
        }
    }
}

impl From<RemoveMode> for RemovalMode {
    fn from(mode: RemoveMode) -> Self {
        match mode {
            RemoveMode::Refuse => Self::Refuse,
            RemoveMode::Drain => Self::Drain,
            RemoveMode::Return => Self::Return,
            RemoveMode::Purge => Self::Purge,
        }
    }
}

pub(super) fn parse_id(text: &str) -> Result<DeviceId, OperationError> {
    DeviceId::new(text).map_err(|error| OperationError::InvalidDevice { text: text.to_owned(), error })
}
