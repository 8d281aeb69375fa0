//! Deliberate breaches of single rules. The simulator must find each of them; a rule whose breach is never found is not
//! tested. Without the feature `mutants` none can be switched on.

/// One rule to break.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum Mutant {
    /// Break nothing.
    #[default]
    None,
    /// A vote is given before the hard state that says so is durable.
    VoteReplyBeforePersist,
    /// Entries are acknowledged before they are durable.
    AcknowledgeBeforePersist,
    /// The leader counts itself before its own disk has the entries.
    LeaderCountsUnpersisted,
    /// Entries of older terms commit by counting (Figure 8).
    CommitOldTermByCounting,
    /// Votes are given without comparing logs (§3.6.1).
    VoteWithoutLogCheck,
    /// Followers do not check the entry before the new ones.
    AppendWithoutConsistencyCheck,
    /// Followers acknowledge their own last index instead of the end of the message.
    AcknowledgeOwnLastIndex,
    /// Reads do not wait for a confirmation round.
    ReadWithoutRound,
    /// Reads are served before the leader's no-op has committed.
    ReadBeforeNoop,
    /// Acknowledgements held back for the disk go out although the term has changed.
    ReleaseHeldAcrossTerms,
    /// Completions of overwritten entries count for their replacements (the ABA of asynchronous appends).
    PersistedByIndexOnly,
    /// A joint configuration decides by its new half alone (§4.3).
    JointUsesOneMajority,
    /// C_new is appended before the joint configuration has committed (§4.3).
    LeaveJointBeforeCommitted,
    /// Changes begin before the leader has committed in its term (the bug of 2015).
    ChangeBeforeOwnTermCommit,
    /// Changes begin before the one before them has committed.
    ChangeFromUncommittedConfig,
    /// A configuration stays in force although its entry was truncated.
    MembershipNotRolledBack,
    /// An installed snapshot does not bring its configuration.
    SnapshotKeepsOldMembership,
    /// The log is purged up to what is applied, not to what the snapshot holds.
    PurgeBeyondSnapshot,
    /// The log is purged although a hold still needs it.
    PurgeIgnoresHolds,
    /// The log is purged before the state machine has installed the snapshot.
    InstallPurgesBeforeMachine,
    /// A snapshot is installed before the term it came in is durable.
    InstallBeforeHardState,
    /// A node that rejoins with an empty disk keeps its incarnation.
    RejoinKeepsIncarnation,
    /// A repair from a peer's snapshot drops the entries after that snapshot.
    RepairDropsLaterEntries,
    /// Another data directory under the same id inherits what its predecessor acknowledged.
    ProgressSurvivesReplacement,
    /// Answers of data directories that the membership does not name are counted.
    CountStrangerIncarnation,
    /// A node whose removal may not have committed does not campaign (§4.2.2).
    RemovedNeverCampaigns,
    /// The lease counts from the confirmation, not from the sending, of a round.
    LeaseFromConfirmation,
    /// A leader that told another one to campaign keeps its lease.
    LeaseSurvivesTransfer,
    /// Voters that hear a leader grant votes to others (§4.2.3).
    NoStickiness,
    /// A voter that has just started does not count as having heard a leader.
    VoteAtStartInsideLease,
    /// Followers commit up to the leader's commit index although their log may differ behind the message.
    CommitBeyondMessageEnd,
    /// Entries are applied before they are durable here.
    ApplyBeforePersisted,
    /// A vote is given when its term is durable; the vote itself follows.
    TermAndVoteSavedApart,
    /// A rejection with a hint counts as an acknowledgement of the hint.
    RejectionMovesMatch,
    /// Reads join the confirmation round that is under way.
    ReadJoinsRoundUnderWay,
    /// Entries of leaders of older terms are accepted.
    AcceptStaleTerm,
    /// A directory that is no member joins although the cluster has another one under its id.
    StrangerAcceptsWelcome,
    /// Votes and acknowledgements leave while an earlier write waits for space.
    PromisesOvertakeFullDisk,
    /// A leader that nobody answers goes on leading (§6.2).
    NoCheckQuorum,
    /// A leader that hands over takes proposals (§3.10).
    TransferTakesProposals,
    /// A rejection's hint moves the next entry to send below what matches.
    HintMovesNextBelowMatch,
    /// Answers of older replication streams move progress.
    OldSessionsCount,
    /// Answers to read questions of an earlier life are taken for answers to those of this one.
    ForeignNonceCounts,
    /// Learners count as voters (§4.2.1).
    LearnersCount,
    /// Followers drop what lies behind the end of a message.
    TruncateWithoutConflict,
    /// A start forgets whom the node voted for.
    VoteForgottenAtStart,
    /// Refused votes are counted like granted ones.
    RefusedVoteCounts,
    /// A learner that has acknowledged nothing is promoted (§4.2.1).
    LearnerPromotedEmpty,
    /// A member whose log is still empty never votes (§3.4).
    EmptyMemberNeverVotes,
    /// A message larger than one read of old entries is asked for again, unchanged, for ever.
    ColdReadCutsMessages,
    /// A founder that is formed again after a loss of power forgets that it may have heard a leader.
    FormationForgetsLeader,
    /// Leases and their protection last for each node's own election timeout, not for the one that all members share.
    OwnTimeoutProtectsLease,
    /// No heartbeat leaves while entries are read that have been purged meanwhile.
    SilentWhileLogIsRead,
    /// A leader that was removed steps down although writes behind its removal have not committed.
    RemovedLeaderForgetsWrites,
    /// A member that never got the first entry is not greeted once that entry is purged.
    PurgedFormationIsForgotten,
    /// Conflicting terms are skipped one a round trip.
    OneTermPerRoundTrip,
    /// Election timeouts that hardly differ stay as they are, however many elections fail.
    TimeoutsWithoutSpread,
    /// A leader hands over after a slow write even if no other voter's disk is faster.
    HandOverToEqualDisk,
    /// A leader keeps its role although its followers commit long before its own disk.
    OutpacedLeaderStays,
    /// A leader hands over only if a single write is late by an election timeout.
    LateWritesDoNotAddUp,
    /// A leader with a stalled disk hands over only if its followers can commit without it.
    StalledLeaderWaitsForCommit,
    /// The election timer does not allow for the time that a vote's fsync takes.
    ElectionIgnoresDiskTime,
    /// The election timer does not back off after failed elections.
    ElectionsWithoutBackoff,
    /// Promotions and leadership transfers do not allow for the time that the target's fsync takes.
    RequestsIgnoreDiskTime,
    /// A follower ignores the bytes of a message from its leader until the message is complete.
    PartialMessageIsSilence,
    /// A follower's response to a partial message confirms the leader's latest round.
    PartialMessageConfirmsReads,
    /// An echo of one confirmation round also confirms the later ones in flight.
    EchoConfirmsLaterRounds,
    /// The response to one read index request also answers the later ones in flight.
    ResponseAnswersLaterRequests,
    /// A read index request replaces the confirmation round although its sender and the leader are not a quorum.
    RequestConfirmsWithoutQuorum,
}

