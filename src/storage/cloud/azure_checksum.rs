//! The checksum with which Azure verifies an upload. `object_store` has no option for it.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use crc_fast::{CrcAlgorithm, Digest};
use hyper::header::AUTHORIZATION;
use object_store::azure::{AzureAuthorizer, AzureCredential};
use object_store::client::HttpRequest;

use crate::ChunkedBytes;
use crate::cloud::client::Token;

#[derive(Clone)]
pub struct AzureChecksum {
    crc64: u64,
    account: String,
    token: Token,
}

impl AzureChecksum {
    pub fn new(bytes: &ChunkedBytes, account: &str, token: Token) -> AzureChecksum {
        let mut digest = Digest::new(CrcAlgorithm::Crc64Nvme);
        bytes.chunks().for_each(|chunk| digest.update(chunk));
        AzureChecksum { crc64: digest.finalize(), account: account.to_owned(), token }
    }

    pub fn add_to(&self, request: &mut HttpRequest) -> object_store::Result<()> {
        let value = BASE64_STANDARD.encode(self.crc64.to_le_bytes());
        request.headers_mut().insert("x-ms-content-crc64", value.parse().expect("Base64 is valid in a header"));
        // The signature with an account key covers all headers that begin with `x-ms-`.
        if let Token::Azure(credential) = &self.token
            && matches!(**credential, AzureCredential::AccessKey(_))
        {
            request.headers_mut().remove(AUTHORIZATION);
            AzureAuthorizer::new(credential, &self.account).try_authorize(request)?;
        }
        Ok(())
    }
}
