//! The authorization code flow with PKCE, through which the console logs a person in and out.
//!
//! A login in progress has no state at the gateway, so strangers cannot fill a table with them. The `state` parameter is
//! signed, and the nonce and the PKCE verifier are derived from it.

use hmac::{Hmac, KeyInit, Mac};
use openidconnect::core::{
    CoreAuthenticationFlow, CoreClient, CoreErrorResponseType, CoreGenderClaim, CoreIdToken,
};
use openidconnect::{
    AdditionalClaims, AuthorizationCode, ClientId, ClientSecret, CsrfToken, EndpointMaybeSet, EndpointNotSet,
    EndpointSet, LogoutRequest, Nonce, OAuth2TokenResponse, PkceCodeChallenge, PkceCodeVerifier,
    PostLogoutRedirectUrl, RedirectUrl, RequestTokenError, Scope, SubjectIdentifier, TokenResponse,
    UserInfoClaims,
};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use sha2::Sha256;

use super::{Metadata, Person, Provider, ProviderError, REFETCH_INTERVAL, claim, describe};
use crate::admin::token::{new_token, same_token};
use crate::clock;

/// The time that a person has at the provider's pages.
pub(in crate::admin) const LOGIN_SECONDS_MAX: u64 = 600;

type Client = CoreClient<
    EndpointSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointMaybeSet,
    EndpointMaybeSet,
>;

/// A login that has begun.
pub(in crate::admin) struct PendingLogin {
    /// The provider's page for it.
    pub(in crate::admin) url: String,
    /// The value that the browser must keep in a cookie, and that the provider returns.
    pub(in crate::admin) state: String,
}

/// A person who has logged in.
pub(in crate::admin) struct SignIn {
    pub(in crate::admin) person: Person,
    id_token: CoreIdToken,
}

#[derive(Debug, Serialize, Deserialize)]
struct OtherClaims {
    #[serde(flatten)]
    all: Map<String, Value>,
}

impl AdditionalClaims for OtherClaims {}

impl Provider {
    /// Returns the console's address, if people can log in to it.
    pub(in crate::admin) fn console_url(&self) -> Option<&str> {
        Some(&*self.settings.console_url).filter(|url| !url.is_empty())
    }

    /// Begins a login. It fails if the provider does not respond, so that the person is not sent to a dead page.
    pub(in crate::admin) async fn begin_login(&self) -> Result<PendingLogin, ProviderError> {
        let is_fetching = self.fetching.try_lock().is_err();
        let metadata =
            if is_fetching { self.known_metadata().await? } else { self.metadata(REFETCH_INTERVAL).await? };
        let expires_s = clock::now().wall_ms / 1_000 + LOGIN_SECONDS_MAX;
        let unsigned = format!("{}.{expires_s}", &new_token().map_err(ProviderError::unavailable)?[..32]);
        let state = format!("{unsigned}.{}", self.derive("state", &unsigned)?);
        let nonce = Nonce::new(self.derive("nonce", &state)?);
        let challenge = PkceCodeChallenge::from_code_verifier_sha256(&self.pkce_verifier(&state)?);
        let token = CsrfToken::new(state.clone());
        let (url, ..) = self
            .client(&metadata)?
            .authorize_url(CoreAuthenticationFlow::AuthorizationCode, || token, || nonce)
            .add_scopes(
                self.settings.scopes.iter().filter(|scope| *scope != "openid").cloned().map(Scope::new),
            )
            .set_pkce_challenge(challenge)
            .url();
        Ok(PendingLogin { url: url.into(), state })
    }

