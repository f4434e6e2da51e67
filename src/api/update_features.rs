use std::collections::{BTreeMap, HashSet};

use bytes::Bytes;
use kafka_protocol::messages::update_features_request::FeatureUpdateKey;
use kafka_protocol::messages::update_features_response::UpdatableFeatureResult;
use kafka_protocol::messages::{UpdateFeaturesRequest, UpdateFeaturesResponse};
use milepost_cluster::metadata::{FORMAT_FEATURE, Feature, RootEntry, RootState};
use milepost_security::Operation;
use milepost_types::FormatLevel;
use milepost_wire::protocol::{decode, encode};

use crate::common::authorized_operations::authorize_cluster_operation;
use crate::common::error::code_and_message;
use crate::common::topics;
use crate::{AdminError, ApiResult, RequestContext};

/// Kafka's `FeatureUpdate.UpgradeType`.
const UPGRADE: i8 = 1;
const SAFE_DOWNGRADE: i8 = 2;
const UNSAFE_DOWNGRADE: i8 = 3;
/// Responses have no results per feature since this version.
const NO_RESULTS_SINCE: i16 = 2;

/// UpdateFeatures (API 57, KIP-584, KIP-778). Changes all levels or none.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn update_features(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let admin = &context.services.admin;
    let request: UpdateFeaturesRequest = decode(version, body)?;
    let authorized = authorize_cluster_operation(&context.permissions, Operation::Alter);
    let levels = authorized.and_then(|()| validate(&admin.cluster.view(), version, &request.feature_updates));
    let result = match levels {
        Ok(_) if request.validate_only => Ok(()),
        Ok(levels) => update(context, &request, levels).await,
        Err(e) => Err(e),
    };
    let (code, message) = code_and_message(&result);
    let response = UpdateFeaturesResponse::default().with_error_code(code).with_error_message(message);
    if version >= NO_RESULTS_SINCE || result.is_err() {
        return encode(version, &response);
    }
    let updates = request.feature_updates.into_iter();
    let results = updates.map(|update| UpdatableFeatureResult::default().with_feature(update.feature));
    encode(version, &response.with_results(results.collect()))
}

async fn update(
    context: &RequestContext,
    request: &UpdateFeaturesRequest,
    levels: BTreeMap<String, i16>,
) -> Result<(), AdminError> {
    let admin = &context.services.admin;
    let deadline = topics::deadline(request.timeout_ms);
    if !levels.is_empty() {
        context.log_and_propose(RootEntry::UpdateFeatures { levels }, deadline).await?;
    }
    if request.feature_updates.iter().all(|update| update.feature.as_str() != FORMAT_FEATURE.name) {
        return admin.wait_for_archive(&[], deadline).await;
    }
    // The archive begins with the second format level.
    admin.wait_until_restorable(deadline).await.map_err(|_| AdminError::ArchiveIncomplete)
}

/// The levels that the request changes.
fn validate(view: &RootState, version: i16, updates: &[FeatureUpdateKey]) -> Result<BTreeMap<String, i16>, AdminError> {
    let mut seen = HashSet::new();
    let mut levels = BTreeMap::new();
    for update in updates {
        let name = update.feature.as_str();
        let requested = update.max_version_level;
        let invalid = |reason: &str| {
            let message = format!("Invalid update version {requested} for feature {name}. {reason}");
            Err(AdminError::InvalidUpdateVersion(message))
        };
        if !seen.insert(name) {
            return Err(AdminError::InvalidRequest(format!("The request contains the feature {name} more than once.")));
        }
        let allows_downgrade = match update.upgrade_type {
            _ if version == 0 => update.allow_downgrade,
            UPGRADE => false,
            SAFE_DOWNGRADE | UNSAFE_DOWNGRADE => true,
            _ => return invalid("The controller does not support the given upgrade type."),
        };
        if requested < 0 {
            return invalid("A feature version cannot be less than 0.");
        }
        let Some(feature) = Feature::supported(view).find(|feature| feature.name == name) else {
            // Level 0 switches a feature off.
            if requested == 0 {
                continue;
            }
            return invalid("The cluster does not know this feature.");
        };
        if feature == FORMAT_FEATURE
            && let Err(rejection) = view.check_format_level(FormatLevel(requested))
        {
            return invalid(&format!("Refused: {rejection}."));
        }
        if !(feature.min..=feature.max).contains(&requested) {
            return invalid(&format!("The cluster supports versions {}-{}.", feature.min, feature.max));
        }
        let level = feature.level(view);
        if requested < level && !allows_downgrade {
            return invalid(
                "Can't downgrade the version of this feature without setting the upgrade type to either safe or unsafe \
                 downgrade.",
            );
        }
        if requested > level && allows_downgrade && version > 0 {
            return invalid("Can't downgrade to a newer version.");
        }
        if requested != level {
            levels.insert(name.to_owned(), requested);
        }
    }
    Ok(levels)
}

#[cfg(test)]
mod tests {
    use milepost_cluster::metadata::METADATA_VERSION;
    use milepost_wire::protocol::{ErrorCode, StrBytes};

    use super::*;

    fn update(name: &'static str, level: i16, kind: i8) -> FeatureUpdateKey {
        let update = FeatureUpdateKey::default().with_feature(StrBytes::from_static_str(name));
        update.with_max_version_level(level).with_upgrade_type(kind)
    }

    #[test]
    fn only_supported_levels_in_the_requested_direction_are_accepted() {
        let view = RootState::default();
        let level = METADATA_VERSION.level(&view);
        let check = |updates: &[FeatureUpdateKey]| validate(&view, 2, updates);
        assert!(check(&[update("metadata.version", level, UPGRADE)]).unwrap().is_empty());
        for invalid in [
            update("metadata.version", level + 1, UPGRADE),
            update("metadata.version", level - 1, SAFE_DOWNGRADE),
            update("metadata.version", -1, UPGRADE),
            update("metadata.version", level, 0),
            update("milepost.format", FORMAT_FEATURE.max + 1, UPGRADE),
            update("milepost.format", 0, UNSAFE_DOWNGRADE),
            update("no.such.version", 1, UPGRADE),
        ] {
            assert_eq!(check(&[invalid]).unwrap_err().code(), ErrorCode::InvalidUpdateVersion);
        }
        let lower = [update("transaction.version", 1, SAFE_DOWNGRADE)];
        assert_eq!(check(&lower).unwrap(), BTreeMap::from([("transaction.version".to_owned(), 1)]));
        assert!(check(&[update("transaction.version", 1, UPGRADE)]).is_err());
        let twice = [update("metadata.version", level, UPGRADE), update("metadata.version", level, UPGRADE)];
        assert_eq!(check(&twice).unwrap_err().code(), ErrorCode::InvalidRequest);
    }
}
