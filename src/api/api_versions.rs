use std::sync::Arc;

use bytes::Bytes;
use kafka_protocol::messages::api_versions_response::{ApiVersion, FinalizedFeatureKey, SupportedFeatureKey};
use kafka_protocol::messages::{ApiVersionsRequest, ApiVersionsResponse};
use milepost_cluster::metadata::{FeatureLevel, Features};
use milepost_wire::protocol::{ApiKey, ErrorCode, StrBytes, decode, encode};
use milepost_wire::server::UNSUPPORTED_VERSION;
use tracing::debug;

use crate::{APIS, Api, ApiResult, RequestContext};

/// Requests contain the name and version of the client library since this version (KIP-511).
const SOFTWARE_SINCE: i16 = 3;

/// Longer names and versions of client libraries are cut, because every connection keeps them.
const SOFTWARE_CHARS_MAX: usize = 256;

/// ApiVersions (API 18, KIP-35). The response to a version that is not served has version 0, so that the client can
/// retry with a served one.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn api_versions(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let features = Features::of(&context.services.admin.cluster.view());
    if version == UNSUPPORTED_VERSION {
        return encode(0, &response(None, &features));
    }
    let request: ApiVersionsRequest = decode(version, body)?;
    let (name, software_version) = software(&request);
    if version >= SOFTWARE_SINCE && ![&name, &software_version].iter().all(|text| is_valid_software_name(text)) {
        return encode(version, &ApiVersionsResponse::default().with_error_code(ErrorCode::InvalidRequest.code()));
    }
    // KIP-1242: an address may now belong to another broker or cluster.
    let cluster = &context.services.admin.cluster;
    let error = match (request.cluster_id.as_deref(), request.node_id) {
        (None, -1) => ErrorCode::None,
        (None, _) | (_, -1) => ErrorCode::InvalidRequest,
        (Some(id), node) if id == cluster.cluster_id() && node == cluster.broker_id().0 => ErrorCode::None,
        _ => ErrorCode::RebootstrapRequired,
    };
    if error != ErrorCode::None {
        return encode(version, &ApiVersionsResponse::default().with_error_code(error.code()));
    }
    debug!(
        client = %context.connection,
        client_id = context.client.client_id.as_deref(),
        %name,
        version = %software_version,
        "client software"
    );
    context.connection.state.window.set_software(&name);
    // Only the first value is kept: clients send it once per connection.
    let _ = context.connection.software.set(Arc::new((name, software_version)));
    encode(version, &response(Some(version), &features))
}

/// The name and version of the client library.
fn software(request: &ApiVersionsRequest) -> (String, String) {
    let cut = |text: &StrBytes| text.chars().take(SOFTWARE_CHARS_MAX).collect();
    (cut(&request.client_software_name), cut(&request.client_software_version))
}

/// `version` is `None` for a request of a version that is not served.
fn response(version: Option<i16>, features: &Features) -> ApiVersionsResponse {
    let error = if version.is_some() { ErrorCode::None } else { ErrorCode::UnsupportedVersion };
    // With the error, only the versions of ApiVersions itself: the client needs them to retry.
    let listed = APIS.iter().filter(|api| version.is_some() || api.key == ApiKey::ApiVersions);
    let is_advertised = |api: &&Api| {
        features.telemetry || !matches!(api.key, ApiKey::GetTelemetrySubscriptions | ApiKey::PushTelemetry)
    };
    let keys = listed.filter(is_advertised).map(|api| {
        let key = ApiVersion::default().with_api_key(api.key as i16);
        key.with_min_version(api.advertised_min).with_max_version(*api.versions.end())
    });
    let response = ApiVersionsResponse::default().with_error_code(error.code()).with_api_keys(keys.collect());
    with_features(response, version.unwrap_or(0), features)
}

/// Whether a client software name or version is valid: ASCII letters, digits, dashes and dots, beginning and ending
/// with a letter or digit (KIP-511).
fn is_valid_software_name(name: &str) -> bool {
    let first = name.bytes().next();
    let last = name.bytes().last();
    [first, last].iter().all(|end| end.is_some_and(|b| b.is_ascii_alphanumeric()))
        && name.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'.'))
}

