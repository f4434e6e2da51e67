//! The parts that screens are made of. `maud` escapes every value, and nothing here bypasses it.

pub(super) mod chart;
pub(super) mod layout;
pub(super) mod parts;
pub(super) mod record;
pub(super) mod units;
