//! The time at which each operator's token was last used at this node, a file in the data directory.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Mutex;

use store::tools::LAST_USE_FILE;

use super::operators::{Operator, Operators, Time};

/// A token's time is written at most this often.
const PRECISION_MS: u64 = 60_000;

/// The times, by the label of the token.
#[derive(Default)]
pub(crate) struct LastUse(BTreeMap<String, Time>);

impl LastUse {
    /// Reads the times. A damaged file counts as empty, and the next use replaces it.
    pub(crate) fn read(directory: &Path) -> Self {
        let text = user_input::read(&directory.join(LAST_USE_FILE), user_input::Kind::ACCOUNTS);
        Self(text.ok().and_then(|text| serde_json::from_str(&text).ok()).unwrap_or_default())
    }

    pub(crate) fn of(&self, operator: &Operator) -> Option<Time> {
        self.0.get(operator.token_label()).copied()
    }

    /// Records a use. The file is not synced, so that a stalled disk cannot keep an operator out.
    pub(super) fn record(directory: &Path, (operators, used): (&Operators, &Operator), now: Time) {
        static WRITING: Mutex<()> = Mutex::new(());
        let is_due = |times: &Self| times.of(used).is_none_or(|last| last.0.abs_diff(now.0) >= PRECISION_MS);
        if !is_due(&Self::read(directory)) {
            return;
        }
        let Ok(_writing) = WRITING.try_lock() else { return };
        let mut times = Self::read(directory).0;
        times.retain(|label, _| operators.iter().any(|(_, operator)| operator.token_label() == label));
        times.insert(used.token_label().to_owned(), now);
        let temporary = directory.join(format!("{LAST_USE_FILE}.new"));
        let written = std::fs::write(&temporary, serde_json::json!(times).to_string() + "\n")
            .and_then(|()| std::fs::rename(&temporary, directory.join(LAST_USE_FILE)));
        if let Err(error) = written {
            tracing::debug!(%error, "cannot record the use of an operator's token");
        }
    }
}
