//! The audit log: denied requests, failed logins, and who has changed topics, configs, quotas, ACLs, users, groups or
//! brokers. It consists of log events with the target `milepost::audit`, and of their copies in a file.

use std::collections::HashMap;
use std::mem::take;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use milepost_security::{AclBinding, Decision, DecisionLog, Operation, Resource};
use milepost_wire::protocol::{ApiKey, StrBytes};
use milepost_wire::server::ClientConnection;
use serde::Serialize;
use tokio::time::sleep;
use tracing::{debug, info};

const TARGET: &str = "milepost::audit";
/// The outcome of a permitted change.
const ALLOWED: &str = "allowed";

/// A line that is repeated within this time is only counted. The count is written at the end.
const REPETITION_TIME: Duration = Duration::from_secs(10);
/// Different lines with the same principal and outcome within that time. Further ones have no names, which limits the
/// size of the log. So one principal cannot hide the lines of another.
const LINES_MAX: usize = 500;
/// As [`LINES_MAX`], for permitted changes.
const CHANGES_MAX: usize = 10_000;
/// Longer names are cut. They come from clients and are not validated.
const NAME_CHARS_MAX: usize = 256;

/// Writes the lines of all clients.
#[derive(Debug, Default)]
pub struct AuditLog {
    recent: Mutex<RecentLines>,
    file: Option<Box<dyn AuditSink>>,
}

/// Gets each line, whatever the log filter and the `tracing` subscriber of the program are.
pub trait AuditSink: std::fmt::Debug + Send + Sync {
    fn append(&self, event: AuditEvent<'_>);
}

/// The fields of a log event.
#[derive(Serialize)]
pub struct AuditEvent<'a> {
    #[serde(flatten)]
    line: &'a AuditLine,
    count: u64,
    target: &'static str,
}

