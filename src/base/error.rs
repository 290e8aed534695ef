//! Errors that clients can get, with their gRPC codes, HTTP statuses and texts.
//!
//! The texts are exactly etcd's, because clients match on them. So do the command line and other members, which
//! may run another release: a text never changes.
//!
//! Modules below `service` have their own error types for internal failures. Clients always get an [`ApiError`].

use hyper::StatusCode;
use thiserror::Error;

/// Defines [`Code`]. Each row contains the variant, gRPC's number and name, and the HTTP status.
macro_rules! codes {
    ($($code:ident = $number:literal, $name:literal, $http_status:literal;)*) => {
        /// A gRPC status code.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        #[repr(u8)]
        pub(crate) enum Code {
            $($code = $number,)*
        }

        impl Code {
            /// All codes, ordered by number.
            pub(crate) const ALL: [Code; 17] = [$(Code::$code),*];

            /// Returns the name of the code, as in the `grpc_code` label of metrics.
            pub(crate) fn name(self) -> &'static str {
                match self { $(Code::$code => $name,)* }
            }

            /// Returns the HTTP status of the code, as grpc-gateway v2 maps it.
            pub(crate) fn http_status(self) -> u16 {
                match self { $(Code::$code => $http_status,)* }
            }
        }
    };
}

codes! {
    Ok = 0, "OK", 200;
    Canceled = 1, "Canceled", 499;
    Unknown = 2, "Unknown", 500;
    InvalidArgument = 3, "InvalidArgument", 400;
    DeadlineExceeded = 4, "DeadlineExceeded", 504;
    NotFound = 5, "NotFound", 404;
    AlreadyExists = 6, "AlreadyExists", 409;
    PermissionDenied = 7, "PermissionDenied", 403;
    ResourceExhausted = 8, "ResourceExhausted", 429;
    FailedPrecondition = 9, "FailedPrecondition", 400;
    Aborted = 10, "Aborted", 409;
    OutOfRange = 11, "OutOfRange", 400;
    Unimplemented = 12, "Unimplemented", 501;
    Internal = 13, "Internal", 500;
    Unavailable = 14, "Unavailable", 503;
    DataLoss = 15, "DataLoss", 500;
    Unauthenticated = 16, "Unauthenticated", 401;
}

impl Code {
    /// Returns the number that is sent to clients.
    pub(crate) fn number(self) -> u8 {
        self as u8
    }

    /// Returns the reason phrase of the HTTP status. Errors in streams contain it as `http_status`.
    pub(crate) fn http_status_text(self) -> &'static str {
        StatusCode::from_u16(self.http_status()).ok().and_then(|status| status.canonical_reason()).unwrap_or_default()
    }
}

