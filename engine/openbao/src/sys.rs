//! What clients ask under `sys/` before they work: whether the server is ready, and what is mounted where.

use crate::connection::Request;
use crate::failure::{Failure, Result};
use crate::member::Member;
use crate::reply::Reply;
use crate::route::Verb;
use hyper::StatusCode;
use keyraft_core::clock::Clock;
use serde_json::{Value, json};

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// True for the routes that need no token.
pub(crate) fn is_public(name: &str) -> bool {
    matches!(name, "health" | "seal-status" | "leader" | "init")
}

/// Every member that serves is active. One that does not is sealed, which makes clients and load balancers avoid it.
pub(crate) fn answer_anybody(member: &dyn Member, request: &mut Request<'_>) -> Result<Reply> {
    let sealed = !member.health().serves;
    Ok(match (request.verb, request.path) {
        (Verb::Read, ["health"]) => {
            let (field, usual) = if sealed { ("sealedcode", 503) } else { ("activecode", 200) };
            let body = json!({
                "initialized": true, "sealed": sealed, "standby": false, "version": VERSION,
                "server_time_utc": Clock.unix().0 / 1000,
            });
            Reply::bare(&body)
                .with_status(status_code(field, request.fields.number(field)?.unwrap_or(usual))?)
        }
        (Verb::Read, ["seal-status"]) => Reply::bare(&json!({
            "type": "pkcs11", "initialized": true, "sealed": sealed, "t": 0, "n": 0, "progress": 0, "nonce": "",
            "migration": false, "recovery_seal": false, "storage_type": "keyraft", "version": VERSION,
        })),
        (Verb::Read, ["leader"]) => Reply::bare(&json!({ "ha_enabled": false })),
        (Verb::Read, ["init"]) => Reply::bare(&json!({ "initialized": true })),
        _ => return Err(Failure::wrong_method()),
    })
}

/// The status that a request names in a field.
pub(crate) fn status_code(field: &str, code: u16) -> Result<StatusCode> {
    let status = StatusCode::from_u16(code).ok().filter(|_| (200..600).contains(&code));
    status.ok_or_else(|| Failure::bad_request(format_args!("'{field}' must be a status from 200 to 599")))
}

pub(crate) fn answer(request: &Request<'_>) -> Result<Reply> {
    let all = || json!({ "secret/": mount("secret"), "transit/": mount("transit") });
    match (request.verb, request.path) {
        (Verb::Read, ["mounts"]) => Ok(Reply::data(&all())),
        (Verb::Read, ["internal", "ui", "mounts"]) => {
            Ok(Reply::data(&json!({ "secret": all(), "auth": {} })))
        }
        (Verb::Read, ["internal", "ui", "mounts", name @ ("secret" | "transit"), ..]) => {
            Ok(Reply::data(&mount(name)))
        }
        // After 404, `bao kv` would assume version 1 of KV.
        (_, ["internal", "ui", "mounts", ..] | ["mounts" | "remount" | "auth", ..]) => {
            Err(Failure::unsupported("another mount", "every partition has secret/ and transit/"))
        }
        (_, ["policy" | "policies" | "namespaces", ..]) => Err(Failure::unsupported(
            "managing policies and namespaces",
            "operators use 'keyraft client grant' and 'keyraft partition'",
        )),
        _ => Err(Failure::unknown_route()),
    }
}

fn mount(name: &str) -> Value {
    let (kind, options) =
        if name == "secret" { ("kv", json!({ "version": "2" })) } else { (name, json!({})) };
    json!({ "path": format!("{name}/"), "type": kind, "options": options, "description": "", "config": {} })
}
