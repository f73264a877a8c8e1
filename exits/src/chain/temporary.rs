//! Temporary instances of a chain's exits, for dry runs.
//!
//! An exit that is running may be unable to start again, for example because its file is now invalid. That must
//! not prevent a dry run of the messages that it does not select.

use std::num::NonZeroUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};

use async_trait::async_trait;

use super::Chain;
use super::call::ExitSpec;
use super::stages::{Settings, Stages};
use crate::{ExitContext, ExitError, ExitMessage, ExitResponse, OnFailure, OptionsTable, ReceiveExit};

impl Chain {
    /// Starts a separate chain with one instance of the same exits. An exit that cannot be started stops the
    /// messages that it selects: see [`Self::check_started`].
    #[doc(hidden)]
    pub async fn start_temporary(&self) -> Result<Self, ExitError> {
        let stages = self.stages();
        let start_failure = Arc::new(OnceLock::new());
        let mut substitutes: Vec<Option<Substitute>> = stages.exits().map(|_| None).collect();
        // Each further round has one more substitute.
        loop {
            let exits =
                stages.exits().zip(&substitutes).map(|(exit, substitute)| copy(exit, substitute.clone()));
            let exits = Vec::from_iter(exits);
            let settings = Settings { instances: Some(NonZeroUsize::MIN), ..stages.settings.clone() };
            let error = match Stages::start(exits, settings).await {
                Ok(started) => {
                    let mut chain = Self::from_stages(started);
                    chain.start_failure = start_failure;
                    return Ok(chain);
                }
                Err(error) => error,
            };
            let ExitError::Start { exit: name, .. } = &error else { return Err(error) };
            let mut candidates = stages.exits().zip(&mut substitutes);
            let Some((exit, substitute)) =
                candidates.find(|(exit, substitute)| exit.name() == name && substitute.is_none())
            else {
                return Err(error);
            };
            *substitute = Some(Substitute {
                why: error.to_string(),
                receives_copies: exit.receives_copies.load(Relaxed),
                checks_every_attempt: exit.checks_every_attempt.load(Relaxed),
                reached: Arc::clone(&start_failure),
            });
        }
    }

    /// Fails if a message has reached an exit that [`Self::start_temporary`] could not start. Its outcome then
    /// says nothing about the running exit.
    #[doc(hidden)]
    pub fn check_started(&self) -> Result<(), ExitError> {
        self.start_failure.get().map_or(Ok(()), |why| Err(ExitError::failed(why)))
    }
}

/// Takes the place of an exit that could not be started.
#[derive(Clone)]
struct Substitute {
    why: String,
    receives_copies: bool,
    checks_every_attempt: bool,
    reached: Arc<OnceLock<String>>,
}

#[async_trait]
impl ReceiveExit for Substitute {
    fn receives_copies(&self) -> bool {
        self.receives_copies
    }

    fn checks_every_attempt(&self) -> bool {
        self.checks_every_attempt
    }

    async fn receive(&self, _: &mut ExitContext, _: &mut ExitMessage) -> Result<ExitResponse, ExitError> {
        self.reached.get_or_init(|| self.why.clone());
        Err(ExitError::failed(&self.why))
    }
}

fn copy(exit: &ExitSpec, substitute: Option<Substitute>) -> ExitSpec {
    let mut section = exit.section.clone();
    let mut constructor = Arc::clone(&exit.constructor);
    if let Some(substitute) = substitute {
        section.options = OptionsTable::default();
        section.config.data.clear();
        section.config.on_failure = OnFailure::Stop;
        section.retries_failures = false;
        constructor = Arc::new(move |_| Ok(Arc::new(substitute.clone())));
    }
    ExitSpec::new(exit.number, section, constructor, Arc::default())
}