/// An error that a client can get. The `Display` text is sent to the client.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub(crate) enum ApiError {
    #[error("etcdserver: key is not provided")]
    KeyNotProvided,
    /// `ignore_value` or `ignore_lease` is set for a missing key, or an operation of a transaction is empty.
    #[error("etcdserver: key not found")]
    KeyNotFound,
    /// `ignore_value` is set, but the request has a value.
    #[error("etcdserver: value is provided")]
    ValueProvided,
    /// `ignore_lease` is set, but the request has a lease.
    #[error("etcdserver: lease is provided")]
    LeaseProvided,
    /// A transaction has more compares or operations than `--max-txn-ops`.
    #[error("etcdserver: too many operations in txn request")]
    TooManyOps,
    /// A transaction puts a key twice, or puts and deletes it.
    #[error("etcdserver: duplicate key given in txn request")]
    DuplicateKey,
    #[error("etcdserver: invalid sort option")]
    InvalidSortOption,
    /// The encoded proposal is larger than `--max-request-bytes`.
    #[error("etcdserver: request is too large")]
    RequestTooLarge,
    /// The request needs more memory or work than one request may use. The text names the limit and what to do.
    #[error("etcdserver: request exceeds a limit: {0}")]
    LimitExceeded(String),
    /// The number of leases has reached this limit.
    #[error(
        "etcdserver: request exceeds a limit: there are {0} leases, which is the most that can exist at once: revoke \
         some"
    )]
    TooManyLeases(usize),
    /// An addition has found another value in this key.
    #[error("The value of '{0}' is not a whole number.")]
    NotANumber(String),
    /// The sum of an addition to this key is too large.
    #[error("The value of '{0}' would exceed 64 bits.")]
    Overflow(String),
    /// The text has the quoted name, and its revision if that is not the current one.
    #[error("There is nothing to copy or move at {0}. Nothing was written.")]
    SourceMissing(String),
    #[error("'{0}' has a lease. Set 'leases' to keep or to drop it in the copy. Nothing was written.")]
    SourceLeased(String),
    #[error(
        "The lease of '{0}' has ended. Set 'leases' to drop_ended, or put the key into 'except'. Nothing was written."
    )]
    SourceLeaseEnded(String),
    #[error("The destination '{0}' exists. Set 'replace', or choose another name. Nothing was written.")]
    DestinationExists(String),
    /// The sources or the destinations of a txn have this size.
    #[error("The copy or move covers {keys} keys and {bytes} bytes")]
    CopyTooLarge { keys: u64, bytes: u64 },
    #[error(
        "The copy or move changes {keys} keys and {bytes} bytes, but the memory of this member holds about {keys_max} \
         such changes. Take its subfolders one by one, or raise the memory limit. Nothing was written."
    )]
    CopyExceedsMemory { keys: u64, bytes: u64, keys_max: u64 },
    /// The changes of a txn's copies exceed their allowance.
    #[error("Other clients kept changing the folders of the copy or move. Send it again. Nothing was written.")]
    CopyOutgrown,
    /// A later request owns the lease of this one.
    #[error("A later request with the same claim has replaced this one.")]
    Replaced,
    #[error("This Idempotency-Key belongs to another request. Use a new key for each write.")]
    IdempotencyMismatch,
    #[error("The limit idempotency_bytes is used up, so this attempt was not executed. Repeat it with the same key.")]
    IdempotencyTableFull,
    /// The text names the reason.
    #[error("Idempotency-Key is not supported {0}. Nothing was written.")]
    IdempotencyUnsupported(String),
    #[error("This attempt was delayed beyond the life of its Idempotency-Key, so it was not executed.")]
    RequestExpired,
    /// The command was applied, but its response was dropped because too many large responses are waiting for their
    /// clients.
    #[error(
        "etcdserver: the request was applied at revision {revision}, but its response was dropped because too many \
         large responses are pending: read the keys again"
    )]
    AnswerDropped {
        /// Revision of the store after the command.
        revision: i64,
    },
    /// The request body exceeds the size limit that applies to every request.
    #[error("grpc: received message larger than max ({received} vs. {max})")]
    MessageTooLarge {
        /// Size of the body in bytes, as received or announced.
        received: u64,
        /// Largest accepted body, in bytes.
        max: u64,
    },
    #[error("etcdserver: mvcc: required revision has been compacted")]
    Compacted,
    /// The revision of a paged list was compacted between two of its pages.
    #[error("etcdserver: mvcc: required revision has been compacted: begin the list anew")]
    PageExpired {
        /// Oldest revision that can still be read.
        compact_revision: i64,
    },
    /// The continue token is invalid, or it belongs to another request or another cluster.
    #[error(
        "etcdserver: the continue token does not match the request: range, order, filters and revision must be those of the first page"
    )]
    PageTokenInvalid,
    #[error("etcdserver: mvcc: required revision is a future revision")]
    FutureRevision,
    #[error("etcdserver: mvcc: database space exceeded")]
    NoSpace,
    /// The write exceeds the size that a quota allows. The text names the prefix and the limit, and gives advice.
    #[error("etcdserver: mvcc: database space exceeded for {0}, {QUOTA_ADVICE}")]
    QuotaExceeded(String),
    /// The write exceeds the rate that a quota allows. The text names the prefix and the limit.
    #[error("etcdserver: mvcc: database space exceeded for {0}: write less often, {QUOTA_ADVICE}")]
    RateExceeded(String),
    /// A file cannot grow. The text contains the file and the system's error.
    #[error(
        "etcdserver: the disk is full: {0}; writes that need space are refused: free space on the disk, or delete keys \
         and compact"
    )]
    DiskFull(String),
    #[error("etcdserver: requested lease not found")]
    LeaseNotFound,
    #[error("etcdserver: lease already exists")]
    LeaseExists,
    /// The TTL is longer than nine billion seconds.
    #[error("etcdserver: too large lease TTL")]
    LeaseTtlTooLarge,
    #[error("etcdserver: not leader")]
    NotLeader,
    #[error("etcdserver: no leader")]
    NoLeader,
    /// The leader changed while the request was in flight. The outcome of the request is unknown.
    #[error("etcdserver: leader changed")]
    LeaderChanged,
    #[error("etcdserver: server stopped")]
    Stopped,
    /// The request did not finish in time. Its outcome is unknown.
    #[error("etcdserver: request timed out")]
    Timeout,
    /// A linearizable read timed out while it waited for the applied index.
    #[error("etcdserver: request timed out, waiting for the applied index took too long")]
    TimeoutWaitApplied,
    /// The member is overloaded: apply is too far behind the log, or a queue is full. The client should retry later.
    #[error("etcdserver: too many requests")]
    TooManyRequests,
    /// The CORRUPT alarm is raised.
    #[error("etcdserver: corrupt cluster")]
    Corrupt,
    /// The request adds a user without a name.
    #[error("etcdserver: user name is empty")]
    UserEmpty,
    /// The request has no credentials, although authentication is enabled.
    #[error("etcdserver: user name is empty")]
    CredentialsMissing,
    #[error("etcdserver: role name is empty")]
    RoleEmpty,
    #[error("etcdserver: permission not given")]
    PermissionNotGiven,
    /// The change would lock out all users, or its key range is invalid.
    #[error("etcdserver: invalid auth management")]
    InvalidAuthManagement,
    #[error("etcdserver: authentication failed, invalid user ID or password")]
    AuthFailed,
    /// Users or roles changed after the permissions of the request were checked.
    #[error("etcdserver: revision of auth store is old")]
    AuthOldRevision,
    #[error("etcdserver: permission denied")]
    PermissionDenied,
    /// [`ApiError::PermissionDenied`] with the forbidden keys. Not for etcd's API, whose clients compare the text.
    #[error("etcdserver: permission denied: {0}")]
    Forbidden(String),
    /// The store is open, and does not serve this client. The text has the reason and the remedies.
    #[error("etcdserver: permission denied: authentication is disabled, so {0}")]
    NotServed(String),
    #[error("etcdserver: root user does not exist")]
    RootUserNotExist,
    /// Authentication cannot be enabled while the user `root` lacks the role `root`.
    #[error("etcdserver: root user does not have root role")]
    RootRoleNotExist,
    #[error("etcdserver: user name already exists")]
    UserExists,
    #[error("etcdserver: user name not found")]
    UserNotFound,
    #[error("etcdserver: role name already exists")]
    RoleExists,
    #[error("etcdserver: role name not found")]
    RoleNotFound,
    #[error("etcdserver: role is not granted to the user")]
    RoleNotGranted,
    #[error("etcdserver: permission is not granted to the role")]
    PermissionNotGranted,
    #[error("etcdserver: authentication is not enabled")]
    AuthNotEnabled,
    #[error("etcdserver: invalid auth token")]
    InvalidAuthToken,
    /// This member cannot verify OIDC tokens yet.
    #[error("etcdserver: the keys of the token's issuer are unavailable")]
    NoIssuerKeys,
    /// A stream has ended with its OIDC token.
    #[error("etcdserver: the token has expired or lost a permission, resume with a current one")]
    TokenEnded,
    /// The client sent a password for a user that can only log in with a certificate.
    #[error("auth: authentication failed, password was given for no password user")]
    NoPasswordUser,
    #[error("bcrypt: password length exceeds 72 bytes")]
    PasswordTooLong,
    /// This member has no private key, so it can verify tokens but not sign them.
    #[error("auth: token signing attempted with verify-only key")]
    VerifyOnlyKey,
    /// The deadline that the client set (`Grpc-Timeout`) has passed.
    #[error("context deadline exceeded")]
    DeadlineExceeded,
    #[error("etcdserver: given member URLs are invalid")]
    MemberUrlsInvalid,
    #[error("etcdserver: member not found")]
    MemberNotFound,
    #[error("this member was removed from the cluster: start it with --rejoin to add it again")]
    MemberRemoved,
    #[error("etcdserver: member ID already exist")]
    MemberExists,
    #[error("etcdserver: Peer URLs already exists")]
    PeerUrlExists,
    #[error("etcdserver: too many learner members in cluster")]
    TooManyLearners,
    #[error("etcdserver: can only promote a learner member")]
    MemberNotLearner,
    /// The learner to promote is too far behind the leader.
    #[error("etcdserver: can only promote a learner member which is in sync with leader")]
    LearnerNotReady,
    /// Too few of the remaining voters have ever been started, so they could not form a majority.
    #[error("etcdserver: re-configuration failed due to not enough started members")]
    NotEnoughStartedMembers,
    /// After the change of the membership, the reachable voters would not form a majority.
    #[error("etcdserver: unhealthy cluster")]
    UnhealthyCluster,
    /// A change of the membership is not possible in the current state. The text says what to do.
    #[error("{0}")]
    MembershipRefused(String),
    #[error("etcdserver: bad leader transferee")]
    BadLeaderTransferee,
    #[error("etcdserver: wrong downgrade target version format")]
    DowngradeVersionFormat,
    #[error("etcdserver: invalid downgrade target version")]
    DowngradeVersionInvalid,
    #[error("etcdserver: cluster has a downgrade job in progress")]
    DowngradeInProgress,
    /// The action of a downgrade request is unknown.
    #[error("etcdserver: unknown method")]
    UnknownMethod,
    /// The health service of gRPC does not know the service that the client asked for.
    #[error("unknown service")]
    UnknownService,
    /// The backend file is busy with other work, such as compactions or defragmentations.
    #[error("etcdserver: too many requests wait for the backend file")]
    BackendBusy,
    /// The backend file could not be defragmented. Its contents are unchanged.
    #[error("etcdserver: defragmentation failed: {0}")]
    DefragmentFailed(String),
    /// The request body does not match its schema. The text says where.
    #[error("{0}")]
    Malformed(String),
    /// The path does not exist. The field contains advice, which is appended to etcd's text.
    #[error("Not Found{0}")]
    NoSuchPath(String),
    #[error("Method Not Allowed: use POST")]
    MethodNotAllowed,
    /// The request uses a feature that the server does not have. The text says which.
    #[error("{0}")]
    Unimplemented(String),
    /// The client disconnected while it waited.
    #[error("context canceled")]
    Canceled,
    #[error("election: no leader")]
    NoElectionLeader,
    /// Only the current leader of an election may proclaim a value.
    #[error("election: not leader")]
    NotElectionLeader,
    #[error("\"leader\" field must be provided")]
    LeaderKeyNotProvided,
    /// The lease expired while its client waited for a lock.
    #[error("mutex: session is expired")]
    LockSessionExpired,
    /// The lease of a candidate expired while it waited. In this case, etcd reports that the candidate was elected.
    #[error("election: session is expired")]
    CandidateSessionExpired,
    /// The request waits for keys that the user may not watch, or may no longer watch. The text says why.
    #[error("{0}")]
    WatchRefused(String),
    /// Data on disk could not be read. The text names the place, and the member's log has more details.
    #[error("etcdserver: {0}")]
    DataLoss(String),
    /// A bug in the server. The text is meant for the operator.
    #[error("etcdserver: internal error: {0}")]
    Internal(String),
}

