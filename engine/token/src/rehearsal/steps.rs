//! Runs the steps of a rehearsal, measures their calls, and reports them.

use crate::workers::watchdog::Work;
use crate::{Finding, Result, Token, TokenConfig, TokenError, TokenErrorCause, TokenTimeouts, Verdict};
use keyraft_core::clock::Clock;
use parking_lot::Mutex;
use std::time::Duration;

pub trait Observer {
    /// Receives each step when it ends.
    fn report(&self, finding: Finding);

    /// True if the rehearsal has to end. It is asked between calls, because an abandoned call could leave an object.
    fn is_stopped(&self) -> bool;
}

/// A token that is open for a rehearsal.
pub(super) struct Steps<'a> {
    pub token: Token,
    pub observer: &'a dyn Observer,
    timeouts: TokenTimeouts,
    times: Mutex<Vec<(Work, Duration)>>,
}

impl<'a> Steps<'a> {
    pub async fn open(config: &TokenConfig, write: bool, observer: &'a dyn Observer) -> Result<Self> {
        let start = Clock.now();
        let token = blocking(config, move |config| Token::open_throwaway(config, write)).await?;
        let times = Mutex::new(vec![(Work::Search, Clock.now() - start)]);
        Ok(Self { token, observer, timeouts: config.settings.timeouts, times })
    }

    /// Awaits one task of the token. It may exceed a member's limit, so that the report can say by how much.
    pub async fn timed<T>(&self, kind: Work, task: impl Future<Output = Result<T>>) -> Result<T> {
        if self.observer.is_stopped() {
            return Err(TokenError::Closed);
        }
        let start = Clock.now();
        let value = within(self.timeouts.open.max(self.timeouts.generate), task).await??;
        self.times.lock().push((kind, Clock.now() - start));
        Ok(value)
    }

    /// Reports a step that a member needs. Its refusal is [`TokenError::Unsuitable`].
    pub fn require<T>(&self, step: &str, remedy: &str, result: Result<T>) -> Result<T> {
        self.judge(step, remedy, result)?.map_err(|finding| self.fail(*finding))
    }

    /// Reports a step that a member can do without.
    pub fn attempt<T>(&self, step: &str, remedy: &str, result: Result<T>) -> Result<Option<T>> {
        Ok(self.judge(step, remedy, result)?.map_err(|finding| self.observer.report(finding.limited())).ok())
    }

    /// Reports why the token cannot be a member.
    pub fn fail(&self, finding: Finding) -> TokenError {
        let finding = Finding { verdict: Verdict::Failed, ..finding };
        self.observer.report(finding.clone());
        TokenError::Unsuitable(Box::new(finding))
    }

    /// The outer error is that of a broken device, the inner one the refusal of a healthy one.
    fn judge<T>(&self, step: &str, remedy: &str, result: Result<T>) -> Result<Result<T, Box<Finding>>> {
        match result {
            Ok(value) => {
                self.observer.report(Finding::ok(step, ""));
                Ok(Ok(value))
            }
            Err(TokenError::Unsuitable(finding)) => Ok(Err(finding)),
            Err(TokenError::Closed) => Err(TokenError::Closed),
            Err(error) if error.cause() == TokenErrorCause::Failed => {
                self.observer.report(self.token.explain(step, &error, "Check the device and its connection"));
                Err(error)
            }
            Err(error) => Ok(Err(Box::new(self.token.explain(step, &error, remedy)))),
        }
    }

    /// Reports the times, and closes the token, which destroys all objects of the rehearsal.
    pub async fn close(self) {
        let (TokenTimeouts { use_key, write, generate, open }, all) =
            (self.timeouts, self.times.into_inner());
        self.token.close().await;
        for (kind, name, limit) in [
            (Work::Search, "open", open),
            (Work::Generate, "generate", generate),
            (Work::Write, "write", write),
            (Work::Use, "use", use_key),
        ] {
            let times = all.iter().filter(|(of, _)| *of == kind).map(|(_, time)| *time).collect();
            if let Some(finding) = compare_times(name, times, limit) {
                self.observer.report(finding);
            }
        }
    }
}

/// A limitation that no single call shows.
pub(super) fn limitation(step: &str, detail: impl Into<String>, remedy: impl Into<String>) -> Finding {
    Finding { remedy: remedy.into(), ..Finding::ok(step, detail).limited() }
}

/// Calls a library whose token is not open, on another thread.
pub(super) async fn blocking<T: Send + 'static>(
    config: &TokenConfig,
    work: impl FnOnce(TokenConfig) -> Result<T> + Send + 'static,
) -> Result<T> {
    let (limit, config) = (config.settings.timeouts.open, config.clone());
    within(limit, tokio::task::spawn_blocking(move || work(config))).await?.map_err(|_| TokenError::Closed)?
}

async fn within<T>(limit: Duration, work: impl Future<Output = T>) -> Result<T> {
    tokio::time::timeout(limit, work).await.map_err(|_| TokenError::Hangs(limit.as_secs()))
}

fn compare_times(name: &str, mut times: Vec<Duration>, limit: Duration) -> Option<Finding> {
    times.sort_unstable();
    let (longest, median) = (*times.last()?, times[times.len() / 2]);
    let step = format!("time to {name}");
    let detail = format!("median {median:.1?}, maximum {longest:.1?}, limit {limit:?}");
    let remedy = format!("Raise token.{name}_timeout_ms, or the member takes its token for failed");
    Some(if longest < limit { Finding::ok(step, detail) } else { limitation(&step, detail, remedy) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_slow_call_exceeds_the_limit() {
        let compare = |millis: &[u64]| {
            compare_times(
                "use",
                millis.iter().copied().map(Duration::from_millis).collect(),
                Duration::from_secs(2),
            )
        };
        let slow = compare(&[5, 2500, 3]).unwrap();
        assert_eq!((slow.verdict, &*slow.detail), (Verdict::Limited, "median 5.0ms, maximum 2.5s, limit 2s"));
        assert_eq!(compare(&[1999]).unwrap().verdict, Verdict::Ok);
        assert_eq!(compare(&[]), None);
    }
}
