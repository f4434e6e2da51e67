use std::collections::{BTreeMap, HashSet};
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use kafka_protocol::messages::alter_client_quotas_response::{
    EntityData as ResponseEntity, EntryData as ResponseEntry,
};
use kafka_protocol::messages::{AlterClientQuotasRequest, AlterClientQuotasResponse};
use milepost_cluster::dynamic_config::ConfigType;
use milepost_cluster::metadata::{QuotaEntity, QuotaEntityName, QuotaLimit, RootEntry};
use milepost_cluster::quota::{CONNECTION_CREATION_RATE, CONTROLLER_MUTATION_RATE};
use milepost_security::Operation;
use milepost_wire::protocol::{decode, encode};
use tokio::net::lookup_host;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

use crate::common::authorized_operations::authorize_cluster_operation;
use crate::common::error::code_and_message;
use crate::common::quota_entity::{CLIENT_ID, IP, USER, canonical_ip};
use crate::common::topics;
use crate::{AdminError, ApiResult, RequestContext};

/// Longest DNS lookup of a host name.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// Only one lookup at a time, because each takes a thread that the object store may need.
static LOOKUPS: Semaphore = Semaphore::const_new(1);
/// Of the name of an entity.
const NAME_BYTES_MAX: usize = 1024;

/// The quota keys of users and client ids.
const CLIENT_KEYS: [(&str, ConfigType); 4] = [
    ("consumer_byte_rate", ConfigType::Long),
    (CONTROLLER_MUTATION_RATE, ConfigType::Double),
    ("producer_byte_rate", ConfigType::Long),
    ("request_percentage", ConfigType::Double),
];

/// AlterClientQuotas (API 49, KIP-546). Each entity changes completely or not at all.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn alter_client_quotas(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let admin = &context.services.admin;
    let request: AlterClientQuotasRequest = decode(version, body)?;
    let authorized = authorize_cluster_operation(&context.permissions, Operation::AlterConfigs);
    let deadline = topics::default_deadline();
    let validate_only = request.validate_only;
    let mut seen = HashSet::new();
    let entries = request.entries.into_iter().map(|entry| {
        // The same entity may be given with its parts in another order.
        let mut parts: Vec<_> = entry.entity.iter().map(|e| (e.entity_type.clone(), e.entity_name.clone())).collect();
        parts.sort_by(|a, b| (a.0.as_str(), a.1.as_deref()).cmp(&(b.0.as_str(), b.1.as_deref())));
        let is_first = seen.insert(parts);
        (entry, is_first)
    });
    let entries: Vec<(EntryData, bool)> = entries.collect();
    let results = topics::map_concurrently(entries, async |(entry, is_first)| {
        let result = match &authorized {
            Err(e) => Err(e.clone()),
            Ok(()) if is_first => alter(context, &entry, validate_only, deadline).await,
            Ok(()) => Err(AdminError::InvalidRequest("Ignoring duplicate entity".into())),
        };
        (entry, result)
    });
    let mut results = results.await;
    let changed =
        results.iter_mut().map(|(_, result)| result).filter(|result| result.is_ok() && !validate_only).collect();
    admin.fail_unless_archived(changed, deadline).await;
    let results = results.into_iter().map(|(entry, result)| {
        let (code, message) = code_and_message(&result);
        let entity = entry.entity.into_iter().map(|part| {
            ResponseEntity::default().with_entity_type(part.entity_type).with_entity_name(part.entity_name)
        });
        ResponseEntry::default().with_error_code(code).with_error_message(message).with_entity(entity.collect())
    });
    encode(version, &AlterClientQuotasResponse::default().with_entries(results.collect()))
}

async fn alter(
    context: &RequestContext,
    entry: &EntryData,
    validate_only: bool,
    deadline: Instant,
) -> Result<(), AdminError> {
    let mut entity = parse_entity(&entry.entity)?;
    if let Some(QuotaEntityName::Named(host)) = &mut entity.ip {
        *host = resolve_host(host).await?;
    }
    let changes = parse_changes(&entity, &entry.ops)?;
    if validate_only || changes.is_empty() {
        return Ok(());
    }
    context.log_and_propose(RootEntry::AlterQuotas { entity, changes }, deadline).await.map(drop)
}