/// Adds the features, which are tagged fields since version 3. Clients before version 4 reject a minimum level of 0, so
/// they receive 1 instead.
fn with_features(response: ApiVersionsResponse, version: i16, features: &Features) -> ApiVersionsResponse {
    let name = |feature: &FeatureLevel| StrBytes::from_static_str(feature.name);
    let supported = features.levels.iter().map(|feature| {
        let key = SupportedFeatureKey::default().with_name(name(feature));
        key.with_min_version(if version < 4 { feature.min.max(1) } else { feature.min }).with_max_version(feature.max)
    });
    let finalized = features.levels.iter().filter(|feature| feature.level > 0).map(|feature| {
        let key = FinalizedFeatureKey::default().with_name(name(feature));
        key.with_min_version_level(feature.level).with_max_version_level(feature.level)
    });
    response
        .with_supported_features(supported.collect())
        .with_finalized_features(finalized.collect())
        .with_finalized_features_epoch(features.epoch)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(version: Option<i16>, features: &Features) -> ApiVersionsResponse {
        let bytes = encode(version.unwrap_or(0), &response(version, features)).unwrap().to_vec();
        decode(version.unwrap_or(0), Bytes::from(bytes)).unwrap()
    }

    #[test]
    fn produce_is_advertised_from_version_zero_and_served_from_three() {
        assert_eq!(crate::find_api(0).unwrap().versions, 3..=13);
        let advertised = |telemetry| encoded(Some(4), &Features { telemetry, ..Features::default() });
        let response = advertised(true);
        assert_eq!((response.api_keys.len(), advertised(false).api_keys.len()), (APIS.len(), APIS.len() - 2));
        assert_eq!((response.api_keys[0].min_version, response.api_keys[0].max_version), (0, 13));
    }

    #[test]
    fn responses_use_the_request_version() {
        for version in 0..=5 {
            assert_eq!(encoded(Some(version), &Features::default()).error_code, 0);
        }
    }

    #[test]
    fn features_are_encoded_for_versions_that_support_them() {
        let level = |name, min, level| FeatureLevel { name, min, max: 3, level };
        let features =
            Features { levels: vec![level("a", 0, 2), level("b", 1, 1), level("c", 0, 0)], epoch: 5, telemetry: false };
        for (version, lowest) in [(3, [1, 1, 1]), (4, [0, 1, 0])] {
            let response = encoded(Some(version), &features);
            let supported: Vec<i16> = response.supported_features.iter().map(|f| f.min_version).collect();
            assert_eq!((supported, response.finalized_features_epoch), (lowest.to_vec(), 5));
            let advertised: Vec<_> =
                response.finalized_features.iter().map(|f| (f.name.as_str(), f.max_version_level)).collect();
            assert_eq!(advertised, [("a", 2), ("b", 1)]);
        }
    }

    #[test]
    fn an_unsupported_version_gets_a_version_zero_response() {
        let response = encoded(None, &Features::default());
        assert_eq!(response.error_code, ErrorCode::UnsupportedVersion.code());
        assert_eq!(response.api_keys.len(), 1);
        assert_eq!((response.api_keys[0].api_key, response.api_keys[0].max_version), (18, 5));
    }

    #[test]
    fn long_software_names_are_cut() {
        let name = StrBytes::from_string("x".repeat(100_000));
        let request = ApiVersionsRequest::default().with_client_software_name(name.clone());
        let (name, version) = software(&request.with_client_software_version(name));
        assert_eq!((name.len(), version.len()), (SOFTWARE_CHARS_MAX, SOFTWARE_CHARS_MAX));
    }

    #[test]
    fn software_names_consist_of_letters_digits_dashes_and_dots() {
        for name in ["a", "apache-kafka-java", "4.1.0", "1", "a-.b", "Z9"] {
            assert!(is_valid_software_name(name), "{name}");
        }
        for name in ["", "-a", "a.", "a b", "a_b", "ä", "a\n", "(a)"] {
            assert!(!is_valid_software_name(name), "{name}");
        }
    }
}
