use std::collections::BTreeSet;

use bytes::Bytes;
use kafka_protocol::messages::describe_client_quotas_request::ComponentData;
use kafka_protocol::messages::describe_client_quotas_response::{EntityData, EntryData, ValueData};
use kafka_protocol::messages::{DescribeClientQuotasRequest, DescribeClientQuotasResponse};
use milepost_cluster::metadata::{QuotaEntity, QuotaEntityName};
use milepost_security::Operation;
use milepost_wire::protocol::{StrBytes, decode, encode};

use crate::common::authorized_operations::authorize_cluster_operation;
use crate::common::error::code_and_message;
use crate::common::quota_entity::{CLIENT_ID, IP, USER, canonical_ip};
use crate::{AdminError, ApiResult, RequestContext};

/// The filter for one entity type. The match types are Kafka's (`DescribeClientQuotasRequest`).
#[derive(Debug, Clone, PartialEq, Eq)]
enum EntityMatch {
    /// Match types 0 and 1: this name, or the default entity.
    Exactly(QuotaEntityName),
    /// Match type 2: any name, or the default entity.
    Any,
}

#[derive(Debug, Default)]
struct QuotaFilter {
    user: Option<EntityMatch>,
    client_id: Option<EntityMatch>,
    ip: Option<EntityMatch>,
    /// Whether an entity must not have other types than those in the filter.
    strict: bool,
}

/// DescribeClientQuotas (API 48, KIP-546).
///
/// # Errors
/// The body does not follow the protocol.
pub async fn describe_client_quotas(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let admin = &context.services.admin;
    let request: DescribeClientQuotasRequest = decode(version, body)?;
    let authorized = authorize_cluster_operation(&context.permissions, Operation::DescribeConfigs);
    let filter = authorized.and_then(|()| parse_filter(&request.components, request.strict));
    let (code, message) = code_and_message(&filter);
    let entries = filter.ok().map(|filter| {
        let view = admin.cluster.view();
        let matching = view.quotas().iter().filter(|(entity, _)| filter.matches(entity));
        let entries = matching.map(|(entity, limits)| {
            let values = limits.iter().map(|(key, limit)| {
                ValueData::default().with_key(StrBytes::from_string(key.clone())).with_value(limit.get())
            });
            EntryData::default().with_entity(encode_entity(entity)).with_values(values.collect())
        });
        entries.collect()
    });
    let response = DescribeClientQuotasResponse::default().with_error_code(code).with_error_message(message);
    encode(version, &response.with_entries(entries))
}

fn encode_entity(entity: &QuotaEntity) -> Vec<EntityData> {
    let parts = [(USER, &entity.user), (CLIENT_ID, &entity.client_id), (IP, &entity.ip)];
    let parts = parts.into_iter().filter_map(|(kind, name)| Some((kind, name.as_ref()?)));
    let described = parts.map(|(kind, name)| {
        let name = match name {
            QuotaEntityName::Default => None,
            QuotaEntityName::Named(name) => Some(StrBytes::from_string(name.clone())),
        };
        EntityData::default().with_entity_type(StrBytes::from_static_str(kind)).with_entity_name(name)
    });
    described.collect()
}

fn parse_filter(components: &[ComponentData], strict: bool) -> Result<QuotaFilter, AdminError> {
    let mut filter = QuotaFilter { strict, ..QuotaFilter::default() };
    let mut seen = BTreeSet::new();
    for component in components {
        let kind = component.entity_type.as_str();
        if !seen.insert(kind) {
            return Err(AdminError::InvalidRequest(format!(
                "Entity type {kind} cannot appear more than once in the filter."
            )));
        }
        let entity_match = match (component.match_type, &component._match) {
            (0, Some(name)) => {
                let address = canonical_ip(name).filter(|_| kind == IP);
                EntityMatch::Exactly(QuotaEntityName::Named(address.unwrap_or_else(|| name.to_string())))
            }
            (0, None) => {
                return Err(AdminError::InvalidRequest(
                    "Request specified MATCH_TYPE_EXACT, but set match string to null.".into(),
                ));
            }
            (1, None) => EntityMatch::Exactly(QuotaEntityName::Default),
            (2, None) => EntityMatch::Any,
            (1 | 2, Some(_)) => {
                return Err(AdminError::InvalidRequest("Request also specified a match string.".into()));
            }
            (other, _) => return Err(AdminError::InvalidRequest(format!("Unknown match type {other}"))),
        };
        let part = match kind {
            USER => &mut filter.user,
            CLIENT_ID => &mut filter.client_id,
            IP => &mut filter.ip,
            "" => return Err(AdminError::InvalidRequest("Invalid empty entity type.".into())),
            other => return Err(AdminError::UnsupportedVersion(format!("Unsupported entity type {other}"))),
        };
        *part = Some(entity_match);
    }
    if seen.contains(IP) && seen.len() > 1 {
        return Err(AdminError::InvalidRequest(
            "Invalid entity filter component combination. IP filter component should not be used with user or clientId \
             filter component."
                .into(),
        ));
    }
    Ok(filter)
}

