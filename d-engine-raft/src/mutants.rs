//! Mutants: deliberate violations of single rules. The simulator must detect each one, because a rule whose violation
//! goes undetected is untested. They can be enabled only with the `mutants` feature.

/// One rule to break.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum Mutant {
    /// Break nothing.
    #[default]
    None,
    /// A vote is granted before it is durable.
    VoteReplyBeforePersist,
    /// Entries are acknowledged before they are durable.
    AcknowledgeBeforePersist,
    /// The leader counts itself before its own disk has the entries.
    LeaderCountsUnpersisted,
    /// Entries from older terms are committed by counting replicas (Figure 8).
    CommitOldTermByCounting,
    /// Votes are granted without comparing logs (§3.6.1).
    VoteWithoutLogCheck,
    /// Followers do not check the entry before the new ones.
    AppendWithoutConsistencyCheck,
    /// Followers acknowledge their own last index instead of the end of the message.
    AcknowledgeOwnLastIndex,
    /// Reads do not wait for a confirmation round.
    ReadWithoutRound,
    /// Reads are served before the leader's no-op has committed.
    ReadBeforeNoop,
    /// Acknowledgements that waited for the disk are sent even though the term has changed.
    ReleaseHeldAcrossTerms,
    /// Completed writes of overwritten entries count for their replacements (the ABA problem of asynchronous appends).
    PersistedByIndexOnly,
    /// A joint configuration needs a majority of only its new half (§4.3).
    JointUsesOneMajority,
    /// C_new is appended before the joint configuration has committed (§4.3).
    LeaveJointBeforeCommitted,
    /// A membership change starts before the leader has committed in its term (the 2015 single-server change bug).
    ChangeBeforeOwnTermCommit,
    /// A membership change starts before the previous one has committed.
    ChangeFromUncommittedConfig,
    /// A configuration stays in force although its entry was truncated.
    MembershipNotRolledBack,
    /// Installing a snapshot does not install its configuration.
    SnapshotKeepsOldMembership,
    /// The log is purged up to the applied index instead of the snapshot's last entry.
    PurgeBeyondSnapshot,
    /// The log is purged although a hold still needs it.
    PurgeIgnoresHolds,
    /// The log is purged before the state machine has installed the snapshot.
    InstallPurgesBeforeMachine,
    /// A snapshot is installed before the term in which it arrived is durable.
    InstallBeforeHardState,
    /// A node that rejoins with an empty disk keeps its incarnation.
    RejoinKeepsIncarnation,
    /// A repair from a peer's snapshot drops the entries after that snapshot.
    RepairDropsLaterEntries,
    /// A new incarnation inherits the match index of the one that it replaces.
    ProgressSurvivesReplacement,
    /// Responses from incarnations that are not in the membership are counted.
    CountStrangerIncarnation,
    /// A node whose removal may not have committed does not campaign (§4.2.2).
    RemovedNeverCampaigns,
    /// The lease starts when a round is confirmed instead of when it is sent.
    LeaseFromConfirmation,
    /// A leader keeps its lease after it tells another node to campaign.
    LeaseSurvivesTransfer,
    /// Voters grant votes although they have recently heard from a leader (§4.2.3).
    NoStickiness,
    /// Startup does not count as hearing from a leader.
    VoteAtStartInsideLease,
    /// Followers commit up to the leader's commit index although their log may differ after the end of the message.
    CommitBeyondMessageEnd,
    /// Entries are applied before they are locally durable.
    ApplyBeforePersisted,
    /// A vote is granted once its term is durable, before the vote itself is.
    TermAndVoteSavedApart,
    /// A rejection with a hint counts as an acknowledgement of the hint.
    RejectionMovesMatch,
    /// Reads join a confirmation round that is already in flight.
    ReadJoinsRoundUnderWay,
    /// Entries from leaders of older terms are accepted.
    AcceptStaleTerm,
    /// A node accepts a welcome that is addressed to a different incarnation.
    StrangerAcceptsWelcome,
    /// Votes and acknowledgements are sent while an earlier write waits for space.
    PromisesOvertakeFullDisk,
    /// A leader does not step down when it loses contact with a quorum (§6.2).
    NoCheckQuorum,
    /// A leader accepts proposals during a leadership transfer (§3.10).
    TransferTakesProposals,
    /// A rejection's hint moves the next index below the match index.
    HintMovesNextBelowMatch,
    /// Responses from older replication sessions advance progress.
    OldSessionsCount,
    /// Responses to read index requests from before a restart are accepted.
    ForeignNonceCounts,
    /// Learners count as voters (§4.2.1).
    LearnersCount,
    /// Followers truncate their log after the end of a message, even without a conflict.
    TruncateWithoutConflict,
    /// A node forgets its vote when it restarts.
    VoteForgottenAtStart,
    /// Refused votes are counted like granted ones.
    RefusedVoteCounts,
    /// A learner that has acknowledged nothing is promoted (§4.2.1).
    LearnerPromotedEmpty,
    /// A member whose log is still empty never votes (§3.4).
    EmptyMemberNeverVotes,
    /// A message that is too large for one read of old entries is retried unchanged forever.
    ColdReadCutsMessages,
    /// A founder that completes its formation again after a power loss forgets that it may have heard from a leader.
    FormationForgetsLeader,
    /// Leases and their protection use each node's own election timeout instead of the shared one.
    OwnTimeoutProtectsLease,
    /// No heartbeat is sent during a read of entries that have since been purged.
    SilentWhileLogIsRead,
    /// A removed leader steps down before the writes that follow its removal have committed.
    RemovedLeaderForgetsWrites,
    /// A member that never received the first entry is not welcomed once that entry is purged.
    PurgedFormationIsForgotten,
    /// Each round trip skips only one conflicting term.
    OneTermPerRoundTrip,
    /// A narrow range of election timeouts does not widen after failed elections.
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
    /// A node that has discarded a damaged tail votes as if it had never held those entries.
    DamagedTailIsTorn,
    /// Any message from a leader ends the doubt about a log.
    ContactEndsDoubt,
    /// The doubt about a log ends once every voter has reported, even if one has a longer log.
    AnyReportsEndDoubt,
    /// A node that starts on an older copy of its directory votes as if it had forgotten nothing.
    CopyIsTrusted,
    /// A copy assumes that its stored term is the latest one that it has known.
    CopyKnowsItsTerm,
    /// A copy follows a leader that has committed nothing without it.
    CopyTrustsAnyLeader,
    /// A leader with a full disk hands over although too few voters can store a vote.
    FullLeaderHandsOverWithoutQuorum,
    /// A node does not compare its leader's lineage with its own.
    LineageIsIgnored,
    /// A transfer holds writes after one pass of its target, however slow. Only the exhaustive search looks for this, so it is not in
    /// [`Mutant::ALL`].
    SlowTargetHoldsWrites,
}

impl Mutant {
    /// Every mutant.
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
        Self::DamagedTailIsTorn,
        Self::ContactEndsDoubt,
        Self::AnyReportsEndDoubt,
        Self::CopyIsTrusted,
        Self::CopyKnowsItsTerm,
        Self::CopyTrustsAnyLeader,
        Self::FullLeaderHandsOverWithoutQuorum,
        Self::LineageIsIgnored,
    ];
}

impl crate::Config {
    /// Whether `mutant` is active.
    #[cfg(feature = "mutants")]
    pub(crate) fn breaks(&self, mutant: Mutant) -> bool {
        self.mutant == mutant
    }

    /// Whether `mutant` is active, which is never the case in this build.
    #[cfg(not(feature = "mutants"))]
    pub(crate) const fn breaks(&self, _mutant: Mutant) -> bool {
        false
    }
}
