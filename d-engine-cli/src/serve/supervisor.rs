//! Service manager notifications (systemd's `Type=notify`): readiness, status, watchdog pings and shutdown.
//!
//! Nothing is sent unless the service manager sets `NOTIFY_SOCKET`.

use std::time::Duration;

use d_engine::Node;
use d_engine::cluster::NodeStatus;
use sd_notify::NotifyState;
use tokio::time::Instant;

use super::notify::tell;

/// Between two looks at the status of a node that is not ready yet, and of one that is.
const LOOK: Duration = Duration::from_millis(20);
const LOOK_LATER: Duration = Duration::from_secs(2);
/// How long a leader is waited for. Without an end, machines that are started one after the other would wait for each other.
const LEADER_WAIT_MAX: Duration = Duration::from_secs(20);
/// How much longer than its deadline a call may take while the event loop lives.
const LATE_MAX: Duration = Duration::from_secs(10);

/// Reports until the node has ended. No call of the node takes longer than `request_timeout`.
pub(super) async fn report(node: &Node, request_timeout: Duration) {
    if std::env::var_os("NOTIFY_SOCKET").is_none() {
        return std::future::pending().await;
    }
    tokio::join!(report_state(node), report_life(node, request_timeout));
}

/// The node reads what it has stored, which may take long.
pub(super) fn report_start() {
    tell(&[NotifyState::Status("loading data")]);
}

/// Ends the service manager's wait for the start, because the node is waiting for other nodes or for disk space.
pub(super) fn report_waiting(why: &str) {
    tell(&[NotifyState::Ready, NotifyState::Status(&format!("unhealthy: {why}"))]);
}

/// Sends signs of life during a start. The watchdog is already running if the node has restarted or is waiting.
pub(super) async fn report_life_while_starting() -> std::convert::Infallible {
    let Some(within) = sd_notify::watchdog_enabled().filter(|within| !within.is_zero()) else {
        return std::future::pending().await;
    };
    loop {
        tell(&[NotifyState::Watchdog]);
        tokio::time::sleep(within / 3).await;
    }
}

/// The node ends from now on.
pub(super) fn report_end() {
    tell(&[NotifyState::Stopping, NotifyState::Status("shutting down")]);
}

async fn report_state(node: &Node) {
    let mut state = String::new();
    let mut start = Some(Start { led: Instant::now() });
    loop {
        let status = node.status();
        let mut news = Vec::new();
        let readiness = node.readiness();
        let has_started = start.as_mut().is_some_and(|start| start.is_over(&status, readiness.is_ok()));
        if has_started {
            news.push(NotifyState::Ready);
        }
        let mut now = in_words(&status);
        if readiness.is_err() && status.leader.is_some() && status.failure.is_none() {
            // The reason itself contains figures, which would change at every check.
            now.push_str(", but not ready yet; /readyz says why");
        }
        if now != state {
            news.push(NotifyState::Status(&now));
        }
        tell(&news);
        start.take_if(|_| has_started);
        state = now;
        tokio::time::sleep(if start.is_some() { LOOK } else { LOOK_LATER }).await;
    }
}

/// A start that the service manager waits for.
struct Start {
    /// When a leader was known last.
    led: Instant,
}

impl Start {
    /// Whether the node is ready, or is waiting for other nodes to start.
    ///
    /// While there is a leader, only readiness counts: a rolling restart stops the next node as soon as this start is over.
    fn is_over(&mut self, status: &NodeStatus, is_ready: bool) -> bool {
        if status.leader.is_some() {
            self.led = Instant::now();
        }
        // The founders of a cluster may be started one after the other.
        is_ready || !status.waiting_for.is_empty() || self.led.elapsed() >= LEADER_WAIT_MAX
    }
}

/// Sends a sign of life as long as the event loop answers. It answers every call by its deadline, be it with an error.
async fn report_life(node: &Node, request_timeout: Duration) {
    let Some(within) = sd_notify::watchdog_enabled().filter(|within| !within.is_zero()) else {
        return std::future::pending().await;
    };
    let mut sign = tokio::time::interval(within / 3);
    loop {
        let asked = Instant::now();
        let mut call = std::pin::pin!(node.read_key(""));
        let mut is_answered = false;
        while !is_answered {
            tokio::select! {
                _ = &mut call => is_answered = true,
                _ = sign.tick() => if asked.elapsed() < request_timeout + LATE_MAX { tell(&[NotifyState::Watchdog]); },
            }
        }
        sign.tick().await;
        tell(&[NotifyState::Watchdog]);
    }
}

/// One line for `systemctl status`.
fn in_words(status: &NodeStatus) -> String {
    let NodeStatus { node, term, .. } = status;
    match status.leader {
        _ if status.failure.is_some() => format!("unhealthy: {}", status.failure.as_deref().unwrap_or_default()),
        Some(leader) if leader == *node => format!("leader in term {term}"),
        Some(leader) => format!("following node {leader} in term {term}"),
        None if !status.waiting_for.is_empty() => {
            let others: Vec<String> = status.waiting_for.iter().map(u64::to_string).collect();
            format!("cannot bootstrap the cluster until these nodes respond: {}", others.join(", "))
        }
        None if status.cluster == 0 => "not part of a cluster yet".to_owned(),
        None => "no leader; a majority of the voters must be running and able to reach each other".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_is_over_once_the_node_can_serve_or_waits_for_others() {
        let is_over = |status: NodeStatus, is_ready: bool, since_led: Duration| {
            Start { led: Instant::now() - since_led }.is_over(&status, is_ready)
        };
        let led = NodeStatus { leader: Some(2), ..NodeStatus::default() };
        assert!(is_over(led.clone(), true, Duration::ZERO));
        assert!(!is_over(led.clone(), false, LEADER_WAIT_MAX), "it catches up, however long that takes");
        let stalled = NodeStatus { failure: Some("it is waiting for a snapshot".into()), ..led };
        assert!(!is_over(stalled.clone(), false, LEADER_WAIT_MAX), "it could not complete a quorum");
        assert!(!is_over(NodeStatus { leader: None, ..stalled }, false, Duration::ZERO), "a leader may call soon");
        assert!(!is_over(NodeStatus::default(), false, Duration::ZERO), "an election");
        assert!(is_over(NodeStatus::default(), false, LEADER_WAIT_MAX), "the others are down");
        assert!(is_over(NodeStatus { waiting_for: vec![2, 3], ..NodeStatus::default() }, false, Duration::ZERO));
    }

    #[test]
    fn the_state_is_one_plain_line() {
        let status = NodeStatus { node: 1, cluster: 7, term: 3, ..NodeStatus::default() };
        let said = |status: NodeStatus| in_words(&status);
        assert_eq!(said(NodeStatus { leader: Some(1), ..status.clone() }), "leader in term 3");
        assert_eq!(said(NodeStatus { leader: Some(2), ..status.clone() }), "following node 2 in term 3");
        assert!(said(status.clone()).starts_with("no leader"));
        assert!(
            said(NodeStatus { waiting_for: vec![2, 3], ..status.clone() }).ends_with("until these nodes respond: 2, 3")
        );
        assert_eq!(said(NodeStatus { failure: Some("x".into()), ..status }), "unhealthy: x");
    }
}
