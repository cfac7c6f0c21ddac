//! The metrics of a member's scrubs. Pure.

use keyraft_protocol::ScrubStatus;
use prometheus_client::encoding::prometheus_text;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;

/// The metrics in Prometheus' text format.
pub fn scrub_metrics(status: &ScrubStatus) -> Result<String, std::fmt::Error> {
    let gauge = |value: u64| ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX));
    let mut registry = Registry::with_prefix("keyraft");
    let finished = status.finished.map_or(0, |at| at.0 / 1000);
    registry.register("scrub_timestamp_seconds", "When the last scrub finished, 0 if never", gauge(finished));
    registry.register("scrub_unrepaired", "Damage that is not repaired", gauge(status.unrepaired));
    registry.register("scrub_repairs", "Damage that was repaired", ConstCounter::new(status.repaired));
    let mut text = String::new();
    prometheus_text::encode(&mut text, &registry)?;
    Ok(text)
}
