//! The logins at this broker. They are only in its memory, so that logging in and out needs no quorum.

use std::sync::Mutex;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use milepost_security::{ScramMechanism, ScramStore};
use ring::rand::{SystemRandom, generate};
use sha2::{Digest, Sha256};
use tokio::time::Instant;

/// One more login ends the oldest: that of the same user, or else that of any.
const PER_USER_MAX: usize = 16;
const SESSIONS_MAX: usize = 1024;

pub(super) struct Sessions {
    lifetime: Duration,
    /// Oldest first.
    open: Mutex<Vec<Session>>,
}

struct Session {
    /// The time for comparing hashes reveals nothing about the token.
    token_hash: [u8; 32],
    user: String,
    stored_keys: [Option<Vec<u8>>; 2],
    ends: Instant,
}

impl Sessions {
    pub fn new(lifetime: Duration) -> Sessions {
        Sessions { lifetime, open: Mutex::default() }
    }

    /// Returns the token. `users` are those that the password was checked against.
    pub fn start(&self, user: &str, users: &ScramStore, lifetime_max: Duration) -> String {
        let random = generate::<[u8; 32]>(&SystemRandom::new()).expect("the system has random numbers");
        let token = URL_SAFE_NO_PAD.encode(random.expose());
        let mut open = self.open.lock().expect("no holder panics");
        let own: Vec<usize> = (0..open.len()).filter(|position| open[*position].user == user).collect();
        if own.len() == PER_USER_MAX {
            open.remove(own[0]);
        } else if open.len() == SESSIONS_MAX {
            open.remove(0);
        }
        let stored_keys = stored_keys(user, users);
        let ends = Instant::now() + self.lifetime.min(lifetime_max);
        open.push(Session { token_hash: hash(&token), user: user.to_owned(), stored_keys, ends });
        token
    }

    /// `None` if the login has ended.
    pub fn user(&self, token: &str, users: &ScramStore) -> Option<String> {
        let token_hash = hash(token);
        let open = self.open.lock().expect("no holder panics");
        let Session { user, stored_keys: keys, ends, .. } = open.iter().find(|own| own.token_hash == token_hash)?;
        (Instant::now() < *ends && *keys == stored_keys(user, users)).then(|| user.clone())
    }

    pub fn end(&self, token: &str) {
        let token_hash = hash(token);
        self.open.lock().expect("no holder panics").retain(|session| session.token_hash != token_hash);
    }
}

fn hash(token: &str) -> [u8; 32] {
    Sha256::digest(token).into()
}

fn stored_keys(user: &str, users: &ScramStore) -> [Option<Vec<u8>>; 2] {
    ScramMechanism::ALL.map(|mechanism| Some(users.get(user, mechanism)?.stored_key.clone()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    #[tokio::test(start_paused = true)]
    async fn use_does_not_extend_a_login() {
        let (sessions, users) = (Sessions::new(2 * HOUR), ScramStore::default());
        let token = sessions.start("alice", &users, Duration::MAX);
        for expected in [Some("alice"), None] {
            tokio::time::sleep(HOUR).await;
            assert_eq!(sessions.user(&token, &users).as_deref(), expected);
        }
    }

    #[test]
    fn logins_are_limited_and_one_user_cannot_displace_another() {
        let (sessions, users) = (Sessions::new(HOUR), ScramStore::default());
        let token = sessions.start("alice", &users, HOUR);
        (0..SESSIONS_MAX).for_each(|_| drop(sessions.start("bob", &users, HOUR)));
        assert!(sessions.user(&token, &users).is_some());
        assert_eq!(sessions.open.lock().unwrap().len(), 1 + PER_USER_MAX);
        (0..SESSIONS_MAX).for_each(|user| drop(sessions.start(&user.to_string(), &users, HOUR)));
        assert_eq!(sessions.open.lock().unwrap().len(), SESSIONS_MAX);
    }
}
