//! Names that are valid, but probably match nothing. A reason continues a sentence that begins with the name.

use std::sync::LazyLock;

use regex::Regex;

pub const UNEXPANDED: &str = "seems to have a variable that was not expanded, and is used literally";
pub const SHELL_PATTERN: &str = "is a regular expression: write .* for any text, as in 'orders.*'";

/// The forms of shells, Kubernetes, templates and Windows. URLs encode braces.
static VARIABLE: LazyLock<Regex> =
    LazyLock::new(|| expression(r"\$(\(|\{|%7B)[A-Za-z_]|\$[A-Z][A-Z_]|\{\{|%7B%7B|%[A-Z_]{3,}%"));
/// Subjects as `keytool`, OpenSSL and LDAP tools print them.
static OTHER_SUBJECT: LazyLock<Regex> =
    LazyLock::new(|| expression(r"[^\\], +[A-Za-z]+ ?=|^[A-Z]+ =|^/[A-Z]+=|^subject=|(^|,)(cn|ou|o|dc)="));

/// The name of a zone of AWS, with its region as the first group; or the id of a zone.
static ZONE: LazyLock<Regex> =
    LazyLock::new(|| expression(r"^(?:([a-z]+(?:-[a-z]+)+-[0-9]+)(?:-[a-z]+-[0-9]+)?[a-z]|[a-z]+[0-9]-az[0-9]+)$"));

fn expression(text: &str) -> Regex {
    Regex::new(text).expect("the expression is valid")
}

pub fn has_variable(text: &str) -> bool {
    text.contains(['$', '{', '%']) && VARIABLE.is_match(text)
}

pub fn is_topic_character(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-')
}

/// Finds `orders*`, which as a regular expression matches `order`, but not `orders-eu`.
pub fn is_shell_pattern(text: &str) -> bool {
    text.match_indices('*').any(|(position, _)| {
        let mut before = text[..position].chars().rev();
        !matches!((before.next(), before.next()), (Some('.' | ')' | ']' | '}' | '\\'), _) | (_, Some('\\')))
    })
}

/// For a group, a transactional id or a client id.
pub fn of_name(name: &str) -> Option<&'static str> {
    // Subjects and client ids with a zone have commas too.
    if name.contains([',', ';']) && !name.contains('=') {
        Some("is one name, not a list: give each name separately")
    } else if name.contains('*') && name != "*" && !name.contains("=*.") {
        Some("is one name, not a pattern")
    } else if name.eq_ignore_ascii_case("<default>") {
        Some("is used literally: quotas have --default, and ACLs have *")
    } else if name.starts_with(['"', '\'', '“', '‘']) || name.trim() != name {
        Some("is used literally, with all of these characters")
    } else {
        name.ends_with('…').then_some("seems to be shortened: --json shows whole names")
    }
}

/// For a name without `User:`.
pub fn of_user(name: &str) -> Option<&'static str> {
    if name.contains('=') && OTHER_SUBJECT.is_match(name) {
        Some("matches no certificate: a subject has the form CN=a,OU=b (RFC 2253)")
    } else if name.contains("User:") || name.contains(";CN=") || (name.contains(' ') && !name.contains('=')) {
        Some("is one name, not a list: give each name separately")
    } else if name.starts_with("Group:") {
        Some("is the name of a user: there are no groups of users")
    } else if name.eq_ignore_ascii_case("ANONYMOUS") && name != "ANONYMOUS" {
        Some("does not match clients without a login: write ANONYMOUS")
    } else {
        of_name(name)
    }
}

/// For a region of AWS. Other servers accept other names.
pub fn of_region(region: &str) -> Option<String> {
    if let Some(zone) = ZONE.captures(region) {
        let meant = zone.get(1).map_or("its region, such as eu-west-1".into(), |region| region.as_str().to_owned());
        return Some(format!("the region {region:?} is a zone: write {meant}"));
    }
    let is_name = !region.is_empty() && region.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
    (!is_name).then(|| format!("the region {region:?} is no name such as eu-west-1"))
}

/// Whether the SDK of AWS sends its requests for S3 to another server.
pub fn has_endpoint_variable() -> bool {
    ["AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3"].into_iter().any(|name| milepost_types::input::variable(name).is_some())
}

/// For the topic of an ACL.
pub fn of_topic(name: &str) -> Option<&'static str> {
    (name != "*" && !name.chars().all(is_topic_character))
        .then_some("matches no topic: their names have only letters, digits, '.', '_' and '-'")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_doubtful_users_have_a_reason() {
        let doubtful =
            "alice,bob|a;b|a b|svc-*|CN=a, OU=b|CN = a|/O=b/CN=a|cn=a|CN=a,User:CN=b|<default>|'a'|anonymous|Group:a";
        doubtful.split('|').for_each(|name| assert!(of_user(name).is_some(), "{name}"));
        let ordinary = r"alice|*|CN=a,OU=b|CN=a b,O=c\, Inc.|CN=*.example.com|a@example.com|ANONYMOUS|system:account:a";
        ordinary.split('|').for_each(|name| assert_eq!(of_user(name), None, "{name}"));
    }

    #[test]
    fn variables_and_patterns_of_shells_are_recognized() {
        assert_eq!(["$(NS)", "a-${ns}", "$NS", "{{ .ns }}", "%ZONE%", "/$%7BNS%7D"].map(has_variable), [true; 6]);
        assert_eq!(["^a$", "$Default", "a{2}", "caf%C3%A9", "50%"].map(has_variable), [false; 5]);
        assert_eq!(["*", "orders*", "a.*,*-old", "a-*"].map(is_shell_pattern), [true; 4]);
        assert_eq!([".*", "a[0-9]*", r"a\d*", "(ab)*"].map(is_shell_pattern), [false; 4]);
    }
}
