//! Copies log lines that have an event code to the member's memory, where the dashboard reads them.

use keyraft_core::clock::Clock;
use keyraft_engine::telemetry::record_event;
use keyraft_protocol::{EventLevel, LoggedEvent};
use std::fmt;
use tracing::field::{Field, Visit};
use tracing::level_filters::LevelFilter;
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::filter::filter_fn;
use tracing_subscriber::layer::{Context, Layer};
use tracing_subscriber::registry::LookupSpan;

/// A layer with its own filter, so that `log.filter` hides no events from the dashboard.
pub fn layer<S: Subscriber + for<'a> LookupSpan<'a>>() -> impl Layer<S> {
    let has_code =
        |line: &Metadata<'_>| *line.level() <= Level::INFO && line.fields().field("code").is_some();
    EventRecorder.with_filter(filter_fn(has_code).with_max_level_hint(LevelFilter::INFO))
}

struct EventRecorder;

impl<S: Subscriber> Layer<S> for EventRecorder {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut fields = Fields::default();
        event.record(&mut fields);
        // Libraries may have a field of the same name.
        if !fields.code.starts_with("KR") {
            return;
        }
        let level = match *event.metadata().level() {
            Level::ERROR => EventLevel::Error,
            Level::WARN => EventLevel::Warning,
            _ => EventLevel::Info,
        };
        let Fields { code, message, others } = fields;
        record_event(LoggedEvent { at: Clock.unix(), code, level, message, fields: others.join(" ") });
    }
}

#[derive(Default)]
struct Fields {
    code: String,
    message: String,
    others: Vec<String>,
}

impl Visit for Fields {
    fn record_str(&mut self, field: &Field, value: &str) {
        match field.name() {
            "code" => self.code = value.into(),
            "message" => self.message = value.into(),
            name => self.others.push(format!("{name}={value}")),
        }
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.record_str(field, &format!("{value:?}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::dashboard::sentence::sentence;
    use keyraft_core::domain::MemberId;
    use keyraft_engine::telemetry::{EVENT_MAX_BYTES, recent_events};
    use tracing_subscriber::layer::SubscriberExt;

    #[test]
    fn only_lines_with_a_code_are_recorded() {
        tracing::subscriber::with_default(tracing_subscriber::registry().with(layer()), || {
            tracing::info!("no code");
            tracing::info!(code = 5, "another kind of code");
            tracing::warn!(code = "KR1003", term = 4, member = %"m2", "no {}", "primary");
            tracing::info!(code = "KR1706", why = "€".repeat(300), "{}", "€".repeat(300));
            tracing::info!(code = "KR1001", why = "€".repeat(1000), "{}", "€".repeat(1000));
        });
        let events = recent_events();
        let [first, long, endless] = &events[..] else { panic!("{events:?}") };
        assert_eq!((first.code.as_str(), first.level), ("KR1003", EventLevel::Warning));
        assert_eq!((first.message.as_str(), first.fields.as_str()), ("no primary", "term=4 member=m2"));
        assert!(long.message == "€".repeat(300) && long.fields == format!("why={}", long.message));
        assert_eq!(sentence(MemberId(1), long).text, format!("{0}. Reason: {0}.", long.message));
        assert!(endless.message.ends_with('…') && endless.fields.ends_with('…'));
        assert!(endless.message.len() + endless.fields.len() <= EVENT_MAX_BYTES);
    }
}
