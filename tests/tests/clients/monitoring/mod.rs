//! Tests of the dashboard in a browser, and of the files for Prometheus and Grafana.

mod access; // who may read the dashboard
mod browser; // controls Chromium
mod lost_member; // the dashboard without the member at which it was started
mod page; // the dashboard while members fail
mod prometheus; // alert rules and Grafana's queries
mod questions; // the search, the callers, and what needs a person
mod support; // processes and HTTP
