//! A typed copy of a prefix. A thread of its own lists, watches and decodes, so readers only take a reference.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::thread::Thread;
use std::time::{Duration, Instant};

use keyraft_client::protocol::{SecretBytes, contended_lock};
use keyraft_macros::interface;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;

use super::handle::Values;
use super::inbox::{Inbox, Moment, Selection};
use super::mirror_decoding::{Contents, Decoder, Misfit, decode, decode_all, decode_changed};
use super::threads::Permit;
use super::watch::{Watch, now};
use crate::calls::waiting::{Signal, start_thread};
use crate::calls::{Call, Handle, begin, offload, wait, wait_timeout};
use crate::{Error, Revision};

/// The pause after a failure, before the mirror watches or lists again.
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// Revisions that have arrived together are decoded together, but at most this many, so that a copy still appears.
const BATCHES_AT_ONCE_MAX: usize = 1024;

/// # Mirrors
#[interface]
impl Values {
    /// Keeps a copy of the values whose names begin with `prefix`. The rest of each name is a field of `T`, and its
    /// content is JSON. A field whose value may be absent is an `Option`, or has a default. Each change decodes all of `T`.
    ///
    /// A program that contains a member should repeat this call after an error instead of exiting, because correcting a
    /// bad value needs the majority to which that member belongs.
    ///
    /// # Errors
    /// [`Error::Undecodable`] if the present values do not fit, and [`Error::Unavailable`] if this [`Group`] has 64
    /// mirrors. Otherwise like [`Values::list`].
    pub async fn mirror<T: DeserializeOwned + Send + Sync + 'static>(
        &self,
        prefix: impl Into<String>,
    ) -> Result<Mirror<T>, Error> {
        self.begin_mirror(prefix.into(), decode_all).await
    }

    /// The same for many values of one type, by the rest of their names. A change decodes only its own values, and clones
    /// the map only while the program still has the previous copy.
    ///
    /// # Errors
    /// Like [`Values::mirror`].
    pub async fn mirror_map<T: DeserializeOwned + Clone + Send + Sync + 'static>(
        &self,
        prefix: impl Into<String>,
    ) -> Result<Mirror<BTreeMap<String, T>>, Error> {
        self.begin_mirror(prefix.into(), decode_changed::<T>).await
    }

    async fn begin_mirror<T: DeserializeOwned + Send + Sync + 'static>(
        &self,
        prefix: String,
        decoder: Decoder<T>,
    ) -> Result<Mirror<T>, Error> {
        let permit = self.client().value_threads.mirrors.take()?;
        let source = Source { values: self.linearizable(), prefix };
        let own = source.clone();
        let (contents, revision, confirmed) = offload(self, move |_, call| own.list(call)).await?;
        let copy = Arc::new(decode(&contents).map_err(|misfit| source.undecodable(&misfit))?);
        let state =
            State { copy, revision, confirmed, misfit: None, failure: None, counts: Counts::default() };
        let shared = Arc::new(Shared {
            state: Mutex::new(state),
            signal: Signal::default(),
            is_dropped: false.into(),
        });
        let changed = BTreeSet::new();
        let updater = Updater {
            source,
            shared: shared.clone(),
            decoder,
            contents,
            changed,
            is_decoded: true,
            confirmed,
        };
        let thread = start_thread("keyraft-mirror", move || updater.run(revision))?;
        Ok(Mirror { readers: Arc::new(Readers { shared, thread, _permit: permit }), seen: Counts::default() })
    }
}

