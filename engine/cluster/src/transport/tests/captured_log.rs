//! The log lines of one test. Its runtime has one thread, so they are the lines of that thread.

use keyraft_core::events::Event;
use std::cell::RefCell;
use std::io;
use std::sync::Once;

thread_local! {
    static LINES: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// What this thread has logged since [`CapturedLog::start`].
pub struct CapturedLog;

impl CapturedLog {
    /// The subscriber is global, because tracing caches for all threads whether a line has one.
    pub fn start() -> Self {
        static SUBSCRIBE: Once = Once::new();
        SUBSCRIBE.call_once(|| {
            let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(|| Self).finish();
            tracing::subscriber::set_global_default(subscriber).expect("is the only subscriber");
            tracing::callsite::rebuild_interest_cache();
        });
        LINES.take();
        Self
    }

    /// Waits for a line with this event and text.
    pub async fn wait_for(&self, event: Event, text: &str) {
        let matches = |line: &str| line.contains(event.code()) && line.contains(text);
        super::wait_until(|| LINES.with_borrow(|lines| String::from_utf8_lossy(lines).lines().any(matches)))
            .await;
    }
}

impl io::Write for CapturedLog {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // A thread that is ending has no buffer any more.
        let _ = LINES.try_with(|lines| lines.borrow_mut().extend_from_slice(bytes));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
