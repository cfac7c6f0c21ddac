//! The metrics of a member's operations, for Prometheus. All counters are created at the start and are atomic, so counting an
//! operation takes no lock and no lookup. Labels have only the values that are listed in this file.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use keyraft_protocol::Percentiles;
use prometheus_client::encoding::{EncodeMetric, MetricEncoder, NoLabelSet, prometheus_text};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::{MetricType, TypedMetric};
use prometheus_client::registry::Registry;

/// The content type of [`Metrics::text`] for HTTP.
pub const CONTENT_TYPE: &str = prometheus_text::CONTENT_TYPE;

macro_rules! labels {
    ($(#[$outer:meta])* $name:ident { $($(#[$doc:meta])* $variant:ident = $label:literal,)* }) => {
        $(#[$outer])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $name { $($(#[$doc])* $variant,)* }

        impl $name {
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            pub const fn label(self) -> &'static str {
                match self { $(Self::$variant => $label,)* }
            }
        }
    };
}

labels! {
    Kind {
        /// C_Sign and C_SignRecover.
        Sign = "sign",
        /// C_Verify and C_VerifyRecover.
        Verify = "verify",
        Encrypt = "encrypt",
        Decrypt = "decrypt",
        Wrap = "wrap",
        Random = "random",
        /// Generation of a key in the token.
        Create = "create",
        /// Creation of an object from existing data: by value, by unwrapping, derivation or copying.
        Import = "import",
        /// Change of an object's attributes.
        Change = "change",
        Delete = "delete",
        /// Searches and lists.
        Find = "find",
        Read = "read",
        Login = "login",
        /// PINs and login tickets, except logins.
        Pin = "pin",
        /// Information about slot and token.
        Info = "info",
        /// Changes by operators: members, options, invitations, clients, the primary.
        Admin = "admin",
    }
}

labels! {
    OperationResult {
        Ok = "ok",
        /// An error that a retry would repeat at any member.
        Refused = "refused",
        /// An error after which the same request may succeed later.
        TryAgain = "try_again",
        /// An error after which another member may succeed.
        Elsewhere = "elsewhere",
    }
}

type Label = [(&'static str, &'static str); 1];
type TwoLabels = [(&'static str, &'static str); 2];

pub struct Metrics {
    registry: Registry,
    operations: Vec<Vec<Counter>>,
    latency: Vec<Latency>,
    pending: Gauge,
    tries: Counter,
    logins_failed: Counter,
    failovers: Counter,
    imports: [Counter; 2],
}

impl Default for Metrics {
    fn default() -> Self {
        let mut registry = Registry::with_prefix("keyraft");
        let operations = Family::<TwoLabels, Counter>::default();
        let latency = Family::<Label, Latency>::default();
        let imports = Family::<Label, Counter>::default();
        let result = |label| imports.get_or_create_owned(&[("result", label)]);
        let metrics = Self {
            operations: Kind::ALL
                .iter()
                .map(|kind| {
                    let of = |result: &OperationResult| {
                        operations.get_or_create_owned(&[("kind", kind.label()), ("result", result.label())])
                    };
                    OperationResult::ALL.iter().map(of).collect()
                })
                .collect(),
            latency: Kind::ALL
                .iter()
                .map(|kind| latency.get_or_create_owned(&[("kind", kind.label())]))
                .collect(),
            pending: Gauge::default(),
            tries: Counter::default(),
            logins_failed: Counter::default(),
            failovers: Counter::default(),
            imports: [result("ok"), result("failed")],
            registry: Registry::default(),
        };
        registry.register("operations", "Operations of clients that this member answered", operations);
        registry.register(
            "operation_seconds",
            "Time from an operation's arrival at this member to its answer",
            latency,
        );
        registry.register("imports", "Keys that this member's token imported, or did not", imports);
        metrics.register_single(&mut registry);
        Self { registry, ..metrics }
    }
}

impl Metrics {
    fn register_single(&self, registry: &mut Registry) {
        let counters = [
            ("tries", "Operations that were retries of the same call", &self.tries),
            ("logins_failed", "Logins that were refused here", &self.logins_failed),
            ("failovers", "Changes of the primary that this member has seen", &self.failovers),
        ];
        for (name, help, counter) in counters {
            registry.register(name, help, counter.clone());
        }
        registry.register(
            "operations_pending",
            "Operations in progress at this member",
            self.pending.clone(),
        );
    }

    /// An operation starts. It counts as pending until the guard is dropped.
    pub fn begin(&self) -> Pending<'_> {
        self.pending.inc();
        Pending(&self.pending)
    }

    /// An operation has ended.
    pub fn ended(&self, kind: Kind, result: OperationResult, took: Duration) {
        self.operations[kind as usize][result as usize].inc();
        self.latency[kind as usize].observe(took);
        if kind == Kind::Login && result == OperationResult::Refused {
            self.logins_failed.inc();
        }
    }

    /// An operation is a retry.
    pub fn count_retry(&self) {
        self.tries.inc();
    }

    /// The primary has changed.
    pub fn failed_over(&self) {
        self.failovers.inc();
    }

    /// An import of a key succeeded or failed.
    pub fn imported(&self, done: bool) {
        self.imports[usize::from(!done)].inc();
    }

    /// Completed operations since the start.
    pub fn operations(&self) -> u64 {
        self.operations.iter().flatten().map(Counter::get).sum()
    }

    /// Operations in progress.
    pub fn pending(&self) -> u64 {
        u64::try_from(self.pending.get()).unwrap_or(0)
    }

    /// All metrics in Prometheus' text format. Writing to a String cannot fail, but if it did, the text would
    /// be incomplete.
    pub fn text(&self) -> Result<String, std::fmt::Error> {
        let mut text = String::new();
        prometheus_text::encode(&mut text, &self.registry)?;
        Ok(text)
    }
}

