//! What scripts, dashboards and generated clients rely on. Removing a line from a list needs a step in the changelog; see the README.
#![allow(clippy::print_stdout, clippy::unwrap_used, reason = "tests")]

mod commands;
mod configuration;
mod features;
mod json;
mod list;
mod metrics;
mod protocol;
mod routes;
mod support;
