//! Lenient parsers for user-entered paths, addresses, numbers, durations and sizes.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Expands a leading `~`, `$HOME` or `${HOME}`. Refuses forms that would otherwise create a directory with a
/// surprising name.
pub fn path(typed: &Path) -> Result<PathBuf, String> {
    let mut parts = typed.components();
    let first = parts.next().map(|part| part.as_os_str().to_string_lossy()).unwrap_or_default();
    let is_windows = first.contains(":\\") || first.starts_with(".\\") || first.starts_with("\\\\");
    let advice = match &*first {
        "~" | "$HOME" | "${HOME}" => match std::env::home_dir() {
            Some(home) => return Ok(home.components().chain(parts).collect()),
            None => "the home directory is unknown; write the full path",
        },
        _ if Path::new(&*first).exists() => return Ok(typed.to_owned()),
        _ if first.starts_with(['~', '$']) || (first.starts_with('%') && first[1..].contains('%')) => {
            "only ~/ and $HOME/ are expanded; write the full path"
        }
        _ if is_windows => "this is a Windows path; write a path on this machine, with / between directories",
        _ if first == "file:" => "write the path without file://",
        _ if first.starts_with([' ', '"', '\'']) => {
            "write the path without leading blanks or quotation marks"
        }
        _ => return Ok(typed.to_owned()),
    };
    Err(format!("{typed:?}: {advice}"))
}

/// Splits `host:port`, `host(port)`, `[v6]:port` or a bare host. A scheme such as `tcp://` is ignored.
pub fn host_and_port(text: &str) -> Option<(&str, Option<&str>)> {
    let text = text.trim();
    let text = text.split_once("://").map_or(text, |(_, rest)| rest.trim_end_matches('/'));
    let (host, port) = match (text.split_once('('), text.rsplit_once(':')) {
        (Some((host, rest)), _) => (host.trim_end(), Some(rest.strip_suffix(')')?.trim())),
        (None, Some((host, port))) if !host.contains(':') || host.ends_with(']') => (host, Some(port.trim())),
        _ => (text, None),
    };
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    (!host.contains([')', ' '])).then_some((host, port))
}

/// Returns the listen address that the user probably intended. The host defaults to the loopback address.
pub fn listen_address(text: &str) -> Option<SocketAddr> {
    let (host, port) = host_and_port(text)?;
    let (host, port) = port.map_or(("", host), |port| (host, port));
    let address: IpAddr = match &*host.to_ascii_lowercase() {
        "" | "localhost" => Ipv4Addr::LOCALHOST.into(),
        "*" => Ipv4Addr::UNSPECIFIED.into(),
        host => host.parse().ok()?,
    };
    Some(SocketAddr::new(address, port.parse().ok()?))
}

/// Splits a number from the unit that follows it. Commas, blanks and `_` may group thousands.
fn number_and_rest(text: &str) -> Option<(f64, &str)> {
    let end = text.find(|c: char| !c.is_ascii_digit() && !".,_ ".contains(c)).unwrap_or(text.len());
    let mut groups = text[..end].trim().split([',', '_', ' ']);
    let first = groups.next()?;
    let digits =
        groups.try_fold(first.to_owned(), |digits, group| (group.len() == 3).then(|| digits + group))?;
    Some((digits.parse().ok()?, &text[end..]))
}

/// Parses a duration such as `90s`, `5 minutes`, `1.5h` or `1h30m`. A bare number is a multiple of `unit`.
pub fn duration(text: &str, unit: Duration) -> Option<Duration> {
    let text = text.trim().to_ascii_lowercase();
    let (mut rest, mut seconds) = (text.as_str(), 0.0);
    loop {
        let (number, after) = number_and_rest(rest)?;
        let (word, after) =
            after.split_at(after.find(|c: char| !c.is_ascii_alphabetic()).unwrap_or(after.len()));
        seconds += number
            * match word {
                "" if rest == text => unit.as_secs_f64(),
                "ms" | "msec" | "millisecond" | "milliseconds" => 0.001,
                "s" | "sec" | "secs" | "second" | "seconds" => 1.0,
                "m" | "min" | "mins" | "minute" | "minutes" => 60.0,
                "h" | "hr" | "hrs" | "hour" | "hours" => 3_600.0,
                "d" | "day" | "days" => 86_400.0,
                "w" | "week" | "weeks" => 604_800.0,
                _ => return None,
            };
        rest = after;
        if rest.is_empty() {
            return Duration::try_from_secs_f64(seconds).ok();
        }
    }
}

