//! Many keys: creating and listing them, importing all of them into a new member, finding them after a
//! restart, and the memory that they need.

use crate::embedded_token::{self, TokenCost};
use crate::goals::{Goal, Limit};
use crate::load::Round;
use crate::members::{Group, KeyCreator, STEP_LIMIT, count_keys};
use crate::table::{self, print_progress};
use crate::{Options, load, pkcs11};
use keyraft_core::clock::Clock;
use keyraft_core::domain::{Attributes, ObjectId};
use keyraft_node::exit::{CommandError, Exit};
use keyraft_node::member_client::objects;
use std::cell::RefCell;
use std::time::Duration;

/// Concurrent callers that create keys, each with its own connection.
pub const CALLERS: usize = 64;

/// Prints the table.
pub async fn run(options: &Options, module: &str, count: usize) -> Result<(), CommandError> {
    let token = if module == "embedded" { "embedded" } else { "SoftHSM" };
    // First, because memory that this process has freed would hide what the token takes.
    let cost = match module {
        "embedded" => Some(embedded_token::measure(&options.dir, count).await?),
        _ => None,
    };
    print_progress(format!("{count} keys, {token}: starting three members"));
    let mut group = Group::form(options, module, 3).await?;
    tokio::time::sleep(Duration::from_secs(1)).await;
    let empty = memory(&group)?;

    let (created, _) = create_keys(&group, count).await?;
    let with_keys = memory(&group)?;

    print_progress("listing");
    let socket = group.connect(group.primary().await?);
    let begin = Clock.now();
    let (rows, _) = objects(&socket, STEP_LIMIT)?.list(&Attributes::new(), usize::MAX).await?;
    let listed = Clock.now() - begin;
    if count_keys(&rows) != count {
        let what = format!("{} of {count} keys are listed", count_keys(&rows));
        return Err(CommandError::new(Exit::CheckFailed, what, ""));
    }

    let (caught_up, first_answer) = catch_up(&mut group).await?;
    let fourth_memory = group.resident(group.len() - 1)?;
    let (restarted, restart_answered) = restart(&mut group).await?;
    let kib_per_key = (with_keys.iter().sum::<u64>() - empty.iter().sum::<u64>()) as f64 / (3 * count) as f64;

    let per_second = |time: Duration| table::rate(count as f64 / time.as_secs_f64());
    let row = |what: &str, value: String, remark: String| vec![what.into(), value, remark];
    let mut rows = vec![
        row(
            &format!("create, {CALLERS} callers"),
            format!("{} keys/s", table::rate(created.rate())),
            format!(
                "{} in all; p50 {}, p99 {}",
                table::seconds(created.took()),
                table::millis(created.quantile(0.5)),
                table::millis(created.quantile(0.99))
            ),
        ),
        row("list all", table::seconds(listed), format!("{} objects: private and public halves", rows.len())),
        row(
            "catch up from empty, since its process started",
            format!("{} keys/s", per_second(caught_up)),
            format!("{}; its first answer after {}", table::seconds(caught_up), table::seconds(first_answer)),
        ),
        row(
            "catch up from empty, since its first answer",
            format!("{} keys/s", per_second(caught_up.saturating_sub(first_answer))),
            table::seconds(caught_up.saturating_sub(first_answer)),
        ),
        row(
            "restart after kill -9, until in sync",
            table::seconds(restarted),
            format!("its first answer after {}", table::seconds(restart_answered)),
        ),
        row("memory of each member, no keys", megabytes(&empty), "resident".into()),
        row(
            &format!("memory of each member, {count} keys"),
            megabytes(&with_keys),
            format!("{kib_per_key:.1} KiB more per key, on average"),
        ),
        row("memory of the fourth member", megabytes(&[fourth_memory]), "after it has caught up".into()),
    ];
    drop(group);
    if let Some(cost) = cost {
        record_goals(count, &cost, kib_per_key, caught_up, restarted);
    } else {
        print_progress("the token's own limit");
        let limit = pkcs11::imports_per_second(&options.dir, &options.softhsm, count)?;
        let remark = "one process, one session: C_UnwrapKey of token objects and nothing else".into();
        rows.push(row("the token's own limit", format!("{} imports/s", table::rate(limit)), remark));
    }
    let heading = format!("{count} EC P-256 keys on {token} tokens, three members and a fourth");
    table::print(&heading, &["what", "value", "remark"], &rows);
    Ok(())
}

