//! `service DIR ADDRESS [PEER...]` has a watched configuration, a leader and a counter. Its copies are the
//! group. The peers include ADDRESS, and share the variable SECRET. Without peers, it runs alone.

use keyraft::{Error, MemberOptions, Peers, Values};
use std::time::Duration;
use tokio::time::sleep;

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
    member.ready().await?;
    let values = member.group().values();
    Ok(tokio::try_join!(follow_config(&values), lead(&values), count(&values)).map(drop)?)
}

async fn follow_config(values: &Values) -> Result<(), Error> {
    let mut config = values.mirror::<Config>("config/").await?;
    loop {
        println!("greeting {}", config.borrow().greeting.as_deref().unwrap_or("hello"));
        config.changed().await?;
    }
}

async fn lead(values: &Values) -> Result<(), Error> {
    loop {
        let lock = values.lock("leader", Duration::from_secs(5)).await?;
        println!("leading {}", lock.token());
        let work = async {
            loop {
                // The group refuses this if the lock was lost meanwhile, for example during a pause.
                if let Ok(revision) = values.txn().holding(&lock).put("report", "done").commit().await {
                    println!("wrote {} {revision}", lock.token());
                }
                sleep(Duration::from_millis(200)).await;
            }
        };
        tokio::select! { why = lock.lost() => println!("lost {} {why}", lock.token()), () = work => {} }
    }
}

async fn count(values: &Values) -> Result<(), Error> {
    let number = |data: &[u8]| data.try_into().map_or(0, u64::from_be_bytes);
    loop {
        match values.update("counter", |old| (old.map_or(0, number) + 1).to_be_bytes()).await {
            Ok(counter) => println!("counted {}", number(counter.data())),
            Err(error) => println!("uncounted {error:?}"),
        }
        sleep(Duration::from_millis(200)).await;
    }
}
