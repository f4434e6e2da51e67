//! Internal limits that the simulation makes tiny, and deliberate bugs that it has to detect. Without the cargo feature
//! `simulation`, each function returns a constant.

use std::ops::RangeInclusive;

/// Returns `value`. In three of four simulated seeds it returns one of `tiny` instead, the same for the whole run.
#[cfg(not(feature = "simulation"))]
pub fn limit(_name: &'static str, value: usize, _tiny: RangeInclusive<usize>) -> usize {
    value
}

/// Whether the simulation runs with the deliberate bug of this name.
#[cfg(not(feature = "simulation"))]
pub fn has_mutant(_name: &str) -> bool {
    false
}

#[cfg(feature = "simulation")]
pub use enabled::*;

#[cfg(feature = "simulation")]
mod enabled {
    use std::collections::BTreeMap;
    use std::hash::{Hash, Hasher};
    use std::sync::{Mutex, OnceLock};

    use siphasher::sip::SipHasher13;

    use super::RangeInclusive;

    static SEED: OnceLock<u64> = OnceLock::new();
    static MUTANT: OnceLock<String> = OnceLock::new();
    static CHOSEN: Mutex<BTreeMap<&str, usize>> = Mutex::new(BTreeMap::new());

    /// From now on, this seed chooses the limits of the process.
    pub fn shrink_limits(seed: u64) {
        SEED.get_or_init(|| seed);
    }

    /// The limits that were used so far, by name.
    pub fn chosen_limits() -> BTreeMap<&'static str, usize> {
        CHOSEN.lock().expect("no holder panics").clone()
    }

    pub fn enable_mutant(name: &str) {
        MUTANT.get_or_init(|| name.to_owned());
    }

    pub fn limit(name: &'static str, value: usize, tiny: RangeInclusive<usize>) -> usize {
        let Some(seed) = SEED.get() else { return value };
        *CHOSEN.lock().expect("no holder panics").entry(name).or_insert_with(|| {
            let mut hasher = SipHasher13::new();
            (seed, name).hash(&mut hasher);
            let random = hasher.finish() as usize;
            if random.is_multiple_of(4) { value } else { tiny.start() + random / 4 % (tiny.end() - tiny.start() + 1) }
        })
    }

    pub fn has_mutant(name: &str) -> bool {
        MUTANT.get().is_some_and(|mutant| mutant == name)
    }
}
