//! The rights that each operation needs.

use super::Operation;
use crate::rights::{Grant, Role};

impl Grant {
    /// Returns whether the grant allows this kind of operation. Its devices must also be in the scope.
    pub(crate) fn allows(&self, operation: &Operation) -> bool {
        self.role >= operation.role_needed()
            && (self.scope.is_unlimited() || operation.stays_within_devices())
    }
}

impl Operation {
    pub(crate) fn role_needed(&self) -> Role {
        match self {
            Self::PauseDevice { .. } | Self::ResumeDevice { .. } => Role::Support,
            // Commands send this to find out whether the service can predict outcomes.
            Self::EnrolDevices { devices } if devices.is_empty() => Role::Support,
            _ => Role::Admin,
        }
    }

    /// Returns whether it affects only the devices that it names, and no group's membership.
    pub(crate) fn stays_within_devices(&self) -> bool {
        match self {
            Self::PauseDevice { .. }
            | Self::ResumeDevice { .. }
            | Self::DisableDevice { .. }
            | Self::EnableDevice { .. }
            | Self::ResetDevice { .. }
            | Self::PurgeDevice { .. }
            | Self::RemoveMessage { .. }
            | Self::ResendCurrent { .. }
            | Self::RevokeDevice { .. }
            | Self::EnrolDevices { .. }
            | Self::RotateTokens { .. }
            | Self::ImportPasswords { .. } => true,
            Self::AddDevice { .. }
            | Self::RemoveDevice { .. }
            | Self::MoveDevice { .. }
            | Self::AbandonMove { .. }
            | Self::MoveScheduled { .. }
            | Self::AddToGroup { .. }
            | Self::RemoveFromGroup { .. }
            | Self::Park { .. }
            | Self::RedirectParked { .. }
            | Self::Source { .. }
            | Self::DropEntry { .. }
            | Self::Reload { .. }
            | Self::ReloadExits {}
            | Self::ResolveChannel { .. }
            | Self::CancelMessage { .. }
            | Self::RollBackMessage { .. }
            | Self::PauseRollout { .. }
            | Self::ResumeRollout { .. }
            | Self::RetryRollout { .. }
            | Self::SetAside { .. } => false,
        }
    }
}
