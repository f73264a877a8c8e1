//! The keys that an exit reads and writes in the transaction of its message.
//!
//! Exits run optimistically. `access` has what one message has read and written, and `run` collects that for a batch. The
//! chain checks the reads in the batch's order, and the gateway checks them again at the commit. A message whose reads
//! are out of date runs again.

mod access;
mod claim;
mod memory;
mod run;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

pub use access::{PendingWrites, StateAccess, StateKey, StateReader, StateWrite};
pub use claim::{Claim, ClaimState, ClaimValue, KeyOwner, short_key};
pub(crate) use memory::MemoryState;
pub(crate) use run::Run;

use crate::{ExitError, ExitResult};

/// The maximum length of a key.
pub(crate) const KEY_BYTES_MAX: usize = 255;
const VALUE_BYTES_MAX: usize = 64 * 1024;

/// An exit's durable keys and values. See [`ExitContext::state`](crate::ExitContext::state).
///
/// Changes are committed with the message, also if an exit discards it. They are dropped if it is retried, refused or
/// backed out, if the call fails, and in a dry run. The result is that of running the messages one at a time, in their
/// source's order. To achieve that, the gateway may call the exits again for a message.
///
/// ```
/// use std::time::Duration;
/// use mqe_exits::prelude::*;
///
/// /// Numbers each device's messages.
/// struct Number;
///
/// #[async_trait]
/// impl ReceiveExit for Number {
///     async fn receive(&self, cx: &mut ExitContext, message: &mut ExitMessage) -> ExitResult {
///         let device = message.device()?;
///         let last = cx.state().get(&device)?.and_then(|value| value[..].try_into().ok());
///         let number = last.map_or(1, |last| i64::from_be_bytes(last) + 1);
///         cx.state().set(&device, number.to_be_bytes(), Duration::MAX)?;
///         message.set_property("number", number)?;
///         Ok(ExitResponse::Ok)
///     }
/// }
/// ```
#[derive(Debug)]
#[non_exhaustive]
pub struct ExitState {
    exit: Arc<str>,
    call: Option<Call>,
    /// The changes of the current call, which join those of its message if the call succeeds.
    writes: BTreeMap<StateKey, Option<StateWrite>>,
    /// The keys that the current call has claimed.
    pub(crate) claims: Vec<Claim>,
}

/// The message that an exit is being called for.
#[derive(Debug)]
pub(crate) struct Call {
    pub(crate) run: Arc<Run>,
    /// The index in the batch of the message, or of the one that it was emitted for.
    pub(crate) input: usize,
    pub(crate) is_copy: bool,
    /// Whether the call may overlap with one for an earlier message of the same input.
    pub(crate) is_out_of_turn: bool,
}

/// A misuse of [`ExitState`].
#[derive(Debug, thiserror::Error)]
enum StateError {
    #[error("only an exit in an [[exit]] section has state")]
    Unavailable,
    #[error("a key of the state must have 1 to {KEY_BYTES_MAX} bytes, not {0}")]
    KeyLength(usize),
    #[error("a value of the state may have {VALUE_BYTES_MAX} bytes, not {0}")]
    ValueLength(usize),
    #[error("the exits read and wrote more than {} bytes of state for one message", run::MESSAGE_BYTES_MAX)]
    TooMuch,
    #[error("a call for a group message's copy may read the state, but not change it")]
    Copy,
}

impl From<StateError> for ExitError {
    fn from(error: StateError) -> Self {
        Self::failed(error)
    }
}

impl ExitState {
    /// Returns the value of a key, unless it is missing or has expired. A key has 1 to 255 bytes.
    pub fn get(&self, key: impl AsRef<[u8]>) -> ExitResult<Option<Bytes>> {
        self.read(self.key_for(key.as_ref()))
    }

    /// Sets a key to a value of up to 64 KiB. It expires within a second after `time_to_live` has passed since the commit,
    /// or never with [`Duration::MAX`].
    pub fn set(
        &mut self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        time_to_live: Duration,
    ) -> ExitResult<()> {
        let value = value.as_ref();
        if value.len() > VALUE_BYTES_MAX {
            return Err(StateError::ValueLength(value.len()).into());
        }
        self.write(key.as_ref(), Some(StateWrite { value: Bytes::copy_from_slice(value), time_to_live }))
    }

    /// Removes a key, if it exists.
    pub fn remove(&mut self, key: impl AsRef<[u8]>) -> ExitResult<()> {
        self.write(key.as_ref(), None)
    }

    /// Returns whether this transaction has changed a key. A message shares its transaction with those emitted for it.
    pub fn has_written(&self, key: impl AsRef<[u8]>) -> ExitResult<bool> {
        let (call, key) = self.access(key.as_ref())?;
        Ok(self.writes.contains_key(&key) || call.run.has_written(call, key))
    }

    pub(crate) fn new(exit: Arc<str>) -> Self {
        Self { exit, call: None, writes: BTreeMap::new(), claims: Vec::new() }
    }

    pub(crate) fn begin(&mut self, call: Call) {
        self.call = Some(call);
        self.claims.clear();
    }

    /// Makes the message wait for the outcome of any other whose changes to this exit's keys are undecided, however long that takes.
    pub(crate) fn require_outcome(&self) {
        if let Some(call) = &self.call {
            call.run.update(call.input, |access| access.exact_exits.push(Arc::clone(&self.exit)));
        }
    }

    /// Ends a call, and adds its changes to those of the message if it `is_successful`.
    /// Returns whether the call has written any.
    pub(crate) fn end(&mut self, is_successful: bool) -> bool {
        let call = self.call.take();
        if self.writes.is_empty() {
            return false;
        }
        let writes = std::mem::take(&mut self.writes);
        if is_successful && let Some(call) = call {
            call.run.add_writes(&call, writes);
        }
        true
    }

    fn read(&self, key: StateKey) -> ExitResult<Option<Bytes>> {
        let call = self.call_for(&key.key)?;
        match self.writes.get(&key) {
            Some(write) => Ok(write.as_ref().map(|write| write.value.clone())),
            None => Ok(call.run.read(call, key)?),
        }
    }

    fn write(&mut self, key: &[u8], write: Option<StateWrite>) -> ExitResult<()> {
        let (call, key) = self.access(key)?;
        if call.is_copy {
            return Err(StateError::Copy.into());
        }
        call.run.charge(call, key.size_with(write.as_ref().map(|write| &write.value)))?;
        self.writes.insert(key, write);
        Ok(())
    }

    fn access(&self, key: &[u8]) -> Result<(&Call, StateKey), StateError> {
        Ok((self.call_for(key)?, self.key_for(key)))
    }

    fn key_for(&self, key: &[u8]) -> StateKey {
        StateKey::new(Arc::clone(&self.exit), Bytes::copy_from_slice(key))
    }

    fn call_for(&self, key: &[u8]) -> Result<&Call, StateError> {
        let call = self.call.as_ref().filter(|call| call.run.has_state()).ok_or(StateError::Unavailable)?;
        if !(1..=KEY_BYTES_MAX).contains(&key.len()) {
            return Err(StateError::KeyLength(key.len()));
        }
        Ok(call)
    }
}