    /// Exchanges the provider's code for the person's identity. The caller has checked that this browser began the login.
    pub(in crate::admin) async fn finish_login(
        &self,
        state: &str,
        code: &str,
        issuer: Option<&str>,
    ) -> Result<SignIn, ProviderError> {
        let expires_s = self.check_state(state)?;
        if issuer.is_some_and(|issuer| issuer != self.settings.issuer) {
            return Err(ProviderError::refused("the response is from another issuer"));
        }
        let client = self.client(&*self.known_metadata().await?)?;
        let tokens = {
            let _permit = self.begin_call()?;
            let exchange = client
                .exchange_code(AuthorizationCode::new(code.to_owned()))
                .map_err(ProviderError::unavailable)?;
            exchange.set_pkce_verifier(self.pkce_verifier(state)?).request_async(&self.http).await
        };
        let tokens = tokens.map_err(|error| match error {
            RequestTokenError::ServerResponse(response) => {
                let is_ours = *response.error() == CoreErrorResponseType::InvalidClient;
                let advice = if is_ours { "; check [oidc] client_id and client_secret_file" } else { "" };
                let error =
                    ProviderError::refused(format!("the provider refuses the login: {response}{advice}"));
                tracing::warn!("{error}");
                error
            }
            error => ProviderError::unavailable(describe(&error)),
        })?;
        let id_token =
            tokens.id_token().ok_or_else(|| ProviderError::refused("the provider sent no ID token"))?.clone();
        let mut claims =
            self.verify(&id_token.to_string(), Some(Nonce::new(self.derive("nonce", state)?))).await?;
        let is_missing = |name: &String| claim(&claims, name).is_none();
        let subject = claims["sub"].as_str().map(|subject| SubjectIdentifier::new(subject.to_owned()));
        // Some providers put only the subject into the ID token.
        if (is_missing(&self.settings.groups_claim) || is_missing(&self.settings.name_claim))
            && let Ok(request) = client.user_info(tokens.access_token().clone(), subject)
        {
            let _permit = self.begin_call()?;
            let info: UserInfoClaims<OtherClaims, CoreGenderClaim> = request
                .request_async(&self.http)
                .await
                .map_err(|error| ProviderError::unavailable(describe(&error)))?;
            if let (Value::Object(mut all), Value::Object(signed)) = (json!(info), claims.take()) {
                all.extend(signed);
                claims = all.into();
            }
        }
        self.mark_used(state, expires_s)?;
        Ok(SignIn { person: self.person(&claims)?, id_token })
    }

    /// Returns the provider's page that ends the person's session there, if it has one and responds.
    pub(in crate::admin) async fn logout_url(&self, sign_in: Option<&SignIn>) -> Option<String> {
        let endpoint =
            self.metadata(REFETCH_INTERVAL).await.ok()?.additional_metadata().end_session_endpoint.clone()?;
        let hint = |request: LogoutRequest, sign_in: &SignIn| request.set_id_token_hint(&sign_in.id_token);
        let url = sign_in
            .into_iter()
            .fold(LogoutRequest::from(endpoint), hint)
            .set_client_id(ClientId::new(self.settings.client_id.clone()))
            .set_post_logout_redirect_uri(
                PostLogoutRedirectUrl::new(format!("{}login", self.console_url()?)).ok()?,
            )
            .http_get_url();
        crate::settings::is_private_transport(&url).then(|| url.into())
    }

    fn client(&self, metadata: &Metadata) -> Result<Client, ProviderError> {
        if !crate::settings::is_private_transport(metadata.authorization_endpoint().url()) {
            return Err(ProviderError::unavailable("its login page is not an https address"));
        }
        let secret = self
            .secret
            .as_ref()
            .map(|file| ClientSecret::new(String::from_utf8_lossy(&file.current()).into_owned()));
        let redirect = RedirectUrl::new(format!("{}sso-return", self.settings.console_url))
            .map_err(ProviderError::unavailable)?;
        let client_id = ClientId::new(self.settings.client_id.clone());
        Ok(CoreClient::from_provider_metadata(metadata.clone(), client_id, secret).set_redirect_uri(redirect))
    }

    /// Checks that this process has issued a state that is still unused, and returns when it expires.
    fn check_state(&self, state: &str) -> Result<u64, ProviderError> {
        let (unsigned, signature) = state.rsplit_once('.').unwrap_or_default();
        let expires_s = unsigned.split_once('.').and_then(|(_, seconds)| seconds.parse().ok()).unwrap_or(0);
        let is_valid = same_token(signature.as_bytes(), self.derive("state", unsigned)?.as_bytes())
            && expires_s > clock::now().wall_ms / 1_000
            && !self.used_states().contains(&(expires_s, state.to_owned()));
        if is_valid { Ok(expires_s) } else { Err(ProviderError::stale_login()) }
    }

    fn mark_used(&self, state: &str, expires_s: u64) -> Result<(), ProviderError> {
        let mut used = self.used_states();
        used.retain(|(expires_s, _)| *expires_s > clock::now().wall_ms / 1_000);
        if used.insert((expires_s, state.to_owned())) { Ok(()) } else { Err(ProviderError::stale_login()) }
    }

    fn pkce_verifier(&self, state: &str) -> Result<PkceCodeVerifier, ProviderError> {
        self.derive("verifier", state).map(PkceCodeVerifier::new)
    }

    /// Returns a value that only this process can compute from `input`.
    fn derive(&self, purpose: &str, input: &str) -> Result<String, ProviderError> {
        let mac = Hmac::<Sha256>::new_from_slice(self.key.as_bytes()).map_err(ProviderError::unavailable)?;
        Ok(hex::encode(mac.chain_update(format!("{purpose} {input}")).finalize().into_bytes()))
    }
}