/// A typed copy of the values under a prefix, which is read without a call. From [`Values::mirror`].
///
/// It lists, watches, and lists again by itself, also after an outage or a restore. Each copy is a state that the values
/// really had, and never shows a part of a transaction. The entries of locks are left out.
///
/// If the group does not answer, or the values do not fit the type, it keeps the last good copy. Its [age](Self::age)
/// then grows, and [`Mirror::error`] says why. Unlike a [`Value`](crate::Value), the copy is wiped only if its type does that.
///
/// Clones share the copy and its thread, which ends with the last of them.
///
/// ```
/// # doc_group::run(async |group| {
/// #[derive(serde::Deserialize)]
/// struct Config {
///     port: u16,
///     greeting: Option<String>,
/// }
///
/// let values = group.values();
/// values.put("config/port", "80").await?;
/// let mut config = values.mirror::<Config>("config/").await?;
/// assert_eq!(config.borrow().port, 80);
///
/// values.txn().put("config/port", "443").put("config/greeting", r#""hello""#).commit().await?;
/// let new = config.changed().await?;
/// assert_eq!((new.port, new.greeting.as_deref()), (443, Some("hello")));
/// println!("at most {:?} old", config.age());
/// # Ok(()) });
/// ```
#[interface]
pub(crate) struct Mirror<T> {
    readers: Arc<Readers<T>>,
    /// What `changed` has reported.
    seen: Counts,
}

#[interface]
impl<T> Mirror<T> {
    /// The newest copy. It does not change, and keeping it delays nothing.
    pub fn borrow(&self) -> Arc<T> {
        self.readers.shared.state.lock().copy.clone()
    }

    /// A copy that is borrowed after this call has every change that was acknowledged before this time.
    pub fn confirmed_at(&self) -> Instant {
        self.readers.shared.state.lock().confirmed.instant
    }

    /// The time since [that confirmation](Self::confirmed_at), including any in which the machine was suspended. While
    /// all is well, it is at most about two seconds, also if nothing changes.
    pub fn age(&self) -> Duration {
        self.readers.shared.state.lock().confirmed.age()
    }

    /// Why the copy is not renewed at present: [`Error::Undecodable`], or the last error of its listing or watch.
    pub fn error(&self) -> Option<Error> {
        let state = self.readers.shared.state.lock();
        state.failure.clone().or_else(|| state.misfit.clone().map(|(_, misfit)| misfit))
    }

    /// Waits for a copy that is newer than the last one that this function has returned, or than the first. Changes in
    /// quick succession may give one copy. It waits through outages and undecodable values, and dropping the future
    /// loses nothing.
    ///
    /// # Errors
    /// [`Error::Refused`] if the client has lost its role, or the member in this process was stopped. The mirror keeps
    /// trying, so it can be called again.
    pub async fn changed(&mut self) -> Result<Arc<T>, Error> {
        let (shared, seen) = (&self.readers.shared, &mut self.seen);
        let next = shared.signal.until(|_| {
            let state = shared.state.lock();
            if seen.copies != state.counts.copies {
                seen.copies = state.counts.copies;
                return Some(Ok(state.copy.clone()));
            }
            let is_new =
                std::mem::replace(&mut seen.failures, state.counts.failures) != state.counts.failures;
            state.refusal().filter(|_| is_new).map(Err)
        });
        next.await
    }

    /// Like [`Mirror::changed`], but returns None if there is no newer copy in this time.
    ///
    /// # Errors
    /// Like [`Mirror::changed`].
    #[blocking_only]
    pub fn changed_timeout(&mut self, timeout: Duration) -> Result<Option<Arc<T>>, Error> {
        wait_timeout(timeout, self.changed()).transpose()
    }

    /// Waits for a copy that has all changes up to this revision, for example that of the caller's own write.
    ///
    /// # Errors
    /// [`Error::Undecodable`] if the values do not fit since then. Otherwise like [`Mirror::changed`].
    pub async fn reached(&self, revision: Revision) -> Result<Arc<T>, Error> {
        let shared = &self.readers.shared;
        let copy = shared.signal.until(|_| {
            let state = shared.state.lock();
            match &state.misfit {
                _ if state.revision >= revision => Some(Ok(state.copy.clone())),
                Some((examined, misfit)) if *examined >= revision => Some(Err(misfit.clone())),
                _ => state.refusal().map(Err),
            }
        });
        copy.await
    }
}

