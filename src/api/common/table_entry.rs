//! The type of the entries in the table of APIs.

use std::ops::RangeInclusive;

use bytes::Bytes;
use futures::future::BoxFuture;
use milepost_wire::protocol::ApiKey;
use milepost_wire::server::ResponseFuture;

use crate::common::permission_rules::RequiredPermission;
use crate::common::throttle::ThrottleTime;
use crate::{APIS, RequestContext};

/// One entry of [`APIS`].
pub struct Api {
    pub key: ApiKey,
    /// The served versions.
    pub versions: RangeInclusive<i16>,
    /// The lowest version in ApiVersions responses.
    pub advertised_min: i16,
    /// The permissions that the handler checks.
    pub permissions: &'static [RequiredPermission],
    pub throttle_time: ThrottleTime,
    pub(super) handler: Handler,
}

pub enum Handler {
    /// Runs concurrently with later requests of the connection.
    Concurrent(fn(RequestContext, i16, Bytes) -> ResponseFuture),
    /// Returns a future for the response. The next request of the connection is read only when the handler has
    /// returned. So requests take effect in order, and the handler can delay a client that sends too much.
    Ordered(fn(RequestContext, i16, Bytes) -> BoxFuture<'static, ResponseFuture>),
}

impl Api {
    pub const fn new(
        key: ApiKey,
        versions: RangeInclusive<i16>,
        permissions: &'static [RequiredPermission],
        throttle_time: ThrottleTime,
        handler: Handler,
    ) -> Api {
        let advertised_min = *versions.start();
        Api { key, versions, advertised_min, permissions, throttle_time, handler }
    }

    pub fn name(&self) -> String {
        format!("{:?}", self.key)
    }

    pub(crate) const fn advertised_from(self, advertised_min: i16) -> Api {
        Api { advertised_min, ..self }
    }
}

/// The entry of an API, or `None` if it is not served.
pub fn find_api(key: i16) -> Option<&'static Api> {
    APIS.iter().find(|api| api.key as i16 == key)
}

/// The handler `name::name`.
macro_rules! handler {
    ($name:ident) => {
        $crate::common::table_entry::Handler::Concurrent(|context, version, body| {
            $crate::common::router::respond(async move { $name::$name(&context, version, body).await })
        })
    };
}

/// The handler `name::name`, which returns a future for the response.
macro_rules! ordered_handler {
    ($name:ident) => {
        $crate::common::table_entry::Handler::Ordered(|context, version, body| {
            #[allow(clippy::async_yields_async, reason = "the inner future waits for the response")]
            Box::pin(async move {
                let started = $name::$name(&context, version, body).await;
                started.unwrap_or_else(|e| {
                    $crate::common::router::respond::<milepost_wire::batch::BufList>(async { Err(e) })
                })
            })
        })
    };
}

pub(crate) use {handler, ordered_handler};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_served_versions_end_with_those_of_the_codec() {
        for api in APIS {
            let supported = api.key.valid_versions();
            // Kafka does not serve its version for two-phase commits either.
            let max = if api.key == ApiKey::InitProducerId { 5 } else { supported.max };
            assert!(supported.min <= *api.versions.start() && *api.versions.end() == max, "{}", api.name());
            assert!(api.advertised_min <= *api.versions.start());
        }
    }

    #[test]
    fn every_api_has_one_entry() {
        let mut keys: Vec<i16> = APIS.iter().map(|api| api.key as i16).collect();
        keys.sort_unstable();
        assert!(keys.windows(2).all(|pair| pair[0] < pair[1]));
    }

    #[test]
    fn every_api_has_a_file_with_its_name_and_documentation_with_its_key() {
        for api in APIS {
            let name = api.name();
            let mut file = String::new();
            for letter in name.chars() {
                if letter.is_uppercase() && !file.is_empty() {
                    file.push('_');
                }
                file.push(letter.to_ascii_lowercase());
            }
            let path = format!("{}/{file}.rs", env!("CARGO_MANIFEST_DIR"));
            let source = std::fs::read_to_string(&path).unwrap_or_else(|e| panic!("{path}: {e}"));
            let documentation = format!("/// {name} (API {}", api.key as i16);
            assert!(source.contains(&documentation), "{path}: {documentation}");
        }
    }
}
