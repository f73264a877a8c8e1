//! The OpenID Connect provider: its metadata and keys, and the verification of its tokens.
//!
//! The provider is contacted only when a login or a token needs it, so the gateway starts and serves while it is down.

mod http;
mod login;

use std::collections::BTreeSet;
use std::fmt::Display;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::Context;
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use openidconnect::core::{CoreIdToken, CoreIdTokenVerifier};
use openidconnect::{ClaimsVerificationError, ClientId, IssuerUrl, Nonce, ProviderMetadataWithLogout};
use serde_json::Value;
use tokio::sync::{Semaphore, SemaphorePermit};

use self::http::HttpClient;
pub(super) use self::login::{LOGIN_SECONDS_MAX, PendingLogin, SignIn};
use super::token::new_token;
use crate::settings::{Oidc, SecretFile};
use crate::{clock, system};

/// The age at which the keys are fetched again, so that a withdrawn one stops working.
const KEYS_AGE_MAX: Duration = Duration::from_secs(300);
/// The minimum interval between fetches, which any client can cause with an unknown key.
const REFETCH_INTERVAL: Duration = Duration::from_secs(2);
/// The number of requests that may wait for the provider. It is far below the listener's connections, so that local
/// tokens keep working.
const CALLS_MAX: usize = 8;
/// The tolerance for a provider whose clock is ahead.
const CLOCK_SKEW_S: u64 = 60;
const NAME_BYTES_MAX: usize = 254;
const ERROR_BYTES_MAX: usize = 300;

type Metadata = ProviderMetadataWithLogout;

pub(crate) struct Provider {
    settings: Oidc,
    issuer: IssuerUrl,
    secret: Option<SecretFile>,
    http: HttpClient,
    /// The key from which a login's secrets are derived.
    key: String,
    discovery: Mutex<Discovery>,
    /// Held during a fetch.
    fetching: tokio::sync::Mutex<()>,
    calls: Semaphore,
    /// The states of the completed logins, by the time at which they expire.
    used_states: Mutex<BTreeSet<(u64, String)>>,
}

/// A person or program whom the provider has identified.
#[derive(Debug, Clone)]
pub(super) struct Person {
    pub(super) name: String,
    pub(super) subject: String,
    pub(super) groups: Vec<String>,
}

#[derive(Debug, Clone, thiserror::Error)]
pub(super) enum ProviderError {
    #[error("the identity provider is not available: {0}")]
    Unavailable(String),
    #[error("{0}")]
    Refused(String),
}

#[derive(Default)]
struct Discovery {
    /// The last metadata that was fetched, with the keys.
    known: Option<Arc<Metadata>>,
    /// The end of the last attempt, with its error.
    attempt: Option<(Instant, Option<ProviderError>)>,
}

impl ProviderError {
    fn unavailable(error: impl Display) -> Self {
        Self::Unavailable(shorten(&error))
    }

    pub(super) fn refused(error: impl Display) -> Self {
        Self::Refused(shorten(&error))
    }

    pub(super) fn stale_login() -> Self {
        Self::refused(
            "this login has expired, was already used, or did not begin in this browser; log in again",
        )
    }
}

impl Provider {
    /// Reads the secret and the CAs. Returns `None` if single sign-on is off.
    pub(crate) fn new(settings: &Oidc) -> anyhow::Result<Option<Arc<Self>>> {
        if !settings.is_on() {
            return Ok(None);
        }
        let secret = settings.client_secret_file.as_deref().map(SecretFile::password).transpose();
        let mut files = mqe_tls::Files::default();
        files.ca.clone_from(&settings.ca_file);
        Ok(Some(Arc::new(Self {
            settings: settings.clone(),
            issuer: IssuerUrl::new(settings.issuer.clone()).context("[oidc] issuer")?,
            secret: secret.context("[oidc] client_secret_file")?,
            http: HttpClient(mqe_tls::Connector::new(files).context("[oidc] ca_file")?),
            key: new_token()?,
            discovery: Mutex::default(),
            fetching: tokio::sync::Mutex::default(),
            calls: Semaphore::new(CALLS_MAX),
            used_states: Mutex::default(),
        })))
    }

    pub(super) fn session_time(&self) -> Duration {
        Duration::from_secs(60 * u64::from(self.settings.session_minutes))
    }

    /// Returns the owner of a signed access token for the admin API.
    pub(super) async fn verify_access_token(&self, token: &str) -> Result<Person, ProviderError> {
        if self.settings.audience.is_empty() {
            return Err(ProviderError::refused(
                "the provider's tokens are refused, because [oidc] has no audience",
            ));
        }
        self.person(&self.verify(token, None).await?)
    }

    /// Returns the claims of the ID token for a login's nonce, or without one, those of an access token.
    async fn verify(&self, text: &str, nonce: Option<Nonce>) -> Result<Value, ProviderError> {
        let token: CoreIdToken = text.parse().map_err(|_| {
            ProviderError::refused("the token is not a JWT with the claims iss, sub, aud, iat and exp")
        })?;
        let audience = if nonce.is_some() { &self.settings.client_id } else { &self.settings.audience };
        let check = |metadata: Arc<Metadata>| {
            let audience = ClientId::new(audience.clone());
            let token = token.clone();
            let nonce = nonce.clone();
            system::blocking(move || check_token(&token, &metadata, audience, nonce.as_ref()))
        };
        let mut outcome = check(self.known_metadata().await?).await.map_err(ProviderError::unavailable)?;
        // The provider may have begun to sign with a new key.
        if let Err(ClaimsVerificationError::SignatureVerification(_)) = outcome
            && let Ok(metadata) = self.metadata(REFETCH_INTERVAL).await
        {
            outcome = check(metadata).await.map_err(ProviderError::unavailable)?;
        }
        outcome.map_err(|error| match error {
            ClaimsVerificationError::Expired(_) => ProviderError::refused("the provider's token has expired"),
            error => ProviderError::refused(format!("the provider's token is refused: {}", describe(&error))),
        })?;
        let payload =
            BASE64_URL_SAFE_NO_PAD.decode(text.split('.').nth(1).unwrap_or_default().trim_end_matches('='));
        let claims: Value = serde_json::from_slice(&payload.map_err(ProviderError::refused)?)
            .map_err(ProviderError::refused)?;
        if claims["nbf"].as_f64() > Some((clock::now().wall_ms / 1_000 + CLOCK_SKEW_S) as f64) {
            return Err(ProviderError::refused("the provider's token is not valid yet"));
        }
        Ok(claims)
    }

