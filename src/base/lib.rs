//! Clock, metrics, settings, TLS and requests between brokers.

pub mod config;
pub mod kafka_client;
pub mod metrics;
pub mod rpc;
pub mod runtime;
pub mod simulated;
pub mod tls;
