//! The way of a request from the server to its handler.

use std::future::{Future, poll_fn};
use std::net::IpAddr;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use milepost_base::kafka_client::COMMAND_CLIENT_ID;
use milepost_cluster::metadata::Standing;
use milepost_cluster::quota::{PollTimer, QuotaType};
use milepost_security::{AuthorizerMode, Permissions};
use milepost_wire::protocol::{self, ApiKey};
use milepost_wire::server::{
    ApiSupport, ClientConnection, ConnectionRejection, KafkaRequest, LATE_AFTER_MAX, RequestOutcome, ResponseFuture,
    Router,
};
use tokio::task::unconstrained;

use crate::common::audit_log::RequestAudit;
use crate::common::context::{ApiResult, ApiServices, ClientInfo, RequestContext};
use crate::common::table_entry::Handler;
use crate::find_api;

/// The connection of a command outlasts a service epoch, but these requests do not.
const CHANGES: [ApiKey; 10] = [
    ApiKey::CreateTopics,
    ApiKey::DeleteTopics,
    ApiKey::CreatePartitions,
    ApiKey::DeleteRecords,
    ApiKey::AlterConfigs,
    ApiKey::IncrementalAlterConfigs,
    ApiKey::CreateAcls,
    ApiKey::DeleteAcls,
    ApiKey::AlterClientQuotas,
    ApiKey::AlterUserScramCredentials,
];

/// Passes each request to its handler, and throttles clients that exceed their quotas.
///
/// The response to a Fetch is complete, and the client is throttled afterwards. While the client is over its quota, its
/// fetches get an empty response immediately. (Kafka reads the records and discards them, so a client never receives a
/// batch that is larger than ten seconds of its quota.)
pub struct ApiRouter(pub Arc<ApiServices>);

#[async_trait]
impl Router for ApiRouter {
    fn support(&self, key: i16, version: i16) -> ApiSupport {
        match find_api(key) {
            Some(api) if api.versions.contains(&version) => ApiSupport::Supported(api.key),
            Some(api) if api.key == ApiKey::ApiVersions => ApiSupport::UnsupportedApiVersions,
            _ => ApiSupport::Unsupported,
        }
    }

    async fn start(&self, connection: &Arc<ClientConnection>, request: KafkaRequest) -> ResponseFuture {
        if let Some(outcome) = self.refuse(connection, request.api) {
            return std::future::ready(outcome).boxed();
        }
        let quotas = self.0.admin.quotas.clone();
        let api = request.api;
        // As in Kafka, connecting is not limited. The principal of a client that authenticates is not known yet.
        let is_connecting = matches!(api, ApiKey::ApiVersions | ApiKey::SaslHandshake | ApiKey::SaslAuthenticate);
        if !quotas.is_enabled() || is_connecting {
            return self.start_handler(connection, request).await;
        }
        let version = request.version;
        let request_bytes = request.body.len();
        let client = self.0.admin.quota_client(connection, request.client_id.as_deref());
        if api == ApiKey::Fetch {
            let throttle_time = quotas.record(QuotaType::Fetch, &client, 0.0);
            if !throttle_time.is_zero() {
                return self.throttled_fetch(version, request.body, throttle_time);
            }
        }
        let (pending, start_cpu_time) = PollTimer::new(self.start_handler(connection, request).boxed()).await;
        async move {
            let (outcome, response_cpu_time) = PollTimer::new(pending).await;
            let body_bytes = match &outcome {
                RequestOutcome::Response(body) => body.len(),
                _ => 0,
            };
            let byte_throttle_time = match api {
                ApiKey::Produce => quotas.record(QuotaType::Produce, &client, request_bytes as f64),
                ApiKey::Fetch | ApiKey::ShareFetch => quotas.record(QuotaType::Fetch, &client, body_bytes as f64),
                _ => Duration::ZERO,
            };
            let cpu_percent = (start_cpu_time + response_cpu_time).as_secs_f64() * 100.0;
            let cpu_throttle_time = quotas.record(QuotaType::Request, &client, cpu_percent);
            throttle(api, version, outcome, byte_throttle_time.max(cpu_throttle_time))
        }
        .boxed()
    }

    fn accept_delay(&self) -> Duration {
        let admin = &self.0.admin;
        let rate_max = admin.config_resolver(&admin.cluster.view()).connection_creation_rate();
        rate_max.map_or(Duration::ZERO, |rate_max| admin.quotas.record_accept(rate_max))
    }

    fn admit_connection(&self, address: IpAddr, count: usize) -> Result<(), ConnectionRejection> {
        let admin = &self.0.admin;
        if admin.quotas.is_enabled() {
            let rejected = |close_after| ConnectionRejection { reason: "too many new connections", close_after };
            admin.quotas.record_connection(address).map_err(rejected)?;
        }
        let max = admin.config_resolver(&admin.cluster.view()).connections_max(address);
        if max.is_some_and(|max| count > max) {
            let reason = "too many connections from this address";
            return Err(ConnectionRejection { reason, close_after: Duration::ZERO });
        }
        Ok(())
    }

    fn handshake_failed(&self, connection: &ClientConnection, reason: &str) {
        self.0.admin.audit_log.log_failed_handshake(connection, reason);
    }

    /// The requests of a client may wait for the very thing that has failed, and its Metadata request would wait behind them.
    fn eviction(&self, connection: &ClientConnection) -> BoxFuture<'static, ()> {
        let (cluster, state) = (self.0.admin.cluster.clone(), connection.state.clone());
        let mut epoch = cluster.watch_service_epoch();
        state.end.join_service_epoch(|| epoch.clone());
        Box::pin(async move {
            while epoch.changed().await.is_ok() {
                let must_close = cluster.standing() != Standing::Serving || state.end.has_service_epoch();
                if must_close && state.client_id() != COMMAND_CLIENT_ID {
                    return;
                }
            }
        })
    }

    fn connection_closed(&self, connection: &ClientConnection) {
        self.0.share.handle_disconnect(connection.id);
    }
}

