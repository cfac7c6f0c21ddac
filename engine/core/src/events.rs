//! The events in the log. Each has a code in the field `code`, which never changes its meaning and is never
//! used for another event. docs/reference/events.md explains them for the operator.

use crate::limits;

macro_rules! events {
    ($($(#[$doc:meta])* $name:ident = $number:literal;)*) => {
        /// An event in the log. docs/reference/events.md explains its meaning and what to do.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Event { $($(#[$doc])* $name,)* }

        impl Event {
            /// All events, by code.
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            /// Its code, such as `KR1001`.
            pub const fn code(self) -> &'static str {
                match self { $(Self::$name => concat!("KR", $number),)* }
            }

            /// Its name in docs/reference/events.md.
            pub const fn name(self) -> &'static str {
                match self { $(Self::$name => stringify!($name),)* }
            }
        }
    };
}

// A code is never removed or reused. Add new ones at the end of their group.
events! {
    // 10: the primary and the log
    /// This member has become the primary.
    BecamePrimary = "1001";
    /// Another member has become the primary.
    PrimaryChanged = "1002";
    /// This member knows of no primary.
    PrimaryUnknown = "1003";
    /// A member's data was rolled back to an older state.
    DataRolledBack = "1004";
    /// Such a member was removed from the group.
    RolledBackMemberRemoved = "1005";
    /// A background task of the member has failed.
    BackgroundTaskFailed = "1006";
    /// Raft did not stop cleanly.
    RaftStopFailed = "1007";
    /// Unused envelopes could not be deleted from the disk.
    ContentsNotDeleted = "1008";
    /// This member started a new cluster epoch, by `force-quorum` or with the offline recovery key.
    EpochForced = "1009";
    /// This primary has transferred the leadership to another member.
    LeadershipTransferred = "1010";
    /// The leader changes often.
    LeaderChangesOften = "1011";
    /// A member has applied other entries than the group.
    HistoryConflict = "1012";
    /// This member has the group's history again.
    HistoryConflictEnded = "1013";
    /// A restored group and its former members run at the same time.
    OtherEpochRuns = "1014";

    // 11: members and the in-sync set
    /// A member is about to be in sync.
    JoiningInSync = "1101";
    /// A member is in the in-sync set.
    JoinedInSync = "1102";
    /// A member has left the in-sync set.
    LeftInSync = "1103";
    /// A member replicates the log.
    LogMemberAdded = "1104";
    /// A member does not replicate the log any more.
    LogMemberRemoved = "1105";
    /// A member has a vote.
    VoterPromoted = "1106";
    /// The group has confirmed this member's state.
    StateConfirmed = "1107";
    /// This member is importing many keys.
    CatchingUp = "1108";
    /// It has imported them.
    CaughtUp = "1109";
    /// An object could not be imported or deleted.
    ObjectNotReconciled = "1110";
    /// A requested full comparison is complete.
    SynchronizeDone = "1111";
    /// A change of the voters that an earlier primary started is finished.
    VoterChangeFinished = "1112";
    /// The vote of a lost voter is given to another member.
    VoterDemoted = "1113";
    /// No active member serves, so this standby member does.
    StandbyActivated = "1114";
    /// An active member serves, so this standby member does not any more.
    StandbyDeactivated = "1115";
    /// The changes to this member's own slot were undone or applied to the group.
    LocalChangesResolved = "1116";
    /// Fencing is enabled: keys are used only with a valid lease.
    FencingEnabled = "1117";
    /// This member could not store on disk that fencing is enabled.
    FencingNotSaved = "1118";
    /// The group has a higher feature level.
    FeatureLevelRaised = "1119";
    /// This member could not store the feature level on disk.
    FeatureLevelNotSaved = "1120";
    /// Another member has a new address.
    MemberMoved = "1155";
    /// A copy of a member is running, and is refused.
    CopyRefused = "1156";
    /// This process is a copy of a member.
    ProcessIsCopy = "1157";
    /// The others reach this member at another address than the advertised one.
    AdvertisedAddressUnused = "1158";
    /// A member joins a group in which former members have left places.
    VacantPlaces = "1165";

    // 12: tokens
    /// This member's token failed.
    TokenFailed = "1201";
    /// A member's token is healthy again.
    TokenRecovered = "1202";
    /// A member has a new token.
    TokenReplaced = "1203";
    /// Partly created objects were removed.
    PartialObjectsRemoved = "1204";
    /// A partly created token is removed.
    UnfinishedTokenRemoved = "1205";
    /// It could not be removed.
    UnfinishedTokenNotRemoved = "1206";
    /// A temporary session object could not be removed from the token.
    SessionObjectNotDestroyed = "1207";
    /// The token hangs while it is being closed.
    TokenNotClosed = "1208";
    /// A copy of a deleted object stays in the token until the member's process exits.
    DeletedCopyNotDestroyed = "1209";
    /// The member waits for its token.
    WaitingForToken = "1250";
    /// A refused PIN could not be recorded.
    RefusedPinNotRecorded = "1251";

    // 13: admission and authentication
    /// A member was admitted.
    MemberAdmitted = "1301";
    /// A join was refused because of its invitation.
    InvitationRefused = "1302";
    /// A join was refused during the handshake.
    HandshakeRefused = "1303";
    /// An application or an operator has a certificate.
    ClientCertified = "1304";
    /// A connection was refused because of the caller's data about itself.
    ConnectionRefused = "1305";
    /// A connection was refused because of its certificate.
    CertificateRefused = "1306";
    /// A connection was refused because of its cluster epoch.
    OldEpochRefused = "1307";
    /// A removed member is still running.
    RemovedMemberRuns = "1308";
    /// Unauthenticated callers use all connections that are reserved for them.
    UnauthenticatedConnectionLimit = "1309";
    /// A caller has a member's certificate, but not its token.
    TokenNotProved = "1310";
    /// A connection was closed because its caller sent invalid data.
    InvalidDataReceived = "1311";
    /// A caller sent a request that its kind of caller may not send.
    RequestRefused = "1312";
    /// A machine without a member waits for its peers.
    WaitingForPeers = "1313";
    /// A caller has not proved the join secret.
    JoinSecretRefused = "1314";
    /// A dead member was removed for an empty one with its name.
    NamesakeReplaced = "1315";
    /// A removed member joins again.
    JoiningAgain = "1316";

    // 14: logins
    /// A PIN is locked for a client.
    LoginLocked = "1401";
    /// A login with a JWT or a certificate was refused.
    LoginRefused = "1402";
    /// The keys of an issuer of JWTs could not be fetched.
    IssuerKeysNotFetched = "1403";
    /// The group has refused a login or a renewal that this member accepted without a quorum.
    HeldLoginEnded = "1404";

    // 15: the disk
    /// The disk is full.
    DiskFull = "1501";
    /// The store refuses all writes after an error.
    StoreStopped = "1502";
    /// The thread that writes the log has failed.
    LogWriterFailed = "1503";
    /// The watermarks could not be written during shutdown.
    MarksNotWritten = "1504";
    /// An incomplete entry at the end of the log was removed at the start.
    LogTailTruncated = "1505";
    /// The data directory is full, read-only or hangs: another member should be the primary.
    DiskUnhealthy = "1506";
    /// Purged objects or earlier versions of keys are still in this member's files.
    ErasurePostponed = "1507";
    /// A full disk has refused a change, so the earlier contents of a partition's values were dropped.
    EarlierContentsDropped = "1508";
    /// This member has verified all its envelopes, and the copies in its token.
    ScrubFinished = "1560";
    /// It cannot continue with that now.
    ScrubInterrupted = "1561";
    /// A damaged envelope, file or copy in the token was repaired.
    DamageRepaired = "1562";
    /// One could not be repaired.
    DamageNotRepaired = "1563";

    // 16: connections
    /// Members cannot connect to this member.
    ListenerFailed = "1601";
    /// Other users cannot use the socket.
    SocketNotAccessible = "1602";
    /// New connections cannot be accepted for now.
    AcceptFailed = "1603";
    /// A member cannot be reached.
    ConnectFailed = "1604";
    /// The handler of a request has failed.
    HandlerPanicked = "1605";
    /// An answer could not be encoded.
    AnswerNotSent = "1606";
    /// A connection of an application was refused because no thread could be started.
    ThreadNotStarted = "1607";
    /// A request that may have crashed another member is tried at this one.
    RequestAfterLoss = "1608";
    /// The member waits for an address to listen on.
    WaitingForAddress = "1609";
    /// The member may open few files, so it accepts fewer connections.
    FewFileDescriptors = "1610";

    // 17: the process
    /// The member is running.
    MemberRunning = "1701";
    /// The member is ready to serve.
    MemberReady = "1702";
    /// The member is shutting down.
    MemberStopping = "1703";
    /// The member was shut down.
    MemberStopped = "1704";
    /// A task of the member does not end.
    TaskNotStopped = "1705";
    /// The check at the start has a warning.
    CheckWarning = "1706";
    /// The check at the start found a problem.
    CheckFailed = "1707";
    /// systemd could not be notified.
    SystemdNotNotified = "1708";
    /// Signals cannot be received.
    SignalsNotReceived = "1709";
    /// The port for monitoring is open.
    MetricsServed = "1710";
    /// The port for monitoring was closed.
    MetricsFailed = "1711";
    /// The system cannot start a thread that would end a hanging process.
    ExitThreadNotStarted = "1712";
    /// The member's process crashed and is started again.
    MemberRestarted = "1713";
    /// A test has enabled a deliberate defect.
    DefectEnabled = "1714";
    /// The member's memory could not be locked.
    MemoryNotLocked = "1715";
    /// The files in `member.client_folder` cannot be updated.
    ClientFolderNotUpdated = "1716";

    // 18: virtual addresses
    /// This member holds a virtual address.
    AddressHeld = "1801";
    /// This member has released a virtual address.
    AddressReleased = "1802";
    /// This member cannot hold a virtual address, and is passed over.
    AddressUnavailable = "1803";
    /// No primary answers, and this member holds a virtual address without a lease.
    AddressHeldWithoutQuorum = "1804";
    /// A virtual address could not be removed. The kernel ends it with its lease.
    AddressNotReleased = "1805";

    // 20: rotation of the SMK
    /// The group has a new generation of the SMK and the envelope key.
    GenerationInstalled = "2001";
    /// This member has imported a new generation.
    GenerationImported = "2002";
    /// Nothing needs an old generation any more, and the group has retired it.
    GenerationRetired = "2003";
    /// This member has removed a retired generation from its token and its data directory.
    GenerationDestroyed = "2004";
    /// A step in the rotation of the SMK or of a key ring failed, and is tried again.
    RotationDelayed = "2005";
    /// A public key or a new generation in the store has a wrong MAC, and is not used.
    RotationRecordAltered = "2006";
    /// A session object with CKA_TRUSTED was refused, because a removed member could have forged it.
    TrustedSessionObjectRefused = "2007";
    /// A ceremony has begun.
    CeremonyBegun = "2010";
    /// This member's token has generated its one-time transport key.
    TransportKeyGenerated = "2011";
    /// This member's token has received the locked SMK, and destroyed its transport key.
    LockedSmkReceived = "2012";
    /// The answer of a ceremony was applied. A rotation runs on until all keys are rewrapped.
    CeremonyApplied = "2013";
    /// This member's token has no transport key or opened SMK of a ceremony any more.
    CeremonyKeysDestroyed = "2014";
    /// A ceremony has finished its work, was cancelled, has expired or has lost its receivers.
    CeremonyEnded = "2015";
    /// This member has destroyed a locked SMK that was retired or never installed.
    LockedSmkDestroyed = "2016";
    /// This member has replaced the transport key from before the group was locked.
    TransportKeyReplaced = "2017";
    /// This member's token would let a stolen host take locked keys.
    TokenHasWaysOut = "2018";
    /// This member could not examine its token or destroy a key in it, and tries again.
    LockStepFailed = "2019";

    // 21: certificates and cloning domains
    /// The group has a new CA.
    AuthorityRotated = "2101";
    /// This member has a new certificate.
    CertificateRenewed = "2102";
    /// A certificate or the CA could not be replaced.
    RenewalFailed = "2103";
    /// The files of the KMIP or HTTP port have PEM blocks that it does not use.
    PortBlocksUnused = "2104";
    /// The KMIP or HTTP port has a new certificate.
    PortCertificateReplaced = "2105";
    /// The KMIP or HTTP port cannot replace its certificate.
    PortCertificateKept = "2106";
    /// A TLS handshake failed at the KMIP or HTTP port.
    PortHandshakeFailed = "2107";
    /// The loss of a member would leave members without a common cloning domain.
    DomainsDoNotOverlap = "2110";
    /// A cloning domain was added to this member, or removed from it.
    DomainsChanged = "2111";
    /// The added cloning domains were lost with the member's previous token.
    DomainsLost = "2112";

    // 22: copies between groups
    /// Objects were cloned for another group.
    ObjectsExported = "2201";
    /// Objects of another group were created in this one.
    ObjectsImported = "2202";
    /// A copy between two groups was refused.
    KeyCopyRefused = "2203";

    // 23: backups, and the adoption of keys
    /// An operator reads a backup from this member.
    BackupBegun = "2301";
    /// This member's store gives no complete backup.
    BackupFailed = "2302";
    /// `backup restore` refuses a file.
    BackupRefused = "2303";
    /// `key adopt` has examined an object of the token.
    ForeignObjectExamined = "2304";
    /// A group of embedded tokens is restored into another token.
    RestoredByValue = "2305";
    /// The group of a member in a program has no recovery key.
    NoRecoveryKey = "2306";

    // 24: members in FIPS mode, and keys on demand
    /// A key was created that some members do not get.
    KeyNotOnAllMembers = "2401";
    /// A key could not be read from the store on demand.
    KeyNotLoaded = "2402";

    // 25: logins and quotas
    /// A client that is not logged in tried to change token objects.
    ChangeWithoutLogin = "2501";
    /// A client has reached one of its quotas.
    QuotaReached = "2502";
    /// A client sent a login ticket that does not prove the PIN.
    TicketNotVerified = "2503";
    /// The hash of a PIN is still encrypted with an older envelope key.
    PinNotReencrypted = "2504";

    // 26: the audit log
    /// The audit log cannot be written.
    AuditNotWritten = "2601";
    /// The audit log is written again.
    AuditResumed = "2602";
    /// Audit records were lost, because the disk was full or too slow for too long.
    AuditRecordsLost = "2603";
    /// The audit log does not match the head that another member holds.
    AuditLogChanged = "2604";
    /// The head of an audit log cannot be compared or stored.
    AuditHeadNotStored = "2605";
    /// An old file of the audit log cannot be deleted.
    AuditNotDeleted = "2606";
    /// The audit log of a member that leaves, or has left, could not be copied.
    AuditNotCopied = "2607";

    // 27: the library
    /// A key of the group could not sign for rustls or rcgen.
    SignatureFailed = "2701";
}

/// A message for the operator about this number of leader changes within [`limits::LEADER_CHANGES_WINDOW`].
pub fn describe_leader_changes(changes: usize) -> String {
    let minutes = limits::LEADER_CHANGES_WINDOW.as_secs() / 60;
    format!(
        "the primary changed {changes} times in {minutes} min: look for an overloaded machine, disk or \
         network"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn event_codes_are_unique_and_ascending() {
        let codes: Vec<&str> = Event::ALL.iter().map(|event| event.code()).collect();
        assert!(codes.windows(2).all(|pair| pair[0] < pair[1]), "{codes:?}");
        assert!(codes.iter().all(|code| code.len() == 6), "{codes:?}");
    }
}
