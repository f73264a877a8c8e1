//! The fields of a query or form, and links between pages.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::schema::Problem;

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct Fields(pub(super) BTreeMap<String, String>);

impl Fields {
    /// Parses a URL-encoded query or form. Omits empty fields, which browsers send for unused inputs.
    pub(super) fn parse(encoded: &[u8]) -> Self {
        let mut fields: Self = serde_urlencoded::from_bytes(encoded).unwrap_or_default();
        fields.0.retain(|_, value| !value.is_empty());
        fields
    }

    /// Returns a field without surrounding white space. A missing field is empty.
    pub(super) fn get(&self, name: &str) -> &str {
        self.0.get(name).map_or("", |value| value.trim())
    }

    pub(super) fn optional(&self, name: &str) -> Option<&str> {
        Some(self.get(name)).filter(|value| !value.is_empty())
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.optional(name).is_some()
    }

    pub(super) fn required(&self, name: &str) -> Result<&str, Problem> {
        self.optional(name).ok_or_else(|| Problem::invalid(name, format!("a value for `{name}` is missing")))
    }

    pub(super) fn number(&self, name: &str) -> Result<Option<u32>, Problem> {
        let invalid = |_| Problem::invalid(name, "enter a whole number");
        self.optional(name).map(str::parse).transpose().map_err(invalid)
    }

    /// Returns the content of a text area. Browsers submit every line break as CRLF.
    pub(super) fn text(&self, name: &str) -> String {
        self.0.get(name).map(|text| text.replace("\r\n", "\n")).unwrap_or_default()
    }

    pub(super) fn lines(&self, name: &str) -> Vec<&str> {
        self.get(name).lines().filter(|line| !line.trim().is_empty()).collect()
    }

    /// Returns the keys of the ticked rows.
    pub(super) fn ticked(&self) -> Vec<&str> {
        self.0.keys().filter_map(|name| name.strip_prefix("tick:")).collect()
    }

    /// Returns a field if it is a relative link to a console page, and therefore a safe redirect target.
    pub(super) fn link(&self, name: &str) -> Option<&str> {
        let link = self.get(name);
        let page = link.split('?').next().unwrap_or_default();
        let is_page = !page.is_empty() && page.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'-');
        (is_page && link.bytes().all(|byte| byte.is_ascii_graphic())).then_some(link)
    }

    /// Returns the link to a page with these fields as its query.
    pub(super) fn to_link(&self, page: &str) -> String {
        let given = Vec::from_iter(self.0.iter().filter(|(_, value)| !value.is_empty()));
        match serde_urlencoded::to_string(given).unwrap_or_default() {
            query if query.is_empty() => page.to_owned(),
            query => format!("{page}?{query}"),
        }
    }
}