impl QuotaFilter {
    fn matches(&self, entity: &QuotaEntity) -> bool {
        let parts = [(&self.user, &entity.user), (&self.client_id, &entity.client_id), (&self.ip, &entity.ip)];
        parts.into_iter().all(|(entity_match, name)| match (entity_match, name) {
            (None, None) => true,
            (None, Some(_)) => !self.strict,
            (Some(_), None) => false,
            (Some(EntityMatch::Any), Some(_)) => true,
            (Some(EntityMatch::Exactly(expected)), Some(name)) => expected == name,
        })
    }
}

#[cfg(test)]
mod tests {
    use milepost_wire::protocol::ErrorCode;

    use super::*;

    fn component(kind: &'static str, match_type: i8, name: Option<&'static str>) -> ComponentData {
        let component = ComponentData::default().with_entity_type(StrBytes::from_static_str(kind));
        component.with_match_type(match_type).with_match(name.map(StrBytes::from_static_str))
    }

    fn entity(user: &str, client_id: &str) -> QuotaEntity {
        let name = |name: &str| match name {
            "" => None,
            "*" => Some(QuotaEntityName::Default),
            name => Some(QuotaEntityName::Named(name.to_owned())),
        };
        QuotaEntity { user: name(user), client_id: name(client_id), ip: None }
    }

    #[test]
    fn a_strict_filter_matches_only_the_listed_entity_types() {
        let entities = [entity("u", ""), entity("u", "c"), entity("*", ""), entity("", "c"), entity("*", "*")];
        let found = |components: &[ComponentData], strict| {
            let filter = parse_filter(components, strict).unwrap();
            entities.iter().map(|entity| usize::from(filter.matches(entity))).collect::<Vec<_>>()
        };
        assert_eq!(found(&[], false), [1, 1, 1, 1, 1]);
        assert_eq!(found(&[], true), [0, 0, 0, 0, 0]);
        assert_eq!(found(&[component(USER, 0, Some("u"))], false), [1, 1, 0, 0, 0]);
        assert_eq!(found(&[component(USER, 0, Some("u"))], true), [1, 0, 0, 0, 0]);
        assert_eq!(found(&[component(USER, 1, None)], false), [0, 0, 1, 0, 1]);
        assert_eq!(found(&[component(USER, 2, None)], true), [1, 0, 1, 0, 0]);
        assert_eq!(found(&[component(USER, 2, None), component(CLIENT_ID, 2, None)], true), [0, 1, 0, 0, 1]);
    }

    #[test]
    fn filters_that_kafka_rejects_are_rejected() {
        let code = |components: &[ComponentData]| parse_filter(components, false).unwrap_err().code();
        assert_eq!(code(&[component(USER, 2, None), component(USER, 2, None)]), ErrorCode::InvalidRequest);
        assert_eq!(code(&[component(USER, 2, None), component(IP, 2, None)]), ErrorCode::InvalidRequest);
        assert_eq!(code(&[component(USER, 0, None)]), ErrorCode::InvalidRequest);
        assert_eq!(code(&[component(USER, 3, None)]), ErrorCode::InvalidRequest);
        assert_eq!(code(&[component("", 2, None)]), ErrorCode::InvalidRequest);
        assert_eq!(code(&[component("group", 2, None)]), ErrorCode::UnsupportedVersion);
    }
}
