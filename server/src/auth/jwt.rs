//! Parses signed tokens (JWT in the compact form of RFC 7515) and verifies them with public keys (RFC 7517).
//!
//! Each key has one algorithm, and the token's header must agree with it: a token never chooses how it is verified (RFC
//! 8725, section 3.1). The algorithm `none` and shared secrets are never accepted.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::signature::{
    ECDSA_P256_SHA256_FIXED, ED25519, RSA_PKCS1_2048_8192_SHA256, RsaPublicKeyComponents, UnparsedPublicKey,
};
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value};

/// An issuer's keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Keys(Vec<Key>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct Key {
    id: Option<String>,
    public: PublicKey,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum PublicKey {
    Rs256 { modulus: Vec<u8>, exponent: Vec<u8> },
    Es256(Vec<u8>),
    EdDsa(Vec<u8>),
}

/// A key in its JSON form. The numbers are in base64.
#[derive(Deserialize)]
struct Jwk {
    kty: String,
    kid: Option<String>,
    #[serde(rename = "use")]
    used_for: Option<String>,
    alg: Option<String>,
    crv: Option<String>,
    n: Option<String>,
    e: Option<String>,
    x: Option<String>,
    y: Option<String>,
}

#[derive(Deserialize)]
struct Header {
    alg: String,
    kid: Option<String>,
    /// Whether the header has `crit`, which lists extensions that a verifier must understand. None is supported.
    #[serde(default, rename = "crit", deserialize_with = "is_present")]
    is_critical: bool,
}

fn is_present<'de, D: Deserializer<'de>>(deserializer: D) -> Result<bool, D::Error> {
    IgnoredAny::deserialize(deserializer).map(|_| true)
}

/// Why a token is rejected.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum JwtError {
    #[error("the token is malformed: expected a Campanile token or a JWT")]
    Malformed,
    #[error("the token is signed by {0:?}; RS256, ES256 and EdDSA are accepted")]
    Algorithm(String),
    #[error("the token's header has crit, but no extensions are supported")]
    Critical,
    #[error("the token's key is not among its issuer's keys")]
    UnknownKey,
    #[error("the token's signature is wrong")]
    Signature,
}

impl Keys {
    /// Parses a JWK set. Skips keys of unsupported types.
    pub fn parse(text: &str) -> Result<Self, String> {
        #[derive(Deserialize)]
        struct Set {
            keys: Vec<Value>,
        }
        let set: Set = serde_json::from_str(campanile_model::text::without_bom(text))
            .map_err(|error| format!("not a valid JWK set: {error}"))?;
        let keys: Vec<Key> =
            set.keys.into_iter().filter_map(|key| Key::new(serde_json::from_value(key).ok()?)).collect();
        if keys.is_empty() {
            return Err("the JWK set has no key for RS256, ES256 or EdDSA".into());
        }
        Ok(Self(keys))
    }

    /// Verifies the token's signature with these keys, and returns its claims.
    pub fn verify(&self, token: &str) -> Result<Map<String, Value>, JwtError> {
        let ParsedToken { header, claims, signed, signature } = ParsedToken::parse(token).ok_or(JwtError::Malformed)?;
        if self.find(&header)?.iter().any(|key| key.public.verify(signed.as_bytes(), &signature)) {
            Ok(claims)
        } else {
            Err(JwtError::Signature)
        }
    }

    /// Returns whether the token is well-formed but its key is not in this set.
    pub fn lacks_key_for(&self, token: &str) -> bool {
        ParsedToken::parse(token).is_some_and(|parts| self.find(&parts.header).err() == Some(JwtError::UnknownKey))
    }

