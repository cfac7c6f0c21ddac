//! Work that concurrent callers share, such as a request to other members. It needs no task of its own, so a single caller
//! pays nothing for the sharing.

use parking_lot::Mutex;
use std::sync::Arc;
use tokio::sync::OnceCell;

/// Runs the work once at a time. Those who arrive meanwhile share the next run.
pub(crate) struct SharedRuns<I, T> {
    /// A run that has not begun.
    next: Mutex<Arc<Run<I, T>>>,
    in_progress: tokio::sync::Mutex<()>,
}

struct Run<I, T> {
    inputs: Mutex<Vec<I>>,
    result: OnceCell<T>,
}

impl<I, T> Run<I, T> {
    fn new() -> Arc<Self> {
        Arc::new(Self { inputs: Mutex::default(), result: OnceCell::new() })
    }
}

impl<I, T> Default for SharedRuns<I, T> {
    fn default() -> Self {
        Self { next: Mutex::new(Run::new()), in_progress: tokio::sync::Mutex::default() }
    }
}

impl<I, T: Clone> SharedRuns<I, T> {
    /// One caller runs its `work` with the inputs of all, and the result wakes the others at once. If it is cancelled,
    /// another runs its own, without the inputs that the first has taken.
    pub async fn join<F: Future<Output = T>>(&self, input: I, work: impl FnOnce(Vec<I>) -> F) -> T {
        let shared = {
            let next = self.next.lock();
            next.inputs.lock().push(input);
            Arc::clone(&next)
        };
        let run = async {
            let _turn = self.in_progress.lock().await;
            *self.next.lock() = Run::new();
            let inputs = std::mem::take(&mut *shared.inputs.lock());
            work(inputs).await
        };
        shared.result.get_or_init(|| run).await.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;
    use tokio::time::sleep;

    #[tokio::test(start_paused = true)]
    async fn callers_that_arrive_during_a_run_share_the_next() {
        let runs = &SharedRuns::<u64, Vec<u64>>::default();
        let call = |arrival| async move {
            sleep(Duration::from_millis(arrival)).await;
            let work = |inputs| async move {
                sleep(Duration::from_millis(10)).await;
                inputs
            };
            runs.join(arrival, work).await
        };
        let results = futures::future::join_all([0, 2, 4, 12].map(call)).await;
        assert_eq!(results, [vec![0], vec![2, 4], vec![2, 4], vec![12]]);
    }
}
