//! The address of a client behind the proxies of `console_trusted_proxies`.

use std::net::{IpAddr, SocketAddr};

use axum::http::HeaderMap;
use ipnet::IpNet;

/// Each proxy appends the address of its own client to `X-Forwarded-For`. So the last one that is not trusted counts:
/// the client may have sent all before it.
pub fn forwarded_client(peer: IpAddr, headers: &HeaderMap, proxies: &[IpNet]) -> IpAddr {
    let lines = headers.get_all("x-forwarded-for").iter().rev();
    let mut entries = lines.flat_map(|line| line.as_bytes().rsplit(|byte| *byte == b','));
    let mut client = peer;
    while proxies.iter().any(|network| network.contains(&client.to_canonical())) {
        let Some(address) = entries.next().and_then(parse) else { break };
        client = address;
    }
    client
}

/// Some proxies add the port.
fn parse(entry: &[u8]) -> Option<IpAddr> {
    let text = str::from_utf8(entry).ok()?.trim();
    let address = text.parse::<SocketAddr>().map(|own| own.ip()).or_else(|_| text.trim_matches(['[', ']']).parse());
    Some(address.ok()?.to_canonical())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_trusted_proxies_have_appended_counts() {
        for (peer, lines, expected) in [
            ("192.0.2.1", "192.0.2.2", "192.0.2.1"),
            ("10.0.0.1", "", "10.0.0.1"),
            ("::ffff:10.0.0.1", "192.0.2.9, 192.0.2.2:80 ,10.0.0.2", "192.0.2.2"),
            ("10.0.0.1", "192.0.2.9\n[2001:db8::1]:80\n10.0.0.2", "2001:db8::1"),
            ("10.0.0.1", "192.0.2.9, unknown, 10.0.0.2", "10.0.0.2"),
        ] {
            let mut headers = HeaderMap::new();
            for line in lines.lines() {
                headers.append("x-forwarded-for", line.parse().unwrap());
            }
            let client = forwarded_client(peer.parse().unwrap(), &headers, &["10.0.0.0/8".parse().unwrap()]);
            assert_eq!(client.to_string(), expected, "{lines}");
        }
    }
}
