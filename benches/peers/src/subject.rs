//! One way to call a system, in the process that runs it. A system implements [`Connect`] and [`Calls`].

use std::sync::Arc;

use async_trait::async_trait;
use cluster_bench::Work;
use d_engine_harness::load::{Cost, Load, Round};
use tokio::task::JoinSet;

use crate::Result;

/// The upper bound of unary calls, and d-engine called in this way.
pub const UNARY_ALONE: &str = "unary gRPC alone";
pub const BY_UNARY_CALLS: &str = "d-engine by unary calls";

/// Writes in flight while keys are filled, and attempts to write each.
const FILL_IN_FLIGHT: u64 = 100;
const FILL_ATTEMPTS: usize = 10;

/// Finds the leader of a system and connects to it.
#[async_trait(?Send)]
pub trait Connect: 'static {
    type Calls: Calls;

    /// The leader; an error if there is none now.
    async fn leader(&self) -> Result<u64>;

    async fn connect(&self, leader: u64) -> Result<Self::Calls>;

    /// The cost of other processes of the system, since their start.
    fn cost(&self) -> Cost {
        Cost::default()
    }
}

/// Calls on the leader.
pub trait Calls: Send + Sync + 'static {
    /// Makes one call. The random number selects the key; `callers` is how many callers there are, to share connections.
    fn call(&self, work: Work, random: u64, callers: usize) -> impl Future<Output = Called> + Send;
}

pub type Called = std::result::Result<(), String>;

/// One way to call a system. Several subjects can belong to one system.
pub struct Subject<C: Connect> {
    /// Names of d-engine's subjects begin with `d-engine `.
    pub name: &'static str,
    /// The version, and what an acknowledged write guarantees.
    pub about: String,
    pub works: &'static [Work],
    /// Keys to write before the measurement.
    pub keys: u64,
    pub system: C,
}

impl<C: Connect> Subject<C> {
    pub fn boxed(self) -> Box<dyn Measure> {
        Box::new(Connected { subject: self, leader: 0, calls: None })
    }
}

/// What the process of a system does on request.
#[async_trait(?Send)]
pub trait Measure {
    fn name(&self) -> &'static str;
    fn about(&self) -> &str;
    fn works(&self) -> &'static [Work];

    /// Writes every key. Called on the first subject of a system, for all.
    async fn fill(&self) -> Result<()>;

    /// Finds the leader, directs calls to it, and makes one write and one read. Returns the leader; fails if there is no answer
    /// now.
    async fn probe(&mut self) -> Result<u64>;

    /// One round of this load.
    async fn round(&self, work: Work, load: &Load) -> Result<Round>;
}

struct Connected<C: Connect> {
    subject: Subject<C>,
    leader: u64,
    calls: Option<Arc<C::Calls>>,
}

impl<C: Connect> Connected<C> {
    fn calls(&self) -> Result<Arc<C::Calls>> {
        Ok(self.calls.clone().ok_or("no leader was found yet")?)
    }
}

#[async_trait(?Send)]
impl<C: Connect> Measure for Connected<C> {
    fn name(&self) -> &'static str {
        self.subject.name
    }

    fn about(&self) -> &str {
        &self.subject.about
    }

    fn works(&self) -> &'static [Work] {
        self.subject.works
    }

    async fn fill(&self) -> Result<()> {
        let (calls, keys) = (self.calls()?, self.subject.keys);
        for first in (0..keys).step_by(FILL_IN_FLIGHT as usize) {
            let mut puts = JoinSet::new();
            for key in first..keys.min(first + FILL_IN_FLIGHT) {
                puts.spawn(put(Arc::clone(&calls), key));
            }
            while let Some(done) = puts.join_next().await {
                done??;
            }
        }
        Ok(())
    }

    async fn probe(&mut self) -> Result<u64> {
        let leader = self.subject.system.leader().await?;
        if leader != self.leader || self.calls.is_none() {
            self.calls = Some(Arc::new(self.subject.system.connect(leader).await?));
            self.leader = leader;
        }
        let calls = self.calls()?;
        for work in [Work::Put, Work::Get].into_iter().filter(|work| self.works().contains(work)) {
            C::Calls::call(&calls, work, 0, 1).await?;
        }
        Ok(leader)
    }

    async fn round(&self, work: Work, load: &Load) -> Result<Round> {
        let (calls, callers) = (self.calls()?, load.clients.max(1));
        let before = self.subject.system.cost();
        let call = move |random| {
            let calls = Arc::clone(&calls);
            async move { C::Calls::call(&calls, work, random, callers).await }
        };
        let mut round = load.round(call).await?;
        round.add_cost(self.subject.system.cost().since(before));
        Ok(round)
    }
}

/// Writes one key, with several attempts.
async fn put<C: Calls>(calls: Arc<C>, key: u64) -> Called {
    let mut done = Ok(());
    for _ in 0..FILL_ATTEMPTS {
        done = C::call(&calls, Work::Put, key, 1).await;
        if done.is_ok() {
            break;
        }
    }
    done
}
