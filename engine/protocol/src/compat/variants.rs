//! The enums within requests and answers. An older peer could not decode a new variant, so it does not compile until it
//! has a feature in the request table or in `answer_levels`.

use crate::*;

keyraft_core::released_variants! {
    AddressState: Held | HeldWithoutQuorum | Ready | Unable;
    AdoptionOutcome: Adopted | Present | MemberOnly | Skipped;
    AuditHeadRequest: Store | Get;
    BatchPart: Generate | GeneratePair | Create | CreatePair;
    Caveat: Unconfirmed | TokenLimit | Doubtful;
    CeremonyStep: Show | Examine | Prepare | Check | Receive | CleanUp | Report | RetireTransportKey
        | SetTransportKey | Erased;
    CertificateSource: Issue | Existing;
    Channel: Heartbeat | Bulk | Calls | Slot | Recovery | Comparison;
    Compared: Imported | Dropped | Kept | Cannot;
    ConflictAnswer: State | Labels | Compared;
    ConflictRequest: State | Labels | Compare;
    CoverageState: Present | Pending | Excluded | Failed | Unknown;
    DamagedPart: Envelope | TokenCopy | File;
    Dependence: OneSocket | FixedList | OlderRelease;
    DependencyKind: Keys | Mechanisms | Creation | OwnKeys | Unused;
    DomainChange: Add | Remove;
    EnrollmentPurpose: Add | Renew;
    EventLevel: Info | Warning | Error;
    ExpiryKind: KmipAuthority | KmipPort | KmipOwn | Client | Overlap | OverlapUnused;
    FailureKind: BadRequest | Forbidden | NotFound | Refused | Pkcs11 | Expired | NotPrimary | NoQuorum | Deadline
        | TokenFailed | NotInSync | Busy | Stopping | Internal | Standby | MemberLost | Suspect | Unsupported;
    JoinKind: NewMember | NewToken;
    JoinRequest: Open | Prove | Greet | WithSecret;
    KeyAdoptionAnswer: Listed | Adopted;
    KeyRef: Object | Session;
    LastLease: Unused | Valid | Expired | Released | WithoutQuorum;
    ListedState: InSync | OutOfSync | Standby;
    LockAnswer: Status | Begun | Applied | Cancelled;
    ObjectStatus: Held | Dropped | Refused | Failing;
    OwnList: Objects | Fenced | Clients;
    OwnListRequest: Objects | Clients;
    PeerAnswer: Empty | Invited | IsRemoved | Enrolled | AskPrimary | Later | Refused | NeedsApproval;
    PeerRequest: Invite | IsRemoved | Enroll;
    Persistence: Replicated | Session | Protected;
    ProcessRequest: Call | Identify | Introduce;
    ProcessVerdict: Accepted | Pending | Copy;
    RaftCall: Append | Vote | PreVote | Transfer | Snapshot | Compared;
    Request: Member | Client | Join | Process;
    RetryAdvice: Fail | RetrySame | RetryElsewhere;
    RotationAnswer: Confirmed | Rewrapped | Resealed;
    RotationRequest: Confirm | Rewrap | Reseal;
    ScrubAnswer: Status | Begun | Running | Ended;
    ServiceState: Active | TakenOver | Waiting | Unable;
    SlotName: Default | Member | Partition;
    StreamAction: Update | Finish;
    StreamStep: Begin | Continue | Close;
    TokenHealth: Healthy | Failed;
}
