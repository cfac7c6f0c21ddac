//! Who may read the dashboard: the one browser that has exchanged the link's token for the session cookie. Pure.

use crate::encoding::hex;
use aws_lc_rs::constant_time::verify_slices_are_equal;
use keyraft_core::domain::HostPort;
use std::sync::atomic::{AtomicBool, Ordering};

const COOKIE: &str = "keyraft_session";

/// The secrets of one run of the dashboard.
pub(super) struct Access {
    /// The path of all pages. Browsers send a cookie to every port of a host, so without a path that others do
    /// not know, any user of the machine could receive the cookie at a port of their own.
    pub base: String,
    token: String,
    session: String,
    is_link_valid: AtomicBool,
}

impl Access {
    /// The arguments must be random.
    pub fn new(base: [u8; 16], token: [u8; 16], session: [u8; 16]) -> Self {
        let base = format!("/{}/", hex(&base[..8]));
        Self { base, token: hex(&token), session: hex(&session), is_link_valid: AtomicBool::new(true) }
    }

    /// The token is in the fragment, which is not sent with a request. So a link preview does not use it up.
    pub fn link(&self, port: u16) -> String {
        format!("http://127.0.0.1:{port}{}#token={}", self.base, self.token)
    }

    /// The value of Set-Cookie, for the first caller that has the token.
    pub fn redeem(&self, token: &str) -> Option<String> {
        (is_same(token, &self.token) && self.revoke_link())
            .then(|| format!("{COOKIE}={}; Path={}; HttpOnly; SameSite=Strict", self.session, self.base))
    }

    /// Makes the link invalid. True if it was still valid.
    pub fn revoke_link(&self) -> bool {
        self.is_link_valid.swap(false, Ordering::SeqCst)
    }

    /// True if the value of a Cookie header contains the session.
    pub fn has_session(&self, cookies: &str) -> bool {
        let mut pairs = cookies.split(';').filter_map(|pair| pair.trim().split_once('='));
        pairs.any(|(name, value)| name == COOKIE && is_same(value, &self.session))
    }
}

fn is_same(text: &str, secret: &str) -> bool {
    verify_slices_are_equal(text.as_bytes(), secret.as_bytes()).is_ok()
}

/// True if the value of a Host header names this machine. Another name means DNS rebinding: a foreign site that
/// resolves to 127.0.0.1. Any port is accepted, because ssh may forward another one.
pub(super) fn is_loopback_host(host: &str) -> bool {
    let name = HostPort::parse(host).map_or(host, |address| address.host);
    matches!(name, "127.0.0.1" | "localhost" | "[::1]")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_names_are_accepted() {
        for host in ["127.0.0.1:8080", "localhost:1", "localhost", "[::1]:80", "[::1]"] {
            assert!(is_loopback_host(host), "{host}");
        }
        for host in ["", "example.net:80", "127.0.0.1.example.net", "localhost:80@example.net", "a.localhost"]
        {
            assert!(!is_loopback_host(host), "{host}");
        }
    }

    #[test]
    fn token_is_exchanged_once_and_is_no_session() {
        let access = Access::new([1; 16], [2; 16], [3; 16]);
        let token = "02".repeat(16);
        assert_eq!(access.redeem(""), None);
        assert_eq!(access.redeem(&token[1..]), None);
        let cookie = access.redeem(&token).expect("wrong tokens do not use up the link");
        assert_eq!(access.redeem(&token), None);
        assert!(access.has_session(&format!("other=1; {}", cookie.split(';').next().expect("has a value"))));
        for wrong in [String::new(), format!("{COOKIE}="), format!("{COOKIE}={token}")] {
            assert!(!access.has_session(&wrong), "{wrong}");
        }
    }
}