/// The end of each refusal by the quota of a prefix.
pub(crate) const QUOTA_ADVICE: &str = "or raise the limit with revgate quota set";

/// Returns the name of a key for an error. A long name is cut.
pub(crate) fn shown_name(name: &[u8]) -> String {
    const SHOWN_BYTES_MAX: usize = 256;
    let (shown, rest) = name.split_at(name.len().min(SHOWN_BYTES_MAX));
    String::from_utf8_lossy(shown).into_owned() + if rest.is_empty() { "" } else { "..." }
}

impl ApiError {
    /// Returns true if a write that failed with this error has changed nothing. After any other error, the outcome is
    /// unknown: the write may have been applied, or may still be applied.
    pub(crate) fn is_refusal(&self) -> bool {
        let is_interrupted = matches!(
            self,
            Self::Stopped | Self::LeaderChanged | Self::Timeout | Self::DeadlineExceeded | Self::Canceled
        );
        !is_interrupted && !matches!(self, Self::AnswerDropped { .. } | Self::DataLoss(_) | Self::Internal(_))
    }

    /// Returns the HTTP status of the error. This is the status of its code, except where HTTP has a more specific one.
    pub(crate) fn http_status(&self) -> u16 {
        match self {
            ApiError::PageExpired { .. } => 410,
            ApiError::CredentialsMissing => 401,
            _ => self.code().http_status(),
        }
    }

