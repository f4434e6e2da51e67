//! Checks passwords as SASL/PLAIN does, and within the same limits for CPU time.

use std::sync::Arc;

use axum::http::StatusCode;
use milepost_api::{AdminService, RequestAudit};
use milepost_base::runtime::{now, spawn_blocking};
use milepost_cluster::metadata::RootState;
use milepost_security::{self as security, SaslMechanism, SaslSession, ScramStore};
use milepost_wire::server::AddressQueues;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::failure_limit::{FailureLimit, INTERVAL};
use super::request::Credentials;
use super::unauthorized;
use crate::console::screens::Failure;

pub(super) struct Passwords {
    queues: Arc<AddressQueues>,
    checks: Arc<Semaphore>,
    failures: FailureLimit,
}

impl Passwords {
    pub fn new(admin: &AdminService) -> Passwords {
        let (queues, checks) = (admin.password_queues.clone(), admin.password_checks.clone());
        Passwords { queues, checks, failures: FailureLimit::default() }
    }

    /// Returns the user.
    pub async fn check(
        self: &Arc<Self>,
        credentials: Credentials,
        view: Arc<RootState>,
        audit: RequestAudit,
    ) -> Result<String, Failure> {
        let address = audit.connection.address.ip();
        // First the queue, so that parallel attempts cannot all pass the limit before one has failed.
        let place = self.queues.enter(address).await;
        if !self.failures.allows(address, Instant::now()) {
            audit.log_failed_login(Some(&credentials.user), "too many failed logins from this address");
            let detail = format!("Try again in {} seconds.", INTERVAL.as_secs());
            return Err(Failure::new(StatusCode::TOO_MANY_REQUESTS, "Too many logins have failed.", detail));
        }
        let permit = self.checks.clone().acquire_owned().await;
        let passwords = self.clone();
        // This continues if the client disconnects.
        let check = move || {
            let _permits = (place, permit);
            if is_correct(&credentials, view.scram_credentials()) {
                return Ok(credentials.user);
            }
            passwords.failures.record(address, Instant::now());
            audit.log_failed_login(Some(&credentials.user), "invalid credentials");
            Err(unauthorized("The user or the password is wrong.", ""))
        };
        spawn_blocking(check).await.map_err(|_| Failure::collecting())?
    }
}

fn is_correct(Credentials { user, password }: &Credentials, users: &ScramStore) -> bool {
    let mut session = SaslSession::new(vec![SaslMechanism::Plain], None);
    let (known, instant) = (security::Credentials { users, tokens: None, time: now() }, Instant::now().into_std());
    session.handshake(SaslMechanism::Plain.name(), instant).is_ok()
        && session.authenticate(format!("\0{user}\0{password}").as_bytes(), known, instant).is_ok()
}
