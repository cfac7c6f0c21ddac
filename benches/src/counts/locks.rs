//! What the threads of a member or of an application share during a use, and so how much more work 16 cores could do.
//! `locks.py` steps through the machine code of two callers' threads, so it needs no list of locks, and also finds those
//! of the embedded token, of OpenSSL and of the allocators.

use crate::application::{Application, Call, Length, Side};
use crate::members::Group;
use crate::table::{self, print_progress};
use crate::{Fallible, Options, openbao};
use std::process::Stdio;
use std::time::Duration;
use tokio::process::Command;

/// The calls of each thread after which the token's shards have the key.
const WARM_UP_CALLS: usize = 3_000;
/// The threads of a round connect within this time.
const START_TIME: Duration = Duration::from_millis(500);
/// How long a row may take. The script would wait for ever for a thread that makes no further call.
const ROW_LIMIT: Duration = Duration::from_secs(150);
const COLUMNS: [&str; 10] = [
    "call",
    "where",
    "instructions",
    "atomic ones on shared words",
    "on the busiest cache line",
    "exclusive locks taken",
    "instructions under them",
    "share of the busiest lock",
    "of the busiest shared thread",
    "Amdahl's bound for 16 cores",
];

/// Prints the table of the rows that could be counted, and then fails if there are others.
pub async fn run(options: &Options) -> Fallible<()> {
    if !cfg!(target_arch = "x86_64") {
        println!("\n**The locks were not counted,** because that needs x86-64.");
        return Ok(());
    }
    let mut rows = Vec::new();
    // In a larger group, the module would spread two callers over the threads of all members.
    let mut single = Group::empty(options, "embedded")?;
    single.token_keys = vec![super::group::TOKEN_TIMINGS.parse()?];
    single.start_members(1, &[]).await?;
    single.wait_in_sync(0).await?;
    let side = Side::Module(single.add_application().await?);
    for call in [Call::HMAC, Call::GCM, Call::ECDSA] {
        rows.push(count(call, "member, for the module", &side, single.process_ids().next()).await);
    }
    drop(single);
    let group = Group::form(options, "embedded", 3).await?;
    rows.push(count(Call::HMAC, "module", &Side::Module(group.add_application().await?), None).await);
    drop(group);
    let mut group = Group::empty(options, "embedded")?;
    group.token_keys = vec![super::group::TOKEN_TIMINGS.parse()?; 3];
    let target = openbao::start_with_http_ports(&mut group).await?;
    let (primary, side) = (group.process_ids().nth(target.active), Side::Http(target));
    for call in [Call::GCM, Call::ECDSA] {
        rows.push(count(call, "member, over HTTP", &side, primary).await);
    }
    let counted = Vec::from_iter(rows.iter().flatten().cloned());
    table::print("What two threads share in one call", &COLUMNS, &counted);
    let failures = Vec::from_iter(rows.into_iter().filter_map(Result::err));
    if failures.is_empty() { Ok(()) } else { Err(failures.join("\n").into()) }
}

/// Counts in a member's process, or else in the application's.
async fn count(call: Call, place: &str, side: &Side, member: Option<u32>) -> Result<Vec<String>, String> {
    print_progress(format!("locks: {} in the {place}", call.name()));
    let cells = step_through(call, side, member).await;
    let cells = cells.map_err(|error| format!("{} in the {place}: {error}", call.name()))?;
    Ok([call.name(), place.into()].into_iter().chain(cells.trim().split('\t').map(String::from)).collect())
}

/// Returns the script's output.
async fn step_through(call: Call, side: &Side, member: Option<u32>) -> Fallible<String> {
    let mut application = Application::start(side.clone())?;
    application.run(call, 2, Length::Calls(WARM_UP_CALLS)).await?;
    let mut script = Command::new("python3");
    script.args(["-c", include_str!("locks.py")]).stdout(Stdio::piped()).kill_on_drop(true);
    script.args(member.into_iter().chain([application.id()]).map(|id| id.to_string()));
    let counting = async {
        tokio::time::sleep(START_TIME).await;
        script.spawn()?.wait_with_output().await
    };
    let calling = async {
        // Its calls may time out while a thread is stepped through.
        let _ = application.run(call, 2, Length::Time(ROW_LIMIT)).await;
        std::future::pending::<()>().await;
    };
    let output = tokio::select! {
        output = counting => output?,
        _ = tokio::time::timeout(ROW_LIMIT, calling) => {
            return Err(format!("locks.py has not ended within {ROW_LIMIT:?}").into());
        }
    };
    if !output.status.success() {
        return Err(format!("locks.py has failed: {}", output.status).into());
    }
    Ok(String::from_utf8(output.stdout)?)
}
