//! Access tokens, as they are stored. Only a hash of each secret is kept.

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};

use super::access::Grant;
use super::codec::{Extended, Versioned};
use crate::Timestamp;

/// The SHA-256 hash of a token's secret.
pub type SecretHash = [u8; 32];

/// A token's row, keyed by the token's name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccessToken {
    pub hash: SecretHash,
    pub grants: Vec<Grant>,
    pub created_at: Timestamp,
    /// The creator's name. For a chain of tokens that created each other, this is the first caller in the
    /// chain that is not configured in the nodes' files.
    pub created_by: String,
    pub expires_at: Option<Timestamp>,
    /// When the token was last used, accurate to a few minutes.
    pub used_at: Option<Timestamp>,
    /// If another token created this one: the chain of creators, the direct creator last. At most
    /// [`crate::base::limits::TOKEN_MAKERS`], from [`crate::Level::V16`] on.
    pub makers: Vec<String>,
}

impl Encode for AccessToken {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        let Self { hash, grants, created_at, created_by, expires_at, used_at, makers } = self;
        let creators = Extended(created_by, (!makers.is_empty()).then_some(makers));
        (hash, grants, created_at, creators, expires_at, used_at).encode(encoder)
    }
}

impl<Context> Decode<Context> for AccessToken {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let (hash, grants, created_at, Extended(created_by, makers), expires_at, used_at) = Decode::decode(decoder)?;
        Ok(Self { hash, grants, created_at, created_by, expires_at, used_at, makers: makers.unwrap_or_default() })
    }
}

/// The secret that replaced the secrets of a token in the nodes' files. It applies on every node, whatever its file says.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Replacement {
    pub retired: Vec<SecretHash>,
    pub current: SecretHash,
}

impl Versioned for Replacement {
    const NAME: &'static str = "token replacement";
}

impl Versioned for AccessToken {
    const NAME: &'static str = "token";
}

impl AccessToken {
    /// Returns whether `maker` created this token, directly or through other tokens.
    pub fn descends_from(&self, maker: &str) -> bool {
        self.created_by == maker || self.makers.iter().any(|name| name == maker)
    }

    /// Returns the caller who is accountable for this token's use. Returns `None` if the creator is configured in the
    /// nodes' files, and so is trusted with the whole cluster.
    pub fn maker(&self) -> Option<&str> {
        let is_accountable = ["token:", "jwt:"].iter().any(|kind| self.created_by.starts_with(kind));
        is_accountable.then_some(&self.created_by)
    }
}
