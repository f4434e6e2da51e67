//! Helpers shared by the tests, benchmarks and examples of this workspace. Does not depend on the broker.

pub mod fuzz;
pub mod golden;
pub mod kafka;
pub mod s3;
pub mod usage;

use milepost_features as _;
