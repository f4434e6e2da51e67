use std::fmt;
use std::num::NonZeroU32;

use imbl::OrdMap;
use ring::pbkdf2;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::scram::random_bytes;
use crate::{ScramCredential, ScramMechanism};

/// Credentials that can be the model of an imitation. Enough to have one of each kind, and quick to search.
const MODELS_MAX: usize = 1000;

/// Random bytes that only the brokers of a cluster know.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterSecret(#[serde(with = "serde_bytes")] [u8; 32]);

impl ClusterSecret {
    pub fn random() -> ClusterSecret {
        ClusterSecret(random_bytes())
    }

    pub fn from_bytes(bytes: [u8; 32]) -> ClusterSecret {
        ClusterSecret(bytes)
    }
}

impl fmt::Debug for ClusterSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClusterSecret(***)")
    }
}

/// Sets or deletes (`None`) one credential of a user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScramChange {
    pub user: String,
    pub mechanism: ScramMechanism,
    pub credential: Option<ScramCredential>,
}

/// The SCRAM credentials of all users. Copies share memory, so a clone is cheap.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ScramStore {
    credentials: OrdMap<(String, ScramMechanism), ScramCredential>,
    /// `None` until the first credential is created.
    secret: Option<ClusterSecret>,
}

impl ScramStore {
    /// The number of credentials.
    pub fn len(&self) -> usize {
        self.credentials.len()
    }

    pub fn is_empty(&self) -> bool {
        self.credentials.is_empty()
    }

    pub fn has_secret(&self) -> bool {
        self.secret.is_some()
    }

    pub fn get(&self, user: &str, mechanism: ScramMechanism) -> Option<&ScramCredential> {
        self.credentials.get(&(user.to_owned(), mechanism))
    }

    /// All credentials, with the names of their users.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &ScramCredential)> {
        self.credentials.iter().map(|((user, _), credential)| (user.as_str(), credential))
    }

    /// The names of all users, in order.
    pub fn users(&self) -> impl Iterator<Item = &str> {
        let mut previous = None;
        let names = self.credentials.keys().map(|(user, _)| user.as_str());
        names.filter(move |user| previous.replace(*user) != Some(*user))
    }

    /// Deletions of credentials that do not exist are ignored, and so is `secret` if there is one already.
    pub fn alter(&mut self, changes: Vec<ScramChange>, secret: Option<ClusterSecret>) {
        for ScramChange { user, mechanism, credential } in changes {
            match credential {
                Some(credential) => self.credentials.insert((user, mechanism), credential),
                None => self.credentials.remove(&(user, mechanism)),
            };
        }
        self.secret = self.secret.take().or(secret);
    }

    /// The credential of a user. For an unknown user, one that looks like that of another user, so that a client cannot
    /// find out which users exist. Its keys are empty, which no password matches.
    pub(crate) fn get_or_imitate(&self, user: &str, mechanism: ScramMechanism) -> ScramCredential {
        // Created for every user, so that the time does not show which exist.
        let imitation = self.imitate(user, mechanism);
        self.get(user, mechanism).cloned().unwrap_or(imitation)
    }

    /// The salt is different for each user and mechanism, but always the same.
    fn imitate(&self, user: &str, mechanism: ScramMechanism) -> ScramCredential {
        let name = format!("{} {user}", mechanism.name());
        // The model is any user, and not a neighbor by name: clients could search for the names at which the number of
        // iterations changes, and these are the names of users.
        let position = u64::from_be_bytes(self.derive(&format!("model {name}")));
        let distance = |model: &&ScramCredential| match model.salt.first_chunk() {
            Some(start) => u64::from_be_bytes(*start) ^ position,
            None => u64::MAX,
        };
        let models = self.credentials.iter().take(MODELS_MAX).filter(|((_, own), _)| *own == mechanism);
        let model = models.map(|(_, model)| model).min_by_key(distance);
        let salt = match model {
            Some(model) if !model.salt.is_ascii() => {
                let mut salt = vec![0; model.salt.len()];
                self.fill(&name, &mut salt);
                salt
            }
            _ => kafka_salt(self.derive(&name)),
        };
        let iterations = model.map_or(*ScramMechanism::ITERATIONS.start(), |model| model.iterations);
        ScramCredential { salt, iterations, stored_key: Vec::new(), server_key: Vec::new() }
    }

    fn derive<const N: usize>(&self, name: &str) -> [u8; N] {
        let mut bytes = [0; N];
        self.fill(name, &mut bytes);
        bytes
    }

    /// Writes bytes that look random to those who do not know the secret.
    fn fill(&self, name: &str, bytes: &mut [u8]) {
        let secret: &[u8] = self.secret.as_ref().map_or(&[], |secret| &secret.0);
        pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, NonZeroU32::MIN, name.as_bytes(), secret, bytes);
    }
}

