//! An operator's changes to devices, their credentials and their states.

use std::collections::BTreeSet;

use mqe::area::{Access, Credential, OnboardError, Protocol, RemovalMode, TokenDigest};
use mqe::{DeviceId, DeviceName};

use super::operate::{OperationError, OperationResult};
use crate::core::event_loop::Core;
use crate::core::operator::scheduled::ScheduledBacklog;
use crate::core::turn::Turn;
use crate::schema::{
    ClassReport, DeviceIdentity, DevicePassword, DeviceToken, Intake, Problem, RemoveMode, human,
    long_name_warning,
};
use crate::users::DeviceHash;

type TokenDigests = Vec<(DeviceId, TokenDigest)>;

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

impl Core {
    /// Resolves a device id or MQ name that an operator entered.
    pub(crate) fn resolve_device(&self, text: &str) -> Result<DeviceName, OperationError> {
        let id = parse_id(text)?;
        match self.stores.area.id_of(&id.name()) {
            Some(bound) if bound != id && id != id.name().into() => {
                Err(OperationError::NameTaken { id, owner: Box::new(bound) })
            }
            _ => Ok(id.name()),
        }
    }

    pub(crate) fn identity(&self, text: &str) -> Result<DeviceIdentity, Problem> {
        let name = self.resolve_device(text).map_err(Problem::malformed)?;
        let view = self.stores.area.device(&name).ok_or_else(|| self.unknown_device_error(&name))?;
        let protocol = match self.stores.area.hosted_session(&name) {
            Some((Protocol::Http, _)) => Some("http"),
            Some(_) => Some("mqtt"),
            None => (view.incarnation.0 > 0).then_some("native"),
        };
        let groups = self
            .stores
            .area
            .groups_of(&name)
            .filter(|group| group.class.is_none() && !group.is_all_devices());
        Ok(DeviceIdentity {
            id: self.stores.area.id_of(&name).unwrap_or(name.into()).to_string(),
            name: name.to_string(),
            mq_address: self.mq_address(&name),
            protocol: protocol.map(str::to_owned),
            address: self.stores.area.last_address(&name).map(|address| address.to_string()),
            has_password: self.stores.area.has_password(&name),
            groups: groups.map(|group| group.address.group_name().to_owned()).collect(),
        })
    }

    /// Returns the address to which an MQ application puts messages for a device.
    fn mq_address(&self, device: &DeviceName) -> String {
        let gateway = self.placement.primary_name();
        let separator = self.placement.rules(device, &self.stores).separator;
        let address = format!("QUEUE{separator}{device}");
        match mqe_exits::jms_safe_address("QUEUE", separator, &device.to_string()) {
            Some(jms) if jms != address => format!("{address} at {gateway} (in JMS: {jms})"),
            _ => format!("{address} at {gateway}"),
        }
    }

    /// Binds a device to an id, and returns notes on its MQ address for the operator.
    fn bind_device_id(&mut self, id: DeviceId, turn: &mut Turn) -> Result<String, OperationError> {
        self.stores.area.bind_id(id, &mut turn.batch)?;
        let name = id.name();
        let address = (id != name.into()).then(|| format!("; its MQ address is {}", self.mq_address(&name)));
        let warning = long_name_warning(id.as_str()).map(|warning| format!("; warning: {warning}"));
        Ok(address.into_iter().chain(warning).collect())
    }

    pub(super) fn class_reports(&self) -> Vec<ClassReport> {
        self.stores
            .area
            .class_usage()
            .map(|(class, usage)| ClassReport {
                name: class.name.clone(),
                pattern: class.pattern.clone(),
                devices: usage.devices,
                messages: usage.messages,
                bytes: usage.bytes,
                fanning_out: self.stores.area.pending_fan_outs(&class.name) as u64,
            })
            .collect()
    }

    pub(in crate::core) fn check_device_name(&self, device: &DeviceName) -> Result<(), OperationError> {
        if self.placement.is_gateway_name(device) {
            return Err(OperationError::GatewayName(*device));
        }
        if !self.stores.area.owns(device) && self.stores.area.device(device).is_none() {
            return Err(OperationError::OtherMember(*device));
        }
        Ok(())
    }

    /// Checks that a device can be added, and returns its name.
    pub(super) fn check_addition(&self, text: &str) -> Result<DeviceName, OperationError> {
        let device = self.resolve_device(text)?;
        self.check_device_name(&device)?;
        match self.stores.area.device(&device) {
            Some(_) => Err(OnboardError::Exists { device }.into()),
            None => Ok(device),
        }
    }

    pub(crate) fn add_device(&mut self, text: &str, turn: &mut Turn) -> OperationResult {
        let device = self.check_addition(text)?;
        self.stores.area.add_device(device, &mut turn.batch)?;
        let added = format!("device {text} is added{}", self.bind_device_id(parse_id(text)?, turn)?);
        Ok([added].into_iter().chain(self.missing_token_warning(&device)).collect())
    }

    /// Returns a warning if a device cannot log in because it was added without a token.
    pub(super) fn missing_token_warning(&self, device: &DeviceName) -> Option<String> {
        self.lacks_token(&self.stores.area.device(device)?).then(|| {
            let id = self.stores.distinct_id(device).unwrap_or_else(|| device.to_string());
            format!("device {id} has no token, and [devices] has require_token: run `devices enrol {id}`, unless it uses a certificate")
        })
    }