impl Mutant {
    /// Every breach.
    pub const ALL: &'static [Self] = &[
        Self::VoteReplyBeforePersist,
        Self::AcknowledgeBeforePersist,
        Self::LeaderCountsUnpersisted,
        Self::CommitOldTermByCounting,
        Self::VoteWithoutLogCheck,
        Self::AppendWithoutConsistencyCheck,
        Self::AcknowledgeOwnLastIndex,
        Self::ReadWithoutRound,
        Self::ReadBeforeNoop,
        Self::ReleaseHeldAcrossTerms,
        Self::PersistedByIndexOnly,
        Self::JointUsesOneMajority,
        Self::LeaveJointBeforeCommitted,
        Self::ChangeBeforeOwnTermCommit,
        Self::ChangeFromUncommittedConfig,
        Self::MembershipNotRolledBack,
        Self::SnapshotKeepsOldMembership,
        Self::PurgeBeyondSnapshot,
        Self::PurgeIgnoresHolds,
        Self::RejoinKeepsIncarnation,
        Self::RepairDropsLaterEntries,
        Self::InstallPurgesBeforeMachine,
        Self::InstallBeforeHardState,
        Self::ProgressSurvivesReplacement,
        Self::CountStrangerIncarnation,
        Self::RemovedNeverCampaigns,
        Self::LeaseFromConfirmation,
        Self::LeaseSurvivesTransfer,
        Self::NoStickiness,
        Self::VoteAtStartInsideLease,
        Self::CommitBeyondMessageEnd,
        Self::ApplyBeforePersisted,
        Self::TermAndVoteSavedApart,
        Self::RejectionMovesMatch,
        Self::ReadJoinsRoundUnderWay,
        Self::EchoConfirmsLaterRounds,
        Self::ResponseAnswersLaterRequests,
        Self::RequestConfirmsWithoutQuorum,
        Self::AcceptStaleTerm,
        Self::StrangerAcceptsWelcome,
        Self::PromisesOvertakeFullDisk,
        Self::NoCheckQuorum,
        Self::TransferTakesProposals,
        Self::HintMovesNextBelowMatch,
        Self::OldSessionsCount,
        Self::ForeignNonceCounts,
        Self::LearnersCount,
        Self::TruncateWithoutConflict,
        Self::VoteForgottenAtStart,
        Self::RefusedVoteCounts,
        Self::LearnerPromotedEmpty,
        Self::EmptyMemberNeverVotes,
        Self::ColdReadCutsMessages,
        Self::FormationForgetsLeader,
        Self::OwnTimeoutProtectsLease,
        Self::SilentWhileLogIsRead,
        Self::RemovedLeaderForgetsWrites,
        Self::PurgedFormationIsForgotten,
        Self::OneTermPerRoundTrip,
        Self::TimeoutsWithoutSpread,
        Self::HandOverToEqualDisk,
        Self::OutpacedLeaderStays,
        Self::LateWritesDoNotAddUp,
        Self::StalledLeaderWaitsForCommit,
        Self::ElectionIgnoresDiskTime,
        Self::ElectionsWithoutBackoff,
        Self::RequestsIgnoreDiskTime,
        Self::PartialMessageIsSilence,
        Self::PartialMessageConfirmsReads,
    ];
}

impl crate::Config {
    /// Whether this rule is to be broken.
    #[cfg(feature = "mutants")]
    pub(crate) fn breaks(&self, mutant: Mutant) -> bool {
        self.mutant == mutant
    }

    /// Whether this rule is to be broken: never, in this build.
    #[cfg(not(feature = "mutants"))]
    pub(crate) const fn breaks(&self, _mutant: Mutant) -> bool {
        false
    }
}
