//! Tests of the dashboard in a browser, and of the files for Prometheus and Grafana.

#[path = "monitoring/access.rs"]
mod access; // who may read the dashboard
#[path = "monitoring/browser.rs"]
mod browser; // controls Chromium
#[path = "monitoring/page.rs"]
mod page; // the dashboard while members fail
#[path = "monitoring/prometheus.rs"]
mod prometheus; // alert rules and Grafana's queries
#[path = "monitoring/support.rs"]
mod support; // processes and HTTP
