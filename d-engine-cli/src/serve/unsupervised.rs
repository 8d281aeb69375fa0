//! Replaces `supervisor.rs` on Windows, which has no systemd to notify.

use std::future::pending;
use std::time::Duration;

pub(super) async fn report(_: &d_engine::Node, _request_timeout: Duration) {
    pending().await
}

pub(super) fn report_start() {}

pub(super) fn report_waiting(_why: &str) {}

pub(super) async fn report_life_while_starting() -> std::convert::Infallible {
    pending().await
}

pub(super) fn report_end() {}