/// The lines that were written within [`REPETITION_TIME`].
#[derive(Debug, Default)]
struct RecentLines {
    /// With the number of their repetitions.
    lines: HashMap<AuditLine, u64>,
    /// The number of lines by principal and outcome.
    counts: HashMap<(String, &'static str), usize>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize)]
struct AuditLine {
    principal: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    address: Option<IpAddr>,
    listener: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    client_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    api: Option<String>,
    operation: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    resource: Option<String>,
    outcome: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
}

impl AuditLog {
    pub fn new(file: Option<Box<dyn AuditSink>>) -> AuditLog {
        AuditLog { file, ..AuditLog::default() }
    }

    /// Logs a client that could not connect with TLS.
    pub fn log_failed_handshake(self: &Arc<Self>, connection: &ClientConnection, reason: &str) {
        let line = AuditLine { reason: Some(cut(reason)), ..AuditLine::new(connection, "Login".to_owned(), "failed") };
        self.log(line);
    }

    /// Logs the changes of a mirror, which has no connection.
    pub fn log_copied_acls(self: &Arc<Self>, mirror: &str, created: &[AclBinding], deleted: &[AclBinding]) {
        for (operation, acls) in [("CreateAcl", created), ("DeleteAcl", deleted)] {
            for (resource, details) in acls.iter().map(super::audited_changes::acl_fields) {
                self.log(AuditLine {
                    principal: format!("Mirror:{mirror}"),
                    address: None,
                    listener: String::new(),
                    client_id: None,
                    api: None,
                    operation: operation.to_owned(),
                    resource: Some(resource),
                    outcome: ALLOWED,
                    reason: Some(details),
                });
            }
        }
    }

    fn log(self: &Arc<Self>, mut line: AuditLine) {
        let max = if line.outcome == ALLOWED { CHANGES_MAX } else { LINES_MAX };
        let mut recent = self.recent.lock().expect("no holder panics");
        let RecentLines { lines, counts } = &mut *recent;
        let count = counts.entry((line.principal.clone(), line.outcome)).or_default();
        if *count >= max && !lines.contains_key(&line) {
            line = AuditLine { address: None, client_id: None, resource: None, reason: None, ..line };
        }
        if let Some(repetitions) = lines.get_mut(&line) {
            *repetitions += 1;
            return;
        }
        if lines.is_empty() {
            let log = self.clone();
            tokio::spawn(async move {
                sleep(REPETITION_TIME).await;
                log.write_repetitions();
            });
        }
        *count += 1;
        lines.insert(line.clone(), 0);
        drop(recent);
        self.write(&line, 1);
    }

    fn write(&self, line: &AuditLine, count: u64) {
        line.write(count);
        if let Some(file) = &self.file {
            file.append(AuditEvent { line, count, target: TARGET });
        }
    }

    fn write_repetitions(&self) {
        let recent = take(&mut *self.recent.lock().expect("no holder panics"));
        for (line, repetitions) in recent.lines.into_iter().filter(|(_, repetitions)| *repetitions > 0) {
            self.write(&line, repetitions);
        }
    }
}

impl AuditLine {
    fn new(connection: &ClientConnection, operation: String, outcome: &'static str) -> AuditLine {
        AuditLine {
            principal: cut(&connection.principal().to_string()),
            address: Some(connection.address.ip()),
            listener: connection.listener.to_string(),
            client_id: None,
            api: None,
            operation,
            resource: None,
            outcome,
            reason: None,
        }
    }

    /// `count` is the number of events that the line stands for. Strings are quoted, so that clients cannot write lines
    /// of their own.
    fn write(&self, count: u64) {
        let AuditLine { principal, listener, client_id, operation, resource, outcome, reason, .. } = self;
        let address = self.address.map(|address| address.to_string());
        let api = self.api.as_deref();
        info!(
            target: TARGET, principal, address, listener, client_id, api, operation, resource, outcome,
            reason, count
        );
    }
}

pub(super) fn cut(name: &str) -> String {
    name.chars().take(NAME_CHARS_MAX).collect()
}

/// Logs the decisions about one request.
#[derive(Debug)]
pub struct RequestAudit {
    pub log: Arc<AuditLog>,
    pub connection: Arc<ClientConnection>,
    pub client_id: Option<StrBytes>,
    pub api: ApiKey,
}

impl DecisionLog for RequestAudit {
    fn record(&self, operation: Operation, resource: Resource<'_>, decision: Decision) {
        let outcome = match decision {
            Decision::Allowed if is_change(operation) => ALLOWED,
            Decision::Allowed => {
                debug!(
                    target: TARGET, principal = self.connection.principal().to_string(),
                    address = %self.connection.address.ip(), api = ?self.api, ?operation, ?resource, outcome = ALLOWED
                );
                return;
            }
            Decision::Denied => "denied",
            Decision::Reported => "would be denied",
        };
        self.write(operation, resource, outcome);
    }
}

impl RequestAudit {
    /// Logs a permitted change whose operation is not one of [`is_change`].
    pub fn log_change(&self, operation: Operation, resource: Resource<'_>) {
        self.write(operation, resource, ALLOWED);
    }

    /// Logs a permitted change of a topic that has no operation in ACLs.
    pub(crate) fn log_topic_change(&self, operation: &str, topic: &str, details: String) {
        self.log_details(operation, format!("Topic:{}", cut(topic)), details);
    }

    /// Logs the details of a permitted change. The caller has applied [`cut`] to the names.
    pub fn log_details(&self, operation: &str, resource: String, details: String) {
        let resource = Some(resource);
        self.log.log(AuditLine { resource, reason: Some(details), ..self.line(operation.to_owned(), ALLOWED) });
    }

    fn write(&self, operation: Operation, resource: Resource<'_>, outcome: &'static str) {
        let resource = format!("{:?}:{}", resource.kind(), cut(resource.name()));
        self.log.log(AuditLine { resource: Some(resource), ..self.line(format!("{operation:?}"), outcome) });
    }

    /// `user` is the name that the client has sent, if any.
    pub fn log_failed_login(&self, user: Option<&str>, reason: &str) {
        let resource = user.map(|user| format!("User:{}", cut(user)));
        self.log.log(AuditLine { resource, reason: Some(cut(reason)), ..self.line("Login".to_owned(), "failed") });
    }

    fn line(&self, operation: String, outcome: &'static str) -> AuditLine {
        let client_id = self.client_id.as_deref().map(cut);
        AuditLine {
            client_id,
            api: Some(format!("{:?}", self.api)),
            ..AuditLine::new(&self.connection, operation, outcome)
        }
    }
}

/// Whether the operation changes topics, configs, quotas, ACLs, users, groups or brokers.
fn is_change(operation: Operation) -> bool {
    matches!(operation, Operation::Create | Operation::Delete | Operation::Alter | Operation::AlterConfigs)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use milepost_security::Principal;
    use serde_json::Value;
    use tempfile::NamedTempFile;
    use tracing::subscriber::DefaultGuard;

    use super::*;

    /// A request with its audit log in a file.
    struct LoggedRequest {
        audit: RequestAudit,
        file: NamedTempFile,
        _subscriber: DefaultGuard,
    }

    impl LoggedRequest {
        fn new() -> LoggedRequest {
            let file = NamedTempFile::new().unwrap();
            let subscriber = tracing_subscriber::fmt().json().flatten_event(true).with_writer(file.reopen().unwrap());
            let address = "10.0.0.1:5000".parse().unwrap();
            let audit = RequestAudit {
                log: Arc::default(),
                connection: Arc::new(ClientConnection::new(1, address, "MAIN".into())),
                client_id: Some(StrBytes::from_static_str("app")),
                api: ApiKey::DeleteTopics,
            };
            let _subscriber = tracing::subscriber::set_default(subscriber.finish());
            LoggedRequest { audit, file, _subscriber }
        }

        fn delete(&self, topic: &str, decision: Decision) {
            self.audit.record(Operation::Delete, Resource::Topic(topic), decision);
        }

        fn lines(&self) -> Vec<Value> {
            let text = fs::read_to_string(self.file.path()).unwrap();
            text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_line_has_all_fields_and_its_repetitions_are_counted() {
        let request = LoggedRequest::new();
        for _ in 0..3 {
            request.delete("orders", Decision::Denied);
        }
        request.audit.record(Operation::Read, Resource::Topic("orders"), Decision::Allowed);
        let lines = request.lines();
        assert_eq!(lines.len(), 1);
        for (field, value) in [
            ("principal", "User:ANONYMOUS"),
            ("address", "10.0.0.1"),
            ("listener", "MAIN"),
            ("client_id", "app"),
            ("api", "DeleteTopics"),
            ("operation", "Delete"),
            ("resource", "Topic:orders"),
            ("outcome", "denied"),
        ] {
            assert_eq!(lines[0][field], value);
        }
        sleep(REPETITION_TIME * 2).await;
        request.delete("orders", Decision::Denied);
        let counts: Vec<Value> = request.lines().iter().map(|line| line["count"].clone()).collect();
        assert_eq!(counts, [1, 2, 1]);
    }

    #[tokio::test(start_paused = true)]
    async fn names_are_quoted_and_cut() {
        let request = LoggedRequest::new();
        let name = format!("a\"}}\n{{\"outcome\":\"allowed{}", "x".repeat(10_000));
        request.delete(&name, Decision::Denied);
        request.audit.log_failed_login(Some(&name), &name);
        let lines = request.lines();
        assert!(lines.len() == 2 && lines.iter().all(|line| line["outcome"] != ALLOWED), "{lines:?}");
        assert!(fs::metadata(request.file.path()).unwrap().len() < 3_000);
    }

    #[tokio::test(start_paused = true)]
    async fn many_denials_do_not_fill_the_disk_and_do_not_hide_changes() {
        let request = LoggedRequest::new();
        for topic in 0..LINES_MAX * 2 {
            request.delete(&topic.to_string(), Decision::Denied);
        }
        request.delete("orders", Decision::Allowed);
        let lines = request.lines();
        assert_eq!(lines.len(), LINES_MAX + 2);
        assert_eq!(lines[LINES_MAX]["resource"], Value::Null);
        assert_eq!(lines[LINES_MAX + 1]["resource"], "Topic:orders");
    }

    #[tokio::test(start_paused = true)]
    async fn the_changes_of_one_principal_are_limited_and_do_not_hide_those_of_others() {
        let request = LoggedRequest::new();
        for topic in 0..CHANGES_MAX * 2 {
            request.delete(&topic.to_string(), Decision::Allowed);
        }
        request.audit.connection.set_principal(Principal::user("other"));
        request.delete("orders", Decision::Allowed);
        request.delete("orders", Decision::Denied);
        let lines = request.lines();
        assert_eq!(lines.len(), CHANGES_MAX + 3);
        assert_eq!(lines[CHANGES_MAX]["resource"], Value::Null);
        assert!(lines[CHANGES_MAX + 1..].iter().all(|line| line["resource"] == "Topic:orders"));
    }

    #[tokio::test(start_paused = true)]
    async fn failed_logins_are_limited_and_do_not_hide_denials() {
        let request = LoggedRequest::new();
        for user in 0..LINES_MAX * 2 {
            request.audit.log_failed_login(Some(&user.to_string()), "wrong password");
        }
        request.delete("orders", Decision::Denied);
        let lines = request.lines();
        assert_eq!(lines.len(), LINES_MAX + 2);
        assert_eq!(lines[LINES_MAX + 1]["resource"], "Topic:orders");
    }
}
