//! The routes with which an operator inspects and clears the state of exits.

use mqe_exits::{ClaimValue, StateReader};
use serde_json::json;

use super::backend::Backend;
use super::routes::Context;
use crate::admin::ApiBuilder;
use crate::admin::params::NoParams;
use crate::core::KeyRange;
use crate::schema::exits::{
    ClearedState, ExitStateReport, StateEntry, StatePage, StateQuery, StateSelection,
};
use crate::schema::{ExitReport, Problem};

const LIMIT_DEFAULT: usize = 100;
const LIMIT_MAX: usize = 1_000;
/// The number of bytes of a value that a list shows.
const SHOWN_BYTES_MAX: usize = 1_000;
const REQUEST_BYTES_MAX: usize = 8_192;

pub(super) fn routes(api: &mut ApiBuilder<Backend>) {
    api.get("/exits/state", "exit-states", "List the exits that have state, including removed ones", sizes);
    api.post(
        "/exits/state/keys",
        "show-exit-state",
        "List an exit's keys and values",
        REQUEST_BYTES_MAX,
        show,
    );
    api.post("/exits/state/clear", "clear-exit-state", "Remove keys of an exit", REQUEST_BYTES_MAX, clear);
}

async fn sizes(context: Context, _: NoParams, _: NoParams) -> Result<Vec<ExitStateReport>, Problem> {
    let exits = super::exits::reports(&context.backend);
    let usage = context.backend.core.exit_state().usage();
    let reports = usage.into_iter().map(|(exit, usage)| ExitStateReport {
        bytes_max: exits.iter().find(|it| it.name == exit).map(|it: &ExitReport| it.state_bytes_max),
        keys: usage.keys,
        bytes: usage.bytes,
        exit,
    });
    Ok(reports.collect())
}

async fn show(context: Context, query: StateQuery) -> Result<StatePage, Problem> {
    let details = json!(query);
    let page = async {
        let StateQuery { exit, key, prefix, after, limit } = query;
        let mut range = to_range(&context.backend, &StateSelection { exit: exit.clone(), key, prefix })?;
        let limit = limit.unwrap_or(LIMIT_DEFAULT);
        if !(1..=LIMIT_MAX).contains(&limit) {
            return Err(Problem::invalid("limit", format!("the limit must be from 1 to {LIMIT_MAX}")));
        }
        if let Some(after) = after {
            range.start = [unescape("after", &after)?, vec![0]].concat();
        }
        let core = context.backend.core.live_connection().await?;
        let listed = core.exit_state().list(&exit, &range, limit + 1);
        core.update_durably(|_, _| ()).await?;
        let term = core.exit_state().term();
        let entries = Vec::from_iter(listed.iter().take(limit).map(|listed| StateEntry {
            key: escape(&listed.key),
            value: ClaimValue::decode(&listed.value).map_or_else(
                || escape(&listed.value[..listed.value.len().min(SHOWN_BYTES_MAX)]),
                |owner| {
                    let note =
                        if owner.counts_in(term) { "" } else { "; only the hub's copy of this key counts" };
                    escape(format!("{owner}{note}").as_bytes())
                },
            ),
            value_bytes: listed.value.len(),
            expires_ms: listed.expires_ms,
        }));
        let next = entries.last().filter(|_| listed.len() > limit).map(|last| last.key.clone());
        Ok(StatePage { entries, next })
    };
    context.audited_content("show-exit-state", details, page, "keys", |page| json!(page.entries.len())).await
}

async fn clear(context: Context, selection: StateSelection) -> Result<ClearedState, Problem> {
    let work = async {
        let mut range = to_range(&context.backend, &selection)?;
        let core = context.backend.core.live_connection().await?;
        let mut removed = 0;
        loop {
            let exit = selection.exit.clone();
            let step = range.clone();
            let (count, rest) =
                core.update_durably(move |core, turn| core.clear_exit_state(&exit, &step, turn)).await?;
            removed += count;
            let Some(rest) = rest else { return Ok(ClearedState { removed }) };
            range.start = rest;
        }
    };
    context.run_audited("clear-exit-state", json!(selection), work).await
}

fn to_range(
    backend: &Backend,
    StateSelection { exit, key, prefix }: &StateSelection,
) -> Result<KeyRange, Problem> {
    let mut names = std::collections::BTreeSet::from_iter(backend.core.exit_state().usage().into_keys());
    names.extend(backend.chain.status().exits.into_iter().map(|exit| exit.name));
    if !names.contains(exit) {
        let names = Vec::from_iter(names).join(", ");
        return Err(Problem::not_found(format!("there is no exit {exit:?}; the exits are {names}")));
    }
    let (field, text) = match (key, prefix) {
        (None, None) => return Ok(KeyRange::default()),
        (Some(key), None) => ("key", key),
        (None, Some(prefix)) => ("prefix", prefix),
        (Some(_), Some(_)) => return Err(Problem::malformed("give a key or a prefix, but not both")),
    };
    // An empty text is usually an unset variable, and must not select everything.
    if text.is_empty() {
        return Err(Problem::invalid(field, format!("the {field} is empty")));
    }
    Ok(KeyRange { start: Vec::new(), prefix: unescape(field, text)?, is_exact: key.is_some() })
}

/// Returns bytes as text. A backslash, a control character and a byte that is not UTF-8 become `\xNN`.
fn escape(bytes: &[u8]) -> String {
    let escaped = |bytes: &[u8]| String::from_iter(bytes.iter().map(|byte| format!("\\x{byte:02x}")));
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            if character == '\\' || character.is_control() {
                text += &escaped(character.to_string().as_bytes());
            } else {
                text.push(character);
            }
        }
        text += &escaped(chunk.invalid());
    }
    text
}

fn unescape(field: &'static str, text: &str) -> Result<Vec<u8>, Problem> {
    let mut parts = text.split('\\');
    let mut bytes = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        let escaped = part.strip_prefix('x').and_then(|part| part.split_at_checked(2));
        let Some((Ok(byte), rest)) = escaped.map(|(digits, rest)| (hex::decode(digits), rest)) else {
            return Err(Problem::invalid(field, "a backslash must begin a byte such as \\x5c"));
        };
        bytes.extend(byte.iter().chain(rest.as_bytes()));
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_key_can_be_typed_as_it_is_shown() {
        for (bytes, text) in [("grün".as_bytes(), "grün"), (b"a\\b\n\xff1", "a\\x5cb\\x0a\\xff1")] {
            assert_eq!(escape(bytes), text);
            assert_eq!(unescape("key", text).unwrap(), bytes);
        }
        for invalid in ["\\", "\\n", "\\x4", "\\xzz", "\\xü"] {
            assert!(unescape("key", invalid).is_err(), "{invalid}");
        }
    }
}
