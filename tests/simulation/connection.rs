//! A client connection with pipelined requests, whose responses arrive in order. As in librdkafka, a request timeout
//! closes the connection.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::ApiKey;
use kafka_protocol::protocol::{Decodable, Encodable, Request};
use milepost_base::runtime::net::TcpStream;
use milepost_test_support::kafka::{KafkaConnection, RequestId, encode_body};
use tokio::io::AsyncWriteExt;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::timeout;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// The connection was closed before the response arrived. The broker may have processed the request.
#[derive(Debug, Clone, Copy)]
pub struct ConnectionLost;

pub struct SimulatedConnection {
    client_id: String,
    requests: mpsc::UnboundedSender<Bytes>,
    state: Rc<PipelineState>,
    next_correlation_id: Cell<i32>,
}

/// State that a connection shares with its background task.
#[derive(Default)]
struct PipelineState {
    in_flight: RefCell<VecDeque<oneshot::Sender<Bytes>>>,
    is_closed: Cell<bool>,
    has_responded: Cell<bool>,
    close_signal: Notify,
}

impl PipelineState {
    fn close(&self) {
        self.is_closed.set(true);
        self.in_flight.borrow_mut().clear();
        self.close_signal.notify_one();
    }
}

impl Drop for SimulatedConnection {
    fn drop(&mut self) {
        self.state.close();
    }
}

impl SimulatedConnection {
    pub async fn open(broker: i32, client_id: &str) -> Result<Rc<SimulatedConnection>, ConnectionLost> {
        let connecting = TcpStream::connect((crate::cluster::host(broker), crate::cluster::CLIENT_PORT));
        let connected = timeout(CONNECT_TIMEOUT, connecting).await.map_err(|_| ConnectionLost)?;
        let stream = connected.map_err(|_| ConnectionLost)?;
        let (requests, queue) = mpsc::unbounded_channel();
        let state = Rc::new(PipelineState::default());
        let task_state = state.clone();
        tokio::task::spawn_local(async move {
            tokio::select! {
                _ = exchange_frames(stream, queue, &task_state) => {}
                () = task_state.close_signal.notified() => {}
            }
            task_state.close();
        });
        let client_id = client_id.to_owned();
        Ok(Rc::new(SimulatedConnection { client_id, requests, state, next_correlation_id: Cell::new(0) }))
    }

    pub fn is_closed(&self) -> bool {
        self.state.is_closed.get()
    }

    /// Stock clients use a connection only after the response to ApiVersions, which a broker that is cut off does not send.
    pub fn is_ready(&self) -> bool {
        self.state.has_responded.get() && !self.is_closed()
    }

    /// Sends a request. It is queued before this function returns, so that requests keep their order. The future
    /// returns the response.
    pub fn send_request<Req, Resp>(
        self: &Rc<Self>,
        api: ApiKey,
        version: i16,
        request: &Req,
        request_timeout: Duration,
    ) -> impl Future<Output = Result<Resp, ConnectionLost>> + use<Req, Resp>
    where
        Req: Encodable,
        Resp: Decodable,
    {
        let correlation_id = self.next_correlation_id.get();
        self.next_correlation_id.set(correlation_id + 1);
        let id = RequestId { api, version, correlation_id };
        let body = encode_body(request, version).expect("valid request");
        let frame = id.frame(&self.client_id, &body).expect("valid header");
        let (sender, receiver) = oneshot::channel();
        if !self.is_closed() && self.requests.send(frame).is_ok() {
            self.state.in_flight.borrow_mut().push_back(sender);
        }
        let state = self.state.clone();
        async move {
            let Ok(received) = timeout(request_timeout, receiver).await else {
                state.close();
                return Err(ConnectionLost);
            };
            let frame = received.map_err(|_| ConnectionLost)?;
            state.has_responded.set(true);
            let mut response = id.response_body(frame).expect("responses arrive in order");
            Ok(Resp::decode(&mut response, version).expect("the broker sends valid responses"))
        }
    }
}

/// Sends one request on a new connection.
pub async fn call<R: Request>(broker: i32, version: i16, request: &R) -> Result<R::Response, ConnectionLost> {
    let connection = SimulatedConnection::open(broker, "caller").await?;
    let api = ApiKey::try_from(R::KEY).expect("a known API");
    connection.send_request(api, version, request, CALL_TIMEOUT).await
}

async fn exchange_frames(
    stream: TcpStream,
    mut requests: mpsc::UnboundedReceiver<Bytes>,
    state: &PipelineState,
) -> std::io::Result<()> {
    let (reader, mut writer) = stream.into_split();
    let mut reader = KafkaConnection::new(reader, "");
    let writing = async {
        while let Some(frame) = requests.recv().await {
            writer.write_all(&frame).await?;
        }
        Ok(())
    };
    let reading = async {
        loop {
            let response = reader.receive().await?;
            let sender = state.in_flight.borrow_mut().pop_front();
            if let Some(sender) = sender {
                // Ignore the error: after a timeout the receiver was dropped and the connection is closed.
                let _ = sender.send(response);
            }
        }
    };
    tokio::select! {
        result = writing => result,
        result = reading => result,
    }
}
