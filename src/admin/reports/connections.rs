//! The client connections of one broker.

use std::cmp::Reverse;
use std::net::{IpAddr, SocketAddr};

use clap::{Args, value_parser};
use milepost_base::config::command_values::{name, user};
use milepost_types::BrokerId;
use milepost_wire::server::{Activity, ClientConnection, OpenClients};
use serde::{Deserialize, Serialize};

/// The most connections in a report.
pub(crate) const CONNECTIONS_MAX: u16 = 10_000;

// The flags of `milepost connections`. A doc comment would replace the help text of that command.
#[derive(Debug, Clone, Args, Serialize, Deserialize)]
pub struct ConnectionFilter {
    /// Only those of this user
    #[arg(long, value_parser = user)]
    pub user: Option<String>,
    /// Only those whose client id begins with this text
    #[arg(long, value_name = "PREFIX", value_parser = name)]
    pub client_id: Option<String>,
    /// Only those from this IP address
    #[arg(long, value_name = "IP")]
    pub address: Option<IpAddr>,
    /// The most connections to print
    #[arg(long, default_value_t = 100, value_parser = value_parser!(u16).range(1..=i64::from(CONNECTIONS_MAX)))]
    pub limit: u16,
}

/// Clients choose these texts, so longer ones are cut.
const TEXT_BYTES_MAX: usize = 256;

#[derive(Default, Serialize, Deserialize)]
pub struct ConnectionList {
    /// Includes those beyond the limit.
    pub matching: usize,
    /// Those with the most bytes first.
    pub connections: Vec<ConnectionReport>,
}

#[derive(Serialize, Deserialize)]
pub struct ConnectionReport {
    pub broker: BrokerId,
    pub listener: String,
    pub address: SocketAddr,
    /// `None` before the client has authenticated.
    pub user: Option<String>,
    pub client_id: String,
    pub software: Option<String>,
    #[serde(flatten)]
    pub activity: Activity,
}

impl ConnectionList {
    pub(super) fn of(broker: BrokerId, clients: &OpenClients, filter: &ConnectionFilter) -> ConnectionList {
        let connections: Vec<_> = clients.all().iter().filter_map(|client| describe(broker, client, filter)).collect();
        let mut list = ConnectionList { matching: connections.len(), connections };
        list.keep_busiest(filter.limit);
        list
    }

    pub fn keep_busiest(&mut self, limit: u16) {
        self.connections.sort_by_key(|connection| Reverse(connection.activity.bytes()));
        self.connections.truncate(limit.min(CONNECTIONS_MAX).into());
    }
}

/// `None` if the connection does not match the filter.
fn describe(broker: BrokerId, client: &ClientConnection, filter: &ConnectionFilter) -> Option<ConnectionReport> {
    let principal = client.authenticated_principal();
    let user = principal.as_ref().map(|principal| principal.name());
    let client_id = client.state.client_id();
    let matches = filter.user.as_deref().is_none_or(|name| user == Some(name))
        && filter.client_id.as_deref().is_none_or(|start| client_id.starts_with(start))
        && filter.address.is_none_or(|address| address.to_canonical() == client.address.ip());
    // Old versions of ApiVersions have no name.
    let software = client.software.get().filter(|software| !software.0.is_empty());
    let cut = |text: &str| text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned();
    matches.then(|| ConnectionReport {
        broker,
        listener: client.listener.to_string(),
        address: client.address,
        user: user.map(cut),
        client_id: cut(client_id),
        software: software.map(|software| format!("{} {}", cut(&software.0), cut(&software.1))),
        activity: client.state.activity.read(),
    })
}
