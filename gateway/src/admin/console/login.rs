//! Logs operators in and out, with a token or through the identity provider.

use std::net::SocketAddr;
use std::time::Duration;

use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{AppendHeaders, IntoResponse, Redirect, Response};
use serde_json::{Value, json};

use super::api_client::encode;
use super::fields::Fields;
use super::session::{Credential, Session, TOKEN_SESSION_TIME};
use super::{AUDIT_INTERFACE, Console, wording};
use crate::admin::Provider;
use crate::admin::access::LoginError;
use crate::admin::oidc::{LOGIN_SECONDS_MAX, PendingLogin, ProviderError};
use crate::admin::token::same_token;
use crate::audit::{Actor, Entry};
use crate::schema::Problem;

/// The suffix of the cookie that marks a browser whose last login was through the provider. When its session has ended, or
/// another node has taken over, it is sent to the provider without a question.
const RETURNING: &str = "_sso";
/// The longest link that a login returns to, which must fit into a cookie.
const NEXT_BYTES_MAX: usize = 1_000;

impl Console {
    pub(super) fn login_page(&self, status: StatusCode, next: Option<&str>, error: Option<&str>) -> Response {
        let console_url = self.provider().and_then(Provider::console_url);
        // The link is absolute, because the login's cookie must be set for the host to which the provider returns.
        let sso = console_url.map(|url| format!("{url}sso?next={}", encode(next.unwrap_or_default())));
        self.view.render(status, "login", &json!({ "next": next, "error": error, "sso": sso }))
    }

    /// Responds to a request for a page without a session.
    pub(super) async fn ask_for_login(&self, here: &str, headers: &HeaderMap, peer: SocketAddr) -> Response {
        let is_returning =
            self.sessions.read_cookie(headers, RETURNING).is_some() && !headers.contains_key("mqe-refresh");
        if is_returning && self.provider().is_some() {
            return self.begin_sso(Some(here), peer).await;
        }
        self.login_page(StatusCode::UNAUTHORIZED, Some(here), None)
    }

    pub(super) async fn log_in_with_token(&self, form: &Fields, peer: SocketAddr) -> Response {
        let next = form.link("next");
        match self
            .start_session(Credential::Token(form.get("token").to_owned()), TOKEN_SESSION_TIME, peer)
            .await
        {
            Ok(cookie) => {
                let forget = self.provider().map(|_| self.sessions.expired_cookie(RETURNING));
                with_cookies([cookie].into_iter().chain(forget), Redirect::to(next.unwrap_or("./")))
            }
            Err(error) => self.refuse_login(&error, next, peer),
        }
    }

    /// Sends the browser to the provider.
    pub(super) async fn begin_sso(&self, next: Option<&str>, peer: SocketAddr) -> Response {
        let Some(provider) = self.provider() else { return Redirect::to("login").into_response() };
        let PendingLogin { url, state } = match provider.begin_login().await {
            Ok(login) => login,
            Err(error) => return self.refuse_login(&error.into(), next, peer),
        };
        let next = next.filter(|next| next.len() <= NEXT_BYTES_MAX).unwrap_or_default();
        // The browser returns from another site, so this cookie cannot be strict.
        let cookie = self.sessions.cookie(
            &login_suffix(&state),
            &format!("state={state}&next={}", encode(next)),
            "Lax",
        );
        with_cookies([format!("{cookie}; Max-Age={LOGIN_SECONDS_MAX}")], Redirect::to(&url))
    }

