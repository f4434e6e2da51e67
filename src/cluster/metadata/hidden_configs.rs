//! State that is kept as the configs of brokers that do not exist. All releases replicate it, so it needs no format level, and
//! clients cannot read or change it. Each user replaces all configs of its resource.

use milepost_types::BrokerId;

use crate::metadata::ConfigResourceId;

/// See `archive/claim.rs`.
pub const CLAIMS: ConfigResourceId = ConfigResourceId::Broker(BrokerId(i32::MIN));
/// See `mirror/revoked_acls.rs`.
pub const REVOKED_ACLS: ConfigResourceId = ConfigResourceId::Broker(BrokerId(i32::MIN + 1));
/// See `state/impaired.rs`.
pub const IMPAIRED: ConfigResourceId = ConfigResourceId::Broker(BrokerId(i32::MIN + 2));
