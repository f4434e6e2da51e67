//! The last message of a SCRAM client that knows the password, with changes. Only the unchanged message authenticates.
//!
//! An input is the client's first message, a line break, and the changes.

#![no_main]

use std::time::{Instant, UNIX_EPOCH};

use libfuzzer_sys::fuzz_target;
use milepost_fuzz::{CREDENTIALS, NOW, USERS, scram_proof};
use milepost_security::{Credentials, SaslMechanism, SaslSession, ScramMechanism};

fuzz_target!(|input: &[u8]| {
    let mut parts = input.splitn(2, |byte| *byte == b'\n');
    let Ok(first) = str::from_utf8(parts.next().unwrap_or_default()) else { return };
    let changes = parts.next().unwrap_or_default();
    for mechanism in ScramMechanism::ALL {
        authenticate(mechanism, first, changes);
    }
});

fn authenticate(mechanism: ScramMechanism, first: &str, changes: &[u8]) {
    let now = Instant::now();
    let credentials = Credentials { users: &CREDENTIALS, tokens: None, time: UNIX_EPOCH + NOW };
    let mut session = SaslSession::new(vec![SaslMechanism::Scram(mechanism)], None);
    session.handshake(mechanism.name(), now).expect("the mechanism is enabled");
    let Ok(response) = session.authenticate(first.as_bytes(), credentials, now) else { return };

    let (user, password) = USERS[0];
    let response = str::from_utf8(&response.message).expect("the response is text");
    let valid = scram_proof(mechanism, password.as_bytes(), first, response).expect("the response is valid");
    let mut sent = valid.clone().into_bytes();
    change(&mut sent, changes);
    let claimed = first.split(',').nth(2).and_then(|field| field.strip_prefix("n="));
    let is_valid = claimed == Some(user) && sent == valid.as_bytes();
    let is_accepted = session.authenticate(&sent, credentials, now).is_ok();
    assert_eq!(is_accepted, is_valid, "{first} {response} {}", sent.escape_ascii());
}

/// A change has three bytes: its kind, its distance from the end of the message, and a value.
fn change(message: &mut Vec<u8>, changes: &[u8]) {
    for [kind, distance, value] in changes.as_chunks::<3>().0 {
        let at = message.len().saturating_sub(usize::from(*distance));
        match kind % 4 {
            0 => message.insert(at, *value),
            1 => message.truncate(at),
            _ if at == message.len() => {}
            2 => {
                message.remove(at);
            }
            _ => message[at] ^= value,
        }
    }
}
