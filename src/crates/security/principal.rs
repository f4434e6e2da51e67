use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The type of all principals that Kafka's own authentication creates.
const USER: &str = "User";

/// The authenticated identity of a client (Kafka: `KafkaPrincipal`). Written as `User:alice`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Principal {
    kind: String,
    name: String,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "Could not parse principal from `{0}` (no colon is present separating the principal type from the principal name)"
)]
pub struct InvalidPrincipal(String);

impl Principal {
    pub fn user(name: impl Into<String>) -> Principal {
        Principal { kind: USER.to_owned(), name: name.into() }
    }

    /// The principal of clients that do not authenticate.
    pub fn anonymous() -> Principal {
        Principal::user("ANONYMOUS")
    }

    pub fn kind(&self) -> &str {
        &self.kind
    }

    /// The name without the type, as used by quotas.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Whether an ACL for this principal is for all users.
    pub fn is_wildcard(&self) -> bool {
        self.kind == USER && self.name == "*"
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.kind, self.name)
    }
}

impl FromStr for Principal {
    type Err = InvalidPrincipal;

    fn from_str(text: &str) -> Result<Principal, InvalidPrincipal> {
        let (kind, name) = text.split_once(':').ok_or_else(|| InvalidPrincipal(text.to_owned()))?;
        Ok(Principal { kind: kind.to_owned(), name: name.to_owned() })
    }
}

impl TryFrom<String> for Principal {
    type Error = InvalidPrincipal;

    fn try_from(text: String) -> Result<Principal, InvalidPrincipal> {
        text.parse()
    }
}

impl From<Principal> for String {
    fn from(principal: Principal) -> String {
        principal.to_string()
    }
}