/// An entity is a user, a client id, both, or an IP address (Kafka: `ClientQuotaControlManager`).
fn parse_entity(parts: &[EntityData]) -> Result<QuotaEntity, AdminError> {
    let invalid = |message: String| Err(AdminError::InvalidRequest(message));
    let mut entity = QuotaEntity::default();
    for part in parts {
        let kind = part.entity_type.as_str();
        let name = match part.entity_name.as_deref() {
            None => QuotaEntityName::Default,
            Some("") => return invalid(format!("Empty {kind} not supported")),
            Some(name) if name.len() > NAME_BYTES_MAX => return invalid(format!("{kind} is too long")),
            Some(name) => QuotaEntityName::Named(name.to_owned()),
        };
        let field = match kind {
            USER => &mut entity.user,
            CLIENT_ID => &mut entity.client_id,
            IP => &mut entity.ip,
            other => return invalid(format!("Unhandled client quota entity type: {other}")),
        };
        if field.replace(name).is_some() {
            return invalid(format!("Invalid empty client quota entity, duplicate entity entry {kind}"));
        }
    }
    let has_client = entity.user.is_some() || entity.client_id.is_some();
    if entity.ip.is_none() && !has_client {
        return invalid("Invalid empty client quota entity".into());
    }
    if entity.ip.is_some() && has_client {
        let message = "Invalid quota entity combination, IP entity should not be combined with User or ClientId";
        return invalid(message.into());
    }
    Ok(entity)
}

/// Resolves a host name to its IP address. The quota is stored for the address, because a connection has no host name.
/// (Kafka stores the host name and resolves it at each start.)
///
/// # Errors
/// `host` is neither an IP address nor a host name that resolves.
async fn resolve_host(host: &str) -> Result<String, AdminError> {
    if let Some(address) = canonical_ip(host) {
        return Ok(address);
    }
    let name = host.to_owned();
    let lookup = async {
        let permit = LOOKUPS.acquire().await.ok()?;
        let lookup = tokio::spawn(async move {
            // The lookup continues after the timeout.
            let _permit = permit;
            lookup_host((name, 0)).await.ok()?.next()
        });
        lookup.await.ok()?
    };
    let address = timeout(LOOKUP_TIMEOUT, lookup).await.ok().flatten();
    let address = address.map(|address| address.ip().to_canonical().to_string());
    address.ok_or_else(|| AdminError::InvalidRequest(format!("{host} is not a valid IP or resolvable host.")))
}

fn parse_changes(entity: &QuotaEntity, ops: &[OpData]) -> Result<BTreeMap<String, Option<QuotaLimit>>, AdminError> {
    let type_of = |key: &str| match entity.ip {
        Some(_) => (key == CONNECTION_CREATION_RATE).then_some(ConfigType::Int),
        None => CLIENT_KEYS.iter().find(|(name, _)| *name == key).map(|(_, config_type)| *config_type),
    };
    let mut changes = BTreeMap::new();
    for op in ops {
        let key = op.key.as_str();
        let limit = if op.remove {
            None
        } else {
            let invalid = || AdminError::InvalidRequest(format!("Invalid configuration key {key}"));
            let config_type = type_of(key).ok_or_else(invalid)?;
            Some(parse_limit(key, config_type, op.value).map_err(AdminError::InvalidRequest)?)
        };
        if changes.insert(key.to_owned(), limit).is_some() {
            return Err(AdminError::InvalidRequest(format!(
                "Duplicate quota key {key} not updating quota for this entity"
            )));
        }
    }
    Ok(changes)
}

