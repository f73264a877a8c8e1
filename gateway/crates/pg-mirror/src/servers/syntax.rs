//! Splits a connection string, in libpq's key/value or URL syntax, into its parameters.

use percent_encoding::percent_decode_str;

use super::ConnectionStringError::{self, Password, Syntax};

/// One setting of a connection string, without quotes and escapes.
#[derive(Debug)]
pub(super) struct Parameter {
    pub(super) key: String,
    pub(super) value: String,
}

impl Parameter {
    fn new(key: &str, value: impl Into<String>) -> Self {
        Self { key: key.to_owned(), value: value.into() }
    }
}

/// Returns the parameters in their order. The parts of a URL become `user`, `host`, `port` and `dbname`.
pub(super) fn parameters(text: &str) -> Result<Vec<Parameter>, ConnectionStringError> {
    match text.strip_prefix("postgresql://").or(text.strip_prefix("postgres://")) {
        Some(url) => url_parameters(url),
        None => key_value_parameters(text),
    }
}

fn key_value_parameters(text: &str) -> Result<Vec<Parameter>, ConnectionStringError> {
    let (mut parameters, mut rest) = (Vec::new(), text.trim_start());
    while !rest.is_empty() {
        let (key, after) = rest.split_once('=').ok_or(Syntax)?;
        let (key, after) = (key.trim_end(), after.trim_start());
        if key.is_empty() || key.contains(char::is_whitespace) {
            return Err(Syntax);
        }
        let is_quoted = after.starts_with('\'');
        let (mut value, mut letters) = (String::new(), after[usize::from(is_quoted)..].chars());
        loop {
            match letters.next() {
                None if is_quoted => return Err(Syntax),
                None => break,
                Some('\\') => value.extend(letters.next()),
                Some('\'') if is_quoted => break,
                Some(letter) if letter.is_whitespace() && !is_quoted => break,
                Some(letter) => value.push(letter),
            }
        }
        parameters.push(Parameter::new(key, value));
        rest = letters.as_str().trim_start();
    }
    Ok(parameters)
}

/// Parses `[user@][host[:port],...][/dbname][?key=value&...]`.
fn url_parameters(mut url: &str) -> Result<Vec<Parameter>, ConnectionStringError> {
    let mut parameters = Vec::new();
    if let Some((user, rest)) = url.split_once('@')
        && !(user.contains('/') && user.contains('?'))
    {
        if user.contains(':') {
            return Err(Password);
        }
        parameters.push(Parameter::new("user", decode(user)?));
        url = rest;
    }
    let (url, query) = url.split_once('?').unwrap_or((url, ""));
    let (authority, database) = url.split_once('/').unwrap_or((url, ""));
    if !authority.is_empty() {
        let (hosts, ports): (Vec<_>, Vec<_>) =
            authority.split(',').map(host_and_port).collect::<Result<_, _>>()?;
        parameters.push(Parameter::new("host", decode(&hosts.join(","))?));
        parameters.push(Parameter::new("port", decode(&ports.join(","))?));
    }
    parameters.push(Parameter::new("dbname", decode(database)?));
    for pair in query.split_terminator('&') {
        let (key, value) = pair.split_once('=').ok_or(Syntax)?;
        parameters.push(match (decode(key)?, decode(value)?) {
            // libpq accepts JDBC's spelling in a URL.
            (key, value) if key == "ssl" && value == "true" => Parameter::new("sslmode", "require"),
            // The parameter may be the end of a password whose special characters are not escaped.
            (key, value) if value.contains('@') && !super::TEXT_KEYS.contains(&key.as_str()) => {
                return Err(if key.ends_with("password") { Password } else { Syntax });
            }
            (key, value) => Parameter { key, value },
        });
    }
    Ok(parameters)
}

/// Splits `host:port` or `[address]:port`. A missing port is returned as an empty one.
fn host_and_port(server: &str) -> Result<(&str, &str), ConnectionStringError> {
    let Some(bracketed) = server.strip_prefix('[') else {
        return Ok(server.split_once(':').unwrap_or((server, "")));
    };
    match bracketed.split_once(']').ok_or(Syntax)? {
        (address, "") => Ok((address, "")),
        (address, port) => Ok((address, port.strip_prefix(':').ok_or(Syntax)?)),
    }
}

fn decode(text: &str) -> Result<String, ConnectionStringError> {
    percent_decode_str(text).decode_utf8().map(Into::into).map_err(|_| Syntax)
}
