//! `secret/`, which is KV version 2. A secret is the value with its path as the name, and its content is the JSON text
//! that the client has written. Each request is one call about values, so the member decides it atomically.

mod format; // the JSON of contents and metadata (pure)
mod metadata; // settings and listings

use crate::connection::Request;
use crate::failure::{Failure, Result};
use crate::fields::Fields;
use crate::reply::Reply;
use crate::route::Verb;
use crate::session::Session;
use format::{Content, Subkeys, VersionFields};
use hyper::StatusCode;
use hyper::header::CONTENT_TYPE;
use keyraft_client::objects::ValueError;
use keyraft_core::domain::ValueOutcome;
use keyraft_protocol::{ApiError, Consistency, PRESENT_VERSION, SecretBytes, ValueEdit, ValueHistory};
use serde::Serialize;
use serde_json::json;

const MERGE_PATCH: &str = "application/merge-patch+json";
const UNCONFIRMED: &str = "this member has no quorum, so its answer may lack the latest changes";

impl From<ValueError> for Failure {
    fn from(error: ValueError) -> Self {
        ApiError::from(error).into()
    }
}

pub(crate) async fn answer(session: &Session, request: &mut Request<'_>) -> Result<Reply> {
    let (&route, path) = request.path.split_first().ok_or_else(unknown_route)?;
    let (name, verb) = (&path.join("/"), request.verb);
    if verb == Verb::Patch {
        check_patch_type(request)?;
    }
    let fields = &mut request.fields;
    match (route, verb) {
        ("config", _) if path.is_empty() => metadata::configure_mount(verb, fields),
        ("metadata", Verb::List) => metadata::list(session, name, fields).await,
        ("detailed-metadata", _) => {
            Err(Failure::unsupported("detailed-metadata", "list metadata/, and read that of each secret"))
        }
        _ if path.is_empty() => Err(unknown_route()),
        ("data", Verb::Read) => read(session, name, fields, None).await,
        ("subkeys", Verb::Read) => {
            let depth = fields.number("depth")?.unwrap_or(0);
            read(session, name, fields, Some(depth)).await
        }
        ("data", Verb::Write | Verb::Patch) => write(session, name, verb, fields).await,
        ("data", Verb::Delete) => edit(session, name, ValueEdit::Delete(vec![PRESENT_VERSION])).await,
        ("delete", Verb::Write) => edit(session, name, ValueEdit::Delete(versions(fields)?)).await,
        ("undelete", Verb::Write) => edit(session, name, ValueEdit::Undelete(versions(fields)?)).await,
        ("destroy", Verb::Write) => edit(session, name, ValueEdit::Destroy(versions(fields)?)).await,
        ("metadata", Verb::Read) => metadata::read(session, name, fields).await,
        ("metadata", Verb::Write | Verb::Patch) => metadata::write(session, name, verb, fields).await,
        // An ordinary deletion, so the partition keeps the value for its operators.
        ("metadata", Verb::Delete) => {
            Ok(session.objects.delete_value(name, None).await.map(|_| Reply::empty())?)
        }
        ("data" | "subkeys" | "delete" | "undelete" | "destroy", _) => Err(Failure::wrong_method()),
        _ => Err(unknown_route()),
    }
}

fn unknown_route() -> Failure {
    let text =
        "unsupported path: secret/ is KV version 2, so the path of a secret follows data/ or metadata/";
    Failure::new(StatusCode::NOT_FOUND, text)
}

fn check_patch_type(request: &Request<'_>) -> Result<()> {
    let kind = request.headers.get(CONTENT_TYPE).and_then(|kind| kind.to_str().ok()?.split(';').next());
    if kind.is_some_and(|kind| kind.trim().eq_ignore_ascii_case(MERGE_PATCH)) {
        return Ok(());
    }
    let text = format!("PATCH requires Content-Type of {MERGE_PATCH}");
    Err(Failure::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, text))
}