/// A salt in the format of Kafka's tools: a number of 130 bits to base 36.
pub(crate) fn kafka_salt(mut number: [u8; 17]) -> Vec<u8> {
    number[0] &= 0b11;
    let mut digits = Vec::new();
    while number.iter().any(|byte| *byte > 0) {
        let mut remainder = 0;
        for byte in &mut number {
            let dividend = remainder * 256 + u32::from(*byte);
            *byte = (dividend / 36) as u8;
            remainder = dividend % 36;
        }
        digits.extend(char::from_digit(remainder, 36));
    }
    digits.iter().rev().collect::<String>().into_bytes()
}

/// Stored as a list.
impl Serialize for ScramStore {
    fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        (&self.secret, self.credentials.iter().collect::<Vec<_>>()).serialize(s)
    }
}

impl<'de> Deserialize<'de> for ScramStore {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<ScramStore, D::Error> {
        type Credentials = Vec<((String, ScramMechanism), ScramCredential)>;
        let (secret, credentials): (Option<ClusterSecret>, Credentials) = Deserialize::deserialize(d)?;
        Ok(ScramStore { credentials: credentials.into_iter().collect(), secret })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHA256: ScramMechanism = ScramMechanism::Sha256;

    fn set(user: &str, mechanism: ScramMechanism, salt: &[u8]) -> ScramChange {
        let credential = ScramCredential::new(mechanism, b"salted password", salt.to_vec(), 8192);
        ScramChange { user: user.to_owned(), mechanism, credential: Some(credential) }
    }

    #[test]
    fn credentials_are_set_and_deleted_one_by_one_and_survive_a_snapshot() {
        let mut store = ScramStore::default();
        let changes = vec![set("b", SHA256, b"1"), set("a", SHA256, b"2"), set("a", ScramMechanism::Sha512, b"3")];
        store.alter(changes, Some(ClusterSecret::from_bytes([1; 32])));
        store.alter(vec![set("b", SHA256, b"4")], Some(ClusterSecret::from_bytes([2; 32])));
        assert_eq!(store.users().collect::<Vec<_>>(), ["a", "b"]);
        assert_eq!(store.get("b", SHA256).unwrap().salt, b"4");
        let bytes = rmp_serde::to_vec(&store).unwrap();
        assert_eq!(rmp_serde::from_slice::<ScramStore>(&bytes).unwrap(), store);
        for _ in 0..2 {
            store.alter(vec![ScramChange { user: "a".to_owned(), mechanism: SHA256, credential: None }], None);
            assert_eq!(store.len(), 2);
        }
        assert_eq!(store.secret, Some(ClusterSecret::from_bytes([1; 32])), "the first one stays");
    }

    /// The salt and the number of iterations that a client gets for an unknown user.
    fn imitated(store: &ScramStore, user: &str) -> (Vec<u8>, u32) {
        let imitation = store.get_or_imitate(user, SHA256);
        assert!(imitation.stored_key.is_empty());
        (imitation.salt, imitation.iterations)
    }

    #[test]
    fn an_unknown_user_gets_a_salt_that_looks_like_those_of_others() {
        let is_from_kafka = |salt: &[u8]| {
            let has_130_bits = salt.len() < 26 || (salt.len() == 26 && salt[0] == b'1');
            has_130_bits && salt.iter().all(|digit| digit.is_ascii_digit() || digit.is_ascii_lowercase())
        };
        let mut store = ScramStore::default();
        assert_eq!(imitated(&store, "a").1, 4096);
        store.alter(vec![set("m", SHA256, b"1mcydqcnzcoymqu1b0nxbapcp0")], Some(ClusterSecret::from_bytes([7; 32])));
        let salts: Vec<Vec<u8>> = (0..100).map(|user| imitated(&store, &user.to_string()).0).collect();
        assert!(salts.iter().all(|salt| is_from_kafka(salt)), "{salts:?}");
        assert!(salts.iter().any(|salt| salt.len() == 26) && salts.iter().any(|salt| salt.len() == 25));
        assert_eq!(imitated(&store, "a"), imitated(&store, "a"));
        store.alter(vec![set("m", SHA256, &[0xff; 100])], None);
        let (salt, iterations) = imitated(&store, "a");
        assert!(salt.len() == 100 && !salt.is_ascii() && iterations == 8192);
    }

    #[test]
    fn the_names_of_users_cannot_be_searched() {
        let mut store = ScramStore::default();
        let users = vec![set("m", SHA256, &[0x00_u8, 0xff].repeat(10)), set("n", SHA256, &[0xff; 30])];
        store.alter(users, Some(ClusterSecret::from_bytes([7; 32])));
        for before_or_after in ["a", "mm", "z"] {
            let length = |user: i32| imitated(&store, &format!("{before_or_after}{user}")).0.len();
            let mut lengths: Vec<usize> = (0..100).map(length).collect();
            lengths.sort_unstable();
            lengths.dedup();
            assert_eq!(lengths, [20, 30]);
        }
    }

    #[test]
    fn salts_are_numbers_to_base_36() {
        let mut number = [0; 17];
        assert_eq!(kafka_salt(number), b"");
        number[15..].copy_from_slice(&[5, 15]);
        assert_eq!(kafka_salt(number), b"zz");
        assert_eq!(kafka_salt([0xff; 17]), b"1omfro7zwmumr3umxudzyj6scf");
    }
}
