//! `status`, `status --watch` and `member can-stop`.

use super::group::{risks, status_view};
use super::member_lookup::find_member;
use crate::cli::{Global, MemberName};
use crate::exit::{CommandError, Exit};
use crate::member_client::{MemberClient, Requests};
use crate::output::{self, CommandOutput};
use crate::time_format::format_utc;
use keyraft_core::clock::Clock;
use keyraft_core::escape;
use keyraft_protocol::typed;
use std::io::{ErrorKind, IsTerminal, Write};
use std::time::Duration;

/// Moves the cursor to the top left, and erases the screen from there.
const CLEAR_SCREEN: &str = "\x1b[H\x1b[J";

/// The default of `key list --limit`.
const LISTED_KEYS: usize = 1000;

/// Prints the status. An error if the group is degraded or down.
pub(super) async fn show(client: Requests<'_>, global: &Global, with_keys: bool) -> Result<(), CommandError> {
    let mut view = status_view(client).await?;
    if with_keys {
        for row in client.request(typed::partitions()).await? {
            let objects = client.in_partition(&row.name).await?.objects()?;
            let mut keys = super::key::list(&objects, None, LISTED_KEYS, false).await?;
            if global.json {
                super::key_fingerprint::add_to_list(&objects, &mut keys).await?;
            }
            view.text += &format!("\n\nkeys of the partition '{}':\n{}", row.name, keys.text);
            view.json["keys_by_partition"][row.name.to_string()] = keys.json;
        }
    }
    super::print(&view, global.json)?;
    match output::status_exit(&view) {
        Exit::Done => Ok(()),
        // The others may be well.
        Exit::Down
            if view.json["conflicts"]
                .as_array()
                .is_some_and(|all| all.contains(&view.json["answered_by"])) =>
        {
            Err(CommandError::new(
                Exit::Down,
                "this member serves nothing: ask another one about the group",
                "",
            ))
        }
        exit => Err(CommandError::new(exit, exit.meaning(), "")),
    }
}

/// An error if the group would lose its quorum, a key or an application while the member is stopped.
pub(super) async fn can_stop(
    client: Requests<'_>,
    member: &MemberName,
    json: bool,
) -> Result<CommandOutput, CommandError> {
    let (member, group) = (find_member(client, member).await?, client.status().await?);
    if group.members.iter().all(|row| row.member != member) {
        let remedy = "'keyraft member list' shows the names and ids of the members";
        return Err(CommandError::new(Exit::NotFound, format!("there is no member {member}"), remedy));
    }
    let reports = async { Ok(client.request(typed::health_reports()).await?) };
    let (reports, risks) = tokio::try_join!(reports, risks(client, &group))?;
    let view = output::can_stop(member, &group, &reports, &client.request(typed::addresses()).await?, &risks);
    if view.json["can_stop"] == true {
        return Ok(view);
    }
    super::print(&view, json)?;
    Err(CommandError::new(Exit::CheckFailed, format!("{member} cannot stop now"), "see 'keyraft status'"))
}

/// Prints the status again and again, until a signal ends the process or the reader closes the output.
pub(crate) async fn watch(
    connect: impl AsyncFn() -> Result<Box<dyn MemberClient>, CommandError>,
    global: &Global,
    interval: Duration,
) -> Result<(), CommandError> {
    let mut out = std::io::stdout();
    loop {
        // A new connection shows at once that the member has stopped. A request would be retried until the deadline.
        let result = async { status_view(Requests::new(&*connect().await?, global.deadline())).await }.await;
        let mut view = match result {
            Ok(view) => view,
            // Waiting does not help with these.
            Err(error) if matches!(error.exit, Exit::Usage | Exit::Config | Exit::Refused) => {
                return Err(error);
            }
            Err(error) => CommandOutput::line(format!("error: {error}"), error.to_json()),
        };
        let time = format_utc(Clock.unix());
        view.json["time"] = time.as_str().into();
        let text = match (global.json, out.is_terminal()) {
            (true, _) => format!("{}\n", escape::line(&view.json.to_string())),
            (false, true) => format!("{CLEAR_SCREEN}{time}\n{}\n", escape::lines(&view.text)),
            (false, false) => format!("{time}\n{}\n\n", escape::lines(&view.text)),
        };
        match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
            Ok(()) => tokio::time::sleep(interval).await,
            Err(error) if error.kind() == ErrorKind::BrokenPipe => return Ok(()),
            Err(error) => return Err(CommandError::io("writing the status", &error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::future::{BoxFuture, FutureExt};
    use keyraft_core::domain::Release;
    use keyraft_core::limits::{CONNECTIONS_OPERATORS_MAX, OVERALL};
    use keyraft_protocol::{Answer, ApiError, ClientRequest, GroupStatus};
    use std::sync::atomic::{AtomicUsize, Ordering};

    /// Answers only with its status, and counts the other requests, each of which occupies a connection.
    struct SlowMember(AtomicUsize);

    impl MemberClient for SlowMember {
        fn call(&self, request: ClientRequest, _: Duration) -> BoxFuture<'_, Result<Answer, ApiError>> {
            if matches!(request, ClientRequest::Status) {
                let group =
                    GroupStatus { feature_level: Release::BUILT.newest_level, ..output::tests::group() };
                return async { Ok(Answer::Status(group.into())) }.boxed();
            }
            self.0.fetch_add(1, Ordering::Relaxed);
            std::future::pending().boxed()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn member_has_connections_for_64_simultaneous_commands() {
        let member = SlowMember(AtomicUsize::new(0));
        let commands =
            futures::future::join_all((0..64).map(|_| status_view(Requests::new(&member, OVERALL))));
        assert!(tokio::time::timeout(OVERALL / 2, commands).await.is_err());
        let connections = member.0.into_inner();
        assert!((64..=CONNECTIONS_OPERATORS_MAX).contains(&connections), "{connections}");
    }
}
