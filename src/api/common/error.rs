//! Errors of the administration APIs, with Kafka's error codes and messages.

use milepost_cluster::dynamic_config::DynamicConfigError;
use milepost_cluster::metadata::{MetadataError, RootRejection};
use milepost_types::BrokerId;
use milepost_wire::protocol::{ErrorCode, StrBytes, TopicRef};

/// An error for a part of a request: Kafka's error code, and a message for the user.
#[derive(Debug, Clone, thiserror::Error)]
pub enum AdminError {
    #[error(transparent)]
    Cluster(#[from] MetadataError),
    #[error("{0}")]
    InvalidTopic(String),
    #[error("This server does not host this topic ID.")]
    UnknownTopicId,
    #[error("{0}")]
    InvalidPartitions(String),
    #[error("{0}")]
    InvalidReplicationFactor(String),
    #[error("{0}")]
    InvalidConfig(String),
    #[error("{0}")]
    InvalidRequest(String),
    #[error("The throttling quota has been exceeded.")]
    ThrottlingQuotaExceeded,
    #[error("{0}")]
    PolicyViolation(&'static str),
    #[error("Topic '{0}' already exists.")]
    TopicExists(String),
    #[error("The topic '{0}' does not exist.")]
    UnknownTopic(String),
    #[error("{0}")]
    InvalidUpdateVersion(String),
    #[error("{0}")]
    UnsupportedVersion(String),
    /// The operation has begun and continues in the background.
    #[error("The operation did not finish within the request's timeout. It continues in the background.")]
    TimedOut,
    #[error("The request was sent to an endpoint of type BROKER, but a CONTROLLER endpoint is required")]
    MismatchedEndpointType,
    #[error("Unsupported endpoint type {0}")]
    UnsupportedEndpointType(i8),
    #[error("{0}")]
    InvalidReplicaAssignment(String),
    #[error("The cluster id is {0}.")]
    InconsistentClusterId(String),
    #[error("Broker {0} is already a voter.")]
    DuplicateVoter(BrokerId),
    #[error("Broker {0} with this directory id is not a voter.")]
    VoterNotFound(BrokerId),
    #[error("Voters cannot be configured. They are three live brokers, in distinct zones if possible.")]
    VotersNotConfigurable,
    /// Kafka's SECURITY_DISABLED.
    #[error("{0}")]
    SecurityDisabled(&'static str),
    #[error("Topic authorization failed.")]
    TopicAuthorizationFailed,
    #[error("Group authorization failed.")]
    GroupAuthorizationFailed,
    #[error("Cluster authorization failed.")]
    ClusterAuthorizationFailed,
    #[error("{0}")]
    UnacceptableCredential(&'static str),
    #[error("Unknown SCRAM mechanism")]
    UnknownScramMechanism,
    #[error("Attempt to delete a user credential that does not exist")]
    UnknownCredential,
    #[error("A user credential cannot be altered twice in the same request")]
    DuplicateCredential,
    #[error(
        "The change is in effect, but the log archive did not get it in time, so a restore may undo it. Repeat the \
         request to wait again."
    )]
    NotArchived,
    #[error(
        "Nothing was changed: while the log archive is stalled, no topic enters the journal or stops being strict."
    )]
    ClassNotChanged,
    #[error(
        "The format level was raised, but the log archive is not complete, so the cluster cannot be restored yet. Check \
         the object store and that all shards have a leader. Repeat the request to wait again."
    )]
    ArchiveIncomplete,
    #[error("There is no such deleted topic, or it was purged. See `milepost topics list --deleted`.")]
    NotRetained,
}

impl From<RootRejection> for AdminError {
    /// For changes that would be rejected by the root shard, so that they need not be proposed.
    fn from(rejection: RootRejection) -> AdminError {
        AdminError::Cluster(rejection.into())
    }
}

impl From<DynamicConfigError> for AdminError {
    fn from(error: DynamicConfigError) -> AdminError {
        match error {
            DynamicConfigError::InvalidConfig(message) => AdminError::InvalidConfig(message),
            DynamicConfigError::InvalidRequest(message) => AdminError::InvalidRequest(message),
        }
    }
}