// These are written by hand, because they do not depend on `T`.

impl<T> Clone for crate::blocking::Mirror<T> {
    fn clone(&self) -> Self {
        Self(Mirror { readers: self.0.readers.clone(), seen: self.0.seen })
    }
}

impl<T> Clone for crate::Mirror<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

/// Without the copy, which may have secrets.
impl<T> fmt::Debug for Mirror<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Mirror")
            .field("age", &self.age())
            .field("error", &self.error())
            .finish_non_exhaustive()
    }
}

/// Ends the thread when the last clone is dropped.
struct Readers<T> {
    shared: Arc<Shared<T>>,
    thread: Thread,
    _permit: Permit,
}

impl<T> Drop for Readers<T> {
    fn drop(&mut self) {
        self.shared.is_dropped.store(true, Ordering::Release);
        self.thread.unpark();
    }
}

struct Shared<T> {
    state: Mutex<State<T>>,
    signal: Signal,
    is_dropped: AtomicBool,
}

struct State<T> {
    copy: Arc<T>,
    /// The copy shows the values at this revision.
    revision: Revision,
    confirmed: Moment,
    /// The newest known revision, if its values do not fit.
    misfit: Option<(Revision, Error)>,
    /// The last error, until the group has confirmed the contents again.
    failure: Option<Error>,
    counts: Counts,
}

#[derive(Clone, Copy, Default)]
struct Counts {
    copies: u64,
    failures: u64,
}

impl<T> State<T> {
    /// A failure that the mirror does not overcome by itself.
    fn refusal(&self) -> Option<Error> {
        let passes = |failure: &Error| {
            matches!(failure, Error::Unavailable(_) | Error::RevisionTooOld(_) | Error::ForeignRevision(_))
        };
        self.failure.clone().filter(|failure| !passes(failure))
    }
}

// The thread of a mirror.

/// The values that a mirror copies.
#[derive(Clone)]
struct Source {
    values: Values,
    prefix: String,
}

impl Source {
    /// The contents, their revision, and a time before which they lack nothing.
    fn list(&self, call: &Call) -> Result<(Contents, Revision, Moment), Error> {
        let sent = now();
        let listing = self.values.run_list(call, &self.prefix)?;
        let contents =
            listing.values.into_iter().filter_map(|it| Some((self.field_of(&it.name)?, content_of(it)?)));
        Ok((contents.collect(), listing.revision, sent))
    }

    fn watch(&self, after: Revision) -> Watch {
        let mut inbox = Inbox::new(Selection::Prefix(self.prefix.clone()), after.inner().into());
        inbox.wakes_when_idle = true;
        Watch::new(self.values.clone(), inbox)
    }

    fn field_of(&self, name: &str) -> Option<String> {
        name.strip_prefix(&self.prefix).map(String::from)
    }

    fn undecodable(&self, misfit: &Misfit) -> Error {
        Error::Undecodable(format!(
            "the values under {:?} do not fit the mirror's type: {misfit}",
            self.prefix
        ))
    }
}

/// None for the entry of a lock, which is no part of a copy.
fn content_of(value: crate::Value) -> Option<SecretBytes> {
    contended_lock(&value.name, value.expiry()).is_none().then_some(value.data)
}

struct Updater<T> {
    source: Source,
    shared: Arc<Shared<T>>,
    decoder: Decoder<T>,
    contents: Contents,
    /// The fields that have changed since the last good copy.
    changed: BTreeSet<String>,
    /// True if the decoder has seen the contents, whether they fit or not.
    is_decoded: bool,
    /// When the contents were last confirmed, whether they fit or not.
    confirmed: Moment,
}

