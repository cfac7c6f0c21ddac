//! The delay from the beginning of a put until the last of many watchers has it.

use super::store::{content, keyraft_error};
use crate::etcd;
use crate::load::Round;
use futures::future::try_join_all;
use keyraft_core::clock::Clock;
use keyraft_node::exit::CommandError;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};
use tokio::sync::Notify;

pub const WATCHERS: usize = 100;
/// The value that they watch.
pub const WATCHED: &str = "watched";
/// The pause before each put, so that it finds the members and the watchers at rest.
const PAUSE: Duration = Duration::from_millis(30);

/// Where changes arrive.
pub enum Source {
    Keyraft(Box<keyraft::Watch>),
    /// Like etcd's own client, a program has one stream for all its watches. This is their number.
    Etcd(etcd::WatchStream, usize),
}

impl Source {
    /// Waits until all its watches have the next put. Returns the revision and the content that each has got.
    async fn receive(&mut self) -> Result<Vec<(u64, Vec<u8>)>, CommandError> {
        match self {
            Self::Keyraft(watch) => {
                let value = watch.recv().await.map_err(keyraft_error)?.value;
                Ok(Vec::from_iter(value.map(|value| (value.revision().into(), value.data().to_vec()))))
            }
            Self::Etcd(stream, count) => {
                let (mut watches, mut puts) = (BTreeSet::new(), Vec::new());
                while watches.len() < *count {
                    let (watch, events) = stream.receive().await?;
                    watches.insert(watch);
                    puts.extend(events);
                }
                Ok(puts)
            }
        }
    }
}

/// What has arrived of one put.
#[derive(Default)]
struct Arrivals {
    puts: Vec<(u64, Vec<u8>)>,
    sources: usize,
    last: Option<Instant>,
}

/// Makes this number of puts, each after all watchers have the one before. The round's latencies are the delays.
pub async fn round(
    sources: Vec<Source>,
    puts: usize,
    put: impl AsyncFn(Vec<u8>) -> Result<u64, CommandError>,
) -> Result<Round, CommandError> {
    let (count, arrivals, is_complete) = (sources.len(), RefCell::new(Arrivals::default()), Notify::new());
    // A watcher asks for the next change at once, so that its work for that competes with the others' delivery.
    let watch = async |mut source: Source| {
        for _ in 0..puts {
            let received = source.receive().await?;
            let mut arrivals = arrivals.borrow_mut();
            arrivals.puts.extend(received);
            arrivals.sources += 1;
            if arrivals.sources == count {
                arrivals.last = Some(Clock.now());
                is_complete.notify_one();
            }
        }
        Ok::<_, CommandError>(())
    };
    let write = async {
        let mut delays = Vec::new();
        for number in 0..puts as u64 {
            tokio::time::sleep(PAUSE).await;
            let began = Clock.now();
            let expected = (put(content(number)).await?, content(number));
            is_complete.notified().await;
            let Arrivals { puts, last, .. } = arrivals.take();
            if puts.len() != WATCHERS || puts.iter().any(|put| *put != expected) {
                return Err(CommandError::unexpected("not every watcher has got exactly the last put"));
            }
            delays.extend(last.map(|last| last - began));
        }
        Ok(delays)
    };
    let (_, delays) = futures::future::try_join(try_join_all(sources.into_iter().map(watch)), write).await?;
    let took = delays.iter().sum();
    Ok(Round::new(vec![delays], took))
}
