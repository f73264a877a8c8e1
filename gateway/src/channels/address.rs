//! Parses CONNAME, the partner's addresses, and LOCLADDR, the local addresses to connect from.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use super::error::ConnectError;

/// The default port of a CONNAME.
const DEFAULT_PORT: u16 = 1414;

/// One address of a CONNAME.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Address {
    pub(super) host: String,
    pub(super) port: u16,
}

impl std::fmt::Display for Address {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}({})", self.host, self.port)
    }
}

/// Parses a CONNAME into its addresses, in the order in which they are tried.
pub(super) fn parse_conname(conname: &str) -> Result<Vec<Address>, ConnectError> {
    conname.split(',').map(|entry| parse_address(entry.trim())).collect()
}

fn parse_address(text: &str) -> Result<Address, ConnectError> {
    let invalid = || ConnectError::InvalidConname(text.to_owned());
    let Some((host, port)) = text.split_once('(') else {
        let host = Some(text).filter(|host| !host.is_empty()).ok_or_else(invalid)?;
        return Ok(Address { host: host.to_owned(), port: DEFAULT_PORT });
    };
    let port = port.strip_suffix(')').and_then(|port| port.trim().parse().ok()).ok_or_else(invalid)?;
    let host = host.trim();
    if host.is_empty() { Err(invalid()) } else { Ok(Address { host: host.to_owned(), port }) }
}

/// Parses LOCLADDR into the local addresses from which to connect to `partner`. The forms are `address`,
/// `address(port)`, `address(low,high)` and `(low,high)`. A blank value gives an empty list. Port 0 means any
/// port.
pub(super) fn parse_locladdr(text: &str, partner: IpAddr) -> Result<Vec<SocketAddr>, ConnectError> {
    let text = text.trim();
    if text.is_empty() {
        return Ok(Vec::new());
    }
    let invalid = || ConnectError::InvalidLocladdr(text.to_owned());
    let (ip, ports) = text.split_once('(').map_or((text, None), |(ip, ports)| (ip, Some(ports)));
    let any = match partner {
        IpAddr::V4(_) => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        IpAddr::V6(_) => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
    };
    let ip = if ip.trim().is_empty() { any } else { ip.trim().parse().map_err(|_| invalid())? };
    let (low, high) = match ports {
        None => (0, 0),
        Some(ports) => {
            let ports = ports.strip_suffix(')').ok_or_else(invalid)?;
            let (low, high) = ports.split_once(',').unwrap_or((ports, ports));
            let port = |text: &str| text.trim().parse::<u16>().map_err(|_| invalid());
            (port(low)?, port(high)?)
        }
    };
    if low > high {
        return Err(invalid());
    }
    Ok((low..=high).map(|port| SocketAddr::new(ip, port)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_conname_addresses_in_order() {
        let check = |text: &str, expected: &[&str]| {
            let found: Vec<String> = parse_conname(text).unwrap().iter().map(ToString::to_string).collect();
            assert_eq!(found, expected);
        };
        check("mq.example.com", &["mq.example.com(1414)"]);
        check("10.0.0.1(1415), ::1(7)", &["10.0.0.1(1415)", "::1(7)"]);
        for invalid in ["", "host(", "host(x)", "(1414)", "host(70000)", "a(1),"] {
            assert!(parse_conname(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn parses_locladdr_port_ranges() {
        let check = |text: &str, expected: &[&str]| {
            let found = parse_locladdr(text, IpAddr::V4(Ipv4Addr::LOCALHOST)).unwrap();
            let found: Vec<String> = found.iter().map(ToString::to_string).collect();
            assert_eq!(found, expected, "{text}");
        };
        check("", &[]);
        check("127.0.0.1", &["127.0.0.1:0"]);
        check("127.0.0.1(5000)", &["127.0.0.1:5000"]);
        check("(5000,5002)", &["0.0.0.0:5000", "0.0.0.0:5001", "0.0.0.0:5002"]);
        for invalid in ["mq.example.com", "127.0.0.1(5002,5000)"] {
            assert!(parse_locladdr(invalid, IpAddr::V4(Ipv4Addr::LOCALHOST)).is_err(), "{invalid}");
        }
    }
}
