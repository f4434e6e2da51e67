//! Who a client is, and what it may do: principals, ACLs, and SASL mechanisms.
//!
//! - **In**: the messages of a SASL exchange, the subject of a client certificate; the ACLs and credentials of the cluster
//!   metadata.
//! - **Out**: the [`Principal`] of a connection; a decision for each operation on a resource ([`Permissions`]).
//! - **Promises**: decisions are those of Kafka's StandardAuthorizer. Secrets are compared in constant time, and are part
//!   of no error and no `Debug` output.
//! - **Never**: async code, clocks, I/O. Cryptography comes from `ring` and `p521`, the parser of tokens from `jsonwebtoken`.

mod acl;
mod acl_filter;
mod acl_store;
mod authorizer;
mod es512;
mod oauth;
mod oauth_token;
mod permissions;
mod plain;
mod principal;
mod principal_mapping;
mod sasl;
mod scram;
mod scram_client;
mod scram_parser;
mod scram_store;

#[cfg(test)]
mod oauth_token_test;

pub use acl::{
    AclBinding, CLUSTER_NAME, Operation, PatternType, PermissionType, Resource, ResourceType, WILDCARD, is_acl_network,
};
pub use acl_filter::{AclFilter, PatternFilter};
pub use acl_store::AclStore;
pub use authorizer::{Authorizer, AuthorizerMode};
pub use oauth_token::{InvalidJwks, TokenRules, TokenVerifier};
pub use permissions::{Caller, Decision, DecisionLog, Permissions};
pub use principal::{InvalidPrincipal, Principal};
pub use principal_mapping::PrincipalMapper;
pub(crate) use sasl::{AuthenticatedUser, InvalidCredentials};
pub use sasl::{Credentials, SaslError, SaslMechanism, SaslRequest, SaslResponse, SaslSession};
pub use scram::{ScramCredential, ScramMechanism};
pub use scram_client::{ScramClient, ScramProof};
pub use scram_parser::{InvalidScramLine, parse_scram_credentials};
pub use scram_store::{ClusterSecret, ScramChange, ScramStore};
