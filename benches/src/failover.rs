//! How long there is no leader after the primary was killed, and during a planned transfer. Compared with
//! etcd with its default timing, and with a timing that is close to that of keyraft.

use crate::Options;
use crate::etcd::Etcd;
use crate::load::{RecoveryTimes, median};
use crate::members::{Group, KeyCreator, check_time_limit};
use crate::table::{self, print_progress};
use keyraft_core::clock::Clock;
use keyraft_core::domain::GroupOption;
use keyraft_node::engine::SocketClient;
use keyraft_node::exit::CommandError;
use keyraft_node::member_client::status;
use keyraft_protocol::{Answer, ClientRequest};
use std::time::{Duration, Instant};

/// Interval in which the leader is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// Timeout of one check. A member that was just killed does not answer.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// Arguments for etcd with a timing that is close to that of keyraft, milliseconds.
const TUNED: [&str; 4] = ["--heartbeat-interval", "50", "--election-timeout", "250"];
/// Pause between two rounds, so that each one starts with an idle group.
const PAUSE: Duration = Duration::from_secs(1);

/// Prints the table.
pub async fn run(options: &Options) -> Result<(), CommandError> {
    let rounds = if options.quick { 3 } else { 10 };
    print_progress("failover: starting three members, and twice three of etcd's");
    let mut group = Group::form(options, "embedded", 3).await?;
    let mut plain = Etcd::form(options, "etcd", &[]).await?;
    let mut tuned = Etcd::form(options, "tuned", &TUNED).await?;
    let mut kills: [RecoveryTimes; 3] = Default::default();
    let mut moves: [RecoveryTimes; 3] = Default::default();
    for round in 1..=rounds {
        tokio::time::sleep(PAUSE).await;
        kill(&mut group, &mut kills[0]).await?;
        plain.kill_leader(&mut kills[1]).await?;
        tuned.kill_leader(&mut kills[2]).await?;
        tokio::time::sleep(PAUSE).await;
        step_down(&group, &mut moves[0]).await?;
        plain.move_leader(&mut moves[1]).await?;
        tuned.move_leader(&mut moves[2]).await?;
        let last = |times: &[RecoveryTimes]| {
            let last = times.iter().filter_map(|times| times.first_change.last());
            last.map(|time| table::millis(*time)).collect::<Vec<_>>().join(", ")
        };
        print_progress(format!(
            "round {round} of {rounds}: kill -9 {}; leadership transfer {}",
            last(&kills),
            last(&moves)
        ));
    }
    let names = [
        "keyraft (heartbeat 50 ms, election 150 to 300 ms)".to_string(),
        format!("etcd {} (heartbeat 100 ms, election 1000 ms)", plain.version),
        format!("etcd {} (heartbeat 50 ms, election 250 ms)", tuned.version),
    ];
    let row = |what: &str, name: &String, times: &RecoveryTimes| {
        let cell = |times: &[Duration]| match times.iter().max() {
            None => "-".to_string(),
            Some(max) => {
                let median_seconds = median(times.iter().map(Duration::as_secs_f64).collect());
                format!(
                    "{} ({})",
                    table::millis(Duration::from_secs_f64(median_seconds)),
                    table::millis(*max)
                )
            }
        };
        vec![
            what.to_string(),
            name.clone(),
            cell(&times.new_leader),
            cell(&times.first_change),
            cell(&times.first_create),
        ]
    };
    let rows_of = |what: &str, times: &[RecoveryTimes]| {
        names.iter().zip(times).map(|(name, times)| row(what, name, times)).collect::<Vec<_>>()
    };
    let rows = [rows_of("kill -9 of the primary", &kills), rows_of("planned transfer", &moves)].concat();
    let heading = format!("Time without a primary: three members on loopback, median (worst) of {rounds}");
    let columns = [
        "fault",
        "group",
        "until there is a new leader",
        "until a change is answered",
        "until a key is created",
    ];
    table::print(&heading, &columns, &rows);
    Ok(())
}

async fn kill(group: &mut Group, times: &mut RecoveryTimes) -> Result<(), CommandError> {
    let primary = group.primary().await?;
    let others = connect_others(group, primary).await?;
    let begin = Clock.now();
    group.kill_process(primary);
    measure_recovery(&others, begin, times).await?;
    group.start(primary).await?;
    group.wait_in_sync(primary).await
}

async fn step_down(group: &Group, times: &mut RecoveryTimes) -> Result<(), CommandError> {
    let primary = group.primary().await?;
    let others = connect_others(group, primary).await?;
    let old_primary = group.connect(primary);
    old_primary.connect().await?;
    let begin = Clock.now();
    let request = old_primary.call(ClientRequest::StepDown { to: None }, STATUS_TIMEOUT);
    let (step_down, measured) = tokio::join!(request, measure_recovery(&others, begin, times));
    step_down.map_err(CommandError::from)?;
    measured
}

/// Records when one of these members becomes the leader, has answered a change, and has created a key.
async fn measure_recovery(
    members: &[SocketClient],
    begin: Instant,
    times: &mut RecoveryTimes,
) -> Result<(), CommandError> {
    let leader = 'found: loop {
        for socket in members {
            let status = status(socket, STATUS_TIMEOUT).await?;
            if status.primary == Some(status.answered_by) {
                break 'found socket;
            }
        }
        check_time_limit(begin, "waiting for another primary")?;
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    times.new_leader.push(Clock.now() - begin);
    loop {
        let option = ClientRequest::SetOption(GroupOption::AllowInitToken(false));
        if matches!(leader.call(option, STATUS_TIMEOUT).await, Ok(Answer::Done)) {
            break;
        }
        check_time_limit(begin, "waiting for a change")?;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    times.first_change.push(Clock.now() - begin);
    KeyCreator::new(leader, "f".into())?.create().await?;
    times.first_create.push(Clock.now() - begin);
    Ok(())
}

async fn connect_others(group: &Group, primary: usize) -> Result<Vec<SocketClient>, CommandError> {
    let others: Vec<_> = (0..group.len()).filter(|i| *i != primary).map(|i| group.connect(i)).collect();
    futures::future::try_join_all(others.iter().map(SocketClient::connect)).await?;
    Ok(others)
}