    /// Handles the browser's return from the provider.
    pub(super) async fn finish_sso(&self, query: &Fields, headers: &HeaderMap, peer: SocketAddr) -> Response {
        let Some(provider) = self.provider() else { return Redirect::to("login").into_response() };
        let state = query.get("state");
        let suffix = login_suffix(state);
        let begun = Fields::parse(self.sessions.read_cookie(headers, &suffix).unwrap_or_default().as_bytes());
        let log_in = async {
            if state.is_empty() || !same_token(state.as_bytes(), begun.get("state").as_bytes()) {
                return Err(ProviderError::stale_login().into());
            }
            if let Some(error) = query.optional("error_description").or(query.optional("error")) {
                return Err(ProviderError::refused(format!("the provider refuses the login: {error}")).into());
            }
            let sign_in = provider.finish_login(state, query.get("code"), query.optional("iss")).await?;
            self.start_session(Credential::Provider(Box::new(sign_in)), provider.session_time(), peer).await
        };
        let finished = self.sessions.expired_cookie(&suffix);
        match log_in.await {
            Ok(cookie) => {
                let returning = self.sessions.cookie(RETURNING, "1", "Strict");
                with_cookies(
                    [cookie, returning, finished],
                    self.continue_at(begun.link("next").unwrap_or("./")),
                )
            }
            Err(error) => {
                let page = self.refuse_login(&error, begun.link("next"), peer);
                with_cookies([self.sessions.expired_cookie(RETURNING), finished], page)
            }
        }
    }

    /// Ends a session, and any session of its person at the provider. That one may outlast it, and would otherwise log in the
    /// next person at this browser.
    pub(super) async fn log_out(&self, session: Option<&Session>, headers: &HeaderMap) -> Response {
        let ended = self.sessions.remove(headers);
        let sign_in = session.and_then(|session| match &session.credential {
            Credential::Provider(sign_in) => Some(&**sign_in),
            Credential::Token(_) => None,
        });
        let has_signed_in = sign_in.is_some() || self.sessions.read_cookie(headers, RETURNING).is_some();
        let Some(provider) = self.provider().filter(|_| has_signed_in) else {
            return with_cookies([ended], Redirect::to("login"));
        };
        let page = self.continue_at(provider.logout_url(sign_in).await.as_deref().unwrap_or("login"));
        with_cookies([ended, self.sessions.expired_cookie(RETURNING)], page)
    }

    pub(super) fn audit_refusal(&self, peer: SocketAddr, reason: &str) {
        let actor = Actor { address: Some(peer.to_string()), ..Actor::unknown(AUDIT_INTERFACE) };
        self.shared
            .backend
            .audit()
            .record_access(&Entry::new(actor, "authenticate", Value::Null).mark_refused(reason));
    }

    fn provider(&self) -> Option<&Provider> {
        self.shared.provider.as_deref().filter(|provider| provider.console_url().is_some())
    }

    /// Checks a credential, and returns the cookie of its new session.
    async fn start_session(
        &self,
        credential: Credential,
        lifetime: Duration,
        peer: SocketAddr,
    ) -> Result<String, LoginError> {
        let operator = credential.identify(&self.shared).await?;
        let cookie = self.sessions.create(credential, lifetime).map_err(|_| LoginError::NoRandomness)?;
        let actor = Actor {
            operator: operator.name,
            subject: operator.subject,
            address: Some(peer.to_string()),
            ..Actor::unknown(AUDIT_INTERFACE)
        };
        self.shared.backend.audit().record_access(&Entry::new(actor, "log-in", Value::Null));
        Ok(cookie)
    }

    fn refuse_login(&self, error: &LoginError, next: Option<&str>, peer: SocketAddr) -> Response {
        self.audit_refusal(peer, &error.to_string());
        let text = match error {
            LoginError::Missing | LoginError::Unknown => "This token is not valid.".to_owned(),
            LoginError::NoRole { .. } => format!("{error}. Ask your administrator for access."),
            LoginError::NoRandomness => return Problem::unavailable(error).into_response(),
            error => wording::sentence(&error.to_string()),
        };
        self.login_page(error.status(), next, Some(&text))
    }

    /// Returns a page that opens another at once. After a redirect, a browser that comes from the provider would withhold the
    /// session's cookie, and the content security policy would stop a form's redirect to the provider.
    fn continue_at(&self, link: &str) -> Response {
        self.view.render(StatusCode::OK, "continue", &json!({ "link": link }))
    }
}

/// Returns the suffix of a login's cookie. Each has its own, so that several tabs can log in at once.
fn login_suffix(state: &str) -> String {
    format!("_{}", String::from_iter(state.chars().filter(char::is_ascii_hexdigit).take(8)))
}

fn with_cookies(cookies: impl IntoIterator<Item = String>, response: impl IntoResponse) -> Response {
    (AppendHeaders(cookies.into_iter().map(|cookie| (header::SET_COOKIE, cookie))), response).into_response()
}
