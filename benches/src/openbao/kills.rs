//! The pause after `kill -9` of a server: the longest time that any thread waits for a successful call.

use super::target::Routing;
use super::{CALLERS, Systems};
use crate::application::{Application, Call, Length};
use crate::table::{self, print_progress};
use crate::{Fallible, Options, pauses};
use std::time::Duration;

/// The time from the start of a round to the kill.
const KILL_AFTER: Duration = Duration::from_secs(1);

/// Prints the table.
pub async fn run(options: &Options, Systems { group, side: own, cluster }: &mut Systems) -> Fallible<()> {
    let (rounds, mut rows) = (if options.quick { 1 } else { 7 }, Vec::new());
    // The victim is counted from the leader. Signing goes on until well after OpenBao's election, because a standby
    // stops serving while it becomes active. A create waits for the new leader in any case.
    for (name, victim, call, callers, seconds) in [
        ("signatures, no fault", None, Call::ECDSA, CALLERS, 3),
        ("signatures, kill -9 of a follower", Some(1), Call::ECDSA, CALLERS, 3),
        ("signatures, kill -9 of the leader", Some(0), Call::ECDSA, CALLERS, 8),
        ("creates, kill -9 of the leader", Some(0), Call::Create, 1, 2),
    ] {
        let measure_pause = async |side, kill: &mut dyn FnMut()| -> Fallible<f64> {
            let mut application = Application::start(side)?;
            // The login and the first connections are not part of the pause.
            application.run(call, callers, Length::Time(KILL_AFTER)).await?;
            let round = application.run(call, callers, Length::Time(Duration::from_secs(seconds)));
            let (summary, ()) = tokio::join!(round, async {
                tokio::time::sleep(KILL_AFTER).await;
                kill();
            });
            Ok(summary?.longest.as_secs_f64() * 1e3)
        };
        let (mut keyraft, mut openbao) = (Vec::new(), Vec::new());
        for round in 1..=rounds {
            print_progress(format!("{name}, round {round} of {rounds}"));
            let [member, server] =
                [group.primary().await?, cluster.active()?].map(|leader| Some((leader + victim?) % 3));
            let side = own.clone();
            keyraft.push(
                measure_pause(side, &mut || member.into_iter().for_each(|i| group.kill_process(i))).await?,
            );
            let side = cluster.side(Routing::Failover)?;
            openbao
                .push(measure_pause(side, &mut || server.into_iter().for_each(|i| cluster.kill(i))).await?);
            if let Some((member, server)) = member.zip(server) {
                group.start(member).await?;
                cluster.start(server)?;
                group.wait_in_sync(member).await?;
                cluster.wait_until_healthy().await?;
            }
        }
        rows.push([&pauses::row(name, &keyraft)[..], &pauses::row(name, &openbao)[1..]].concat());
    }
    table::print(
        &format!(
            "Longest wait for a successful call, in {rounds} rounds: {CALLERS} threads sign, or one creates"
        ),
        &["calls and fault", "keyraft, median", "worst", "OpenBao, median", "worst"],
        &rows,
    );
    Ok(())
}