impl<T> Updater<T> {
    fn run(mut self, revision: Revision) {
        let mut watch = Some(self.source.watch(revision));
        while !self.is_dropped() {
            let result = match &mut watch {
                Some(watch) => wait(poll_fn(|context| self.poll_changes(context, watch))),
                None => self.list_again().map(|new| watch = Some(new)),
            };
            if let Err(failure) = result {
                watch.take_if(|_| matches!(failure, Error::RevisionTooOld(_) | Error::ForeignRevision(_)));
                let mut state = self.shared.state.lock();
                state.failure = Some(failure);
                state.counts.failures += 1;
                drop(state);
                self.shared.signal.notify();
                std::thread::sleep(RETRY_PAUSE);
            }
        }
    }

    fn is_dropped(&self) -> bool {
        self.shared.is_dropped.load(Ordering::Acquire)
    }

    fn list_again(&mut self) -> Result<Watch, Error> {
        let (listed, revision, confirmed) = self.source.list(&begin(&self.source.values))?;
        let deleted: Vec<_> =
            self.contents.keys().filter(|name| !listed.contains_key(*name)).cloned().collect();
        deleted.into_iter().for_each(|field| self.set(field, None));
        listed.into_iter().for_each(|(field, data)| self.set(field, Some(data)));
        self.publish(revision, Some(confirmed));
        Ok(self.source.watch(revision))
    }

    /// Applies and publishes what the watch has received. Pending if there is nothing else to do.
    fn poll_changes(&mut self, context: &mut Context<'_>, watch: &mut Watch) -> Poll<Result<(), Error>> {
        let mut outcome = Poll::Ready(Ok(()));
        for _ in 0..BATCHES_AT_ONCE_MAX {
            let batch = match watch.poll_inbox(context, Inbox::take_batch) {
                Poll::Ready(Ok(batch)) => batch,
                other => {
                    outcome = other.map_ok(drop);
                    break;
                }
            };
            for change in batch.changes {
                if let Some(field) = self.source.field_of(&change.name) {
                    self.set(field, change.value.and_then(content_of));
                }
            }
        }
        let inbox = watch.inbox.lock();
        let (revision, confirmed) = (Revision::new(inbox.returned.complete_up_to()), inbox.confirmed);
        drop(inbox);
        self.publish(revision, confirmed);
        if self.is_dropped() { Poll::Ready(Ok(())) } else { outcome }
    }

    fn set(&mut self, field: String, data: Option<SecretBytes>) {
        if self.contents.get(&field) != data.as_ref() {
            match data {
                Some(data) => self.contents.insert(field.clone(), data),
                None => self.contents.remove(&field),
            };
            self.changed.insert(field);
            self.is_decoded = false;
        }
    }

    /// The contents are those of `revision`. A copy gets that and `confirmed` only if it has all of them.
    fn publish(&mut self, revision: Revision, confirmed: Option<Moment>) {
        let edit = (!std::mem::replace(&mut self.is_decoded, true)).then(|| {
            catch_unwind(AssertUnwindSafe(|| (self.decoder)(&self.contents, &self.changed)))
                .unwrap_or_else(|_| Err(Misfit("its deserialization has panicked".into())))
                .map_err(|misfit| self.source.undecodable(&misfit))
                .inspect_err(|error| tracing::info!("a mirror keeps its last copy, because {error}"))
        });
        let mut state = self.shared.state.lock();
        match edit {
            Some(Ok(edit)) => {
                edit(&mut state.copy);
                self.changed.clear();
                state.misfit = None;
                state.counts.copies += 1;
            }
            Some(Err(misfit)) => state.misfit = Some((revision, misfit)),
            None => {}
        }
        if let Some(confirmed) = confirmed.filter(|confirmed| *confirmed > self.confirmed) {
            (self.confirmed, state.failure) = (confirmed, None);
        }
        match &mut state.misfit {
            Some((examined, _)) => *examined = revision,
            None => (state.revision, state.confirmed) = (revision, self.confirmed),
        }
        drop(state);
        self.shared.signal.notify();
    }
}