impl AdminError {
    pub fn code(&self) -> ErrorCode {
        match self {
            AdminError::Cluster(e) => match e {
                MetadataError::Rejected(rejection) => rejection_error_code(*rejection),
                MetadataError::StateFull(_) => ErrorCode::PolicyViolation,
                // The change was not applied. Admin clients look up the controller and retry.
                MetadataError::Unavailable => ErrorCode::NotController,
                MetadataError::OutcomeUnknown => ErrorCode::RequestTimedOut,
            },
            AdminError::InvalidTopic(_) => ErrorCode::InvalidTopic,
            AdminError::UnknownTopicId => ErrorCode::UnknownTopicId,
            AdminError::InvalidPartitions(_) => ErrorCode::InvalidPartitions,
            AdminError::InvalidReplicationFactor(_) => ErrorCode::InvalidReplicationFactor,
            AdminError::InvalidConfig(_) => ErrorCode::InvalidConfig,
            AdminError::InvalidRequest(_) => ErrorCode::InvalidRequest,
            AdminError::UnsupportedVersion(_) => ErrorCode::UnsupportedVersion,
            AdminError::ThrottlingQuotaExceeded => ErrorCode::ThrottlingQuotaExceeded,
            AdminError::PolicyViolation(_) => ErrorCode::PolicyViolation,
            AdminError::TopicExists(_) => ErrorCode::TopicAlreadyExists,
            AdminError::UnknownTopic(_) | AdminError::NotRetained => ErrorCode::UnknownTopicOrPartition,
            AdminError::InvalidUpdateVersion(_) => ErrorCode::InvalidUpdateVersion,
            AdminError::TimedOut
            | AdminError::NotArchived
            | AdminError::ClassNotChanged
            | AdminError::ArchiveIncomplete => ErrorCode::RequestTimedOut,
            AdminError::MismatchedEndpointType => ErrorCode::MismatchedEndpointType,
            AdminError::UnsupportedEndpointType(_) => ErrorCode::UnsupportedEndpointType,
            AdminError::InvalidReplicaAssignment(_) => ErrorCode::InvalidReplicaAssignment,
            AdminError::InconsistentClusterId(_) => ErrorCode::InconsistentClusterId,
            AdminError::DuplicateVoter(_) => ErrorCode::DuplicateVoter,
            AdminError::VoterNotFound(_) => ErrorCode::VoterNotFound,
            AdminError::VotersNotConfigurable => ErrorCode::InvalidRequest,
            AdminError::SecurityDisabled(_) => ErrorCode::SecurityDisabled,
            AdminError::TopicAuthorizationFailed => ErrorCode::TopicAuthorizationFailed,
            AdminError::GroupAuthorizationFailed => ErrorCode::GroupAuthorizationFailed,
            AdminError::ClusterAuthorizationFailed => ErrorCode::ClusterAuthorizationFailed,
            AdminError::UnacceptableCredential(_) => ErrorCode::UnacceptableCredential,
            AdminError::UnknownScramMechanism => ErrorCode::UnsupportedSaslMechanism,
            AdminError::UnknownCredential => ErrorCode::ResourceNotFound,
            AdminError::DuplicateCredential => ErrorCode::DuplicateResource,
        }
    }

    /// Adds the topic name to errors of the root shard.
    pub fn with_topic_name(self, name: &str) -> AdminError {
        match self {
            AdminError::Cluster(MetadataError::Rejected(RootRejection::TopicExists)) => {
                AdminError::TopicExists(name.to_owned())
            }
            AdminError::Cluster(MetadataError::Rejected(RootRejection::UnknownTopic)) => {
                AdminError::UnknownTopic(name.to_owned())
            }
            other => other,
        }
    }
}

fn rejection_error_code(rejection: RootRejection) -> ErrorCode {
    match rejection {
        RootRejection::TopicExists => ErrorCode::TopicAlreadyExists,
        RootRejection::UnknownTopic => ErrorCode::UnknownTopicOrPartition,
        // No shard with this replication factor exists, because the cluster has too few brokers for it.
        RootRejection::NoShard => ErrorCode::InvalidReplicationFactor,
        RootRejection::PartitionCountNotIncreased => ErrorCode::InvalidPartitions,
        // The change lost the compare-and-set race several times. It was not applied, and a retry is safe.
        RootRejection::ConfigsChanged => ErrorCode::RequestTimedOut,
        RootRejection::UnknownNode
        | RootRejection::BrokerInUse
        | RootRejection::BrokerIdChanged { .. }
        | RootRejection::OutdatedDirectory
        | RootRejection::AddressMismatch { .. }
        | RootRejection::DirectoryRequired { .. }
        | RootRejection::ReleaseTooOld { .. }
        | RootRejection::ReleaseTooNew { .. } => ErrorCode::UnknownServerError,
        RootRejection::BrokerNotUpgraded { .. } | RootRejection::FormatLevelLowered { .. } => {
            ErrorCode::InvalidUpdateVersion
        }
        RootRejection::MoveInProgress => ErrorCode::ReassignmentInProgress,
        RootRejection::NoMoveInProgress => ErrorCode::NoReassignmentInProgress,
        RootRejection::ShardChanged => ErrorCode::InvalidReplicaAssignment,
        RootRejection::UnknownBroker => ErrorCode::BrokerIdNotRegistered,
        RootRejection::BrokerAlive | RootRejection::MajorityWouldBeLost => ErrorCode::InvalidRequest,
        RootRejection::TooManyShards
        | RootRejection::TooManyPartitions
        | RootRejection::TooManyConfigs
        | RootRejection::TooManyAcls => ErrorCode::PolicyViolation,
    }
}

/// The error code and message fields of a result.
pub fn code_and_message<T>(result: &Result<T, AdminError>) -> (i16, Option<StrBytes>) {
    match result {
        Ok(_) => (ErrorCode::None.code(), None),
        Err(e) => (e.code().code(), error_message(e.to_string())),
    }
}

/// The message field of an error response. An empty message is null.
pub fn error_message(message: impl Into<String>) -> Option<StrBytes> {
    Some(StrBytes::from_string(message.into())).filter(|message| !message.is_empty())
}

/// The error for a missing topic: Kafka has different codes for names and ids.
pub fn unknown_topic(topic: &TopicRef) -> AdminError {
    match topic {
        TopicRef::Name(_) => RootRejection::UnknownTopic.into(),
        TopicRef::Id(_) => AdminError::UnknownTopicId,
    }
}
