//! Claims of the bucket, as the cluster metadata and the keys below `owner/` contain them. See `ownership.rs`.

use std::fmt;

use crate::metadata::{ConfigResourceId, Configs, Incarnation, RootEntry, RootState};

/// The claims are configs of a broker that does not exist. Clients cannot read or change them, and all releases
/// replicate them, so a cluster is protected before its format level is raised.
const RESOURCE: ConfigResourceId = crate::metadata::CLAIMS;
const CURRENT: &str = "milepost.claim";
const PREVIOUS: &str = "milepost.claim.previous";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Claim {
    /// Above the number of the previous claim, and above all broker epochs that were issued before this one.
    pub number: u64,
    /// Random. Differs between two copies of a cluster.
    pub token: u64,
}

impl Claim {
    pub fn parse(text: &str) -> Option<Claim> {
        let (number, token) = text.split_once('-').filter(|(number, _)| number.len() == 12)?;
        let claim = Claim { number: number.parse().ok()?, token: u64::from_str_radix(token, 16).ok()? };
        (claim.to_string() == text).then_some(claim)
    }
}

impl fmt::Display for Claim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:012}-{:016x}", self.number, self.token)
    }
}

/// The last two claims of this cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct OwnClaims {
    /// May not be in the bucket yet.
    pub current: Option<Claim>,
    /// Was in the bucket when `current` was committed.
    pub previous: Option<Claim>,
}

impl OwnClaims {
    pub fn of(view: &RootState) -> OwnClaims {
        let read = |name| Claim::parse(view.configs(&RESOURCE)?.get(name)?);
        OwnClaims { current: read(CURRENT), previous: read(PREVIOUS) }
    }

    pub fn next(self, view: &RootState, token: u64) -> OwnClaims {
        let number =
            self.current.map_or(0, |claim| claim.number + 1).max(Incarnation::epoch_number(view.next_broker_epoch()));
        OwnClaims { current: Some(Claim { number, token }), previous: self.current }
    }

    /// The entry is rejected if the cluster has other claims by then.
    pub fn replace_with(self, next: OwnClaims) -> RootEntry {
        RootEntry::AlterConfigs { resource: RESOURCE, before: self.configs(), after: next.configs() }
    }

    fn configs(self) -> Configs {
        let named = [(CURRENT, self.current), (PREVIOUS, self.previous)].into_iter();
        named.filter_map(|(name, claim)| Some((name.to_owned(), claim?.to_string()))).collect()
    }

    /// Whether the claim is older than both own ones, so that it can be deleted.
    pub fn supersedes(self, claim: &Claim) -> bool {
        self.previous.is_some_and(|previous| claim.number < previous.number)
    }

    /// The newest of the listed claims that another copy of the cluster has written.
    pub fn find_foreign(self, listed: &[Claim]) -> Option<Claim> {
        let is_own = |claim: &Claim| [self.current, self.previous].contains(&Some(*claim));
        // Without an own claim, an operator has given the bucket to a copy with lower numbers.
        let has_own = listed.iter().any(is_own);
        listed.iter().copied().filter(|claim| !(is_own(claim) || has_own && self.supersedes(claim))).max()
    }
}

#[cfg(test)]
mod tests {
    use milepost_types::BrokerId;
    use proptest::prelude::*;

    use super::*;
    use crate::metadata::{RootRejection, RootResponse, sample};

    fn claim(number: u64, token: u64) -> Claim {
        Claim { number, token }
    }

    #[test]
    fn only_claims_of_another_history_are_foreign() {
        let own = OwnClaims { current: Some(claim(9, 1)), previous: Some(claim(7, 1)) };
        assert_eq!(own.find_foreign(&[]), None);
        assert_eq!(own.find_foreign(&[claim(7, 1)]), None, "the current one is not written yet");
        assert_eq!(own.find_foreign(&[claim(3, 1), claim(7, 1), claim(9, 1)]), None, "a failed DELETE");
        for other in [claim(7, 2), claim(8, 2), claim(9, 0), claim(10, 1)] {
            assert_eq!(own.find_foreign(&[claim(7, 1), claim(9, 1), other]), Some(other));
        }
        assert_eq!(own.find_foreign(&[claim(3, 2)]), Some(claim(3, 2)), "an older copy has taken over");
        assert_eq!(OwnClaims::default().find_foreign(&[claim(3, 2)]), Some(claim(3, 2)));
    }

    #[test]
    fn one_of_two_concurrent_claims_is_committed_in_a_fixed_format() {
        let mut view = sample::brokers(&["a", "b"]);
        let none = OwnClaims::of(&view);
        let [first, other] = [10, 11].map(|token| none.next(&view, token));
        assert_eq!(view.apply(none.replace_with(first)), RootResponse::Done);
        assert_eq!(view.apply(none.replace_with(other)), RootResponse::Rejected(RootRejection::ConfigsChanged));
        view.apply(first.replace_with(OwnClaims::of(&view).next(&view, 12)));
        assert_eq!(
            format!("{:?}", view.configs(&ConfigResourceId::Broker(BrokerId(-2_147_483_648))).unwrap()),
            r#"{"milepost.claim": "000000000004-000000000000000c", "milepost.claim.previous": "000000000003-000000000000000a"}"#
        );
    }

    proptest! {
        #[test]
        fn a_claim_has_one_spelling(number in 0u64..1 << 39, token: u64, position in 0usize..29, other: char) {
            let mut text = claim(number, token).to_string();
            prop_assert_eq!(Claim::parse(&text), Some(claim(number, token)));
            text.insert(position, other);
            prop_assert_eq!(Claim::parse(&text), None);
        }
    }
}
