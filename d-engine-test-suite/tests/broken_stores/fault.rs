//! Selects the toy stores' fault: per thread or, in a process started by the suite, from the environment.

use std::cell::Cell;
use std::sync::LazyLock;

pub(crate) const VARIABLE: &str = "D_ENGINE_TOY_FAULT";

macro_rules! faults {
    ($($fault:ident)*) => {
        /// What a toy does wrong.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(crate) enum Fault {
            None,
            $($fault,)*
        }

        impl Fault {
            pub(crate) fn name(self) -> String {
                format!("{self:?}")
            }

            fn named(name: &str) -> Self {
                $( if name == stringify!($fault) { return Self::$fault; } )*
                Self::None
            }
        }
    };
}

faults! {
    FlushDoesNotSync
    FlushKeepsSomeInMemory
    OpenShowsWhatIsNotDurable
    TornTailIsKept
    TornTailIsRefused
    DamageIsTakenForATornTail
    FailedSyncIsRetried
    FailureIsForgotten
    SecondOpenIsAllowed
    FullDiskPoisons
    PurgeGivesNothingBack
    PurgeBoundaryIsForgotten
    LastIndexIsWrongAfterAPurge
    TruncateIsNotWritten
    ReplaceLeavesAStaleSuffix
    BatchIsWrittenInHalves
    ResetWipesTheVote
    VoteIsNotSynced
    UnreadableVoteIsNone
    ReplaceAllIsNotAtomic
    EmptyValueIsLost
    MarkerIsApartFromTheData
    SnapshotTakesAnyLabel
    FailedSaveOfTheVoteIsRepeated
    EmptyEntryEndsTheLog
    LongRecordIsUnreadable
    KindIsForgotten
    BatchHasOneTerm
    CacheKeepsWhatWasReplaced
    ReadersSeeHalfABatch
    ReadsAreNotChecked
    MissingVoteIsNone
    FirstOpenWritesInPlace
    SecondProcessIsAllowed
    LockOutlivesItsProcess
    OnlyTheNewestFileIsSynced
    NewNameIsNotSynced
    ValueLengthHasTwoBytes
    LongBatchIsCut
    ViewHasTheKeysAlone
    InstallKeepsNewerValues
    MarkerHasNoTerm
    FlushPanics
    PurgeUncoversReplacedEntries
    PurgeUncoversDiscardedEntries
    PurgeUncoversResetEntries
    DeleteUncoversTheOlderValue
    LargeBatchIsSortedUnstably
    LargeChunkHasResponsesOutOfOrder
    LargeChunkIsAppliedOutOfOrder
    LastEntryIsReappliedAfterAReopen
    MalformedSnapshotMovesTheMarker
    FlushReadsTheMarkerLate
    TemporaryFileMustBeNew
    FlushForgetsAConcurrentWrite
    FlushJoinsAnEarlierFlush
    HugeRecordIsNotSynced
    HugeBatchIsWrittenInHalves
    ReadersSeeHalfAHugeBatch
    PromiseIsWithdrawn
    ViewBlocksTheFlush
    SnapshotLinksALiveFile
    CheckpointLinksALiveFile
    SnapshotHasASymbolicLink
    ChecksumOmitsAFile
    InstallEmptiesTheStateFirst
    InstallMovesAFile
    InstalledFileIsWritten
    CancellationIsIgnored
    CancelledSnapshotSucceeds
    QueriedIndexIsInASecondBatch
    DigestedIndexIsInASecondBatch
    FailedCommitIsSwallowed
    FailedReadIsAResponse
    SnapshotOmitsExistingRows
    DigestOmitsExistingRows
    InstallKeepsExistingRows
}

thread_local! {
    static FAULT: Cell<Fault> = const { Cell::new(Fault::None) };
}

/// The toys of this thread have this fault from now on.
pub(crate) fn set(fault: Fault) {
    FAULT.set(fault);
}

/// Whether the toys have this fault.
pub(crate) fn is(fault: Fault) -> bool {
    static OF_PROCESS: LazyLock<Fault> =
        LazyLock::new(|| std::env::var(VARIABLE).map_or(Fault::None, |name| Fault::named(&name)));
    [FAULT.get(), *OF_PROCESS].contains(&fault)
}

/// Applies a batch in two steps. The pause between them lets a reader run even when no CPU is free.
pub(crate) fn in_halves<T>(mut batch: Vec<T>, mut apply: impl FnMut(Vec<T>)) {
    let second = batch.split_off(batch.len() / 2);
    apply(batch);
    std::thread::sleep(std::time::Duration::from_millis(1));
    apply(second);
}

/// Whether the toys have this fault, and a batch of `len` items is large enough to trigger it.
pub(crate) fn is_huge(fault: Fault, len: usize) -> bool {
    is(fault) && len > 4_096
}

/// Applies a batch in two steps, with a pause that takes most of the time of the call.
pub(crate) fn in_slow_halves<T, E>(batch: &[T], mut apply: impl FnMut(&[T]) -> Result<(), E>) -> Result<(), E> {
    let (first, second) = batch.split_at(batch.len() / 2);
    apply(first)?;
    std::thread::sleep(std::time::Duration::from_secs(2));
    apply(second)
}