impl ApiRouter {
    /// The outcome of a request that must not be executed.
    fn refuse(&self, connection: &ClientConnection, api: ApiKey) -> Option<RequestOutcome> {
        let (cluster, end) = (&self.0.admin.cluster, &connection.state.end);
        if connection.state.client_id() == COMMAND_CLIENT_ID {
            // Commands must be able to diagnose a broker that is out of service.
            end.leave_service_epoch();
        } else if cluster.standing() == Standing::CutOff {
            return Some(RequestOutcome::Close("the broker is cut off".into()));
        }
        // Produce decides for each batch.
        if api == ApiKey::Produce {
            return None;
        }
        // The request may have waited in its socket, while its client has repeated it elsewhere and continued.
        if cluster.pauses().recent() >= LATE_AFTER_MAX {
            end.mark_late();
        }
        end.is_given_up().then_some(RequestOutcome::NoResponse)
    }

    async fn start_handler(&self, connection: &Arc<ClientConnection>, request: KafkaRequest) -> ResponseFuture {
        let KafkaRequest { api, version, client_id, body, frame_bytes, memory, response_memory, poll_time_max, .. } =
            request;
        let is_command = connection.state.client_id() == COMMAND_CLIENT_ID;
        let change = (is_command && CHANGES.contains(&api))
            .then(|| (self.0.admin.cluster.watch_service_epoch(), connection.state.end.clone()));
        let entry = find_api(api as i16).expect("the server only starts requests of supported APIs");
        let client = ClientInfo {
            client_id,
            address: connection.address,
            listener: connection.listener.clone(),
            software: connection.software.get().cloned(),
        };
        let connection = connection.clone();
        let services = self.0.clone();
        let admin = &services.admin;
        let audit = Arc::new(RequestAudit {
            log: admin.audit_log.clone(),
            connection: connection.clone(),
            client_id: client.client_id.clone(),
            api,
        });
        let authorizer = &admin.config.authorizer;
        // Without an authorizer, this takes no lock.
        let permissions = match authorizer.mode {
            AuthorizerMode::Off => Permissions::unrestricted(),
            AuthorizerMode::Report | AuthorizerMode::Acl => {
                connection.permissions(authorizer, admin.cluster.view().acls())
            }
        };
        let permissions = permissions.with_log(audit.clone());
        let request_memory = memory;
        let context = RequestContext {
            services,
            client,
            connection,
            permissions,
            audit,
            request_memory,
            frame_bytes,
            response_memory,
            poll_time_max,
        };
        let response = match entry.handler {
            Handler::Concurrent(handler) => handler(context, version, body),
            Handler::Ordered(handler) => handler(context, version, body).await,
        };
        let Some((mut epoch, end)) = change else { return response };
        // A command awaits each response, so the operator has ended it. This is checked before each step of the handler, which
        // must not repeat its proposal after a newer change.
        let is_abandoned = poll_fn(move |_| if end.is_closed_by_client() { Poll::Ready(()) } else { Poll::Pending });
        Box::pin(async move {
            tokio::select! {
                biased;
                _ = epoch.changed() => RequestOutcome::Close("the broker was taken out of service".into()),
                () = is_abandoned => RequestOutcome::NoResponse,
                outcome = response => outcome,
            }
        })
    }

    fn throttled_fetch(&self, version: i16, body: Bytes, throttle_time: Duration) -> ResponseFuture {
        let response = self.0.fetch.throttled_response(version, body);
        let outcome = response.map_or_else(|e| RequestOutcome::Close(e.to_string().into()), RequestOutcome::Response);
        std::future::ready(throttle(ApiKey::Fetch, version, outcome, throttle_time)).boxed()
    }
}

/// Polls the handler once before the next request of the connection is read. In this first poll, handlers send their
/// requests to the coordinator, so the coordinator receives them in order: of two offset commits, the second one wins.
/// The poll is `unconstrained`, because otherwise it would end early in a task that has used up its cooperative budget.
pub fn respond<R: Into<RequestOutcome> + 'static>(
    response: impl Future<Output = ApiResult<R>> + Send + 'static,
) -> ResponseFuture {
    let close = |e: protocol::ProtocolError| RequestOutcome::Close(e.to_string().into());
    let mut pending = response.map(move |result| result.map_or_else(close, Into::into)).boxed();
    match unconstrained(&mut pending).now_or_never() {
        Some(outcome) => std::future::ready(outcome).boxed(),
        None => pending,
    }
}

/// Adds the throttle time to the response, and makes the server stop reading from the connection for that time.
fn throttle(api: ApiKey, version: i16, outcome: RequestOutcome, throttle_time: Duration) -> RequestOutcome {
    if throttle_time.is_zero() {
        return outcome;
    }
    // The response field has whole milliseconds. The client must not see 0.
    let throttle_time = Duration::from_millis(throttle_time.as_millis().max(1) as u64);
    match outcome {
        RequestOutcome::Response(mut body) => {
            if let Some(api) = find_api(api as i16) {
                api.set_throttle_time(version, &mut body, throttle_time.as_millis() as i32);
            }
            RequestOutcome::Throttled(Some(body), throttle_time)
        }
        RequestOutcome::NoResponse => RequestOutcome::Throttled(None, throttle_time),
        other @ (RequestOutcome::Throttled(..) | RequestOutcome::Close(_)) => other,
    }
}
