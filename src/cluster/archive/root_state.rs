//! Checkpoints of the root shard. Users and hidden broker configs are encrypted with AES-256-GCM. Without a key, the salted
//! SCRAM verifiers stay in the snapshot. Hidden configs are then left out: they have no effect, and may be passwords in clear text.

use std::path::Path;

use bytes::Bytes;
use milepost_base::runtime::spawn_blocking;
use milepost_base::tls::is_readable_by_others;
use milepost_storage::StorageError;
use milepost_types::{ROOT_SHARD, input};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use crate::archive::{ArchiveBucket, ArchiveObject, ArchiveWriter, Manifest, encode};
use crate::dynamic_config::{ConfigType, broker};
use crate::metadata::{Checkpoint, RootState, RootStateMachine, Secrets, write_state};

const KEY_BYTES: usize = 32;
const FILE_BYTES_MAX: u64 = 64 << 10;

/// The content of `archive_key_file`. The first key encrypts, all decrypt.
#[derive(Clone, Default)]
pub struct ArchiveKeys(Vec<[u8; KEY_BYTES]>);

impl ArchiveKeys {
    /// # Errors
    /// The reason contains no part of the file.
    pub fn read(file: Option<&Path>) -> Result<ArchiveKeys, String> {
        let Some(file) = file else { return Ok(ArchiveKeys::default()) };
        let keys = match std::fs::metadata(file) {
            Ok(metadata) if !metadata.is_file() || metadata.len() > FILE_BYTES_MAX => Err("is no file of keys".into()),
            _ if is_readable_by_others(file) => Err("other users can read it: run `chmod o-rwx` on it".into()),
            _ => std::fs::read(file).map_err(|e| e.to_string()).and_then(|bytes| ArchiveKeys::parse(&bytes)),
        };
        keys.map_err(|reason| format!("archive_key_file {}: {reason}", file.display()))
    }

    pub fn parse(bytes: &[u8]) -> Result<ArchiveKeys, String> {
        let text = input::decode_lossy(bytes).replace("\r\n", "\n");
        if text.contains('\0') {
            return Err("must be text in UTF-8, or in UTF-16 with a byte order mark".into());
        }
        let lines = text.split(['\n', '\r']).map(|line| input::trim(line.split('#').next().unwrap_or_default()));
        let keys = (1..).zip(lines).filter(|(_, line)| !line.is_empty()).map(|(number, line)| {
            parse_key(line).ok_or_else(|| format!("line {number} is not 64 hex digits, as from `openssl rand -hex 32`"))
        });
        let keys: Vec<_> = keys.collect::<Result<_, _>>()?;
        if keys.is_empty() { Err("contains no key".into()) } else { Ok(ArchiveKeys(keys)) }
    }

    pub(super) fn id(&self) -> Option<u64> {
        self.ids().next()
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = u64> {
        self.0.iter().filter_map(|key| digest(&SHA256, key).as_ref().first_chunk().copied().map(u64::from_le_bytes))
    }

    fn ciphers(&self) -> impl Iterator<Item = LessSafeKey> {
        self.0.iter().map(|key| LessSafeKey::new(UnboundKey::new(&AES_256_GCM, key).expect("the length is fixed")))
    }

    /// Returns a random nonce, followed by the encrypted bytes.
    fn encrypt(&self, plain: Bytes) -> Option<ByteBuf> {
        let (nonce, mut bytes): ([u8; NONCE_LEN], _) = (rand::random(), plain.to_vec());
        let sealed = self.ciphers().next()?.seal_in_place_append_tag(
            Nonce::assume_unique_for_key(nonce),
            Aad::empty(),
            &mut bytes,
        );
        sealed.expect("the metadata is shorter than 64 GiB");
        Some([&nonce[..], &bytes].concat().into())
    }

    fn decrypt(&self, encrypted: &[u8]) -> Option<Secrets> {
        let (nonce, encrypted) = encrypted.split_first_chunk()?;
        self.ciphers().find_map(|cipher| {
            let mut bytes = encrypted.to_vec();
            let plain = cipher.open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::empty(), &mut bytes).ok()?;
            rmp_serde::from_slice(plain).ok()
        })
    }
}

