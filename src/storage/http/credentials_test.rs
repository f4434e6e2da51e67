use std::sync::atomic::{AtomicU32, Ordering};

use futures::FutureExt;
use futures::future::join_all;
use tokio::time::sleep;

use super::*;
use crate::http::ConnectOptions;

const RENEW_EVERY: Duration = Duration::from_secs(900);
const SECOND: Duration = Duration::from_secs(1);

/// The credentials are the number of their load, which takes half a second. The third load fails.
async fn cache(valid_for: Option<Duration>) -> Arc<CredentialsCache<u32>> {
    let loads = AtomicU32::new(0);
    let loader = move || {
        let credentials = loads.fetch_add(1, Ordering::Relaxed) + 1;
        let loaded = Loaded { credentials, expiry: valid_for.map(|time| SystemTime::now() + time) };
        sleep(SECOND / 2).map(move |()| if credentials == 3 { Err("down".to_owned()) } else { Ok(loaded) }).boxed()
    };
    let http = HttpClient::new(ConnectOptions::new(false), Arc::default());
    CredentialsCache::open(&http, RENEW_EVERY, Box::new(loader)).await.unwrap()
}

async fn now_and_a_second_later(cache: &Arc<CredentialsCache<u32>>) -> [u32; 2] {
    let now = cache.get().now_or_never().expect("no request waits");
    sleep(SECOND).await;
    [now, cache.get().await]
}

#[tokio::test(start_paused = true)]
async fn credentials_are_renewed_before_they_expire_and_stay_if_that_fails() {
    let cache = cache(Some(EXPIRY_MARGIN / 2)).await;
    for expected in [[1, 2], [2, 2], [2, 4]] {
        assert_eq!(now_and_a_second_later(&cache).await, expected);
        assert_eq!(now_and_a_second_later(&cache).await, [expected[1]; 2]);
        sleep(RENEW_PAUSE).await;
    }
}

#[tokio::test(start_paused = true)]
async fn credentials_without_an_expiry_are_renewed_periodically() {
    let cache = cache(None).await;
    assert_eq!(now_and_a_second_later(&cache).await, [1, 1]);
    sleep(RENEW_EVERY).await;
    assert_eq!(now_and_a_second_later(&cache).await, [1, 2]);
}

#[tokio::test(start_paused = true)]
async fn requests_with_expired_credentials_wait_for_one_renewal() {
    let cache = cache(Some(Duration::ZERO)).await;
    assert_eq!(join_all((0..5).map(|_| cache.get())).await, [2; 5]);
}

#[tokio::test(start_paused = true)]
async fn refused_credentials_are_renewed_and_retried_if_a_request_has_succeeded_before() {
    let key = crate::paths::absent_key();
    for (status, code, is_retried) in [
        (400, "ExpiredToken", true),
        (400, "TokenRefreshRequired", true),
        (400, "InvalidToken", true),
        (403, "InvalidAccessKeyId", true),
        (403, "SignatureDoesNotMatch", true),
        (403, "AuthenticationFailed", true),
        (401, "AuthenticationRequired", true),
        (400, "", true),
        (403, "AccessDenied", false),
    ] {
        let cache = cache(None).await;
        let refuse = || cache.classify_response(Attempt::Head(&key), &ErrorResponse::of_key(status, code, ""));
        assert!(!refuse().is_transient(), "{code}");
        assert_eq!(now_and_a_second_later(&cache).await, [1, 2], "{code}");
        cache.observed.record_success(false, &Default::default());
        assert!(refuse().is_transient(), "{code}: the request may have had the earlier credentials");
        sleep(IN_FLIGHT).await;
        for _ in 0..5 {
            assert_eq!(refuse().is_transient(), is_retried, "{code}");
            assert_eq!(now_and_a_second_later(&cache).await, [2, 2], "{code}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_role_replaces_a_key_only_after_a_refusal() {
    let cache = cache(Some(RENEW_EVERY)).await;
    cache.state().loaded.expiry = None;
    for expected in [[1, 1], [1, 1], [1, 4]] {
        sleep(RENEW_EVERY).await;
        assert_eq!(now_and_a_second_later(&cache).await, expected);
        cache.classify_response(Attempt::List, &ErrorResponse::of_key(403, "InvalidAccessKeyId", ""));
    }
}