    /// Checks a list of initial tokens. Repeating a token is not an error, so that an interrupted list can be
    /// sent again.
    pub(super) fn check_enrolment(&self, devices: &[DeviceToken]) -> Result<TokenDigests, OperationError> {
        let tokens = self.read_tokens(devices)?;
        for (id, token) in &tokens {
            let device = &id.name();
            self.check_device_name(device)?;
            match self.stores.area.access_state(device).map(|(_, state)| state.credential) {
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
            if self.stores.area.device(&id.name()).is_none() {
                self.stores.area.add_device(id.name(), &mut turn.batch)?;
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

    pub(super) fn check_rotation(&self, devices: &[DeviceToken]) -> Result<TokenDigests, OperationError> {
        let tokens = self.read_tokens(devices)?;
        for (id, _) in &tokens {
            self.stores.area.access_state(&id.name())?;
        }
        Ok(tokens)
    }

    /// Returns the number of a device's messages that are waiting, in doubt or arriving.
    pub(super) fn stored_message_count(&self, device: &DeviceName) -> usize {
        self.stores.area.device(device).map_or(0, |view| view.waiting + view.in_doubt + view.arriving)
    }

    pub(crate) fn revoke_device(&mut self, device: &str, turn: &mut Turn) -> OperationResult {
        self.stores.area.revoke(&self.resolve_device(device)?, &mut turn.batch, &mut turn.area_effects)?;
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
        self.stores.area.set_access(
            &self.resolve_device(device)?,
            access,
            &mut turn.batch,
            &mut turn.area_effects,
        )?;
        Ok(vec![format!("device {device} is {action}")])
    }

    pub(crate) fn pause_device(&mut self, device: &str, paused: bool, turn: &mut Turn) -> OperationResult {
        self.stores.area.set_paused(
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
        let scheduled = ScheduledBacklog::of(device, &self.stores);
        scheduled.predict(mode)?;
        self.check_nothing_withheld(device, mode)?;
        let is_removed = self.stores.area.retire(
            turn.mqe_now(),
            &device,
            mode.into(),
            force,
            &mut turn.batch,
            &mut turn.area_effects,
        )?;
        self.devices.refusals.clear_reset_needed(&device);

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
        let scheduled = scheduled.remove(mode, &mut self.stores, turn)?;
        Ok([removed].into_iter().chain(scheduled).chain(warning).chain(returns).collect())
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
            self.stores.area.set_token(device, *token, overlap, &mut turn.batch, &mut turn.area_effects)?;
            let rotating = self.stores.area.device(device).is_some_and(|view| view.rotating);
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

    /// Sets the passwords of all of the devices or none, and adds those that are unknown.
    pub(crate) fn import_passwords(
        &mut self,
        devices: &[DevicePassword],
        turn: &mut Turn,
    ) -> OperationResult {
        let mut lines = Vec::new();
        for (id, DevicePassword { password_hash, .. }) in self.check_import(devices)?.into_iter().zip(devices)
        {
            if self.stores.area.device(&id.name()).is_none() {
                self.stores.area.add_device(id.name(), &mut turn.batch)?;
            }
            lines.push(format!("device {id} has its password{}", self.bind_device_id(id, turn)?));
            self.stores.area.set_password(
                &id.name(),
                password_hash,
                &mut turn.batch,
                &mut turn.area_effects,
            )?;
        }
        Ok(lines)
    }

    pub(crate) fn predict_import(&self, devices: &[DevicePassword]) -> OperationResult {
        Ok(self
            .check_import(devices)?
            .iter()
            .map(|id| format!("device {id} would get its password"))
            .collect())
    }

    /// Refuses to replace a token or a revocation, so that an old file cannot reinstate a retired password.
    fn check_import(&self, devices: &[DevicePassword]) -> Result<Vec<DeviceId>, OperationError> {
        if !self.storage.is_store_upgraded() {
            return Err(OperationError::PasswordsNeedUpgrade);
        }
        let mut seen = BTreeSet::new();
        let check = |DevicePassword { device: text, password_hash }: &DevicePassword| {
            let device = self.resolve_device(text)?;
            self.check_device_name(&device)?;
            password_hash
                .parse::<DeviceHash>()
                .map_err(|error| OperationError::InvalidHash(device, error))?;
            match self.stores.area.access_state(&device).map(|(_, state)| state.credential) {
                _ if !seen.insert(device) => Err(OperationError::ListedTwice(text.clone())),
                Ok(Credential::Token(_) | Credential::Revoked) if !self.stores.area.has_password(&device) => {
                    Err(OperationError::NotAPassword(device))
                }
                Ok(_) | Err(OnboardError::Unknown { .. }) => parse_id(text),
                Err(error) => Err(error.into()),
            }
        };
        devices.iter().map(check).collect()
    }
}

pub(super) fn parse_id(text: &str) -> Result<DeviceId, OperationError> {
    DeviceId::new(text).map_err(|error| OperationError::InvalidDevice { text: text.to_owned(), error })
}
