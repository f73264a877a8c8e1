//! The `[oidc]` section and the `[[oidc_role]]` tables, which configure single sign-on for operators.

use std::path::PathBuf;

use openidconnect::url::{Host, Url};
use toml::Spanned;
use toml::de::DeValue;

use super::section::{read_section, section};
use super::{Config, InvalidGroupName, Problem, Source, group_or_class_address};
use crate::rights::{Grant, Role};

section! {
    /// Single sign-on through an OpenID Connect provider.
    #[non_exhaustive]
    pub struct Oidc, "oidc" {
        /// The provider's issuer URL. If empty, there is no single sign-on.
        issuer: String = String::new();
        /// The console's client id at the provider. If empty, the console accepts only tokens.
        client_id: String = String::new();
        /// File whose first line is the client secret. If empty, the client is public.
        client_secret_file: Option<PathBuf> = None;
        /// The console's address in a browser.
        console_url: String = String::new();
        /// Scopes to request besides `openid`.
        scopes: Vec<String> = vec!["profile".to_owned()];
        /// The audience of the access tokens that the admin API accepts. If empty, it accepts none.
        audience: String = String::new();
        /// The claim that names a person.
        name_claim: String = "preferred_username".to_owned();
        /// The claim that lists a person's groups.
        groups_claim: String = "groups".to_owned();
        /// CAs that sign the provider's certificate. If empty, the system's are trusted.
        ca_file: Option<PathBuf> = None;
        /// Minutes after which the console asks the provider again.
        session_minutes: u32 = 60, in 1..=720;
    }
}

section! {
    /// The role of the people in one of the provider's groups.
    #[non_exhaustive]
    pub struct OidcRole, "oidc_role" {
        /// The group, as the provider names it.
        name: String = String::new();
        /// `read-only`, `support` or `admin`.
        role: String = String::new();
        /// The groups or classes of devices to which the role is limited. If empty, it covers the whole gateway.
        groups: Vec<String> = Vec::new();
    }
}

impl Oidc {
    pub(crate) fn is_on(&self) -> bool {
        !self.issuer.is_empty()
    }
}

impl OidcRole {
    fn grant(&self) -> Result<Grant, String> {
        let name = &self.name;
        if name.is_empty() {
            return Err("[[oidc_role]] needs the name of one of the provider's groups".to_owned());
        }
        let role = Role::parse(&self.role)
            .ok_or_else(|| format!("[[oidc_role]] {name:?}: role must be read-only, support or admin"))?;
        let scope: Result<_, InvalidGroupName> =
            self.groups.iter().map(|it| group_or_class_address(it)).collect();
        Ok(Grant { role, scope: scope.map_err(|error| format!("[[oidc_role]] {name:?}: {error}"))? })
    }
}

impl Config {
    /// Returns the rights of a person in these groups of the provider, if any of them has a role.
    pub(crate) fn grant_for(&self, groups: &[String]) -> Option<Grant> {
        let own = self.oidc_roles.iter().filter(|role| groups.contains(&role.name));
        Grant::combine(&Vec::from_iter(own.filter_map(|role| role.grant().ok())))
    }

    pub(super) fn read_oidc_roles(&mut self, value: &Spanned<DeValue<'_>>, source: &mut Source<'_>) {
        const FORM: &str = "`oidc_role` must be an array of tables; start each with [[oidc_role]]";
        let DeValue::Array(tables) = value.get_ref() else { return source.problem(value.span(), FORM) };
        for table in tables {
            let DeValue::Table(keys) = table.get_ref() else { return source.problem(table.span(), FORM) };
            let role: OidcRole = read_section(keys, source);
            match role.grant() {
                Ok(_) => self.oidc_roles.push(role),
                Err(problem) => source.problem(table.span(), problem),
            }
        }
    }

    pub(super) fn check_oidc_conflicts(&self, problems: &mut Vec<Problem>) {
        let mut problem = |text: &str| problems.push(Problem::without_location(format!("[oidc] {text}")));
        let Oidc { issuer, client_id, console_url, audience, .. } = &self.oidc;
        if issuer.is_empty() {
            if self.oidc != Oidc::default() || !self.oidc_roles.is_empty() {
                problem("needs an issuer, or its other keys and [[oidc_role]] have no effect");
            }
            return;
        }
        if !is_secure_url(issuer) {
            problem("issuer must be an https URL without a query; http is accepted only for this machine");
        }
        if issuer.contains("/.well-known/") {
            problem("issuer is the part of the address before /.well-known/");
        }
        if self.oidc_roles.is_empty() {
            problem("needs an [[oidc_role]], or nobody can log in");
        }
        if client_id.is_empty() && audience.is_empty() {
            problem("needs client_id for the console, or audience for the admin API");
        }
        let is_console = is_secure_url(console_url) && console_url.ends_with("/console/");
        if client_id.is_empty() != console_url.is_empty() {
            problem(
                "needs both client_id and console_url, such as \"https://gateway.example.com:9414/console/\"",
            );
        } else if !console_url.is_empty() && !is_console {
            problem(
                "console_url must be an https URL that ends with /console/; http is accepted only for this machine",
            );
        }
        if !client_id.is_empty() && !self.admin.console {
            problem("client_id has no effect, because [admin] console is false");
        }
    }
}

/// Returns whether secrets that are sent to a URL stay private.
pub(crate) fn is_private_transport(url: &Url) -> bool {
    let is_local = match url.host() {
        Some(Host::Domain(name)) => name == "localhost",
        Some(Host::Ipv4(address)) => address.is_loopback(),
        Some(Host::Ipv6(address)) => address.is_loopback(),
        None => return false,
    };
    url.scheme() == "https" || (url.scheme() == "http" && is_local)
}

fn is_secure_url(text: &str) -> bool {
    Url::parse(text).is_ok_and(|url| {
        is_private_transport(&url) && url.query().or(url.fragment()).or(url.password()).is_none()
    })
}
