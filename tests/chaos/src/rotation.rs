//! Users who hold a lease while their token is rotated.
//!
//! A fault may make any request fail, and a lagging node may reject a new token. But no node may accept an expired token, and a
//! lease must neither end early nor live forever. Each trial has its own user, so a delayed command cannot disturb a later trial.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use d_engine_net::{AccessError, AccessRights, AccessToken, Client, ClientError, KeySpan, Put, Range, Reason};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::load::PREFIX;
use crate::report::Report;
use crate::security::Caller;

const WORKERS: usize = 4;
const LEASE_TTL: Duration = Duration::from_secs(4);
const OVERLAP: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(100);
/// The maximum time for all abandoned leases to expire once the faults have ended.
const EXPIRY_TIMEOUT: Duration = Duration::from_secs(60);

/// The workers of one round.
pub(crate) struct Rotations {
    trial: Trial,
    stop: Arc<AtomicBool>,
    workers: JoinSet<Vec<Result<(), Ended>>>,
    results: Vec<Result<(), Ended>>,
}

/// Why a trial did not finish.
#[derive(Debug)]
enum Ended {
    Interrupted(String),
    Violation(String),
}

impl From<ClientError> for Ended {
    fn from(error: ClientError) -> Self {
        Self::Interrupted(error.to_string())
    }
}

impl Rotations {
    pub(crate) fn new(admin: Client, anonymous: Caller, addresses: Vec<String>) -> Self {
        let trial = Trial { admin, anonymous, addresses };
        Self { trial, stop: Arc::default(), workers: JoinSet::new(), results: Vec::new() }
    }

    pub(crate) fn start(&mut self) {
        self.stop.store(false, Ordering::Relaxed);
        for _ in 0..WORKERS {
            let (trial, stop) = (self.trial.clone(), Arc::clone(&self.stop));
            self.workers.spawn(async move {
                let mut results = Vec::new();
                while !stop.load(Ordering::Relaxed) {
                    results.push(trial.run().await);
                    sleep(PAUSE).await;
                }
                results
            });
        }
    }

    pub(crate) async fn stop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        self.results = std::mem::take(&mut self.workers).join_all().await.into_iter().flatten().collect();
    }

    /// Reports the trials of the round, and waits until no lease is left.
    pub(crate) async fn check(&mut self, report: &mut Report) -> Result<(), String> {
        let (mut finished, mut last_error) = (0, String::new());
        // The extra trial runs without faults.
        for result in std::mem::take(&mut self.results).into_iter().chain([self.trial.run().await]) {
            match result {
                Ok(()) => finished += 1,
                Err(Ended::Violation(why)) => report.violations.push(why),
                Err(Ended::Interrupted(why)) => last_error = why,
            }
        }
        report.count("tokens rotated under a lease", finished);
        if finished == 0 {
            report.violations.push(format!("no rotation finished in a whole round; the last error: {last_error}"));
        }
        let started = Instant::now();
        loop {
            let left = self.trial.admin.range(Range::prefix(format!("{PREFIX}leased/"))).await;
            let left = left.map_err(|error| format!("cannot list the leased keys: {error}"))?.records;
            let Some(record) = left.first() else { return Ok(()) };
            if started.elapsed() > EXPIRY_TIMEOUT {
                report.violations.push(format!("the lease of {record:?} has not expired"));
                return Ok(());
            }
            sleep(PAUSE).await;
        }
    }
}

#[derive(Clone)]
struct Trial {
    admin: Client,
    anonymous: Caller,
    addresses: Vec<String>,
}

impl Trial {
    async fn run(&self) -> Result<(), Ended> {
        let number = fastrand::u64(..);
        // The name is escaped in tokens.
        let user = format!("chaos:holder {number}");
        let result = self.hold_and_rotate(&user, format!("{PREFIX}leased/{number}")).await;
        // A user that a fault leaves behind does no harm.
        let _ = self.admin.access_remove(&user).await;
        result
    }

    async fn hold_and_rotate(&self, user: &str, key: String) -> Result<(), Ended> {
        let violation = |what: &str| Err(Ended::Violation(format!("user {user:?}, key {key}: {what}")));
        let (old, new) = (AccessToken::generate(user)?, AccessToken::generate(user)?);
        self.admin.access_grant_with(&old, AccessRights::none().write(KeySpan::key(key.clone())), None).await?;
        let (before, after) = (self.client(&old)?, self.client(&new)?);
        let lease = before.lease_grant(LEASE_TTL).await?.id;
        before.put_with(Put::new(key.clone(), "held").lease(lease)).await?;

        let overlap = if fastrand::bool() { OVERLAP } else { Duration::ZERO };
        self.admin.access_rotate(&new, fastrand::bool().then_some(Duration::from_secs(600)), overlap).await?;
        let renewed = Instant::now();
        after.lease_keep_alive(lease).await?;
        sleep(overlap).await;
        // A new connection, because an open one may outlive its token by a second.
        match self.client(&old)?.get(key.clone()).await {
            Ok(_) => return violation("the old token was accepted after the overlap"),
            Err(ClientError::Rejected { why: Reason::Access(AccessError::WrongToken { .. }) }) => {}
            Err(error) => return Err(error.into()),
        }
        if after.get(key.clone()).await?.record.is_none() && renewed.elapsed() < LEASE_TTL {
            return violation("the lease ended before its time to live");
        }
        // The other leases are left to expire.
        if fastrand::bool() {
            after.lease_revoke(lease).await?;
            if after.get(key.clone()).await?.record.is_some() {
                return violation("the key outlived its revoked lease");
            }
        }
        Ok(())
    }

    fn client(&self, token: &AccessToken) -> Result<Client, Ended> {
        let mut addresses = self.addresses.clone();
        fastrand::shuffle(&mut addresses);
        self.anonymous.with_token(token.clone()).client_without_session(&addresses, TIMEOUT).map_err(Ended::Interrupted)
    }
}
