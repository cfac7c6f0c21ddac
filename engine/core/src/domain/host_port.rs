//! An address as people write it, and as members advertise it.

use crate::limits;
use std::net::IpAddr;

/// The parts of `host:port`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
#[display("{host}:{port}")]
pub struct HostPort<'a> {
    /// A host name, an IPv4 address, or an IPv6 address in brackets.
    pub host: &'a str,
    pub port: u16,
}

impl<'a> HostPort<'a> {
    pub fn parse(text: &'a str) -> Option<Self> {
        let (host, port) = text.rsplit_once(':').filter(|(host, _)| !host.is_empty())?;
        Some(Self { host, port: port.parse().ok()? })
    }

    /// The same for a member's address, which the group stores, and to which others must be able to connect.
    pub fn parse_advertised(text: &'a str) -> Option<Self> {
        let is_storable = text.len() <= limits::TEXT_MAX_BYTES && !text.contains(char::is_whitespace);
        Self::parse(text).filter(|address| is_storable && address.port > 0)
    }

    /// The host without the brackets of an IPv6 address.
    pub fn bare_host(self) -> &'a str {
        self.host.trim_matches(['[', ']'])
    }

    /// None for a host name.
    pub fn ip(self) -> Option<IpAddr> {
        self.bare_host().parse().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_follows_the_last_colon() {
        let address = HostPort::parse("[::1]:7400").expect("is an address");
        assert_eq!((address.host, address.port, address.ip()), ("[::1]", 7400, "::1".parse().ok()));
        assert_eq!(
            HostPort::parse("a.test:1").map(|it| (it.to_string(), it.ip())),
            Some(("a.test:1".into(), None))
        );
        for text in ["a.test", ":1", "a:", "a:65536", "[::1]"] {
            assert_eq!(HostPort::parse(text), None, "{text}");
        }
        for text in ["a:0", "a b:1", &format!("{}:1", "a".repeat(limits::TEXT_MAX_BYTES))] {
            assert!(HostPort::parse(text).is_some() && HostPort::parse_advertised(text).is_none(), "{text}");
        }
    }
}
