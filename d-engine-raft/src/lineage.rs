//! Detects a node that is *ahead* of its leader's history: it has committed entries that the leader lacks.
//!
//! Leader Completeness (§3.6) rules that out, unless a majority has gone back in time. Such a node may hold the only copy of
//! acknowledged writes, so it stops and keeps its log. `DESIGN.md` says why no correct cluster triggers these checks.

use std::cmp::Ordering;
use std::sync::Arc;

use d_engine_core::LogId;

use crate::raft::Raft;
use crate::{Append, Body, NodeId};

/// How many of the latest terms a lineage lists.
const TERMS_MAX: usize = 64;

/// An outline of a log's history, which outlives the purging of its entries.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Lineage {
    /// An entry that is known to be committed.
    pub committed: LogId,
    /// The latest terms that have entries in the log, oldest first. Any of them may be missing.
    pub terms: Arc<[TermStart]>,
}

/// The point at which a leader continued the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TermStart {
    /// The leader's term.
    pub term: u64,
    /// The entry that precedes its first one.
    pub prev: LogId,
    /// A random number that the leader chose at startup. After a rollback, a second leader can have the same term.
    pub nonce: u64,
}

impl TermStart {
    fn first(&self) -> LogId {
        LogId::new(self.term, self.prev.index.saturating_add(1))
    }
}

/// What a replica knows of its own lineage and its leader's.
#[derive(Debug, Clone)]
pub(crate) struct Lineages {
    nonce: u64,
    /// An index that an earlier run applied. A crash may have set the state machine back since.
    applied_before: u64,
    /// The terms that are known to have committed entries.
    confirmed: Arc<[TermStart]>,
    /// The terms of the latest leader, which may be this node. The last ones may never commit.
    announced: Arc<[TermStart]>,
}

impl Raft {
    /// Keeps the part of an earlier run's record that the log still covers, because a damaged tail may have been discarded.
    pub(crate) fn on_recorded_lineage(&mut self, recorded: &Lineage) {
        let is_kept = |id: LogId| id.index < self.log.purged().index || self.log.id_at(id.index) == Some(id);
        let confirmed = latest(recorded.terms.iter().filter(|start| is_kept(start.first())));
        let applied = confirmed.iter().map(TermStart::first).chain([recorded.committed]);
        let applied_before = applied.filter(|id| is_kept(*id)).map(|id| id.index).max().unwrap_or(0);
        self.lineages =
            Some(Lineages { nonce: self.pre_vote_round, applied_before, confirmed, announced: Arc::default() });
    }

    /// The lineage to record for the next run. It ends at the applied index, because the term in which this node learned of a later
    /// commit may not be durable yet.
    pub(crate) fn lineage_to_record(&self) -> Option<Lineage> {
        let lineages = self.lineages.as_ref()?;
        let committed = self.log.id_at(self.applied.max(lineages.applied_before))?;
        Some(Lineage { committed, terms: Arc::clone(&lineages.confirmed) })
    }

    /// Adds the term of a new leader, before it appends its first entry.
    pub(crate) fn extend_lineage(&mut self) {
        let Some(lineages) = &mut self.lineages else { return };
        let own = TermStart { term: self.term, prev: self.log.last(), nonce: lineages.nonce };
        let is_in_log = |start: &&TermStart| self.log.term_at(start.first().index) == Some(start.term);
        let inherited = lineages.announced.iter().filter(is_in_log);
        lineages.announced = latest(lineages.confirmed.iter().chain(inherited).chain([&own]));
    }

    /// The message with which a leader opens a replication session.
    pub(crate) fn lineage_announcement(&self) -> Option<Body> {
        let terms = Arc::clone(&self.lineages.as_ref()?.announced);
        let committed = self.log.id_at(self.known_commit())?;
        Some(Body::Lineage { cluster: self.identity.cluster, lineage: Lineage { committed, terms } })
    }

    /// Confirms an announced term once one of its entries is applied. By Log Matching, that also confirms the terms before it.
    pub(crate) fn maybe_confirm_lineage(&mut self) {
        let Some(Lineages { confirmed, announced, .. }) = &mut self.lineages else { return };
        let applied_term = self.log.term_at(self.applied);
        if confirmed.last().map(|start| start.term) < applied_term
            && let Some(position) = announced.iter().position(|start| Some(start.term) == applied_term)
        {
            *confirmed = latest(confirmed.iter().chain(&announced[..=position]));
        }
    }

