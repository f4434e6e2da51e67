//! The parts of an ACL. The discriminants are Kafka's codes, in its protocol and here in the log of the root shard.

use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::Principal;

/// Whether an ACL can have this network as its host. One like `::ffff:192.0.2.0/120` would apply to no client.
pub fn is_acl_network(host: &str) -> bool {
    host.parse().is_ok_and(|network: IpNet| network.addr() == network.addr().to_canonical())
}

/// As the name of a resource, as the name of a user and as a host: all of them.
pub const WILDCARD: &str = "*";
/// The only name of a resource of type [`ResourceType::Cluster`].
pub const CLUSTER_NAME: &str = "kafka-cluster";

/// Declares an enum with Kafka's codes, which is stored as its code.
macro_rules! coded {
    ($(#[$attribute:meta])* $name:ident { $($variant:ident = $code:literal,)* }) => {
        $(#[$attribute])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(into = "i8", try_from = "i8")]
        #[repr(i8)]
        pub enum $name { $($variant = $code,)* }

        impl $name {
            pub const ALL: &[$name] = &[$($name::$variant,)*];

            pub fn from_code(code: i8) -> Option<$name> {
                $name::ALL.iter().copied().find(|value| *value as i8 == code)
            }

            pub fn code(self) -> i8 {
                self as i8
            }
        }

        impl From<$name> for i8 {
            fn from(value: $name) -> i8 {
                value as i8
            }
        }

        impl TryFrom<i8> for $name {
            type Error = String;

            fn try_from(code: i8) -> Result<$name, String> {
                $name::from_code(code).ok_or_else(|| format!("unknown {} {code}", stringify!($name)))
            }
        }
    };
}

coded! {
    ResourceType {
        Topic = 2,
        Group = 3,
        Cluster = 4,
        TransactionalId = 5,
        DelegationToken = 6,
        User = 7,
    }
}

coded! {
    /// How the name of an ACL matches the names of resources.
    PatternType {
        Literal = 3,
        Prefixed = 4,
    }
}

coded! {
    PermissionType {
        Deny = 2,
        Allow = 3,
    }
}

coded! {
    Operation {
        All = 2,
        Read = 3,
        Write = 4,
        Create = 5,
        Delete = 6,
        Alter = 7,
        Describe = 8,
        ClusterAction = 9,
        DescribeConfigs = 10,
        AlterConfigs = 11,
        IdempotentWrite = 12,
        CreateTokens = 13,
        DescribeTokens = 14,
        TwoPhaseCommit = 15,
    }
}

/// A resource that a request uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Resource<'a> {
    Topic(&'a str),
    Group(&'a str),
    Cluster,
    TransactionalId(&'a str),
}

impl<'a> Resource<'a> {
    pub fn kind(self) -> ResourceType {
        match self {
            Resource::Topic(_) => ResourceType::Topic,
            Resource::Group(_) => ResourceType::Group,
            Resource::Cluster => ResourceType::Cluster,
            Resource::TransactionalId(_) => ResourceType::TransactionalId,
        }
    }

    pub fn name(self) -> &'a str {
        match self {
            Resource::Topic(name) | Resource::Group(name) | Resource::TransactionalId(name) => name,
            Resource::Cluster => CLUSTER_NAME,
        }
    }
}

/// Allows or denies a principal an operation on resources.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct AclBinding {
    pub resource_type: ResourceType,
    pub pattern_type: PatternType,
    pub resource_name: String,
    pub principal: Principal,
    /// An IP address, a network such as `192.0.2.0/24`, or [`WILDCARD`].
    pub host: String,
    pub operation: Operation,
    pub permission: PermissionType,
}

impl AclBinding {
    /// Whether the ACL applies to this principal and host.
    pub(crate) fn is_for(&self, principal: &Principal, host: &str) -> bool {
        (self.principal.is_wildcard() || self.principal == *principal)
            && (self.host == WILDCARD
                || self.host == host
                || is_same_ipv6(&self.host, host)
                || is_network_of(&self.host, host))
    }

    /// Whether the ACL applies to the operation. An ALLOW of some operations includes Describe or DescribeConfigs; a DENY
    /// never does.
    pub(crate) fn covers(&self, operation: Operation) -> bool {
        use Operation::{All, Alter, AlterConfigs, Delete, Describe, DescribeConfigs, Read, Write};
        self.operation == All
            || self.operation == operation
            || self.permission == PermissionType::Allow
                && match operation {
                    Describe => matches!(self.operation, Read | Write | Delete | Alter),
                    DescribeConfigs => self.operation == AlterConfigs,
                    _ => false,
                }
    }
}

/// Whether an ACL is for this address. There are several notations: Kafka's ACLs contain `0:0:0:0:0:0:0:1`, not `::1`.
fn is_same_ipv6(acl_host: &str, host: &str) -> bool {
    let parse = |text: &str| text.parse::<IpAddr>().ok().map(|address| address.to_canonical());
    acl_host.contains(':') && parse(acl_host).is_some_and(|address| parse(host) == Some(address))
}

/// As in Kafka's `CidrUtils`, no network of IPv6 contains an address of IPv4, and bits after the prefix are ignored.
fn is_network_of(acl_host: &str, host: &str) -> bool {
    let has_host = |network: IpNet| host.parse().is_ok_and(|address: IpAddr| network.contains(&address.to_canonical()));
    acl_host.contains('/') && acl_host.parse().is_ok_and(has_host)
}
