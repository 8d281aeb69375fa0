//! One request's access to the node, subject to its caller's permissions.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use d_engine::cluster::Leadership;
use d_engine::command::{AccessNeed, KeySpan, KvAnswer, KvCommand, KvOutcome, KvQuery, KvRange};
use d_engine::{ClientError, ReadMode};
use d_engine_net::admission::{Caller, Forward, Write};
use d_engine_net::outcome_of;
use d_engine_net::port::PortClient;
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::{Backend, Result, Revisions, errors};
use crate::proto::etcdserverpb::ResponseHeader;

const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// One call of a client.
#[derive(Clone)]
pub(crate) struct Call {
    pub(crate) backend: Arc<Backend>,
    pub(crate) client: Arc<PortClient>,
    pub(crate) caller: Arc<Caller>,
    /// The client wants an error instead of waiting for a leader.
    pub(crate) needs_leader: bool,
    /// The term and leader when the call arrived.
    pub(crate) first_leadership: Leadership,
}

impl Call {
    /// Like [`Backend::status_of`], but also reports a change of leader during this call.
    pub(crate) fn status_of(&self, error: ClientError) -> Status {
        let now = self.leadership();
        errors::status_of(error, now.leader.is_some(), now != self.first_leadership)
    }

    pub(crate) async fn propose(&self, command: KvCommand) -> Result<KvOutcome> {
        self.wait_until_prepared().await?;
        self.try_propose(command).await.map_err(|error| self.status_of(error))
    }

    async fn try_propose(&self, command: KvCommand) -> Result<KvOutcome, ClientError> {
        let (mut write, mut deadline) = (Write::Request(command.into()), None);
        loop {
            // etcd's clients accept responses of any size.
            let admitted = self.caller.admit(write, usize::MAX).await?;
            // A retry is admitted again, because the caller may lose a permission while it waits.
            write = Write::Encoded(admitted.command().clone());
            let answer = self.caller.submit(admitted, Forward::ToLeader).await;
            // A leader is busy while it hands over, and etcd's clients do not repeat a write.
            if answer == Err(ClientError::Busy)
                && Instant::now() < *deadline.get_or_insert_with(|| Instant::now() + self.election_timeout())
                && let Ok(_waiting) = self.retries.try_acquire()
            {
                sleep(RETRY_PAUSE).await;
                continue;
            }
            let (at, outcome) = outcome_of(answer?)?;
            self.answered.fetch_max(at.index, Ordering::Relaxed);
            return Ok(outcome);
        }
    }

    /// Asks what takes little time.
    pub(crate) async fn ask(&self, query: KvQuery, mode: ReadMode) -> Result<KvAnswer> {
        if mode == ReadMode::Local {
            let answered = self.answered.load(Ordering::Relaxed);
            match self.caller.ask(query.clone(), mode).await {
                Ok((at, _)) if at.index < answered => Box::pin(self.maybe_catch_up()).await,
                found => return self.accepted(found),
            }
        }
        self.accepted(self.caller.ask(query, mode).await)
    }

    /// Reads a page of a range.
    pub(crate) async fn scan(&self, range: KvRange, mode: ReadMode) -> Result<KvAnswer> {
        self.prepare_scan(&range.span, mode).await?;
        self.page(range).await
    }

    /// Checks the permission to read `span`, and waits until this node's copy is as fresh as `mode` requires.
    pub(crate) async fn prepare_scan(&self, span: &KeySpan, mode: ReadMode) -> Result<Revisions> {
        self.check_locally(&[AccessNeed::Read(span.clone())]).await?;
        self.revisions(mode).await
    }

    /// Reads a page from this node's copy, however stale it is.
    pub(crate) async fn page(&self, range: KvRange) -> Result<KvAnswer> {
        // Local reads never yield, and a call may read many pages.
        tokio::task::yield_now().await;
        self.accepted(self.caller.ask(KvQuery::Range(range), ReadMode::Local).await)
    }

    fn accepted<T>(&self, found: Result<(T, KvAnswer), ClientError>) -> Result<KvAnswer> {
        match found.map_err(|error| self.status_of(error))? {
            (_, KvAnswer::Rejected(why)) => Err(self.status_of(why.into())),
            (_, answer) => Ok(answer),
        }
    }

    /// Checks that the caller has these rights; without any, that it is a user.
    pub(crate) async fn check(&self, needs: &[AccessNeed]) -> Result<()> {
        self.caller.check(needs).await.map_err(|error| self.status_of(error))
    }

    /// [`check`](Self::check) for what needs no quorum.
    pub(crate) async fn check_locally(&self, needs: &[AccessNeed]) -> Result<()> {
        self.caller.check_locally(needs).await.map_err(|error| self.status_of(error))
    }

    pub(crate) async fn check_admin(&self) -> Result<()> {
        self.check(&[AccessNeed::Admin]).await
    }

    /// A header with the revision of this node's copy.
    pub(crate) async fn local_header(&self) -> Result<Option<ResponseHeader>> {
        Ok(self.header(self.revisions(ReadMode::Local).await?.current))
    }
}

impl Deref for Call {
    type Target = Backend;

    fn deref(&self) -> &Backend {
        &self.backend
    }
}
