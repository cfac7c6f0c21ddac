//! Reads what a request is aimed at from its method, its path and its headers.

use crate::failure::{Failure, Result};
use hyper::{HeaderMap, Method, StatusCode};
use keyraft_core::escape;
use percent_encoding::percent_decode_str;
use std::borrow::Cow;

/// A path and its query, before they are decoded.
const TARGET_MAX_BYTES: usize = 2048;
/// What a path begins with, unless it begins with a namespace.
const MOUNTS: [&str; 4] = ["transit", "secret", "auth", "sys"];

/// What a method asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verb {
    Read,
    List,
    /// POST or PUT.
    Write,
    Patch,
    Delete,
}

impl Verb {
    pub fn of(method: &Method, asks_for_list: bool) -> Result<Self> {
        Ok(match method.as_str() {
            "GET" if asks_for_list => Self::List,
            "GET" | "HEAD" => Self::Read,
            "LIST" => Self::List,
            "POST" | "PUT" => Self::Write,
            "PATCH" => Self::Patch,
            "DELETE" => Self::Delete,
            _ => return Err(Failure::wrong_method()),
        })
    }

    pub fn has_body(self) -> bool {
        matches!(self, Self::Write | Self::Patch)
    }
}

pub(crate) fn check_length(path: &str, query: &str) -> Result<()> {
    if path.len() + query.len() > TARGET_MAX_BYTES {
        let text = format!("the path and its query have more than {TARGET_MAX_BYTES} bytes");
        return Err(Failure::new(StatusCode::URI_TOO_LONG, text));
    }
    Ok(())
}

/// The decoded segments of a path. A path is never normalized, so that a proxy's rule and a grant's prefix mean the
/// same path as the handler.
pub(crate) fn segments(path: &str, verb: Verb) -> Result<Vec<Cow<'_, str>>> {
    let path = path.strip_prefix('/').unwrap_or(path);
    // `bao kv list` and `bao kv get` ask for the mount of whatever the user has typed.
    let is_folder = verb == Verb::List || path.contains("v1/sys/internal/ui/mounts/") && verb == Verb::Read;
    let path = path.strip_suffix('/').filter(|_| is_folder).unwrap_or(path);
    let decode = |segment| {
        let why = match percent_decode_str(segment).decode_utf8() {
            Err(_) => "it is not UTF-8",
            Ok(text) if text.is_empty() => "it has two slashes in a row, or ends with one",
            Ok(text) if matches!(&*text, "." | "..") => "it contains '.' or '..'",
            Ok(text) if text.contains('/') => "it contains an encoded slash",
            Ok(text) if text.chars().any(escape::is_needed) => "it contains a control character",
            Ok(text) => return Ok(text),
        };
        Err(Failure::bad_request(format_args!("the path is invalid: {why}")))
    };
    path.split('/').map(decode).collect()
}

/// The namespace in the header or before the mount, and the path from the mount on. `path` follows `/v1/`.
pub(crate) fn split_namespace<'a>(
    path: &'a [&'a str],
    headers: &'a HeaderMap,
) -> Result<(Option<&'a str>, &'a [&'a str])> {
    let named = header(headers, "x-vault-namespace")?.map(|name| name.trim_matches('/'));
    match (named.filter(|name| !name.is_empty()), path) {
        (named, [prefix, mount, ..]) if !MOUNTS.contains(prefix) && MOUNTS.contains(mount) => match named {
            None => Ok((Some(*prefix), &path[1..])),
            Some(_) => Err(Failure::unsupported(
                "a namespace within another",
                "name the partition either in X-Vault-Namespace or in the path",
            )),
        },
        (named, _) => Ok((named, path)),
    }
}

pub(crate) fn token(headers: &HeaderMap) -> Result<Option<&str>> {
    if let Some(token) = header(headers, "x-vault-token")? {
        return Ok(Some(token));
    }
    let credentials = header(headers, "authorization")?.and_then(|value| value.split_once(' '));
    Ok(credentials.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer")).map(|(_, token)| token.trim()))
}

/// A client that asks for wrapping must not get its secret in clear.
pub(crate) fn refuse_wrapping(headers: &HeaderMap) -> Result<()> {
    match header(headers, "x-vault-wrap-ttl")? {
        None | Some("0" | "0s") => Ok(()),
        Some(_) => Err(Failure::unsupported("X-Vault-Wrap-TTL", "keyraft does not wrap responses")),
    }
}

/// None if it is empty. Two values are refused, because a proxy may have judged the other one.
fn header<'a>(headers: &'a HeaderMap, name: &str) -> Result<Option<&'a str>> {
    let mut values = headers.get_all(name).iter();
    let Some(first) = values.next() else { return Ok(None) };
    match first.to_str() {
        Ok(text) if values.all(|other| other == first) => Ok(Some(text).filter(|text| !text.is_empty())),
        _ => Err(Failure::bad_request(format_args!("the header {name} must have one value, in ASCII"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        pairs.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect()
    }

    #[test]
    fn paths_that_could_mean_another_one_are_refused() {
        for path in
            ["a/../b", "a/%2e%2E/b", "./a", "a//b", "a/", "a%2Fb", "a%00", "a%0a", "a%ff", "%E2%80%AE"]
        {
            assert_eq!(segments(&format!("/v1/{path}"), Verb::Read).unwrap_err().status, 400, "{path}");
        }
        assert_eq!(segments("/v1/a%20b/..c/%252F/", Verb::List).unwrap(), ["v1", "a b", "..c", "%2F"]);
        assert!(segments("/v1/a//", Verb::List).is_err());
    }

    #[test]
    fn namespace_is_in_the_header_or_before_the_mount() {
        let (none, shop) = (headers(&[]), headers(&[("x-vault-namespace", "/shop/")]));
        let path = ["shop", "transit", "keys"];
        assert_eq!(split_namespace(&path, &none), Ok((Some("shop"), &path[1..])));
        assert_eq!(split_namespace(&path[1..], &shop), Ok((Some("shop"), &path[1..])));
        assert_eq!(split_namespace(&path[1..], &headers(&[("x-vault-namespace", "/")])).unwrap().0, None);
        assert_eq!(split_namespace(&["secret", "transit"], &none).unwrap().0, None);
        assert!(split_namespace(&path, &shop).is_err());
        let two = headers(&[("x-vault-namespace", "a"), ("x-vault-namespace", "b")]);
        assert!(split_namespace(&path[1..], &two).is_err());
    }

    #[test]
    fn token_is_in_either_header() {
        let bearer = ("authorization", "Bearer b");
        assert_eq!(token(&headers(&[("x-vault-token", "a"), bearer])), Ok(Some("a")));
        assert_eq!(token(&headers(&[("x-vault-token", ""), bearer])), Ok(Some("b")));
        assert_eq!(token(&headers(&[("authorization", "Basic b")])), Ok(None));
    }
}
