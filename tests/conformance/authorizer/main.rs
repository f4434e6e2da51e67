//! Sends requests of every API to a broker, from a client that is allowed nothing, everything, one permission, or
//! everything except one. Each request is sent once for existing resources, and once for missing ones.
//!
//! ```text
//! usage: authorizer HOST:PORT
//! Fetch all_allowed 0 id 0
//! Fetch.missing all_allowed 0 id 100
//! Fetch Read_Topic_denied 0 id 29
//! ```
//!
//! Prints what each response shows: error codes, authorized operations, and names and ids of the requested resources.
//! `authorizer.sh` compares the output for Milepost with that for Apache Kafka.
//!
//! The broker must have an authorizer, and no ACLs. All clients are anonymous, so ACLs distinguish them by address.

mod acls;
mod administrator;
mod cases;
mod cluster;
mod connection;
mod groups;
mod records;
mod requests;
mod target;
mod topics;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use anyhow::{Context, Result, ensure};
use milepost_api::{APIS, Api};

use crate::administrator::Administrator;
use crate::cases::cases;
use crate::connection::Connection;
use crate::requests::REQUESTS;
use crate::target::Target;

/// Also the address from which the broker of Apache Kafka connects to its controller.
const ADMINISTRATOR: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
const CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 2));
const EXISTING: &str = "existing";

#[tokio::main]
async fn main() -> Result<()> {
    let broker: SocketAddr = std::env::args().nth(1).context("usage: authorizer HOST:PORT")?.parse()?;
    let requests: Vec<_> = REQUESTS.into_iter().flatten().collect();
    for api in APIS {
        ensure!(requests.iter().any(|(name, _)| is_for(name, api)), "no request of {:?}", api.key);
    }
    let mut administrator = Administrator::connect(ADMINISTRATOR, broker).await?;
    administrator.wait_for_coordinators().await?;
    let mut existing = Target::missing(EXISTING.to_owned());
    administrator.create_topic_and_offset(&mut existing).await?;
    administrator.create_members(&existing).await?;

    let mut count = 0;
    for (name, request) in requests {
        let api = APIS.iter().find(|api| is_for(name, api)).with_context(|| format!("unknown API {name}"))?;
        for case in cases(api.permissions) {
            // Requests create some of the missing resources, so each case has its own.
            count += 1;
            let missing = Target::missing(format!("missing-{count}"));
            administrator.create_topic_and_offset(&mut existing).await?;
            let acls = case.acls(&CLIENT.to_string(), &[&existing.name, &missing.name]);
            administrator.replace_acls(&CLIENT.to_string(), acls).await?;
            for (suffix, target) in [("", &existing), (".missing", &missing)] {
                let mut client = Connection::open(CLIENT, broker).await?;
                let result = client.describe(&request(target)).await;
                let result = result.map_or_else(|e| format!("{e:#}"), |response| target.summary(&response));
                println!("{name}{suffix} {} {result}", case.name);
            }
        }
    }
    Ok(())
}

/// Whether a request with this name is one of the API: `Metadata` or `Metadata.by_id`.
fn is_for(name: &str, api: &Api) -> bool {
    name.split('.').next().is_some_and(|api_name| api_name == format!("{:?}", api.key))
}