pub struct Pending<'a>(&'a Gauge);

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        self.0.dec();
    }
}

// A histogram of durations. An observation takes two atomic additions and no lock, so it can be used for
// every operation.

/// Upper bounds of the buckets, microseconds. Longer times are counted in one more bucket.
const BOUNDS_MICROS: [u64; 14] = [
    50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 100_000, 500_000, 1_000_000, 2_000_000,
    10_000_000,
];

/// Clones refer to the same histogram.
#[derive(Clone, Debug, Default)]
pub struct Latency(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    counts: [AtomicU64; BOUNDS_MICROS.len() + 1],
    micros: AtomicU64,
}

impl Latency {
    pub fn observe(&self, took: Duration) {
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let bucket = BOUNDS_MICROS.partition_point(|bound| *bound < micros);
        self.0.counts[bucket].fetch_add(1, Ordering::Relaxed);
        self.0.micros.fetch_add(micros, Ordering::Relaxed);
    }
}

impl TypedMetric for Latency {
    const TYPE: MetricType = MetricType::Histogram;
}

impl EncodeMetric for Latency {
    #[expect(clippy::cast_precision_loss, reason = "a monitor reads floating point")]
    fn encode(&self, mut encoder: MetricEncoder) -> fmt::Result {
        let counts: Vec<u64> = self.0.counts.iter().map(|count| count.load(Ordering::Relaxed)).collect();
        let bounds = BOUNDS_MICROS.iter().map(|micros| *micros as f64 / 1e6).chain([f64::INFINITY]);
        let buckets: Vec<(f64, u64)> = bounds.zip(counts.iter().copied()).collect();
        let sum = self.0.micros.load(Ordering::Relaxed) as f64 / 1e6;
        encoder.encode_histogram::<NoLabelSet>(sum, counts.iter().sum(), &buckets, None)
    }

    fn metric_type(&self) -> MetricType {
        Self::TYPE
    }
}

