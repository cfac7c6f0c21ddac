//! Tells callers that their requests are still in progress.

use super::Server;
use crate::transport::Caller;
use crate::transport::reply::encode;
use keyraft_core::limits;
use keyraft_protocol::frames::frame::{Frame, ResponseFrame};
use tokio::sync::mpsc;
use tokio::time::timeout;

impl Server {
    pub(super) async fn with_keepalives(&self, serving: impl Future<Output = ()>) {
        tokio::select! {
            () = serving => {}
            () = self.connection_table.send_keepalives(|| self.handler.is_hung()) => {}
        }
    }
}

/// Waits for an answer. Meanwhile, applications and operators receive keepalives. Members use pings for
/// that.
pub(super) async fn answer_with_keepalives<T>(
    id: u64,
    caller: &Caller,
    queue: &mpsc::Sender<Frame>,
    answer: impl Future<Output = T>,
) -> T {
    let (Caller::Application(_) | Caller::Operator(..)) = caller else { return answer.await };
    tokio::pin!(answer);
    loop {
        match timeout(limits::WORKING_INTERVAL, &mut answer).await {
            Ok(answer) => return answer,
            // If the queue is full, the application already has something to read.
            Err(_) => drop(queue.try_send(encode(id, ResponseFrame::Working))),
        }
    }
}