fn record_goals(count: usize, token: &TokenCost, kib_per_key: f64, caught_up: Duration, restarted: Duration) {
    let rate = count as f64 / caught_up.as_secs_f64();
    let (share, beyond) = (rate / token.imports_per_second, kib_per_key - token.kib_per_key);
    Goal {
        what: "catching up from empty".into(),
        measured: format!("{} keys/s: {share:.2}", table::rate(rate)),
        other_side: format!("the token alone: {} imports/s", table::rate(token.imports_per_second)),
        goal: "at least 0.8",
        checks: vec![(share, Limit::AtLeast(0.8))],
    }
    .record();
    Goal {
        what: "memory of a key pair".into(),
        measured: format!("{kib_per_key:.2} KiB: {beyond:.2} KiB more"),
        other_side: format!("the token alone: {:.2} KiB", token.kib_per_key),
        goal: "at most 2 KiB more",
        checks: vec![(beyond, Limit::AtMost(2.0))],
    }
    .record();
    Goal {
        what: format!("restart until in sync, {count} key pairs"),
        measured: table::seconds(restarted),
        other_side: format!("the token's imports: {:.2} s", count as f64 / token.imports_per_second),
        goal: "at most 2 s",
        checks: vec![(restarted.as_secs_f64(), Limit::AtMost(2.0))],
    }
    .record();
}

/// Creates key pairs, and returns their private keys. Their labels are `k0-1`, `k1-1` and so on, by caller and number.
pub async fn create_keys(group: &Group, count: usize) -> Result<(Round, Vec<ObjectId>), CommandError> {
    print_progress(format!("creating {count} keys"));
    let primary = group.primary().await?;
    let sockets: Vec<_> = (0..CALLERS).map(|_| group.connect(primary)).collect();
    let mut creators = KeyCreator::for_each(&sockets, "k")?;
    let keys = RefCell::new(Vec::new());
    let callers =
        creators.iter_mut().map(|c| async || c.create().await.map(|key| keys.borrow_mut().push(key)));
    let round = load::for_count(count, callers.collect()).await?;
    Ok((round, keys.take()))
}

/// Adds a member. Returns the times from the start of its process until it is in sync, and until its first answer.
pub async fn catch_up(group: &mut Group) -> Result<(Duration, Duration), CommandError> {
    print_progress("a new member, from empty");
    let index = group.add().await?;
    start_until_in_sync(group, index).await
}

/// Kills a follower, and starts it again. Returns the same times.
pub async fn restart(group: &mut Group) -> Result<(Duration, Duration), CommandError> {
    print_progress("a restart");
    let index = usize::from(group.primary().await? == 0);
    group.kill(index).await?;
    start_until_in_sync(group, index).await
}

async fn start_until_in_sync(group: &mut Group, index: usize) -> Result<(Duration, Duration), CommandError> {
    let begin = Clock.now();
    let first_answer = group.start(index).await?;
    group.wait_in_sync(index).await?;
    Ok((Clock.now() - begin, first_answer))
}

fn memory(group: &Group) -> Result<Vec<u64>, CommandError> {
    (0..group.len()).map(|index| group.resident(index)).collect()
}

fn megabytes(kib: &[u64]) -> String {
    let each: Vec<String> = kib.iter().map(|kib| format!("{:.0}", *kib as f64 / 1024.0)).collect();
    format!("{} MiB", each.join(", "))
}
