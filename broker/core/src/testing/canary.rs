//! Canaries: deliberate bugs, each of which breaks one rule of the broker, to test that the cluster simulator notices.
//!
//! They exist only with the cargo feature `canary`, which also enables the engine's canaries and prevents a release build of
//! `ringfence`. Without it every hook is a constant `false`. `tests/README.md` says how to run them
//! and how to add one.

/// A deliberate bug, named after what is missing or wrong.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Canary {
    /// A new follower truncates to its own high watermark instead of asking the leader where the logs diverge.
    CutToWatermark,
    /// The leader epochs in fetch requests and responses are not checked.
    UnfencedFetch,
    /// A follower's durable end counts regardless of its epoch, and of whether its log matches the leader's.
    UnmatchedAck,
    /// A follower joins the ISR on reaching the high watermark, even if that is below the start of the leader's epoch.
    JoinsBelowEpochStart,
    /// A proposed ISR stops counting although the controller has not responded to it.
    ForgottenProposal,
    /// A fetch offset beyond the leader's log end is rejected as out of range before divergence is checked.
    RangeBeforeDivergence,
    /// A replica that left an ISR below `min.insync.replicas` stays eligible after the minimum is lowered.
    EligibleBelowMinimum,
    /// Cancelling a reassignment deletes the added replicas, even if only they are in sync.
    DropsNeededCopy,
    /// A replica that resyncs on the same connection keeps the progress that the leader recorded before the resync.
    DroppedCopyCounts,
    /// A follower does not lower its high watermark when it truncates.
    WatermarkOutlivesCut,
    /// An unknown producer starts at the first sequence that arrives, instead of its lowest.
    StrangersAtOnce,
    /// When all replicas have lost their tails, the last ISR member is elected, even if another has a longer log.
    LastBackLeads,
    /// After a cluster-wide power cut, the first ISR member is elected although its disk may have lost the last
    /// records.
    CutReplicaLeads,
    /// A fenced replica resyncs within an epoch in which it has fetched, so the leader may remember its old progress.
    AnewWhereItSpoke,
    /// The active controller keeps making decisions after its metadata store was restored from a backup.
    BackupUnnoticed,
    /// A leader acknowledges records that it accepted during its controller session, even after the session has
    /// expired.
    AckPastSession,
    /// A follower whose log diverges below its log start continues from that log start, which leaves a gap.
    GapBelowStart,
    /// An electable replica that cannot read its log at the truncation point truncates further than necessary.
    DeepCutInSync,
    /// A controller that is partitioned from most brokers keeps making decisions.
    DecidesAlone,
    /// Producer ids derive from the data directory alone, so a restored one repeats them.
    ProducerIdsFromDisk,
    /// A start without a clean shutdown is trusted unless the machine rebooted, though the directory may be a snapshot.
    SnapshotTrusted,
    /// A clone of a running broker's directory is mistaken for a restart of that broker.
    CloneDisplacesOwner,
    /// DeleteRecords is acknowledged before the followers have moved their log starts.
    TrimAckedByLeaderAlone,
    /// DeleteRecords waits without end for a live replica outside the ISR.
    TrimAwaitsOutsider,
    /// An empty follower refuses the batch in which its leader's log starts.
    StartInsideBatchIgnored,
    /// A replica that cannot truncate below damage stays eligible, and so is never allowed to truncate further.
    DamagedStaysEligible,
    /// Each broker applies its own topic defaults.
    BrokersKeepOwnDefaults,
    /// The group coordinator responds before its records are committed.
    GroupRespondsBeforeCommit,
    /// A new group coordinator loads only up to the high watermark that it knows.
    GroupLoadStopsAtWatermark,
    /// A new group coordinator discards what precedes a compacted range, as if the log were trimmed there.
    GroupTrimsSnapshot,
    /// A classic group's generations are not stored.
    GroupForgetsGeneration,
    /// A KIP-848 member gets a partition that another one has not released.
    GroupAssignsUnreleased,
    /// A follower keeps its log although its leader has purged tombstones that it never received.
    FollowerMissesTombstones,
    /// A leader whose disk is full keeps its partitions.
    ExhaustedLeaderStays,
    /// `max.message.bytes` of the offsets topic also applies to the tombstones of stored records.
    LimitAppliesToStoredGroups,
    /// Followers record only epochs that have records, and count towards the high watermark before they have accepted
    /// the leader's epoch.
    FollowersSkipEmptyEpochs,
    /// A comparison takes the best candidate, though another replica has accepted a later epoch.
    CandidateBeatsLaterEpoch,
    /// The winner of a comparison keeps its own log start.
    WinnerKeepsLogStart,
    /// A comparison of tiered logs knows only their local starts.
    ComparisonIgnoresRemoteStart,
    /// A replica of a tiered log joins the ISR once it has the leader's local start.
    JoinsBelowRemoteStart,
    /// A leader that stops acknowledges the trim of a tiered log by the local starts alone.
    StoppingLeaderAcksTrim,
    /// The only candidate is elected unverified while other replicas are down.
    LoneCandidateLeads,
    /// Restored metadata is used without the brokers' copies.
    RestoreIgnoresCopies,
    /// Retention and compaction continue while brokers that may have newer settings are absent.
    RetentionBeforeReconciliation,
    /// A failed replica is deleted although the only other copy, the leader's, may be damaged.
    ResyncTrustsLoneLeader,
    /// A failed replica is deleted after the leader has served its records from memory, although they are damaged on disk.
    ResyncTrustsLeaderCache,
    /// A replica keeps fetching from the old leader while its own leader epoch is being written.
    NewLeaderKeepsFetching,
    /// The transaction coordinator responds and writes markers before its records are committed.
    TransactionActsBeforeCommit,
    /// A leader appends the batches of older transactional clients without asking the coordinator.
    TransactionSkipsAdmission,
    /// A committed fetch reads up to the high watermark.
    CommittedReadPassesStableOffset,
    /// A new group coordinator takes the offsets of open and aborted transactions as committed.
    GroupLoadIgnoresTransactions,
    /// A write is acknowledged although the coordinator has not stored that its partition is part of the transaction.
    AckBeforeRegistration,
    /// A leader never asks the coordinator about an open transaction.
    LeadersNeverInquire,
    /// A transaction coordinator refuses requests and resolves inquiries without a write that proves it is not deposed.
    DeposedCoordinatorResponds,
    /// A late copy of a marker ends the producer's next transaction.
    LateMarkerEndsNext,
    /// EndTxn of an earlier epoch ends the open transaction.
    EndIgnoresEpoch,
    /// A new transaction coordinator writes no markers for the decisions that it loads.
    LoadSkipsMarkers,
    /// The coordinator forgets a decision once its markers are appended.
    MarkerAckedBeforeCommit,
    /// ListOffsets passes a marker that is not committed.
    LookupPassesUncommittedMarker,
    /// A repeated deletion of a replica is retried after the partition was assigned to the broker again.
    LateDeletionHitsSuccessor,
    /// The balancer removes a replica without adding its successor.
    BalancerRemovesFirst,
    /// A decommissioned broker is unregistered as soon as its moves have started.
    DecommissionEndsEarly,
    /// A follower serves consumers up to its log end.
    FollowerServesUncommitted,
    /// A batch whose registration fails after its append gets an error that means "not stored".
    UnregisteredBatchRefused,
    /// So does a batch whose leader is deposed or fenced after its append.
    AppendedBatchRefused,
    /// So does an offset commit whose coordinator stalls or is deposed after its append.
    AppendedCommitRefused,
    /// A leader checks a producer's sequence as if the batches that its recovery lost had never been written.
    SequenceIgnoresLostBatches,
    /// A follower truncates committed records once it has left the ISR.
    StopEndsOutsideIsr,
    /// A replica that was absent at an election truncates its divergent tail without saving it.
    TruncatesWithoutSaving,
    /// After a clean shutdown the logs are trusted, even if they no longer end where they did.
    ShutdownTrustsAnyLogs,
    /// A restarted leader is verified and repaired only up to the high watermark that it had stored.
    RepairEndsAtStaleWatermark,
    /// A stopped follower resyncs once its leader has deleted the offsets at which the logs differ.
    StopEndsAtLogStart,
    /// A failed replica is deleted without a check that the leader has its last committed record.
    ResyncSkipsComparison,
    /// The controller shrinks an ISR to one broker without a fresh heartbeat from it.
    ShrinksToSilentBroker,
    /// The controller adopts stored defaults only now and then, so a later change of a topic overtakes them.
    TopicChangeOvertakesDefault,
    /// A change of settings, users or ACLs is acknowledged before the brokers have applied it.
    ResponsePrecedesEffect,
    /// One change during a recovery makes a broker discard its newer settings, users and ACLs.
    HigherSerialReplacesCopy,
    /// A topic that was changed during a recovery gets none of the settings in a late copy.
    AlteredTopicIgnoresCopy,
    /// A broker's retention and durability stop applying when it is removed or rebuilt.
    DefaultsLeaveWithBroker,
    /// A broker forgets offsets, producers and deleted objects by its own settings, although another's keep them.
    LifetimesAreLocal,
    /// Any restart confirms the clock of the start before it.
    RestartConfirmsClock,
    /// A `min.insync.replicas` that nobody chose stays as it was when the default changes.
    MinIsrIgnoresDefault,
    /// A broker without a session goes on deleting by the retention that it knows.
    RetentionOutlivesSession,
    /// A topic's new retention is acknowledged while a live broker has the old one.
    RetentionAckedAtCommit,
    /// A deletion of ACLs during a recovery spares those that only a late copy has.
    LateAclOutlivesRevocation,
    /// So does the deletion of a user.
    LateUserOutlivesRevocation,
    /// A late copy restores the replicas from before a move that has finished since.
    LateCopyUndoesMove,
    /// A move that is cancelled during a recovery drops its new replicas before the logs are compared.
    CancelPrecedesComparison,
    /// A follower continues a copy although its leader has since removed the tombstones that a failed repair left.
    UncleanCopyContinues,
    /// A merged copy does not tell where a move began, so a cancellation keeps replicas that the move added.
    MergeForgetsOrigin,
    /// A late copy cancels the drains that were requested since the recovery began.
    LateCopyUndoesDrain,
    /// A late copy makes the recovery wait for a broker that was removed since.
    LateCopyUndoesRemoval,
    /// A recovery ignores the kept defaults in the brokers' copies.
    DefaultsLeaveWithStore,
    /// A late copy also replaces the defaults that were kept since the recovery began.
    LateCopyDropsKeptDefaults,
    /// A password that is set to its value in a restored store yields to a late copy.
    LateCopyUndoesPassword,
    /// A topic's new `durability` is acknowledged while a live broker has the old one.
    DurabilityAckedAtCommit,
    /// So is its `min.insync.replicas`.
    MinIsrAckedAtCommit,
    /// A follower assumes that equal epochs and offsets mean equal records.
    SkipsForkCheck,
    /// A fork check skips the batches that one read has failed to return.
    ForkCheckSkipsErrors,
    /// A follower that was absent keeps uncommitted batches that it cannot compare, because its leader has compacted them.
    ForkCheckTrustsCompacted,
    /// A follower gives up its side of a fork in an earlier epoch, although the leader has not committed the other side.
    EarlierForkFollowsLeader,
    /// A divergent tail is truncated without the batches that one read has failed to return.
    SaveSkipsErrors,
    /// A divergent tail is saved only up to its first unreadable batch.
    SaveEndsAtDamage,
    /// A fork check passes when I/O errors have kept it from comparing the last batches.
    ForkCheckPassesUnread,
    /// The broker with the slowest disk counts as slow, however slow the others are.
    SlowestBrokerIsSlow,
    /// A voter is elected like an ISR member, without a comparison.
    VoterLeadsUncompared,
    /// One voter's report is enough for an election.
    LoneVoterLeads,
    /// A quorum ends although an ISR member lacks records of earlier epochs.
    QuorumEndsBelowEpochStart,
    /// A commit skips a follower although the quorum is about to end.
    QuorumSkipsWhileEnding,
    /// A leader sends uncommitted records before every voter has confirmed its log.
    UnconfirmedTailIsSent,
    /// A quorum ends without a live voter that has yet to confirm the leader's log.
    QuorumEndsUnconfirmed,
    /// A follower joins the ISR before the other candidates have confirmed the leader's log.
    JoinPrecedesConfirmation,
    /// A follower that was left behind takes what both logs have committed for equal.
    CommittedForkPasses,
    /// The controller overlooks that a drive has a new id.
    IgnoresDriveId,
    /// A drive that was offline is trusted when it returns after a clean shutdown.
    TrustsReturnedDrive,
    /// An empty directory takes the place of a drive unasked.
    EmptyDirectoryIsDrive,
    /// One slow drive takes all partitions away from its broker.
    SlowDriveEvictsBroker,
    /// A candidate passes its fork check although it cannot read its own last batches.
    CandidateTrustsUnreadTail,
    /// An acknowledgement is confirmed before the share group's coordinator has committed it.
    ShareConfirmsBeforeStore,
    /// The coordinator stores a share group's state for a leader whose token is void.
    ShareStoreIgnoresToken,
    /// Locked records are stored as finished.
    ShareStoresLocksAsFinished,
    /// Closing a share session releases the locks of all members.
    ShareCloseReleasesAll,
    /// A share group gets aborted records under `read_committed`.
    ShareDeliversAborted,
    /// A share group's locks never expire.
    ShareLocksNeverExpire,
    /// A follower with records that its leader lacks reports nothing until the leader commits others.
    ForkAwaitsIdleLeader,
    /// Brokers do not tell a new controller the heartbeat counts of the others, so it overlooks a rollback.
    CountsEndWithController,
    /// A leader that has forgotten records still counts as a verified voter.
    DisputedLeaderIsTrusted,
    /// A repair also gives up the part of a damaged range that a follower has.
    GivesUpPartialCopy,
    /// A rolled-back leader wins every comparison with the only other voter.
    ForkOutvotesLastVoter,
    /// A follower that may have been restored replaces an unreadable leader without a comparison.
    UnverifiedFollowerTakesOver,
    /// A repair gives up offsets before the followers have been asked for them.
    GivesUpUnasked,
    /// A damaged leader stays although only another ISR member can bring the ISR up to its minimum.
    DamagedLeaderBlocksIsr,
    /// A batch is acknowledged although it is damaged or given up.
    AcknowledgesGivenUp,
    /// A failed write is reported before registration, which the controller takes for a loss of records.
    EarlyWriteFailureIsLoss,
    /// A repair gives up offsets that a follower could not read during an outage of its disk.
    GivesUpDuringOutage,
    /// A repair gives up offsets that a follower lacked before the operator's request.
    GivesUpOnOldResponse,
    /// A repair gives up offsets that the leader can read again after an outage of its disk.
    GivesUpOwnCopy,
    /// A repair gives up a whole damaged range, of which a follower lacks only the beginning.
    GivesUpBeyondSharedDamage,
    /// A producer's retry is stored although the original may return from a copy that is damaged for now.
    SequenceIgnoresDamagedCopy,
    /// A share group applies `share.auto.offset.reset` to a partition that was added to one of its topics.
    ShareResetsAddedPartition,
    /// A share group has no start offset in a partition until a member fetches that one.
    ShareStartsOnlyFetched,
    /// A candidate that started on an empty mount point is eligible again, whichever directory it has.
    AnyDirectoryIsReinstated,
    /// The controller's own broker has a full session, although the next controller waits only briefly for it.
    ControllersBrokerHasFullSession,
    /// A broker applies changed defaults to its topics before the controller has said where they are overruled.
    TopicsPrecedeProfile,
    /// A link is compared with the fastest other link, not with its own usual round trip.
    DistanceIsSlowness,
    /// A peer counts as silent after a fixed time, however late it has been responding.
    SilenceIgnoresJitter,
    /// A single broker that does not hear the controller deposes it.
    OneWitnessDeposes,
    /// A controller declares its deposed predecessor's broker dead while that may still have a lease, and so a session.
    SuccessorIgnoresLease,
    /// A broker counts as slow for the load that its return causes.
    RejoiningIsSlowness,
    /// Eviction leaves an ISR in a single rack.
    EvictionIgnoresRacks,
    /// Eviction goes on although the slowness follows the leadership.
    EvictionChasesLoad,
    /// A broker that fills its link by catching up is evicted.
    CatchingUpIsSlowness,
    /// A broker is in sync and leads before the others can connect to it.
    DialingOutProvesReach,
    /// Each broker applies its own `log.cleanup.policy`.
    CleanupDefaultIsLocal,
    /// A manifest counts as confirmed without a look at its neighbours.
    ManifestSkipsListing,
    /// A leader writes to the bucket after its successor has.
    DeposedLeaderUploads,
    /// An object enters the manifest whatever its checksum.
    UploadIsNotVerified,
    /// Records from the bucket are served whatever their checksum.
    DownloadIsNotChecked,
    /// Records of open transactions are uploaded.
    UploadPassesStableOffset,
    /// DeleteRecords raises only the local start.
    DeletionSkipsBucket,
    /// Objects that no manifest names are never deleted.
    OrphansStay,
    /// A new replica knows only the producers of the local tail.
    TailLacksProducers,
    /// Every new leader waits for the bucket.
    LeaderAwaitsBucket,
    /// The winner of an unclean election reuses offsets that the bucket has.
    UncleanLeaderSkipsBucket,
    /// Retention by size counts an object's own bytes among those that remain.
    BucketKeepsTooLittle,
    /// A small produce passes the queued batches of a wide one to the same partition.
    SlicedProduceIsOvertaken,
    /// The partitions of a topic that do not fit into a turn's slice of its update keep their roles.
    SlicedUpdateEndsEarly,
    /// The next page of an update begins after the record that did not fit.
    PagedUpdateSkipsRecord,
    /// A broker reports its logs at an early page of an update, while it still has its old roles.
    EarlyPageReportsLogs,
    /// Any response renews an expired session, although the broker still has its old roles.
    SessionResumesWithOldRoles,
    /// One of the deferred partitions of a link is not fetched.
    DeferredFetchIsForgotten,
    /// A member gets the partitions of its next target while the other members' targets are still being stored.
    SlicedAssignmentGrantsEarly,
    /// One broker's `log.cleanup.policy=compact` applies to all.
    CompactOutranksDelete,
    /// A new topic is tiered in whatever bucket its leader sees.
    AnyBucketIsTrusted,
    /// A follower drops records without a look at its own broker's bucket.
    FollowerTrustsLeadersBucket,
    /// A partition without a manifest counts as having no history.
    AbsenceIsEmptyHistory,
    /// A leader uploads to a copy of the bucket that lacks confirmed objects.
    ConfirmedEndIsForgotten,
    /// A log is compared with the bucket by its epochs alone.
    EqualEpochsProveEqualLogs,
    /// A broker from a backup takes writes without a look at the bucket.
    RestoredLeaderSkipsBucket,
    /// A follower takes a pushed part of a fetch that it has replaced.
    ReplacedPartIsAppended,
    /// A follower takes a pushed part that does not begin at its log end.
    GapIsAccepted,
    /// A follower never returns credit.
    CreditIsKept,
    /// A follower announces no window.
    FetchNeverStaysOpen,
    /// A full bucket is freed before the followers know the new start.
    FullBucketIsFreedEarly,
    /// What a follower has appended from a push counts as synced.
    AppendedCountsAsSynced,
    /// A replica catches up in pieces of one size, whatever its distance and its producers.
    CatchUpIgnoresDistance,
    /// The high watermark never waits for a follower that is about to join the ISR.
    JoinerIsNeverAwaited,
    /// A follower waits for ever for a bad sector of its leader, which only its own copy can repair.
    FollowerAwaitsBadSector,
    /// Before each step of a truncation, a fork check waits again for records that it knows to be unreadable.
    ForkCheckForgetsErrors,
    /// A follower that cannot read its last batches stays eligible, and so may never truncate them.
    UnreadTailStaysEligible,
    /// A follower that cannot read its last batches waits for their commit, although each commit needs it.
    UnreadTailBlocksCommit,
    /// A new leader takes every log start in the bucket for inherited, so its sweeps keep deleted objects.
    EveryStartIsInherited,
    /// Retention by size deletes from the bucket by an estimate of the records that are not uploaded yet.
    BucketTrustsEstimatedSize,
    /// A committed fetch goes on past a listed transaction whose abort marker is purged.
    PurgedMarkerHidesCommits,
    /// A new controller takes a broker that lost power for a survivor, and does not wait for the others.
    UnverifiedBrokerEndsWait,
    /// A recovery adopts the deletions and the shorter limits of metadata that the replicas have not followed.
    RecoveryAdoptsDeletions,
    /// The controller merges a clone's copy of the metadata before it refuses the clone.
    RefusedCloneIsMerged,
    /// A copy of a cluster changes the bucket that the original holds.
    CopySharesBucket,
    /// The objects of trimmed or expired records get no grace period.
    ReleasedObjectsGoAtOnce,
    /// The objects of a deleted topic get no grace period.
    DeletedTopicGoesAtOnce,
    /// A tiered topic is deleted before its newest records are uploaded.
    DeletionSkipsUpload,
    /// The deletion of a tiered topic leaves a transaction open, which holds back its last upload.
    DeletionLeavesTransactionOpen,
    /// DeleteRecords deletes records of a tiered topic before they are uploaded.
    TrimSkipsUpload,
    /// Metadata from a backup deletes by its own settings, although the bucket has newer ones.
    BackupOverrulesBucket,
    /// The controller stores a planned election without waiting for the leader.
    ElectionIgnoresHandover,
    /// A leader that hands over reports that it is ready before its ISR has its last records.
    HandoverSkipsCommit,
    /// The controller stores a planned election while the followers are still receiving a backlog.
    HandoverDropsBacklog,
    /// The controller replaces a slow leader that still works as in a failover.
    EvictionSkipsDrain,
    /// A leader whose hold has ended by itself acknowledges records that its successor may lack.
    LapsedHoldAcknowledges,
    /// A leader that hands over goes on appending.
    HandoverKeepsAppending,
    /// A leader holds its writes for as long as the controller stays silent.
    HoldNeverEnds,
    /// A coordinator that hands over goes on taking requests.
    CoordinatorKeepsWriting,
    /// A coordinator's successor loads nothing before its election.
    SuccessorLoadsLate,
    /// A coordinator's successor serves from what it has loaded beforehand, without the last records.
    SuccessorSkipsLastRecords,
    /// A broker that is about to lead refuses requests.
    NextLeaderRefuses,
    /// Backlogs that exceed a shard's budget wait for the few bytes of its followers' fetches.
    BacklogsLockBudget,
    /// Parked fetches keep the budget from the produces that they wait for.
    LongPollsKeepBudget,
    /// A shard whose backlogs are large goes on emptying the socket of each new sender.
    CrowdIsReadAtOnce,
    /// One partition's burst takes the whole window of a link, whatever that carries.
    BurstFillsWindow,
    /// A follower outside the ISR paces the records that commits wait for like its backlog.
    JoinerPacesAwaitedRecords,
    /// A replica that was just removed is added again in the same leader epoch.
    ReadmissionKeepsEpoch,
    /// A leader waits for `min.insync.replicas` members, although its partition has fewer replicas.
    MinIsrExceedsReplicas,
    /// A partition with fewer replicas than `min.insync.replicas` commits with whichever of them are in sync.
    ThinPartitionCommitsAlone,
    /// A broker goes by its own clock although most brokers have another time.
    OwnClockOutvotesMajority,
    /// A broker that starts without a setting takes the shorter retention that remains.
    AbsenceShortensRetention,
    /// An import is appended wherever the log ends.
    ImportIgnoresLogEnd,
    /// A mirror's fetches lack the epoch of the copy's last batch.
    MirrorSendsNoEpoch,
    /// A mirror copies the records of aborted transactions.
    MirrorCopiesAborted,
    /// A mirror passes a gap of a compacted topic however long it was behind.
    MirrorMissesTombstones,
    /// A group's offset is copied although the copy ends before it.
    MirroredGroupPassesCopy,
    /// Brokers apply a copy's retention whatever its source keeps.
    CopyExpiresByItself,
    /// A mirror deletes what has expired in a copy whatever its source keeps.
    MirrorExpiresBeyondSource,
    /// A condemned tail counts as gone without a look at the log.
    TailIsReleasedUnseen,
    /// A reversed partition is copied on although it has records that its source lacks.
    TailNeedsNoDecision,
    /// A leader truncates a tail while the other replicas, which have it, stay candidates.
    TruncationKeepsCandidates,
}

#[cfg(feature = "canary")]
thread_local! {
    static CANARY: std::cell::Cell<Option<Canary>> = const { std::cell::Cell::new(None) };
}

impl Canary {
    /// Enables a bug for all code on this thread, or disables it with `None`.
    #[cfg(feature = "canary")]
    pub fn set(canary: Option<Canary>) {
        CANARY.set(canary);
    }

    /// Whether this bug is switched on; never without the feature `canary`.
    #[inline(always)]
    #[must_use]
    pub fn is_on(self) -> bool {
        #[cfg(feature = "canary")]
        return CANARY.get() == Some(self);
        #[cfg(not(feature = "canary"))]
        false
    }
}
