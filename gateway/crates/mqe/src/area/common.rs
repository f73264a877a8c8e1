//! The settings, names and small types that every part of the area uses.

mod classes;
mod effect;
mod error;
pub(crate) mod keys;
mod notices;
mod number;
mod protocol;
mod release;
mod rollout;
mod settings;
mod table;
mod token;
mod wave_minimum;

pub use classes::{Class, Classes, Policy, QueueFullPolicy, matches};
pub use effect::{AreaEffect, PendingReport};
pub(crate) use effect::{jitter_ms, refuse, refuse_after_durable, refuse_temporarily};
pub use error::{
    ALL_DEVICES, AdoptError, EnqueueError, GroupError, MoveError, OnboardError, RecoverError, TrackingError,
};
pub(crate) use error::{
    GROUPS_MAX, KEY_BYTES_MAX, NOT_BEFORE, REPLACE, RESULT, RETAIN, SUMMARY, TRACK, WAVE_MINIMUM, WAVES,
};
pub(crate) use notices::Notices;
pub use notices::{Notice, NoticeKind, SenderMistake};
pub(crate) use number::DeviceNumber;
pub use number::{OWNERS, device_of_owner, owner_of};
pub use protocol::Protocol;
pub use release::{Audience, Deferral, ROLLBACK_QUEUE, Release, Version};
pub(crate) use rollout::Waves;
pub use rollout::{Ending, Pause, Rollout, RolloutRequest, RolloutStep, Wave, WaveCounts};
pub use settings::{AreaSettings, FleetRules, LoginSettings, NonPersistent, Onboarding, ParkLimits};
pub(crate) use table::Table;
pub use token::{TOKEN_BYTES_MIN, TokenDigest};
pub use wave_minimum::WaveMinimum;
