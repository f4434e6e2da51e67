//! JKS, the format of Java's `JavaKeyStore` and `KeyProtector`.

use bytes::{Buf, TryGetError};
use rustls::pki_types::CertificateDer;
use sha1::{Digest, Sha1};

use super::{Entries, Problem, StoredKey, utf16};

const MAGIC: u32 = 0xfeed_feed;
const VERSION: u32 = 2;
const KEY_ENTRY: u32 = 1;
const TRUSTED_ENTRY: u32 = 2;
const DIGEST_BYTES: usize = 20;
/// The format has these words between the password and the content.
const DIGEST_SEPARATOR: &[u8] = b"Mighty Aphrodite";

impl From<TryGetError> for Problem {
    fn from(_: TryGetError) -> Problem {
        Problem::Damaged
    }
}

pub(super) fn parse(file: &[u8], password: &str) -> Result<Entries, Problem> {
    let input = &mut &*file;
    if input.try_get_u32()? != MAGIC {
        return Err(Problem::Jceks);
    }
    if input.try_get_u32()? != VERSION {
        return Err(Problem::Damaged);
    }
    let mut entries = Entries::default();
    for _ in 0..input.try_get_u32()? {
        let kind = input.try_get_u32()?;
        let _alias = field::<u16>(input)?;
        let _created = input.try_get_u64()?;
        match kind {
            KEY_ENTRY => {
                let key = StoredKey::Encrypted(field::<u32>(input)?.to_vec());
                let chain = (0..input.try_get_u32()?).map(|_| certificate(input)).collect::<Result<_, _>>()?;
                entries.keys.push((key, chain));
            }
            TRUSTED_ENTRY => entries.trusted.push(certificate(input)?),
            _ => return Err(Problem::Damaged),
        }
    }
    let content = &file[..file.len() - input.len()];
    let expected = input.first_chunk().ok_or(Problem::Damaged)?;
    if !password.is_empty() && digest(password, &[DIGEST_SEPARATOR, content].concat()) != *expected {
        return Err(Problem::StorePassword);
    }
    Ok(entries)
}

/// `None` if the password is wrong.
pub(super) fn decrypt(data: &[u8], password: &str) -> Option<Vec<u8>> {
    let (salt, rest) = data.split_first_chunk()?;
    let (encrypted, expected) = rest.split_last_chunk()?;
    let stream = std::iter::successors(Some(*salt), |block| Some(digest(password, block))).skip(1).flatten();
    let key: Vec<u8> = encrypted.iter().zip(stream).map(|(byte, mask)| byte ^ mask).collect();
    (digest(password, &key) == *expected).then_some(key)
}

fn digest(password: &str, data: &[u8]) -> [u8; DIGEST_BYTES] {
    Sha1::new_with_prefix(utf16(password)).chain_update(data).finalize().into()
}

fn certificate(input: &mut &[u8]) -> Result<CertificateDer<'static>, Problem> {
    let _type = field::<u16>(input)?;
    Ok(field::<u32>(input)?.to_vec().into())
}

/// Takes a length and that many bytes.
fn field<'a, Length>(input: &mut &'a [u8]) -> Result<&'a [u8], Problem> {
    let length = input.try_get_uint(size_of::<Length>())? as usize;
    input.split_off(..length).ok_or(Problem::Damaged)
}
