use std::collections::HashSet;

use bytes::Bytes;
use kafka_protocol::messages::list_groups_response::ListedGroup;
use kafka_protocol::messages::{ListGroupsRequest, ListGroupsResponse};
use milepost_security::{Operation, Resource};
use milepost_wire::protocol::{StrBytes, decode, encode};

use crate::{ApiResult, RequestContext};

/// ListGroups (API 16): the groups that this broker coordinates. Clients send the request to every broker.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn list_groups(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let groups = &context.services.groups;
    let request: ListGroupsRequest = decode(version, body)?;
    let response = ListGroupsResponse::default();
    let listings = match groups.coordinators.list().await {
        Ok(listings) => listings,
        Err(error) => return encode(version, &response.with_error_code(error.code())),
    };
    let states = parse_filter(&request.states_filter);
    let types = parse_filter(&request.types_filter);
    let permissions = &context.permissions;
    let includes_all = permissions.includes(Operation::Describe, Resource::Cluster);
    let listings = listings.into_iter().filter(|group| {
        matches(&states, group.state)
            && matches(&types, group.group_type)
            && (includes_all || permissions.includes(Operation::Describe, Resource::Group(&group.id)))
    });
    let listings = listings.map(|group| {
        ListedGroup::default()
            .with_group_id(StrBytes::from_string(group.id).into())
            .with_protocol_type(StrBytes::from_string(group.protocol_type))
            .with_group_state(StrBytes::from_static_str(group.state))
            .with_group_type(StrBytes::from_static_str(group.group_type))
    });
    encode(version, &response.with_groups(listings.collect()))
}

fn parse_filter(filter: &[StrBytes]) -> HashSet<String> {
    filter.iter().map(|accepted| accepted.trim().to_ascii_lowercase()).collect()
}

/// An empty filter accepts every group.
fn matches(filter: &HashSet<String>, value: &str) -> bool {
    filter.is_empty() || filter.contains(&value.to_ascii_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_ignore_case_and_spaces() {
        let filter = parse_filter(&[StrBytes::from_static_str(" stable"), StrBytes::from_static_str("Dead")]);
        assert!(matches(&filter, "Stable") && matches(&filter, "Dead") && !matches(&filter, "Empty"));
        assert!(matches(&parse_filter(&[]), "Empty"));
    }
}
