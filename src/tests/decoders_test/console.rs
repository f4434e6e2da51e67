//! The input of the console: credentials, cookies, parameters, and the fields of records.

use axum::http::header::COOKIE;
use axum::http::{HeaderMap, HeaderValue};
use milepost_admin::console::access::proxies::forwarded_client;
use milepost_admin::console::access::request::{Credentials, cookie, local_target};
use milepost_admin::console::records::filter::Filter;
use milepost_admin::console::records::formats::{indented_json, schema_of_header};
use milepost_admin::console::records::query::{Position, Query};
use milepost_admin::console::records::row::RecordRow;
use milepost_admin::console::screens::Params;
use milepost_test_support::fuzz::{AllocationLimit, Fuzzer};
use url::Url;

use super::unchanged;

const LIMIT: AllocationLimit = AllocationLimit { base: 256 << 10, factor: 128 };

#[test]
fn input_of_the_console() {
    let mut fuzz = Fuzzer::new(13);
    fuzz.run("headers", &["Basic YTpiOmM=", "a=b; login=c"].map(Vec::from), LIMIT, unchanged, |bytes| {
        assert!(Credentials::from_basic(&bytes).is_none_or(|found| !found.user.contains(':')));
        let headers = HeaderMap::from_iter(HeaderValue::from_bytes(&bytes).map(|value| (COOKIE, value)));
        assert!(cookie(&headers, "login").is_none_or(|token| !token.contains(';')));
    });
    let base = Url::parse("https://proxy.example/console/").unwrap();
    let urls =
        ["/records?name=a&partition=1&offset=1,000&key=0x00ff&from=1:2:3", "//a.example/\\..?name=%0a&time=5min"];
    fuzz.run("URLs", &urls.map(Vec::from), LIMIT, unchanged, |bytes| {
        let text = String::from_utf8_lossy(&bytes);
        let target = local_target(&text);
        assert!(
            HeaderValue::from_str(&target).is_ok() && base.join(&target).unwrap().as_str().starts_with(base.as_str())
        );
        let query = Params::parse(&text).and_then(|params| Query::list(&params));
        assert!(query.ok().and_then(|query| query.offset).is_none_or(|offset| offset >= 0));
    });
    fuzz.run("records", &[b"\x02k\x0aabc\xc3\xa9\x04\x02h\x01\x00\x02\xff".to_vec()], LIMIT, unchanged, |bytes| {
        let row = RecordRow::decode(Position { partition: 0, offset: 0 }, 0, &bytes, 4);
        assert!(serde_json::to_vec(&row).unwrap().len() < 8192);
        assert!(!Filter::new("", "B").matches(None, &bytes) || bytes.to_ascii_lowercase().contains(&b'b'));
        assert!(schema_of_header(&bytes).is_none_or(|id| id.len() <= 36));
    });
    let limit = AllocationLimit { base: 2 << 20, factor: 512 };
    fuzz.run("JSON", &[Vec::from(r#"{"a\"": [1.0, {}, [[]], "\\", null], "b": "{,:"}"#)], limit, unchanged, |bytes| {
        let text = String::from_utf8_lossy(&bytes);
        let parse = |text: &str| serde_json::from_str::<serde_json::Value>(text).ok();
        assert!(indented_json(&text).is_none_or(|indented| parse(&indented) == parse(&text)));
    });
    fuzz.run("proxies", &[Vec::from("192.0.2.9, [::1]:80,10.0.0.2")], LIMIT, unchanged, |bytes| {
        let Ok(sent) = HeaderValue::from_bytes(&bytes) else { return };
        let client =
            |headers: &HeaderMap| forwarded_client([10, 0, 0, 1].into(), headers, &["10.0.0.0/8".parse().unwrap()]);
        let mut headers = HeaderMap::new();
        headers.append("x-forwarded-for", sent);
        assert_eq!(client(&headers), client(&headers).to_canonical());
        headers.append("x-forwarded-for", HeaderValue::from_static("192.0.2.1"));
        assert_eq!(client(&headers).to_string(), "192.0.2.1");
    });
    fuzz.finish("console");
}
