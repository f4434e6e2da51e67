use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use bytes::Bytes;
use kafka_protocol::messages::alter_user_scram_credentials_request::{
    ScramCredentialDeletion, ScramCredentialUpsertion,
};
use kafka_protocol::messages::alter_user_scram_credentials_response::AlterUserScramCredentialsResult;
use kafka_protocol::messages::{AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse};
use milepost_cluster::metadata::RootEntry;
use milepost_security::{ClusterSecret, Operation, ScramChange, ScramCredential, ScramMechanism, ScramStore};
use milepost_wire::protocol::{StrBytes, decode, encode};

use crate::common::authorized_operations::authorize_cluster_operation;
use crate::common::error::code_and_message;
use crate::common::topics::default_deadline;
use crate::{AdminError, ApiResult, RequestContext};

const NAME_BYTES_MAX: usize = 1024;
const SALT_BYTES_MAX: usize = 1024;

/// The result for each user.
type Results<T> = BTreeMap<StrBytes, Result<T, AdminError>>;

/// AlterUserScramCredentials (API 51, KIP-554). The client sends salted passwords, of which the broker stores two keys.
///
/// # Errors
/// The body does not follow the protocol.
pub async fn alter_user_scram_credentials(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let request: AlterUserScramCredentialsRequest = decode(version, body)?;
    let results = match authorize_cluster_operation(&context.permissions, Operation::Alter) {
        Ok(()) => alter(context, request).await,
        Err(denied) => {
            let deleted = request.deletions.into_iter().map(|deletion| deletion.name);
            let users = deleted.chain(request.upsertions.into_iter().map(|upsertion| upsertion.name));
            users.map(|user| (user, Err(denied.clone()))).collect()
        }
    };
    let results = results.into_iter().map(|(user, result)| {
        let (code, message) = code_and_message(&result);
        AlterUserScramCredentialsResult::default().with_user(user).with_error_code(code).with_error_message(message)
    });
    encode(version, &AlterUserScramCredentialsResponse::default().with_results(results.collect()))
}

/// As in Kafka, all valid changes are made together.
async fn alter(context: &RequestContext, request: AlterUserScramCredentialsRequest) -> Results<()> {
    let admin = &context.services.admin;
    let view = admin.cluster.view();
    let credentials = view.scram_credentials();
    let validated = validate(request, credentials);
    let changes: Vec<ScramChange> = validated.values().flatten().cloned().collect();
    let deadline = default_deadline();
    let altered = if changes.is_empty() {
        Ok(())
    } else {
        let secret = (!credentials.has_secret()).then(ClusterSecret::random);
        let entry = RootEntry::AlterScramCredentials { changes, secret };
        context.log_and_propose(entry, deadline).await.map(drop)
    };
    let mut results: Results<()> =
        validated.into_iter().map(|(user, change)| (user, change.and(altered.clone()))).collect();
    let changed =
        results.values_mut().filter(|result| matches!(result, Ok(()) | Err(AdminError::UnknownCredential))).collect();
    admin.fail_unless_archived(changed, deadline).await;
    results
}

/// Kafka's rules (`ScramControlManager`). The first error of a user counts.
fn validate(request: AlterUserScramCredentialsRequest, credentials: &ScramStore) -> Results<ScramChange> {
    let deletions = request.deletions.into_iter().map(|deletion| {
        let change = validate_deletion(&deletion, credentials);
        (deletion.name, change)
    });
    let upsertions = request.upsertions.into_iter().map(|upsertion| {
        let change = validate_upsertion(&upsertion);
        (upsertion.name, change)
    });
    let mut validated = Results::new();
    for (user, change) in deletions.chain(upsertions) {
        match validated.entry(user) {
            Entry::Vacant(entry) => {
                entry.insert(change);
            }
            Entry::Occupied(mut entry) if entry.get().is_ok() => {
                drop(entry.insert(Err(AdminError::DuplicateCredential)));
            }
            Entry::Occupied(_) => {}
        }
    }
    validated
}

fn validate_deletion(deletion: &ScramCredentialDeletion, credentials: &ScramStore) -> Result<ScramChange, AdminError> {
    let (user, mechanism) = validate_user_and_mechanism(&deletion.name, deletion.mechanism)?;
    credentials.get(&user, mechanism).ok_or(AdminError::UnknownCredential)?;
    Ok(ScramChange { user, mechanism, credential: None })
}

