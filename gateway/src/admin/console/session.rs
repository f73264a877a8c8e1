//! Console sessions, which live in memory and are identified by a cookie.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use axum::http::{HeaderMap, header};
use serde_json::Value;

use super::AUDIT_INTERFACE;
use super::job::Job;
use crate::admin::access::{AuthenticatedOperator, LoginError, identify_operator, identify_person};
use crate::admin::oidc::SignIn;
use crate::admin::router::Shared;
use crate::admin::token::new_token;
use crate::clock;
use crate::schema::Problem;

pub(super) const TOKEN_SESSION_TIME: Duration = Duration::from_secs(12 * 60 * 60);
/// The maximum number of sessions per token or person. A further login ends their oldest session.
const SESSIONS_PER_TOKEN_MAX: usize = 20;
const JOBS_MAX: usize = 8;
const OPENED_PAGES_MAX: usize = 64;

/// The proof of a session's operator. It is never sent back to the browser.
pub(super) enum Credential {
    Token(String),
    Provider(Box<SignIn>),
}

pub(super) struct Session {
    pub(super) credential: Credential,
    /// The CSRF token that every form must carry.
    pub(super) csrf: String,
    expires_at: Instant,
    /// The outcome of the last action, until a page has shown it.
    notice: Mutex<Option<Value>>,
    /// The latest jobs with their ids, newest first.
    jobs: Mutex<VecDeque<(String, Arc<Job>)>>,
    /// The links of the latest pages, newest first.
    opened: Mutex<VecDeque<String>>,
}

impl Credential {
    /// Returns the operator's current rights. They are looked up for each request, so that a removal ends their sessions.
    pub(super) async fn identify(&self, shared: &Shared) -> Result<AuthenticatedOperator, LoginError> {
        match self {
            Self::Token(token) => identify_operator(shared, token.as_bytes(), AUDIT_INTERFACE).await,
            Self::Provider(sign_in) => identify_person(shared, &sign_in.person, AUDIT_INTERFACE).await,
        }
    }

    fn owner(&self) -> &str {
        match self {
            Self::Token(token) => token,
            Self::Provider(sign_in) => &sign_in.person.subject,
        }
    }
}

impl Session {
    /// Keeps a job, and returns its id.
    pub(super) fn add_job(&self, job: Job) -> Result<String, Problem> {
        let id = new_token().map_err(Problem::unavailable)?;
        let mut jobs = lock(&self.jobs);
        jobs.push_front((id.clone(), Arc::new(job)));
        jobs.truncate(JOBS_MAX);
        Ok(id)
    }

    pub(super) fn job(&self, id: &str) -> Result<Arc<Job>, Problem> {
        let job = lock(&self.jobs).iter().find(|(known, _)| known == id).map(|(_, job)| Arc::clone(job));
        job.ok_or_else(|| Problem::not_found("this action belongs to an earlier session or has expired; if it was confirmed, it may be partly or wholly done, so check the list"))
    }

    pub(super) fn has_opened(&self, link: &str) -> bool {
        lock(&self.opened).iter().any(|known| known == link)
    }

    pub(super) fn record_opened(&self, link: &str) {
        let mut opened = lock(&self.opened);
        opened.retain(|known| known != link);
        opened.push_front(link.to_owned());
        opened.truncate(OPENED_PAGES_MAX);
    }

    pub(super) fn set_notice(&self, notice: Value) {
        *lock(&self.notice) = Some(notice);
    }

    pub(super) fn take_notice(&self) -> Option<Value> {
        lock(&self.notice).take()
    }
}

pub(super) struct Sessions {
    /// Browsers share cookies between the ports of a host, so the name includes the port.
    cookie_name: String,
    is_tls: bool,
    by_id: Mutex<HashMap<String, Arc<Session>>>,
}

impl Sessions {
    pub(super) fn new(port: u16, is_tls: bool) -> Self {
        Self { cookie_name: format!("mqe_console_{port}"), is_tls, by_id: Mutex::default() }
    }

    /// Starts a session, and returns its `Set-Cookie` value.
    pub(super) fn create(&self, credential: Credential, lifetime: Duration) -> io::Result<String> {
        let (id, csrf, now) = (new_token()?, new_token()?, clock::instant());
        let mut sessions = lock(&self.by_id);
        sessions.retain(|_, session| session.expires_at > now);
        let token_sessions =
            || sessions.iter().filter(|(_, session)| session.credential.owner() == credential.owner());
        if token_sessions().count() >= SESSIONS_PER_TOKEN_MAX
            && let Some(oldest) =
                token_sessions().min_by_key(|(_, session)| session.expires_at).map(|(id, _)| id.clone())
        {
            sessions.remove(&oldest);
        }
        let session = Session {
            credential,
            csrf,
            expires_at: now + lifetime,
            notice: Mutex::default(),
            jobs: Mutex::default(),
            opened: Mutex::default(),
        };
        sessions.insert(id.clone(), Arc::new(session));
        Ok(self.cookie("", &id, "Strict"))
    }

    pub(super) fn find(&self, headers: &HeaderMap) -> Option<Arc<Session>> {
        let session = lock(&self.by_id).get(self.read_cookie(headers, "")?).cloned();
        session.filter(|session| session.expires_at > clock::instant())
    }

    /// Ends the request's session, and returns the `Set-Cookie` value that deletes the cookie.
    pub(super) fn remove(&self, headers: &HeaderMap) -> String {
        lock(&self.by_id).remove(self.read_cookie(headers, "").unwrap_or_default());
        self.expired_cookie("")
    }

    /// Formats the session cookie, or with a suffix, another of the console's. It has no `Path`, so it applies to the
    /// console's directory even behind a proxy that adds a prefix.
    pub(super) fn cookie(&self, suffix: &str, value: &str, same_site: &str) -> String {
        let secure = if self.is_tls { "; Secure" } else { "" };
        format!("{}{suffix}={value}; HttpOnly; SameSite={same_site}{secure}", self.cookie_name)
    }

    pub(super) fn expired_cookie(&self, suffix: &str) -> String {
        self.cookie(suffix, "", "Strict") + "; Max-Age=0"
    }

    pub(super) fn read_cookie<'a>(&self, headers: &'a HeaderMap, suffix: &str) -> Option<&'a str> {
        let lines = headers.get_all(header::COOKIE).into_iter().filter_map(|line| line.to_str().ok());
        let mut cookies =
            lines.flat_map(|line| line.split(';')).filter_map(|cookie| cookie.trim().split_once('='));
        cookies.find(|(name, _)| name.strip_prefix(&self.cookie_name) == Some(suffix)).map(|(_, value)| value)
    }
}

/// Returns `false` if the browser's headers show that another site or port sent the request.
pub(super) fn is_same_origin(headers: &HeaderMap) -> bool {
    let text = |name: &str| headers.get(name).map(|value| value.to_str().unwrap_or("?"));
    match (text("sec-fetch-site"), text("origin")) {
        (Some(site), _) => matches!(site, "same-origin" | "none"),
        (None, Some(origin)) => origin.split_once("://").is_some_and(|(_, host)| Some(host) == text("host")),
        (None, None) => true,
    }
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