/// The percentiles of durations, by the nearest rank. None if there are no durations.
pub fn percentiles(durations: impl Iterator<Item = Duration>) -> Option<Percentiles> {
    let mut micros: Vec<u64> =
        durations.map(|took| u64::try_from(took.as_micros()).unwrap_or(u64::MAX)).collect();
    micros.sort_unstable();
    let at = |percent: usize| micros.get((micros.len() * percent).div_ceil(100).checked_sub(1)?).copied();
    Some(Percentiles { median_micros: at(50)?, p99_micros: at(99)? })
}

// Computes operations per second from an increasing counter. Pure.

/// The rate over the last few samples.
#[derive(Debug, Default)]
pub struct Rate {
    samples: VecDeque<(Instant, u64)>,
}

/// The number of samples that the rate is computed from.
const SAMPLES: usize = 5;

impl Rate {
    /// Adds a sample, and returns the rate per second since the oldest one.
    pub fn add_sample(&mut self, now: Instant, count: u64) -> f64 {
        let rate = self.samples.front().map_or(0.0, |(then, before)| {
            let span = now.saturating_duration_since(*then).max(Duration::from_millis(1));
            #[expect(clippy::cast_precision_loss, reason = "a rate for people")]
            let done = count.saturating_sub(*before) as f64;
            done / span.as_secs_f64()
        });
        if self.samples.len() >= SAMPLES {
            self.samples.pop_front();
        }
        self.samples.push_back((now, count));
        rate
    }
}

#[cfg(test)]
mod tests {
    use keyraft_core::clock::Clock;

    use super::*;

    #[test]
    fn metrics_are_counted_and_exported() {
        let metrics = Metrics::default();
        let pending = metrics.begin();
        assert_eq!(metrics.pending(), 1);
        metrics.ended(Kind::Sign, OperationResult::Ok, Duration::from_micros(300));
        metrics.ended(Kind::Login, OperationResult::Refused, Duration::from_secs(60));
        metrics.imported(false);
        drop(pending);
        assert_eq!((metrics.operations(), metrics.pending()), (2, 0));
        let text = metrics.text().expect("encodes");
        for line in [
            "keyraft_operations_total{kind=\"sign\",result=\"ok\"} 1",
            "keyraft_operations_total{kind=\"wrap\",result=\"elsewhere\"} 0",
            "keyraft_operation_seconds_bucket{kind=\"sign\",le=\"0.00025\"} 0",
            "keyraft_operation_seconds_bucket{kind=\"sign\",le=\"0.0005\"} 1",
            "keyraft_operation_seconds_bucket{kind=\"login\",le=\"10\"} 0",
            "keyraft_operation_seconds_bucket{kind=\"login\",le=\"+Inf\"} 1",
            "keyraft_operation_seconds_sum{kind=\"sign\"} 0.0003",
            "keyraft_logins_failed_total 1",
            "keyraft_imports_total{result=\"failed\"} 1",
        ] {
            assert!(text.lines().any(|found| found == line), "{line} is not in\n{text}");
        }
    }

    #[test]
    fn label_lists_match_the_enum_order() {
        assert!(Kind::ALL.iter().enumerate().all(|(at, kind)| *kind as usize == at));
        assert!(OperationResult::ALL.iter().enumerate().all(|(at, result)| *result as usize == at));
    }

    #[test]
    fn percentiles_use_the_nearest_rank() {
        let of = |count| percentiles((1..=count).rev().map(Duration::from_micros));
        assert_eq!(of(0), None);
        assert_eq!(of(1), Some(Percentiles { median_micros: 1, p99_micros: 1 }));
        assert_eq!(of(200), Some(Percentiles { median_micros: 100, p99_micros: 198 }));
    }

    #[test]
    fn rate_covers_only_recent_samples() {
        let (mut rate, start) = (Rate::default(), Clock.now());
        assert_eq!(rate.add_sample(start, 7), 0.0);
        assert_eq!(rate.add_sample(start + Duration::from_secs(1), 107), 100.0);
        for second in 2..=10 {
            rate.add_sample(start + Duration::from_secs(second), 107);
        }
        assert_eq!(rate.add_sample(start + Duration::from_secs(11), 107), 0.0, "old samples are not counted");
    }
}