    /// Compares the history of `from`, the leader of `term`, with this node's.
    ///
    /// A rolled-back majority may be in an earlier term than this node, whose response would then force an election that it could
    /// win. A node without a leader therefore checks such a sender too, but only against what the sender has committed.
    pub(crate) fn on_lineage(&mut self, from: NodeId, term: u64, cluster: u128, lineage: Lineage) {
        let is_current = term > self.term || term == self.term && self.leader.is_none_or(|leader| leader == from);
        if cluster == 0 || cluster != self.identity.cluster || !is_current && self.leader.is_some() {
            return;
        }
        let Lineage { committed, terms } = lineage;
        let mut binding = terms.iter().filter(|start| is_current || start.prev.index < committed.index);
        let conflict = binding.find_map(|start| self.conflict_with_term(start));
        if let Some(conflict) = conflict.or_else(|| self.conflict_with_entry(committed)) {
            return self.stop_as_ahead(from, term, &conflict);
        }
        if term > self.term {
            self.adopt_term(term);
        }
        if let Some(lineages) = self.lineages.as_mut().filter(|_| is_current) {
            lineages.announced = terms;
        }
    }

    fn conflict_with_term(&self, start: &TermStart) -> Option<String> {
        if self.confirmed_terms().iter().any(|own| own.term == start.term && own != start) {
            return Some(format!("has entries from a second election for term {}", start.term));
        }
        self.conflict_with_entry(start.prev).or_else(|| self.conflict_with_entry(start.first()))
    }

    /// Checks the entries of the current leader. They are the only evidence if its lineage was lost.
    pub(crate) fn conflict_with_append(&self, append: &Append) -> Option<String> {
        let commit = self.known_commit();
        let overlap = append.entries.iter().map(|entry| entry.id()).take_while(|id| id.index <= commit);
        std::iter::once(append.prev).chain(overlap).find_map(|id| self.conflict_with_entry(id))
    }

    /// Describes the conflict if no log can have both `theirs` and this node's committed entries. Terms never decrease along a log,
    /// so an entry before the purge boundary or after the commit index can conflict too.
    pub(crate) fn conflict_with_entry(&self, theirs: LogId) -> Option<String> {
        let nearest = self.log.id_at(theirs.index.max(self.log.purged().index).min(self.known_commit()))?;
        let conflicts = |own: LogId| match theirs.index.cmp(&own.index) {
            Ordering::Less => theirs.term > own.term,
            Ordering::Equal => theirs.term != own.term,
            Ordering::Greater => theirs.term < own.term,
        };
        let is_purged = theirs.index < nearest.index;
        let mut outline = self.confirmed_terms().iter().flat_map(|start| [start.prev, start.first()]);
        (conflicts(nearest) || is_purged && outline.any(conflicts)).then(|| format!("has entry {theirs}"))
    }

    fn confirmed_terms(&self) -> &[TermStart] {
        self.lineages.as_ref().map_or(&[], |lineages| &lineages.confirmed)
    }

    pub(crate) fn stop_as_ahead(&mut self, leader: NodeId, term: u64, conflict: &str) {
        let committed = self.log.id_at(self.known_commit()).unwrap_or_default();
        self.is_ahead = true;
        self.fail(format!(
            "this node is ahead of its leader's history: it has committed entry {committed}, but node {leader}, the leader of \
             term {term}, {conflict}. A majority was probably restored from older copies. Keep this node's data directory, \
             which may hold the only copy of acknowledged writes, and follow \"A member ahead of its leader\" in docs/disaster.md"
        ));
    }

    /// The highest index that this node has ever known to be committed.
    fn known_commit(&self) -> u64 {
        self.lineages.as_ref().map_or(self.commit, |lineages| self.commit.max(lineages.applied_before))
    }
}

fn latest<'a>(starts: impl Iterator<Item = &'a TermStart>) -> Arc<[TermStart]> {
    let mut starts: Vec<_> = starts.copied().collect();
    starts.sort_by_key(|start| start.term);
    starts.dedup_by_key(|start| start.term);
    starts[starts.len().saturating_sub(TERMS_MAX)..].into()
}
