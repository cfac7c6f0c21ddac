//! `service DIR ADDRESS [PEER...]` has a watched configuration, a leader and a counter. Its copies are the
//! group. The peers include ADDRESS, and share the variable SECRET. Without peers, it runs alone.

use keyraft::{Error, MemberOptions, Peers, Values};
use std::time::Duration;

/// The values below `config/`, each in JSON.
#[derive(serde::Deserialize)]
struct Config {
    greeting: Option<String>,
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut arguments = std::env::args().skip(1);
    let (dir, own) = arguments.next().zip(arguments.next()).ok_or("usage: service DIR ADDRESS [PEER...]")?;
    let peers = Peers::new(arguments, std::env::var("SECRET")?);
    let member = MemberOptions::new(dir, own).peers(peers).open().await?;
    let values = &member.group().values();
    tokio::select! {
        () = repeat("unconfigured", || follow_config(values)) => Ok(()),
        () = repeat("unelected", || lead(values)) => Ok(()),
        () = repeat("uncounted", || count(values)) => Ok(()),
        why = member.failed() => Err(why.into()),
    }
}

/// An error does not end the process, because the other copies need its member for their majority.
async fn repeat<F: Future<Output = Result<(), Error>>>(failure: &str, task: impl Fn() -> F) {
    loop {
        task().await.unwrap_or_else(|error| println!("{failure} {error:?}"));
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

async fn follow_config(values: &Values) -> Result<(), Error> {
    let mut config = values.mirror::<Config>("config/").await?;
    loop {
        println!("greeting {}", config.borrow().greeting.as_deref().unwrap_or("hello"));
        config.changed().await?;
    }
}

async fn lead(values: &Values) -> Result<(), Error> {
    let lock = values.lock("leader", Duration::from_secs(5)).await?;
    println!("leading {}", lock.token());
    let work = repeat("unwritten", || async {
        // The group refuses this if the lock was lost meanwhile, for example during a pause.
        let written = values.txn().holding(&lock).put("report", "done").commit().await;
        written.map(|revision| println!("wrote {} {revision}", lock.token()))
    });
    tokio::select! { why = lock.lost() => println!("lost {} {why}", lock.token()), () = work => {} }
    Ok(())
}

async fn count(values: &Values) -> Result<(), Error> {
    let number = |data: &[u8]| data.try_into().map_or(0, u64::from_be_bytes);
    let counter = values.update("counter", |old| (old.map_or(0, number) + 1).to_be_bytes()).await;
    counter.map(|counter| println!("counted {}", number(counter.data())))
}
