use bytes::Bytes;
use kafka_protocol::messages::describe_user_scram_credentials_response::{
    CredentialInfo, DescribeUserScramCredentialsResult,
};
use kafka_protocol::messages::{DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse};
use milepost_security::{Operation, ScramMechanism, ScramStore};
use milepost_wire::protocol::{ErrorCode, StrBytes, decode, encode};

use crate::common::authorized_operations::authorize_cluster_operation;
use crate::common::error::{code_and_message, error_message};
use crate::common::topic_names;
use crate::{ApiResult, RequestContext};

/// DescribeUserScramCredentials (API 50, KIP-554).
///
/// # Errors
/// The body does not follow the protocol.
pub async fn describe_user_scram_credentials(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let request: DescribeUserScramCredentialsRequest = decode(version, body)?;
    let authorized = authorize_cluster_operation(&context.permissions, Operation::Describe);
    let response = if authorized.is_ok() {
        response(request, context.services.admin.cluster.view().scram_credentials())
    } else {
        let (code, message) = code_and_message(&authorized);
        // As in Kafka, each requested user has the error too, but no name.
        let result = DescribeUserScramCredentialsResult::default().with_error_code(code);
        let results = vec![result.with_error_message(message.clone()); request.users.unwrap_or_default().len()];
        let response = DescribeUserScramCredentialsResponse::default().with_results(results);
        response.with_error_code(code).with_error_message(message)
    };
    encode(version, &response)
}

fn response(
    request: DescribeUserScramCredentialsRequest,
    credentials: &ScramStore,
) -> DescribeUserScramCredentialsResponse {
    let requested = request.users.unwrap_or_default().into_iter().map(|user| user.name);
    let users = topic_names::mark_duplicates(requested, StrBytes::clone);
    let results = if users.is_empty() {
        credentials.users().map(|user| describe(StrBytes::from_string(user.to_owned()), credentials)).collect()
    } else {
        let duplicate = "Cannot describe SCRAM credentials for the same user twice in a single request";
        let results = users.into_iter().map(|(user, is_duplicate)| {
            if is_duplicate {
                failed(ErrorCode::DuplicateResource, duplicate, user)
            } else {
                describe(user, credentials)
            }
        });
        results.collect()
    };
    DescribeUserScramCredentialsResponse::default().with_results(results)
}

fn describe(user: StrBytes, credentials: &ScramStore) -> DescribeUserScramCredentialsResult {
    let infos = ScramMechanism::ALL.into_iter().filter_map(|mechanism| {
        let iterations = credentials.get(&user, mechanism)?.iterations;
        Some(CredentialInfo::default().with_mechanism(mechanism.code()).with_iterations(iterations as i32))
    });
    let infos: Vec<CredentialInfo> = infos.collect();
    if infos.is_empty() {
        return failed(ErrorCode::ResourceNotFound, "Attempt to describe a user credential that does not exist", user);
    }
    DescribeUserScramCredentialsResult::default().with_user(user).with_credential_infos(infos)
}

fn failed(code: ErrorCode, message: &str, user: StrBytes) -> DescribeUserScramCredentialsResult {
    let message = error_message(format!("{message}: {}", user.as_str()));
    DescribeUserScramCredentialsResult::default()
        .with_error_code(code.code())
        .with_error_message(message)
        .with_user(user)
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::describe_user_scram_credentials_request::UserName;
    use milepost_security::{ScramChange, ScramCredential};

    use super::*;

    /// The user, the error code and the mechanisms of each result.
    fn describe_users(users: Option<Vec<&'static str>>, credentials: &ScramStore) -> Vec<(String, i16, Vec<i8>)> {
        let user = |name| UserName::default().with_name(StrBytes::from_static_str(name));
        let users = users.map(|users| users.into_iter().map(user).collect());
        let response = response(DescribeUserScramCredentialsRequest::default().with_users(users), credentials);
        assert_eq!(response.error_code, 0);
        let results = response.results.into_iter().map(|result| {
            let mechanisms = result.credential_infos.iter().map(|info| info.mechanism).collect();
            (result.user.to_string(), result.error_code, mechanisms)
        });
        results.collect()
    }

    #[test]
    fn all_users_or_the_requested_ones_are_described() {
        let mut credentials = ScramStore::default();
        assert!(describe_users(None, &credentials).is_empty());
        let create = |user: &str, mechanism| {
            let credential = ScramCredential::new(mechanism, b"salted password", b"salt".to_vec(), 4096);
            ScramChange { user: user.to_owned(), mechanism, credential: Some(credential) }
        };
        let [sha256, sha512] = ScramMechanism::ALL;
        credentials.alter(vec![create("a", sha512), create("a", sha256), create("b", sha512)], None);
        let (a, b) = (("a".to_owned(), 0, vec![1, 2]), ("b".to_owned(), 0, vec![2]));
        for all in [None, Some(vec![])] {
            assert_eq!(describe_users(all, &credentials), [a.clone(), b.clone()]);
        }
        let described = describe_users(Some(vec!["b", "c", "a", "c", "x"]), &credentials);
        assert_eq!(described, [b, ("c".to_owned(), 92, vec![]), a, ("x".to_owned(), 91, vec![])]);
    }
}