    /// Returns the keys that may have signed a token with this header. Some issuers list several keys under one id.
    fn find(&self, header: &Header) -> Result<Vec<&Key>, JwtError> {
        if !["RS256", "ES256", "EdDSA"].contains(&&*header.alg) {
            return Err(JwtError::Algorithm(header.alg.clone()));
        }
        if header.is_critical {
            return Err(JwtError::Critical);
        }

        let is_candidate =
            |key: &&Key| key.public.algorithm() == header.alg && (header.kid.is_none() || key.id == header.kid);
        let candidates: Vec<&Key> = self.0.iter().filter(is_candidate).collect();
        // Without a key id, the choice of key must be unambiguous.
        match &candidates[..] {
            [first, others @ ..] if header.kid.is_some() || others.iter().all(|key| key.public == first.public) => {
                Ok(candidates)
            }
            _ => Err(JwtError::UnknownKey),
        }
    }
}

/// Returns a token's claims without verifying it. Use them only to select the issuer's keys.
pub fn unverified_claims(token: &str) -> Result<Map<String, Value>, JwtError> {
    ParsedToken::parse(token).map(|parts| parts.claims).ok_or(JwtError::Malformed)
}

struct ParsedToken<'t> {
    header: Header,
    claims: Map<String, Value>,
    /// The text that the signature covers.
    signed: &'t str,
    signature: Vec<u8>,
}

impl<'t> ParsedToken<'t> {
    fn parse(token: &'t str) -> Option<Self> {
        let (signed, signature) = token.rsplit_once('.')?;
        let (header, claims) = signed.split_once('.')?;
        Some(Self {
            header: serde_json::from_slice(&decode(header)?).ok()?,
            claims: serde_json::from_slice(&decode(claims)?).ok()?,
            signed,
            signature: decode(signature)?,
        })
    }
}

fn decode(text: &str) -> Option<Vec<u8>> {
    URL_SAFE_NO_PAD.decode(text).ok()
}

impl Key {
    fn new(jwk: Jwk) -> Option<Self> {
        // Issuers pad base64, use its standard alphabet, and add or drop leading zero bytes.
        let bytes = |text: Option<String>| decode(&text?.trim_end_matches('=').replace('+', "-").replace('/', "_"));
        let number = |text| Some(bytes(text)?.into_iter().skip_while(|byte| *byte == 0).collect::<Vec<u8>>());
        let coordinate = |text| {
            number(text).and_then(|digits| Some([vec![0; 32_usize.checked_sub(digits.len())?], digits].concat()))
        };
        let public = match (&*jwk.kty, jwk.crv.as_deref()) {
            ("RSA", _) => PublicKey::Rs256 { modulus: number(jwk.n)?, exponent: number(jwk.e)? },
            // An uncompressed point (SEC 1, section 2.3.3).
            ("EC", Some("P-256")) => PublicKey::Es256([vec![4], coordinate(jwk.x)?, coordinate(jwk.y)?].concat()),
            ("OKP", Some("Ed25519")) => PublicKey::EdDsa(bytes(jwk.x)?),
            _ => return None,
        };
        let is_usable = jwk.used_for.is_none_or(|used_for| used_for == "sig")
            && jwk.alg.is_none_or(|algorithm| algorithm == public.algorithm());
        is_usable.then_some(Self { id: jwk.kid, public })
    }
}

impl PublicKey {
    fn algorithm(&self) -> &'static str {
        match self {
            Self::Rs256 { .. } => "RS256",
            Self::Es256(_) => "ES256",
            Self::EdDsa(_) => "EdDSA",
        }
    }

    fn verify(&self, text: &[u8], signature: &[u8]) -> bool {
        let checked = match self {
            Self::Rs256 { modulus, exponent } => {
                let key = RsaPublicKeyComponents { n: modulus, e: exponent };
                key.verify(&RSA_PKCS1_2048_8192_SHA256, text, signature)
            }
            Self::Es256(point) => UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, point).verify(text, signature),
            Self::EdDsa(point) => UnparsedPublicKey::new(&ED25519, point).verify(text, signature),
        };
        checked.is_ok()
    }
}