/// The answer to a read. None is for something that does not exist.
fn reply_to_read(reply: Option<Reply>, is_confirmed: bool) -> Result<Reply> {
    match reply {
        Some(reply) => Ok(reply.with_warning((!is_confirmed).then(|| UNCONFIRMED.into()))),
        None if is_confirmed => Err(Failure::absent()),
        None => Ok(Reply::bare(&json!({ "errors": [], "warnings": [UNCONFIRMED] }))
            .with_status(StatusCode::NOT_FOUND)),
    }
}

/// Reads a version. With a depth, it only shows the keys down to that level, or all keys for 0.
async fn read(session: &Session, name: &str, fields: &mut Fields<'_>, depth: Option<usize>) -> Result<Reply> {
    #[derive(Serialize)]
    struct Data<'a> {
        data: Option<Content<'a>>,
        metadata: VersionFields<'a>,
    }
    #[derive(Serialize)]
    struct Keys<'a> {
        subkeys: Option<Subkeys>,
        metadata: VersionFields<'a>,
    }
    let version =
        fields.number("version")?.filter(|version: &i64| *version > 0).map_or(PRESENT_VERSION, saturated);
    let history = session.objects.value_history(name, Some(version), Consistency::Available).await?;
    let reply = history.versions.first().zip(version_fields(&history)).map(|(row, metadata)| {
        let data = row.data.as_ref().map(|data| Content::of(&data.0));
        let status = if data.is_some() { StatusCode::OK } else { StatusCode::NOT_FOUND };
        match depth {
            None => Reply::data(&Data { data, metadata }),
            Some(depth) => Reply::data(&Keys { subkeys: data.map(|data| data.subkeys(depth)), metadata }),
        }
        .with_status(status)
    });
    reply_to_read(reply, history.is_confirmed)
}

/// Those of its first version.
fn version_fields(history: &ValueHistory) -> Option<VersionFields<'_>> {
    let (row, metadata) = history.versions.first().zip(history.metadata.as_ref())?;
    Some(VersionFields::new(row.details.version, row.metadata, &metadata.custom))
}

/// A number that is out of range names no version.
fn saturated(version: i64) -> u32 {
    u32::try_from(version).unwrap_or(u32::MAX)
}

async fn write(session: &Session, name: &str, verb: Verb, fields: &mut Fields<'_>) -> Result<Reply> {
    let data = match fields.json("data").map(|data| data.get()) {
        None => return Err(Failure::bad_request("no data provided")),
        Some(object) if object.starts_with('{') => object,
        // PHP and Lua write an empty object like this.
        Some("[]") => "{}",
        Some(_) => return Err(Failure::bad_request("'data' must be a JSON object")),
    };
    let mut options = fields.object("options")?;
    let cas = if options.take_null("cas") { Some(0) } else { options.number("cas")?.map(saturated) };
    let data = SecretBytes(data.as_bytes().to_vec().into());
    let edit =
        if verb == Verb::Patch { ValueEdit::Patch { data, cas } } else { ValueEdit::Put { data, cas } };
    match session.objects.edit_value(name, &edit).await? {
        (ValueOutcome::Added { version, metadata, .. }, custom) => {
            Ok(Reply::data(&VersionFields::new(version, metadata, &custom)))
        }
        (ValueOutcome::Unmet { .. }, _) => {
            Err(Failure::bad_request("check-and-set parameter did not match the current version"))
        }
        // A patch has found no readable version.
        (ValueOutcome::Absent, _) => {
            let history = session.objects.value_history(name, None, Consistency::Available).await?;
            let fields = version_fields(&history).ok_or_else(Failure::absent)?;
            Ok(Reply::data(&fields).with_status(StatusCode::NOT_FOUND))
        }
        _ => Err(ApiError::unexpected_answer().into()),
    }
}

fn versions(fields: &mut Fields<'_>) -> Result<Vec<u32>> {
    let numbers: Vec<i64> = fields.numbers("versions")?;
    if numbers.is_empty() {
        return Err(Failure::bad_request("no version number provided"));
    }
    // For the member, 0 would mean the present version.
    Ok(numbers.into_iter().filter(|number| *number > 0).map(saturated).collect())
}

async fn edit(session: &Session, name: &str, edit: ValueEdit) -> Result<Reply> {
    session.objects.edit_value(name, &edit).await?;
    Ok(Reply::empty())
}
