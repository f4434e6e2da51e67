//! Zone tokens in client ids, such as `zone=us-east-1a`.

use crate::zone::ZoneMapping;

/// The keys of zone tokens: Milepost's own, and those of similar systems, which may already be in the configs of
/// clients.
const KEYS: [&str; 5] = ["zone=", "diskless_az=", "ws_az=", "warpstream_az=", "automq_az="];

/// Longer values are not zone names.
const ZONE_NAME_BYTES_MAX: usize = 256;

/// Characters that separate the parts of a client id.
fn is_separator(c: char) -> bool {
    matches!(c, '&' | ',' | ' ' | '|' | ';')
}

/// The zones of the tokens in a client id, from left to right. `None` stands for a token without a zone of this
/// cluster.
pub(super) fn zones_in_client_id<'a, 'k: 'a>(
    client_id: &'a str,
    zones: &'a ZoneMapping,
    known: &'a [&'k str],
) -> impl Iterator<Item = Option<&'k str>> + 'a {
    let mut from = 0;
    std::iter::from_fn(move || {
        let value = end_of_next_key(client_id, from)?;
        let (len, zone) = read_zone(&client_id[value..], zones, known);
        from = value + len;
        Some(zone)
    })
}

/// The client id without its zone tokens and the separators around them.
pub(super) fn strip_tokens(client_id: &str, zones: &ZoneMapping, known: &[&str]) -> String {
    let mut kept = String::with_capacity(client_id.len());
    let mut from = 0;
    while let Some(value) = end_of_next_key(client_id, from) {
        let key = KEYS.iter().find(|key| client_id[from..value].ends_with(*key)).map_or(0, |key| key.len());
        let (len, _) = read_zone(&client_id[value..], zones, known);
        let before = client_id[from..value - key].trim_end_matches(is_separator);
        let after = value + len;
        kept.push_str(before);
        // Keeps the separator between the parts on both sides, and removes a leading one.
        let rest = client_id[after..].trim_start_matches(is_separator);
        from = if kept.is_empty() { client_id.len() - rest.len() } else { after };
    }
    kept.push_str(&client_id[from..]);
    kept
}

/// The position of the next key's value. Keys match whole words only: `timezone=` is not a key.
fn end_of_next_key(client_id: &str, from: usize) -> Option<usize> {
    let equals = client_id[from..].match_indices('=').map(|(at, _)| from + at);
    let ending_at = |equals: usize| {
        let key = KEYS.iter().find(|key| client_id[from..=equals].ends_with(*key))?;
        let start = equals + 1 - key.len();
        let whole = client_id[..start].chars().next_back().is_none_or(|c| !c.is_alphanumeric() && c != '_');
        whole.then_some(equals + 1)
    };
    equals.filter_map(ending_at).next()
}

/// The length of the token's value and its zone. Client libraries append suffixes to client ids, with characters that
/// are also valid in zone names. So the zone is the longest known name that is a prefix of `text` and ends at a word
/// boundary.
fn read_zone<'k>(text: &str, zones: &ZoneMapping, known: &[&'k str]) -> (usize, Option<&'k str>) {
    let ends = text.char_indices().filter(|(_, c)| !c.is_alphanumeric()).map(|(at, _)| at).chain([text.len()]);
    let ends = ends.take_while(|end| *end <= ZONE_NAME_BYTES_MAX);
    let zone = ends.filter_map(|end| Some((end, zones.resolve(&text[..end], known)?))).last();
    match zone {
        Some((len, zone)) => (len, Some(zone)),
        None => (text.find(is_separator).unwrap_or(text.len()), None),
    }
}
