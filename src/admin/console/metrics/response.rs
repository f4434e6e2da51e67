//! Encodes metrics in the format that the client accepts.

use axum::http::header::{ACCEPT, CONTENT_TYPE, VARY};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use prometheus_client::encoding::{prometheus_text, text};
use prometheus_client::registry::Registry;

const OPENMETRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Returns OpenMetrics if the `Accept` header of the request prefers it, and otherwise the text format of Prometheus.
pub fn encode_response(request: &HeaderMap, registry: &Registry) -> Response {
    let accept = request.get(ACCEPT).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let mut body = String::new();
    let (content_type, encoded) = if prefers_openmetrics(accept) {
        (OPENMETRICS, text::encode(&mut body, registry))
    } else {
        (prometheus_text::CONTENT_TYPE, prometheus_text::encode(&mut body, registry))
    };
    match encoded {
        Ok(()) => ([(CONTENT_TYPE, content_type), (VARY, "accept")], body).into_response(),
        Err(_) => (StatusCode::INTERNAL_SERVER_ERROR, "the metrics cannot be encoded\n").into_response(),
    }
}

fn prefers_openmetrics(accept: &str) -> bool {
    let openmetrics = quality(accept, "application/openmetrics-text");
    openmetrics > 0.0 && openmetrics >= quality(accept, "text/plain")
}

/// The highest quality value of a media type in an `Accept` header (RFC 9110, 12.5.1); 0 if it is not named.
fn quality(accept: &str, media_type: &str) -> f32 {
    let qualities = accept.split(',').filter_map(|range| {
        let mut parts = range.split(';').map(str::trim);
        let is_named = parts.next()?.eq_ignore_ascii_case(media_type);
        is_named.then(|| parts.find_map(|part| part.strip_prefix("q=")?.parse().ok()).unwrap_or(1.0))
    });
    qualities.fold(0.0, f32::max)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn openmetrics_is_used_only_if_the_client_prefers_it() {
        let prometheus = "application/openmetrics-text;version=1.0.0,application/openmetrics-text;version=0.0.1;q=0.75,\
                          text/plain;version=0.0.4;q=0.5,*/*;q=0.1";
        assert!(prefers_openmetrics(prometheus));
        let others = ["", "*/*", "application/openmetrics-text;q=0", "application/openmetrics-text; q=0.3, text/plain"];
        assert_eq!(others.map(prefers_openmetrics), [false; 4]);
    }
}
