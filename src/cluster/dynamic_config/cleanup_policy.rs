//! The topic config `cleanup.policy`.

use crate::dynamic_config::{ConfigResolver, split_list};
use crate::metadata::Configs;

/// A topic may have both policies, or neither.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CleanupPolicy {
    /// Log cleaning keeps the latest record of each key.
    pub compacts: bool,
    /// Retention deletes old records.
    pub deletes: bool,
}

impl CleanupPolicy {
    pub const NAME: &str = "cleanup.policy";

    /// Ignores unknown policies, which the source of a mirror may have.
    pub fn parse(list: &str) -> CleanupPolicy {
        let has = |name: &str| split_list(list).any(|policy| policy == name);
        CleanupPolicy { compacts: has("compact"), deletes: has("delete") }
    }

    /// The effective policy of a topic with the configs `own`.
    pub fn of(own: &Configs, resolver: ConfigResolver<'_>) -> CleanupPolicy {
        CleanupPolicy::parse(resolver.topic_value(own, CleanupPolicy::NAME))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_elements_of_the_list_count() {
        for (list, compacts, deletes) in [
            ("", false, false),
            ("compact", true, false),
            (" delete ", false, true),
            ("delete, compact", true, true),
            ("uncompacted,undelete", false, false),
        ] {
            assert_eq!(CleanupPolicy::parse(list), CleanupPolicy { compacts, deletes }, "{list:?}");
        }
    }
}