    fn person(&self, claims: &Value) -> Result<Person, ProviderError> {
        let subject = claims["sub"].as_str().unwrap_or_default();
        let name = claim(claims, &self.settings.name_claim).and_then(Value::as_str).unwrap_or(subject);
        let is_usable =
            |text: &str| (1..=NAME_BYTES_MAX).contains(&text.len()) && !text.contains(char::is_control);
        if !is_usable(name) || !is_usable(subject) {
            return Err(ProviderError::refused(format!(
                "a name must be one line of 1 to {NAME_BYTES_MAX} bytes"
            )));
        }
        let groups = match claim(claims, &self.settings.groups_claim) {
            Some(Value::Array(groups)) => {
                groups.iter().filter_map(Value::as_str).map(str::to_owned).collect()
            }
            Some(Value::String(group)) => vec![group.clone()],
            _ => Vec::new(),
        };
        Ok(Person { name: name.to_owned(), subject: subject.to_owned(), groups })
    }

    /// Returns current metadata if it can be had, and otherwise the last, so that tokens work while the provider is down.
    async fn known_metadata(&self) -> Result<Arc<Metadata>, ProviderError> {
        let known = self.discovery().known.clone();
        match known {
            Some(known) if self.fetching.try_lock().is_err() => Ok(known),
            Some(known) => Ok(self.metadata(KEYS_AGE_MAX).await.unwrap_or(known)),
            None => self.metadata(REFETCH_INTERVAL).await,
        }
    }

    /// Returns the outcome of a fetch that is at most `age_max` old.
    async fn metadata(&self, age_max: Duration) -> Result<Arc<Metadata>, ProviderError> {
        let recent = || {
            let Discovery { known, attempt } = &*self.discovery();
            let (_, error) = attempt.as_ref().filter(|(at, _)| clock::instant() < *at + age_max)?;
            error.clone().map(Err).or_else(|| known.clone().map(Ok))
        };
        if let Some(outcome) = recent() {
            return outcome;
        }
        let _permit = self.begin_call()?;
        let _fetching = self.fetching.lock().await;
        if let Some(outcome) = recent() {
            return outcome;
        }
        let outcome = Metadata::discover_async(self.issuer.clone(), &self.http).await;
        let outcome = outcome.map(Arc::new).map_err(|error| ProviderError::unavailable(describe(&error)));
        let mut discovery = self.discovery();
        discovery.attempt = Some((clock::instant(), outcome.as_ref().err().cloned()));
        match &outcome {
            Ok(metadata) => discovery.known = Some(Arc::clone(metadata)),
            Err(error) => tracing::warn!(issuer = self.settings.issuer, "{error}"),
        }
        outcome
    }

    fn begin_call(&self) -> Result<SemaphorePermit<'_>, ProviderError> {
        self.calls
            .try_acquire()
            .map_err(|_| ProviderError::unavailable("too many requests are waiting for it"))
    }

    fn discovery(&self) -> MutexGuard<'_, Discovery> {
        self.discovery.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn used_states(&self) -> MutexGuard<'_, BTreeSet<(u64, String)>> {
        self.used_states.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Checks a token's signature, issuer, audience and expiry. The verifier has no shared secret, so it accepts only the
/// provider's public keys.
fn check_token(
    token: &CoreIdToken,
    metadata: &Metadata,
    audience: ClientId,
    nonce: Option<&Nonce>,
) -> Result<(), ClaimsVerificationError> {
    let verifier =
        CoreIdTokenVerifier::new_public_client(audience, metadata.issuer().clone(), metadata.jwks().clone())
            .allow_any_alg();
    if let Some(nonce) = nonce {
        return token.claims(&verifier, nonce).map(drop);
    }
    let verifier = verifier.allow_all_jose_types().set_other_audience_verifier_fn(|_| true);
    // The console's ID tokens have a nonce, and may have the same audience.
    let is_access_token =
        |nonce: Option<&Nonce>| nonce.map_or(Ok(()), |_| Err("it is an ID token".to_owned()));
    token.claims(&verifier, is_access_token).map(drop)
}

/// Returns a claim by its name, or by a path with dots.
fn claim<'a>(claims: &'a Value, name: &str) -> Option<&'a Value> {
    claims.get(name).or_else(|| name.split('.').try_fold(claims, Value::get))
}

/// Formats an error with its causes, which the library's own messages omit.
fn describe(error: &(dyn std::error::Error + 'static)) -> String {
    let causes = std::iter::successors(Some(error), |error| error.source());
    Vec::from_iter(causes.map(ToString::to_string)).join(": ")
}

/// Bounds a text that may come from the provider or a stranger's token.
fn shorten(error: &impl Display) -> String {
    let text = error.to_string().replace(char::is_control, " ");
    text[..text.floor_char_boundary(ERROR_BYTES_MAX)].to_owned()
}