fn parse_key(line: &str) -> Option<[u8; KEY_BYTES]> {
    let digits: Vec<u32> = line.chars().map(|digit| digit.to_digit(16)).collect::<Option<_>>()?;
    (digits.len() == 2 * KEY_BYTES).then(|| std::array::from_fn(|at| (digits[2 * at] * 16 + digits[2 * at + 1]) as u8))
}

#[derive(Serialize, Deserialize)]
struct RootCheckpoint {
    snapshot: ByteBuf,
    encrypted_secrets: Option<ByteBuf>,
}

pub struct ArchivedRoot {
    pub state: RootState,
    /// No key decrypts the secrets, so the state has none.
    pub lacks_key: bool,
}

/// The configs whose values DescribeConfigs does not return.
fn is_hidden(name: &str) -> bool {
    !name.starts_with(crate::metadata::REVOKED_ACL_PREFIX)
        && broker::find(name).is_none_or(|(config, _)| config.kind == ConfigType::Unknown)
}

impl ArchiveWriter {
    /// Stores the state as this checkpoint, and adds that to the manifest.
    pub async fn put_root(
        &self,
        mut state: RootState,
        keys: &ArchiveKeys,
        mut checkpoint: Checkpoint,
        manifest: &mut Manifest,
    ) -> Result<(), StorageError> {
        let mut secrets = state.take_secrets(is_hidden);
        if keys.id().is_none() {
            state.add_secrets(secrets.take_users());
        }
        let secrets = Some(secrets).filter(|secrets| *secrets != Secrets::default());
        let encrypted_secrets = secrets.as_ref().and_then(|secrets| keys.encrypt(encode(secrets)));
        let encoding = spawn_blocking(move || {
            let mut snapshot = Vec::new();
            write_state(&state, &mut snapshot).expect("writing to memory does not fail");
            encode(&RootCheckpoint { snapshot: snapshot.into(), encrypted_secrets })
        });
        let bytes = encoding.await.map_err(|e| StorageError::retryable("put", e))?;
        self.extend_checkpoint(ROOT_SHARD, &mut checkpoint, &bytes).await?;
        manifest.shards.entry(ROOT_SHARD).or_default().set_checkpoint(checkpoint);
        manifest.key_id = keys.id();
        manifest.omits_secrets = secrets.is_some() && keys.id().is_none();
        Ok(())
    }
}

impl ArchiveBucket {
    /// The checkpoint of the root shard, without later entries.
    pub async fn root(&self, manifest: &Manifest, keys: &ArchiveKeys) -> Result<ArchivedRoot, StorageError> {
        let corrupt = |reason: String| StorageError::corrupt(&self.key(ArchiveObject::Segment(manifest.id)), reason);
        let checkpoint = manifest.shards.get(&ROOT_SHARD).and_then(|log| log.checkpoint);
        let bytes =
            self.checkpoint(ROOT_SHARD, &checkpoint.ok_or_else(|| corrupt("no cluster metadata".into()))?).await?;
        let stored: RootCheckpoint = rmp_serde::from_slice(&bytes).map_err(|e| corrupt(e.to_string()))?;
        let mut state =
            RootStateMachine::read_snapshot(&stored.snapshot[..]).map_err(|e| StorageError::refused("restore", e))?;
        let mut lacks_key = false;
        match stored.encrypted_secrets.map(|encrypted| keys.decrypt(&encrypted)) {
            Some(Some(secrets)) => state.add_secrets(secrets),
            Some(None) => lacks_key = true,
            None => {}
        }
        Ok(ArchivedRoot { state, lacks_key })
    }
}

#[cfg(test)]
#[path = "root_state_test.rs"]
mod tests;
