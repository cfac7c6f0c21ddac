//! Tests of the dashboard in a browser, and of the files for Prometheus and Grafana.

mod access; // who may read the dashboard
mod browser; // controls Chromium
mod page; // the dashboard while members fail
mod prometheus; // alert rules and Grafana's queries
mod support; // processes and HTTP
