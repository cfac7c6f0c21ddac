//! Lists and other reports without a quorum: the member's own state, with a warning.

use super::key::lookup::with_label;
use super::prelude::*;
use crate::output::printable;
use keyraft_protocol::{OwnList, OwnListRequest};

/// Who vouches for a list.
#[derive(Clone, Copy)]
pub(crate) enum Source {
    Quorum,
    /// A member without a quorum.
    Member(MemberId),
    /// The member has not said, because of its release or for lack of time.
    Unknown,
}

impl Source {
    /// Adds the field `quorum`, and a warning if there is none.
    pub fn describe(self, view: CommandOutput) -> CommandOutput {
        let quorum = (!matches!(self, Self::Unknown)).then_some(matches!(self, Self::Quorum));
        let view = view.with(Vouched { quorum });
        let Self::Member(member) = self else { return view };
        view.with_warnings(&[format!(
            "{member} has no quorum, so this is its own state, which may lack the latest changes: see 'keyraft status'"
        )])
    }
}

/// For the commands that name no [`Source`] themselves. Scripts may read their text, so the warning stands apart from it.
pub(crate) async fn warn_if_unconfirmed(client: Requests<'_>, view: CommandOutput) -> CommandOutput {
    if view.json.get("quorum").is_some() {
        return view;
    }
    with_unconfirmed(view, why_unconfirmed(client).await)
}

/// None if a quorum confirms the member's state, or the member does not say.
pub(crate) async fn why_unconfirmed(client: Requests<'_>) -> Option<String> {
    client.request(typed::standing()).await.ok()?.unconfirmed
}

pub(crate) fn with_unconfirmed(view: CommandOutput, why: Option<String>) -> CommandOutput {
    let Some(why) = why else { return view };
    eprintln!("warning: no quorum confirms this, so it may lack the latest changes: {}", printable(&why));
    view.with(Vouched { quorum: Some(false) })
}

/// The member's own list if it has no quorum. Otherwise the usual requests answer.
pub(crate) async fn ask(client: Requests<'_>, request: OwnListRequest) -> Result<(Source, Option<OwnList>)> {
    // Members refuse an operator with a certificate until a quorum confirms it, which this waits for only briefly.
    let is_remote = client.member.is_remote();
    let limit =
        if is_remote { client.limit.min(limits::QUORUM_WAIT + limits::ATTEMPT) } else { client.limit };
    match client.within(limit).request(typed::own_list(request)).await {
        Ok(Some((member, list))) => Ok((Source::Member(member), Some(list))),
        Ok(None) => Ok((Source::Quorum, None)),
        Err(failure) if failure.kind == FailureKind::Unsupported => Ok((Source::Unknown, None)),
        Err(failure) if is_remote && matches!(failure.kind, FailureKind::NotPrimary { .. }) => {
            let help = "without a quorum, a member lists its own state only on its machine: run this there, without \
                        --operator";
            Err(CommandError::new(Exit::TryAgain, failure.message, help))
        }
        // With a quorum that is only slow, the command has all of its time.
        Err(failure) if limit < client.limit && failure.kind == FailureKind::Deadline => {
            Ok((Source::Unknown, None))
        }
        Err(failure) => Err(failure.into()),
    }
}

pub(crate) enum Listed<T> {
    Usual(T),
    Own(OwnList),
}

/// The result of the usual requests, or the member's own list if it has no quorum. They would wait until their deadline
/// for a quorum that is lost meanwhile, so the member is asked again while they run.
pub(crate) async fn usual_or_own<T>(
    client: Requests<'_>,
    request: OwnListRequest,
    usual: impl Future<Output = Result<T>>,
) -> Result<(Source, Listed<T>)> {
    let (source, own) = ask(client, request.clone()).await?;
    if let Some(list) = own {
        return Ok((source, Listed::Own(list)));
    }
    let after_loss = async {
        loop {
            tokio::time::sleep(limits::FIND_WAIT).await;
            if let Ok((source, Some(list))) = ask(client, request.clone()).await {
                return (source, Listed::Own(list));
            }
        }
    };
    tokio::select! {
        biased;
        result = usual => Ok((source, Listed::Usual(result?))),
        own = after_loss => Ok(own),
    }
}

/// The request for a page of the objects with a label, or of all.
pub(crate) fn page(objects: &Objects<'_>, label: Option<&str>, after: Option<ObjectId>) -> OwnListRequest {
    OwnListRequest::Objects { partition: objects.partition(), label: label.map(String::from), after }
}

/// The first `max` objects, and whether there are more.
pub(crate) async fn list_objects(
    objects: &Objects<'_>,
    label: Option<&str>,
    max: usize,
) -> Result<(Source, Vec<ObjectRow>, bool)> {
    let (mut rows, mut after) = (Vec::new(), None);
    loop {
        let usual = async { Ok(objects.list(&label.map(with_label).unwrap_or_default(), max).await?) };
        let (source, list) = usual_or_own(*objects.requests(), page(objects, label, after), usual).await?;
        let (ids, more) = match list {
            // Also if the quorum has returned after the first page.
            Listed::Usual((rows, more)) => return Ok((source, rows, more)),
            Listed::Own(OwnList::Objects { objects, more }) => (objects, more),
            Listed::Own(OwnList::Fenced) => {
                let what = "the member has no quorum, and lists no keys then, because the option isolated_service is fence";
                return Err(CommandError::new(Exit::TryAgain, what, "see 'keyraft status'"));
            }
            Listed::Own(OwnList::Clients(..)) => return Err(ApiError::unexpected_answer().into()),
        };
        let count = ids.len().min(max - rows.len());
        rows.extend(objects.read_all(&ids[..count]).await?);
        if count < ids.len() || !more || ids.is_empty() {
            return Ok((source, rows, count < ids.len()));
        }
        after = ids.last().copied();
    }
}

fields! {
    struct Vouched { quorum: Option<bool> }
}