fn validate_upsertion(upsertion: &ScramCredentialUpsertion) -> Result<ScramChange, AdminError> {
    let (user, mechanism) = validate_user_and_mechanism(&upsertion.name, upsertion.mechanism)?;
    let unacceptable = |message| Err(AdminError::UnacceptableCredential(message));
    let iterations = u32::try_from(upsertion.iterations).unwrap_or(0);
    if iterations < *ScramMechanism::ITERATIONS.start() {
        return unacceptable("Too few iterations");
    }
    if iterations > *ScramMechanism::ITERATIONS.end() {
        return unacceptable("Too many iterations");
    }
    if user.len() > NAME_BYTES_MAX || upsertion.salt.len() > SALT_BYTES_MAX {
        return unacceptable("The name or the salt is too long");
    }
    let credential = ScramCredential::new(mechanism, &upsertion.salted_password, upsertion.salt.to_vec(), iterations);
    Ok(ScramChange { user, mechanism, credential: Some(credential) })
}

fn validate_user_and_mechanism(user: &str, mechanism: i8) -> Result<(String, ScramMechanism), AdminError> {
    if user.is_empty() {
        return Err(AdminError::UnacceptableCredential("Username must not be empty"));
    }
    let mechanism = ScramMechanism::from_code(mechanism).ok_or(AdminError::UnknownScramMechanism)?;
    Ok((user.to_owned(), mechanism))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn deletion(user: &'static str, mechanism: i8) -> ScramCredentialDeletion {
        ScramCredentialDeletion::default().with_name(StrBytes::from_static_str(user)).with_mechanism(mechanism)
    }

    fn upsertion(user: &'static str, mechanism: i8, iterations: i32) -> ScramCredentialUpsertion {
        let upsertion = ScramCredentialUpsertion::default().with_name(StrBytes::from_static_str(user));
        upsertion.with_mechanism(mechanism).with_iterations(iterations).with_salt(Bytes::from_static(b"salt"))
    }

    /// The error code for each user.
    fn codes(
        credentials: &ScramStore,
        deletions: Vec<ScramCredentialDeletion>,
        upsertions: Vec<ScramCredentialUpsertion>,
    ) -> Vec<(String, i16)> {
        let request = AlterUserScramCredentialsRequest::default().with_deletions(deletions).with_upsertions(upsertions);
        let validated = validate(request, credentials).into_iter();
        validated.map(|(user, result)| (user.to_string(), code_and_message(&result).0)).collect()
    }

    #[test]
    fn invalid_changes_get_kafkas_error_codes() {
        let mut credentials = ScramStore::default();
        let created = validate_upsertion(&upsertion("a", 1, 4096)).unwrap();
        credentials.alter(vec![created], None);
        let code = |upsertion| codes(&credentials, vec![], vec![upsertion])[0].1;
        assert_eq!(code(upsertion("b", 2, 16_384)), 0);
        for (user, mechanism, iterations, expected) in
            [("b", 1, 4095, 93), ("b", 1, 16_385, 93), ("b", 1, -1, 93), ("", 1, 4096, 93), ("b", 0, 4096, 33)]
        {
            assert_eq!(code(upsertion(user, mechanism, iterations)), expected, "{user} {mechanism} {iterations}");
        }
        let deletions = vec![deletion("a", 1), deletion("b", 1), deletion("c", 3)];
        let expected = [("a", 0), ("b", 91), ("c", 33)].map(|(user, code)| (user.to_owned(), code));
        assert_eq!(codes(&credentials, deletions, vec![]), expected);
        assert_eq!(codes(&credentials, vec![deletion("a", 2)], vec![]), [("a".to_owned(), 91)]);
    }

    #[test]
    fn a_user_changes_once_per_request() {
        let mut credentials = ScramStore::default();
        credentials.alter(vec![validate_upsertion(&upsertion("a", 1, 4096)).unwrap()], None);
        let twice = codes(&credentials, vec![deletion("a", 1)], vec![upsertion("a", 2, 4096)]);
        assert_eq!(twice, [("a".to_owned(), 92)]);
        // The first error counts.
        let upsertions = vec![upsertion("b", 1, 1), upsertion("b", 1, 4096), upsertion("c", 1, 4096)];
        assert_eq!(codes(&credentials, vec![], upsertions), [("b".to_owned(), 93), ("c".to_owned(), 0)]);
    }
}