    /// Returns the gRPC code of the error.
    ///
    /// etcd returns some errors without a code, so clients get Unknown (HTTP 500), as for internal errors. revgate
    /// returns a specific code for each of them.
    pub(crate) fn code(&self) -> Code {
        match self {
            ApiError::KeyNotProvided
            | ApiError::KeyNotFound
            | ApiError::ValueProvided
            | ApiError::LeaseProvided
            | ApiError::TooManyOps
            | ApiError::DuplicateKey
            | ApiError::InvalidSortOption
            | ApiError::RequestTooLarge
            | ApiError::LimitExceeded(_)
            | ApiError::TooManyLeases(_)
            | ApiError::NotANumber(_)
            | ApiError::Overflow(_)
            | ApiError::SourceLeased(_)
            | ApiError::CopyTooLarge { .. }
            | ApiError::CopyExceedsMemory { .. }
            | ApiError::Replaced
            | ApiError::IdempotencyMismatch
            | ApiError::MemberUrlsInvalid
            | ApiError::DowngradeVersionFormat
            | ApiError::DowngradeVersionInvalid
            | ApiError::UserEmpty
            | ApiError::CredentialsMissing
            | ApiError::RoleEmpty
            | ApiError::PermissionNotGiven
            | ApiError::InvalidAuthManagement
            | ApiError::AuthFailed
            | ApiError::AuthOldRevision
            | ApiError::PageTokenInvalid
            | ApiError::NoPasswordUser
            | ApiError::PasswordTooLong
            | ApiError::UnknownMethod
            | ApiError::LeaderKeyNotProvided
            | ApiError::Malformed(_) => Code::InvalidArgument,
            ApiError::MessageTooLarge { .. }
            | ApiError::NoSpace
            | ApiError::QuotaExceeded(_)
            | ApiError::RateExceeded(_)
            | ApiError::IdempotencyTableFull
            | ApiError::CopyOutgrown
            | ApiError::BackendBusy
            | ApiError::DefragmentFailed(_)
            // Clients back off after this code (HTTP 429), but give up or fail over after Unknown, which etcd returns.
            | ApiError::TooManyRequests => Code::ResourceExhausted,
            ApiError::Compacted
            | ApiError::PageExpired { .. }
            | ApiError::FutureRevision
            | ApiError::LeaseTtlTooLarge => Code::OutOfRange,
            ApiError::LeaseNotFound
            | ApiError::SourceMissing(_)
            | ApiError::SourceLeaseEnded(_)
            | ApiError::NoSuchPath(_)
            | ApiError::MemberNotFound
            | ApiError::NoElectionLeader
            | ApiError::UnknownService => Code::NotFound,
            ApiError::MemberExists
            | ApiError::DestinationExists(_)
            | ApiError::PeerUrlExists
            | ApiError::TooManyLearners
            | ApiError::MemberNotLearner
            | ApiError::LearnerNotReady
            | ApiError::MemberRemoved
            | ApiError::MembershipRefused(_)
            | ApiError::IdempotencyUnsupported(_)
            | ApiError::BadLeaderTransferee
            | ApiError::DowngradeInProgress
            | ApiError::NotEnoughStartedMembers
            | ApiError::VerifyOnlyKey
            | ApiError::NotElectionLeader
            | ApiError::LockSessionExpired
            | ApiError::CandidateSessionExpired
            | ApiError::LeaseExists
            | ApiError::NotLeader
            | ApiError::RootUserNotExist
            | ApiError::RootRoleNotExist
            | ApiError::UserExists
            | ApiError::UserNotFound
            | ApiError::RoleExists
            | ApiError::RoleNotFound
            | ApiError::RoleNotGranted
            | ApiError::PermissionNotGranted
            | ApiError::AuthNotEnabled => Code::FailedPrecondition,
            ApiError::PermissionDenied
            | ApiError::Forbidden(_)
            | ApiError::NotServed(_)
            | ApiError::WatchRefused(_) => Code::PermissionDenied,
            ApiError::InvalidAuthToken => Code::Unauthenticated,
            ApiError::NoLeader
            | ApiError::LeaderChanged
            // A full disk is temporary, and other members may have space: clients should retry, possibly elsewhere.
            | ApiError::DiskFull(_)
            | ApiError::AnswerDropped { .. }
            | ApiError::RequestExpired
            | ApiError::NoIssuerKeys
            | ApiError::TokenEnded
            | ApiError::UnhealthyCluster
            | ApiError::Stopped
            | ApiError::Timeout
            | ApiError::TimeoutWaitApplied => Code::Unavailable,
            ApiError::Corrupt | ApiError::DataLoss(_) => Code::DataLoss,
            ApiError::DeadlineExceeded => Code::DeadlineExceeded,
            ApiError::MethodNotAllowed | ApiError::Unimplemented(_) => Code::Unimplemented,
            ApiError::Canceled => Code::Canceled,
            ApiError::Internal(_) => Code::Internal,
        }
    }
}