/// Parses a size such as `4096`, `64k` or `1.5 GiB`. All units are powers of 1024, as in MQ's documentation.
pub fn size(text: &str) -> Option<u64> {
    let text = text.trim().to_ascii_lowercase();
    let (number, unit) = number_and_rest(&text)?;
    let unit = ["bytes", "ib", "b", "i"].iter().find_map(|suffix| unit.strip_suffix(suffix)).unwrap_or(unit);
    let power = ["", "k", "m", "g", "t"].iter().position(|prefix| *prefix == unit)?;
    to_exact_integer((number * (1_u64 << (10 * power)) as f64).round())
        .filter(|_| power > 0 || number.fract() == 0.0)
}

fn to_exact_integer(number: f64) -> Option<u64> {
    (number.fract() == 0.0 && number < (1_u64 << 53) as f64).then_some(number as u64)
}

/// Converts `text` to an integer in the unit that the option's name contains, such as `wait_seconds` or
/// `<BYTES>`.
pub fn integer_for(name: &str, text: &str) -> Option<u64> {
    let name = name.to_ascii_lowercase();
    let count = |milliseconds: u64| {
        let total = duration(text, Duration::from_millis(milliseconds))?.as_secs_f64() * 1_000.0;
        to_exact_integer(total.round() / milliseconds as f64)
    };
    let words: Vec<_> = name.split(|c: char| !c.is_ascii_alphabetic()).collect();
    // In a rate such as `puts_per_minute`, the period is not the unit.
    for word in words.into_iter().take_while(|word| *word != "per") {
        match word {
            "bytes" | "size" => return size(text),
            "ms" | "milliseconds" => return count(1),
            "secs" | "seconds" => return count(1_000),
            "minutes" => return count(60_000),
            "hours" => return count(3_600_000),
            "days" => return count(86_400_000),
            _ => {}
        }
    }
    match number_and_rest(text.trim())? {
        (number, "") => to_exact_integer(number),
        (number, "k" | "K") => to_exact_integer(number * 1e3),
        (number, "M") => to_exact_integer(number * 1e6),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_use_option_unit() {
        for (name, text, expected) in [
            ("bytes_max", "1.5 GiB", Some(3 << 29)),
            ("bytes_per_second_max", "64KB", Some(65_536)),
            ("bytes_max", "1,5M", None),
            ("--wait <SECS>", "1h 30m", Some(5_400)),
            ("wait_seconds", "500ms", None),
            ("hours_max", "2 days", Some(48)),
            ("timeout_ms", "1.1s", Some(1_100)),
            ("puts_per_minute_max", "10,000", Some(10_000)),
            ("count_max", "10k", Some(10_000)),
            ("count_max", "-1", None),
            ("wait_seconds", "1:30", None),
        ] {
            assert_eq!(integer_for(name, text), expected, "{name} {text}");
        }
    }

    #[test]
    fn parses_address_forms() {
        for text in ["localhost:1414", "127.0.0.1(1414)", "1414", ":1414", "tcp://127.0.0.1:1414/"] {
            assert_eq!(listen_address(text), "127.0.0.1:1414".parse().ok(), "{text}");
        }
        assert_eq!(host_and_port("[::1]:7"), Some(("::1", Some("7"))));
        assert_eq!(host_and_port("fe80::1"), Some(("fe80::1", None)));
    }

    #[test]
    fn expands_home_and_rejects_other_prefixes() {
        assert_eq!(path(Path::new("~/a")).ok(), std::env::home_dir().map(|home| home.join("a")));
        assert_eq!(path(Path::new("a/~b")), Ok("a/~b".into()));
        for typed in ["~ann/a", "$DATA/a", "%APPDATA%\\a", "C:\\mq", "file:///a"] {
            assert!(path(Path::new(typed)).is_err(), "{typed}");
        }
    }
}