fn parse_limit(key: &str, config_type: ConfigType, value: f64) -> Result<QuotaLimit, String> {
    let is_integer = matches!(config_type, ConfigType::Int | ConfigType::Long);
    if value <= 0.0 {
        return Err(format!("Quota {key} must be greater than 0"));
    }
    // Kafka accepts these values for some keys, although it divides by them.
    if value.is_nan() || (!is_integer && value.is_infinite()) {
        return Err(format!("Quota {key} must be a number"));
    }
    if config_type == ConfigType::Int && value > f64::from(i32::MAX) {
        return Err(format!("Proposed value for {key} is too large for an INT."));
    }
    if config_type == ConfigType::Long && value > i64::MAX as f64 {
        return Err(format!("Proposed value for {key} is too large for a LONG."));
    }
    if is_integer && value % 1.0 > 1e-6 {
        return Err(format!("{key} cannot be a fractional value."));
    }
    Ok(QuotaLimit::new(value))
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use milepost_wire::protocol::StrBytes;

    use super::*;

    fn part(kind: &'static str, name: Option<&'static str>) -> EntityData {
        let part = EntityData::default().with_entity_type(StrBytes::from_static_str(kind));
        part.with_entity_name(name.map(StrBytes::from_static_str))
    }

    fn op(key: &'static str, value: f64) -> OpData {
        OpData::default().with_key(StrBytes::from_static_str(key)).with_value(value)
    }

    #[test]
    fn entities_are_users_and_client_ids_or_addresses() {
        assert!(parse_entity(&[part(USER, Some("u")), part(CLIENT_ID, None)]).is_ok());
        assert!(parse_entity(&[part(IP, Some("10.0.0.1"))]).is_ok() && parse_entity(&[part(IP, None)]).is_ok());
        for invalid in [
            vec![],
            vec![part(USER, None), part(IP, None)],
            vec![part(USER, None), part(USER, Some("u"))],
            vec![part(USER, Some(""))],
            vec![part("group", None)],
        ] {
            assert!(matches!(parse_entity(&invalid), Err(AdminError::InvalidRequest(_))), "{invalid:?}");
        }
    }

    #[tokio::test]
    async fn host_names_are_resolved_to_addresses() {
        for (host, address) in [("10.0.0.1", "10.0.0.1"), ("0:0::1", "::1"), ("::ffff:10.0.0.1", "10.0.0.1")] {
            assert_eq!(resolve_host(host).await.unwrap(), address);
        }
        assert!(resolve_host("localhost").await.unwrap().parse::<IpAddr>().unwrap().is_loopback());
        for unresolvable in ["a b", "-", "10.0.0.1:5"] {
            assert!(matches!(resolve_host(unresolvable).await, Err(AdminError::InvalidRequest(_))), "{unresolvable}");
        }
    }

    #[test]
    fn each_entity_type_has_its_own_quota_keys() {
        let user = parse_entity(&[part(USER, None)]).unwrap();
        let ip = parse_entity(&[part(IP, None)]).unwrap();
        let ok = |entity: &QuotaEntity, ops: &[OpData]| parse_changes(entity, ops).is_ok();
        assert!(ok(&user, &[op("producer_byte_rate", 5.0), op("request_percentage", 12.5)]));
        assert!(ok(&ip, &[op(CONNECTION_CREATION_RATE, 5.0)]));
        assert!(!ok(&user, &[op(CONNECTION_CREATION_RATE, 5.0)]) && !ok(&ip, &[op("producer_byte_rate", 5.0)]));
        for value in [0.0, -1.0, 1.5, f64::NAN, f64::INFINITY, 1e19] {
            assert!(!ok(&user, &[op("producer_byte_rate", value)]), "{value}");
        }
        for value in [0.0, -1.0, f64::NAN, f64::INFINITY] {
            assert!(!ok(&user, &[op("request_percentage", value)]), "{value}");
        }
        assert!(ok(&user, &[op("consumer_byte_rate", i64::MAX as f64), op("request_percentage", 1e19)]));
        assert!(ok(&ip, &[op(CONNECTION_CREATION_RATE, f64::from(i32::MAX))]));
        assert!(!ok(&ip, &[op(CONNECTION_CREATION_RATE, f64::from(i32::MAX) + 1.0)]));
        let message = parse_changes(&user, &[op("producer_byte_rate", 0.0)]).unwrap_err().to_string();
        assert_eq!(message, "Quota producer_byte_rate must be greater than 0");
        assert!(!ok(&user, &[op("producer_byte_rate", 1.0), op("producer_byte_rate", 2.0)]));
        let removed = parse_changes(&user, &[op("any.key", 0.0).with_remove(true)]).unwrap();
        assert_eq!(removed["any.key"], None);
    }
}
