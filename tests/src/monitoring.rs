//! The monitoring ports of members.

use crate::group::free_port;
use crate::{Group, TokenKind};
use serde_json::Value;
use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

/// A group whose members have monitoring ports.
pub async fn group_with_monitoring(kinds: &[TokenKind]) -> (Group, Vec<SocketAddr>) {
    let mut group = Group::prepare(kinds);
    let ports: Vec<SocketAddr> =
        kinds.iter().map(|_| SocketAddr::from(([127, 0, 0, 1], free_port()))).collect();
    for (member, port) in group.members.iter().zip(&ports) {
        member.edit_config("[token]", &format!("metrics = \"{port}\"\n[token]"));
    }
    group.create_group().await;
    (group, ports)
}

/// Sends a request, and returns the status and the body. Errors are retried by `eventually`.
pub fn http_request(port: SocketAddr, request: &str) -> Result<(u16, String), String> {
    let limit = Duration::from_secs(5);
    let exchange = || -> std::io::Result<String> {
        let mut stream = TcpStream::connect_timeout(&port, limit)?;
        stream.set_read_timeout(Some(limit))?;
        // It requests a persistent connection, and reads until the server closes it.
        write!(stream, "{request} HTTP/1.1\r\nhost: monitor\r\nconnection: keep-alive\r\n\r\n")?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        Ok(response)
    };
    let response = exchange().map_err(|error| format!("{port}: {error}"))?;
    let (head, body) = response.split_once("\r\n\r\n").ok_or_else(|| format!("no HTTP: {response}"))?;
    let status = head.split(' ').nth(1).and_then(|word| word.parse().ok());
    Ok((status.ok_or_else(|| format!("no status: {head}"))?, body.to_string()))
}

/// The status and the content of the health page.
pub fn health(port: SocketAddr) -> Result<(u16, Value), String> {
    let (status, body) = http_request(port, "GET /healthz")?;
    let value = serde_json::from_str(&body).map_err(|error| format!("{error}: {body}"))?;
    Ok((status, value))
}

/// The status of the page for load balancers.
pub fn readiness(port: SocketAddr) -> Result<u16, String> {
    http_request(port, "GET /ready").map(|(status, _)| status)
}

/// All samples of a scrape: name with labels, and value. Panics if Prometheus could not parse it.
pub fn scrape(port: SocketAddr) -> BTreeMap<String, f64> {
    let (status, text) = http_request(port, "GET /metrics").expect("answers");
    assert_eq!(status, 200, "{text}");
    let mut types = BTreeMap::new();
    let mut samples = BTreeMap::new();
    for line in text.lines() {
        if let Some(described) = line.strip_prefix("# TYPE ") {
            let (name, kind) = described.split_once(' ').expect("a name and a type");
            assert!(types.insert(name.to_string(), kind.to_string()).is_none(), "{name} is described twice");
        } else if !line.starts_with('#') {
            let (name, value) = line.rsplit_once(' ').unwrap_or_else(|| panic!("no sample: {line}"));
            let plain = name.split('{').next().unwrap_or_default();
            let known = ["", "_bucket", "_sum", "_count"]
                .iter()
                .any(|suffix| plain.strip_suffix(suffix).is_some_and(|family| types.contains_key(family)));
            assert!(known && plain.starts_with("keyraft_"), "{line} has no type");
            let value = value.parse().unwrap_or_else(|e| panic!("{line}: {e}"));
            assert!(samples.insert(name.to_string(), value).is_none(), "{name} appears twice");
        }
    }
    samples
}

/// The signatures of the member's process.
pub fn signs(port: SocketAddr) -> f64 {
    scrape(port)["keyraft_operations_total{kind=\"sign\",result=\"ok\"}"]
}
