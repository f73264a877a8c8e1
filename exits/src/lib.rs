//! Exits: plug-ins that inspect each message in transit and can change it, refuse it or stop its source.
//!
//! An exit implements [`ReceiveExit`]. A [`Registry`] holds a constructor for each kind of exit. A [`Chain`]
//! runs the configured exits, on dedicated threads if any of them may block, and returns one [`ChainOutcome`] per
//! message, in order of arrival. An exit sees only a message and a context, and cannot access the queue
//! manager. The gateway decides what happens to undelivered messages, using an [`UndeliveredRule`].
//!
//! [`channel`] has the exits for transmission segments (MQ's send and receive exits), security, retries and
//! auto-definition. [`testing`] has helpers for unit tests.
//!
//! This crate is supported API: its documented items keep working in every 0.1 release.

mod access_list;
mod attempts;
mod audit;
mod chain;
pub mod channel;
mod config;
mod context;
mod decompress;
mod deduplicate;
mod destination_from;
mod destination_rewrite;
mod devices;
mod emitted;
mod error;
mod exit;
mod header_stamp;
mod masking;
mod message;
mod monitor;
mod options;
mod quick;
mod rate_limit;
mod registry;
mod released;
mod section;
mod setup;
mod size_limit;
mod stable_id;
mod state;
pub mod testing;
mod trail;
mod undelivered;

pub use access_list::AccessList;
pub use audit::Audit;
pub use chain::{Chain, ChainBuilder, ChainOutcome, ProcessedBatch, Verdict};
pub use config::{ExitConfig, OnFailure};
pub use context::{Direction, ExitContext, ExitUserArea, InitContext, Origin};
pub use decompress::Decompress;
pub use deduplicate::Deduplicate;
pub use destination_from::DestinationFrom;
pub use destination_rewrite::{
    Destination, DestinationRewrite, EXACT_MARK, OnError, OnlyIfQMgr, Order, Outcome, Part, RewriteOptions,
    jms_safe_address, rewrite, split,
};
pub use devices::{DeviceDirectory, DeviceInfo};
pub use error::{ExitError, STOPPED_BY_MSG_EXIT};
pub use exit::{ExitResponse, ExitResult, ReceiveExit};
pub use header_stamp::HeaderStamp;
pub use masking::mask_secrets;
pub use message::{ExitMessage, PayloadMut, XqhMut};
pub use monitor::{
    CallSample, ChainStatus, Counter, ExitActivity, ExitStatus, Histogram, Metric, ProblemReporter, Tap,
};
pub use options::DataOptions;
pub use rate_limit::RateLimit;
pub use registry::Registry;
pub use section::{ExitSection, Selector};
pub use setup::{ConfigPath, ExitSetup, OptionsTable, Secret, read_secret};
pub use size_limit::SizeLimit;
pub use stable_id::StableId;
pub use state::{
    Claim, ClaimState, ClaimValue, ExitState, KeyOwner, PendingWrites, StateAccess, StateKey, StateReader,
    StateWrite, short_key,
};
pub use trail::{EarlierAttempt, Stage, Trail};
pub use undelivered::{Compat, Dlq, Fleet, Rule, UndeliveredAction, UndeliveredMessage, UndeliveredRule};

/// Re-exported for custom exits, along with the crates whose types appear in the traits.
pub use async_trait::async_trait;
pub use mq_wire::PropertyValue;
pub use {bytes, mq_wire};

/// The items that most exits need: `use mqe_exits::prelude::*`.
pub mod prelude {
    pub use crate::{
        ConfigPath, Counter, Direction, ExitContext, ExitError, ExitMessage, ExitResponse, ExitResult,
        ExitSetup, Histogram, ProblemReporter, PropertyValue, ReceiveExit, Secret, async_trait,
    };
}
