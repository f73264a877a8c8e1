//! IP address patterns for channel authentication records (IBM MQ, "Generic IP addresses").
//!
//! Each part is a number, a range such as `10-20`, or `*`. A trailing `*` matches all remaining parts. Host
//! names are not resolved.

use std::net::IpAddr;

/// An IP address that may contain ranges and wildcards.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AddressPattern {
    v6: bool,
    /// The inclusive range of each address part. Missing trailing parts match any value.
    parts: Vec<(u16, u16)>,
}

impl AddressPattern {
    /// Parses a pattern. Returns `None` for an empty string or `*`, which match any address.
    pub fn read(text: &str) -> Result<Option<Self>, String> {
        let text = text.trim();
        if text.is_empty() || text == "*" {
            return Ok(None);
        }
        if let Ok(address) = text.parse::<IpAddr>() {
            return Ok(Some(Self::from_address(address.to_canonical())));
        }
        let v6 = text.contains(':');
        let (separator, radix, count, highest) = if v6 { (':', 16, 8, 0xFFFF) } else { ('.', 10, 4, 255) };
        let invalid = || {
            format!(
                "{text:?} is not an address such as 192.0.2.1, 192.0.2.10-20, 192.0.2.* or 2001:db8:*; host names are not resolved"
            )
        };
        let number = |text: &str| {
            u16::from_str_radix(text, radix).ok().filter(|number| *number <= highest).ok_or_else(invalid)
        };
        let mut parts = Vec::new();
        let texts: Vec<&str> = text.split(separator).collect();
        for (index, part) in texts.iter().enumerate() {
            let range = match (*part, part.split_once('-')) {
                ("*", _) if index + 1 == texts.len() => break,
                ("*", _) => (0, highest),
                (_, Some((low, high))) => (number(low)?, number(high)?),
                (one, None) => (number(one)?, number(one)?),
            };
            if range.0 > range.1 {
                return Err(invalid());
            }
            parts.push(range);
        }
        let open_end = texts.last() == Some(&"*");
        if parts.len() > count || (parts.len() < count && !open_end) {
            return Err(invalid());
        }
        Ok(Some(Self { v6, parts }))
    }

    fn from_address(address: IpAddr) -> Self {
        let parts = address_parts(address).iter().map(|part| (*part, *part)).collect();
        Self { v6: address.is_ipv6(), parts }
    }

    /// Returns `true` if `address` matches the pattern.
    pub fn matches(&self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        self.v6 == address.is_ipv6()
            && self
                .parts
                .iter()
                .zip(address_parts(address))
                .all(|((low, high), part)| (*low..=*high).contains(&part))
    }

    /// Returns a sort key that is greater for more specific patterns. Parts are compared from the left, and a
    /// number ranks above a range, which ranks above `*`.
    pub fn specificity(&self) -> Vec<u32> {
        self.parts.iter().map(|(low, high)| u32::from(u16::MAX) + 1 - u32::from(high - low)).collect()
    }
}

fn address_parts(address: IpAddr) -> Vec<u16> {
    match address {
        IpAddr::V4(address) => address.octets().map(u16::from).to_vec(),
        IpAddr::V6(address) => address.segments().to_vec(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_wildcards_and_ranges() {
        let check = |pattern: &str, address: &str, expected: bool| {
            let found = AddressPattern::read(pattern).unwrap();
            let matched = found.is_none_or(|found| found.matches(address.parse().unwrap()));
            assert_eq!(matched, expected, "{pattern} {address}");
        };
        check("*", "::1", true);
        check("192.0.2.1", "192.0.2.1", true);
        check("192.0.2.1", "::ffff:192.0.2.1", true);
        check("192.0.2.1", "192.0.2.2", false);
        check("192.0.2.*", "192.0.2.200", true);
        check("192.0.*", "192.0.99.200", true);
        check("192.*.2.1", "192.77.2.1", true);
        check("192.0.2.10-20", "192.0.2.15", true);
        check("192.0.2.10-20", "192.0.2.21", false);
        check("127.*", "::1", false);
        check("2001:db8:*", "2001:db8::7", true);
        check("::1", "::1", true);
        for invalid in
            ["mq.example.com", "192.0.2", "192.0.2.300", "192.0.2.20-10", "1.2.3.4.5", "192.0.2.1*"]
        {
            assert!(AddressPattern::read(invalid).unwrap_err().contains(invalid), "{invalid}");
        }
    }

    #[test]
    fn numbers_are_more_specific_than_ranges() {
        let specificity = |text: &str| AddressPattern::read(text).unwrap().unwrap().specificity();
        for (more, less) in [
            ("192.0.2.1", "192.0.2.1-2"),
            ("192.0.2.1-2", "192.0.2.*"),
            ("192.0.2.*", "192.0.*"),
            ("192.0.*", "192.*"),
        ] {
            assert!(specificity(more) > specificity(less), "{more} {less}");
        }
    }
}
