//! `transit/`: a key of OpenBao is a key ring of the caller's partition. What a ring does and refuses is in
//! `keyraft_client::objects::rings`. This module translates fields, formats and status codes.

mod algorithms; // hashes and signature options as mechanisms (pure)
mod batch; // one item or many
mod keys; // creates, describes, configures and deletes
mod uses; // encrypts, decrypts, signs and verifies

use crate::connection::Request;
use crate::failure::{Failure, Result};
use crate::fields::Fields;
use crate::member::Member;
use crate::reply::Reply;
use crate::route::Verb;
use crate::session::{Session, Sessions};
use algorithms::Hash;
use data_encoding::{BASE64, Encoding, HEXLOWER};
use futures::FutureExt;
use keyraft_client::objects::rings::{RingError, RingName};
use keyraft_core::limits::RANDOM_MAX_BYTES;
use std::collections::BTreeMap;
use uses::Route;
use zeroize::Zeroizing;

const NO_DERIVATION: &str = "keyraft derives no keys and chooses every nonce: give each tenant a key, or name it in \
                             associated_data";
const NO_EXPORT: &str =
    "keys leave their tokens only in 'keyraft backup', and a key's description has its public keys";

pub(crate) async fn answer(
    member: &dyn Member,
    sessions: &Sessions,
    session: &Session,
    request: &mut Request<'_>,
) -> Result<Reply> {
    let (verb, fields) = (request.verb, &mut request.fields);
    let (route, name) = match *request.path {
        ["encrypt", name] => (Route::Encrypt, name),
        ["decrypt", name] => (Route::Decrypt, name),
        ["rewrap", name] => (Route::Rewrap, name),
        ["datakey", kind, name] => (Route::DataKey(kind), name),
        ["sign", name] => (Route::Sign(None), name),
        ["sign", name, hash] => (Route::Sign(Some(hash)), name),
        ["verify", name] => (Route::Verify(None), name),
        ["verify", name, hash] => (Route::Verify(Some(hash)), name),
        ["hmac", name] => (Route::Hmac(None), name),
        ["hmac", name, hash] => (Route::Hmac(Some(hash)), name),
        // Boxed, so that the future of every use stays small.
        _ => return answer_other(session, verb, request.path, fields).boxed().await,
    };
    if verb != Verb::Write {
        return Err(Failure::wrong_method());
    }
    // The ring comes first, so that a caller without a grant for it learns that, whatever it has sent.
    let name = ring_name(name)?;
    let marker = member.ring_marker(session.objects.partition(), &name);
    match (sessions.open_ring(session, name, marker).await, route) {
        (Ok((ring, listing)), _) => uses::answer(&session.objects, &ring, listing, route, fields).await,
        (Err(RingError::Absent(name)), Route::Encrypt) => Err(Failure::bad_request(format_args!(
            "there is no key ring '{name}', and keyraft creates none by encrypting: first write to transit/keys/{name}"
        ))),
        (Err(error), _) => Err(error.into()),
    }
}

async fn answer_other(
    session: &Session,
    verb: Verb,
    path: &[&str],
    fields: &mut Fields<'_>,
) -> Result<Reply> {
    let objects = &session.objects;
    match (path, verb) {
        (["keys"], Verb::List) => keys::list(objects, fields).await,
        (["keys", name], Verb::Read) => keys::read(objects, ring_name(name)?).await,
        (["keys", name], Verb::Write) => keys::create(objects, ring_name(name)?, fields).await,
        (["keys", name], Verb::Delete) => keys::delete(objects, ring_name(name)?).await,
        (["keys", name, "rotate"], Verb::Write) => keys::rotate(objects, ring_name(name)?).await,
        (["keys", name, "config"], Verb::Write) => keys::configure(objects, ring_name(name)?, fields).await,
        (["keys", name, "trim"], Verb::Write) => keys::trim(objects, ring_name(name)?, fields).await,
        (["random", rest @ ..], Verb::Write) => random(session, rest, fields).await,
        (["hash"], Verb::Write) => hash(None, fields),
        (["hash", name], Verb::Write) => hash(Some(*name), fields),
        (["keys"] | ["keys", _] | ["keys", _, "rotate" | "config" | "trim"] | ["random" | "hash", ..], _) => {
            Err(Failure::wrong_method())
        }
        ([route @ ("export" | "byok-export" | "backup"), ..], _) => {
            Err(Failure::unsupported(route, NO_EXPORT))
        }
        (
            [route @ ("restore" | "wrapping_key"), ..] | ["keys", _, route @ ("import" | "import_version")],
            _,
        ) => Err(Failure::unsupported(route, "an operator brings keys in with 'keyraft key import'")),
        (["keys", _, route @ ("soft-delete" | "soft-delete-restore")], _) => Err(Failure::unsupported(
            route,
            "an operator brings deleted keys back with 'keyraft key restore'",
        )),
        (
            [route @ ("config" | "cache-config" | "derive-key"), ..]
            | ["keys", _, route @ ("csr" | "set-certificate")],
            _,
        ) => Err(Failure::unsupported(route, "keyraft has only the routes that create, rotate and use keys")),
        _ => Err(Failure::unknown_route()),
    }
}

fn ring_name(name: &str) -> Result<RingName> {
    name.parse().map_err(Failure::bad_request)
}

/// Every source of OpenBao means the member's token.
async fn random(session: &Session, path: &[&str], fields: &mut Fields<'_>) -> Result<Reply> {
    fields.skip(&["source"]);
    let in_field = fields.number::<u32>("bytes")?.unwrap_or(32);
    let bytes = match path {
        [] | ["platform" | "seal" | "all"] => Some(in_field),
        [count] | ["platform" | "seal" | "all", count] => count.parse().ok(),
        _ => return Err(Failure::unknown_route()),
    };
    let bytes =
        bytes.filter(|bytes| (1..=RANDOM_MAX_BYTES).contains(&(*bytes as usize))).ok_or_else(|| {
            Failure::bad_request(format_args!("the number of random bytes must be 1 to {RANDOM_MAX_BYTES}"))
        })?;
    let encoding = format(fields, "base64")?;
    let text = Zeroizing::new(encoding.encode(&session.objects.random(bytes).await?.0));
    Ok(Reply::data(&BTreeMap::from([("random_bytes", text)])))
}

fn hash(in_path: Option<&str>, fields: &mut Fields<'_>) -> Result<Reply> {
    let hash = Hash::named(&algorithms::hash_name(in_path, fields, &["algorithm"])?)?;
    if hash.name == "sha1" {
        return Err(Failure::unsupported("sha1", "use sha2-256"));
    }
    let sum = (hash.digest)(&uses::required_bytes(fields, "input")?);
    Ok(Reply::data(&BTreeMap::from([("sum", format(fields, "hex")?.encode(&sum))])))
}

fn format(fields: &mut Fields<'_>, default: &str) -> Result<Encoding> {
    match fields.text("format")?.as_deref().unwrap_or(default) {
        "base64" => Ok(BASE64),
        "hex" => Ok(HEXLOWER),
        _ => Err(Failure::bad_request("'format' must be base64 or hex")),
    }
}
