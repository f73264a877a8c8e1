//! Hides the exits' secrets in text for operators. The list is global, because the panic hook needs it too.

use std::collections::BTreeSet;
use std::sync::Mutex;

use crate::ExitError;
use crate::chain::lock;

/// The text that replaces a secret.
pub(crate) const MASK: &str = "********";

/// Every secret that has been read, including those that a reload has replaced.
static SECRETS: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// Replaces the exits' secrets in a text.
#[doc(hidden)]
pub fn mask_secrets(text: &str) -> String {
    // In reverse order, a secret is replaced before another that is its prefix.
    lock(&SECRETS).iter().rev().fold(text.to_owned(), |text, secret| text.replace(secret, MASK))
}

pub(crate) fn add_secret(secret: &str) {
    lock(&SECRETS).insert(secret.to_owned());
}

pub(crate) fn mask_error(mut error: ExitError) -> ExitError {
    if let ExitError::Failed { why, .. } | ExitError::Option { why, .. } | ExitError::Panicked { why, .. } =
        &mut error
    {
        *why = mask_secrets(why);
    }
    error
}
