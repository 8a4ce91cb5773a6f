//! Verifies the signature of a request to a hook while its body arrives.

use base64::Engine as _;
use base64::engine::DecodePaddingMode;
use base64::engine::general_purpose::{GeneralPurpose, GeneralPurposeConfig};
use campanile_model::{HmacAlgorithm, HookHmac, HookSpec, Millis, SignatureScheme, Timestamp, limits};
use http::HeaderMap;
use ring::hmac;
use ring::signature::{ED25519, UnparsedPublicKey};

/// The most signatures of one request that are tried.
const MAX_SIGNATURES: usize = 16;
/// A timestamp from this number on counts milliseconds.
const FIRST_IN_MILLIS: i64 = 100_000_000_000;

/// What a request's headers claim.
#[derive(Default)]
struct Claim {
    algorithm: HmacAlgorithm,
    /// What is signed before the body.
    prefix: String,
    macs: Vec<Vec<u8>>,
    /// Signatures by Ed25519.
    signatures: Vec<Vec<u8>>,
    id: Option<String>,
    /// The header's name, and the time that it gives.
    timestamp: Option<(String, String)>,
}

/// A request whose signature holds.
pub struct Verified {
    /// The id that the sender has given the delivery in a header.
    pub id: Option<String>,
    /// The signature in hexadecimal. A replay of the request has the same.
    pub signature: String,
}

pub struct Verifier {
    claim: Claim,
    macs: Vec<hmac::Context>,
    public_keys: Vec<Vec<u8>>,
}

fn base64(text: &str) -> Option<Vec<u8>> {
    let config = GeneralPurposeConfig::new()
        .with_decode_padding_mode(DecodePaddingMode::Indifferent)
        .with_decode_allow_trailing_bits(true);
    let alphabets = [base64::alphabet::STANDARD, base64::alphabet::URL_SAFE];
    alphabets.iter().find_map(|alphabet| GeneralPurpose::new(alphabet, config).decode(text).ok())
}

fn hex(text: &str) -> Option<Vec<u8>> {
    hex::decode(text).ok()
}

fn header<'h>(headers: &'h HeaderMap, name: &str) -> Result<&'h str, String> {
    headers.get(name).and_then(|value| value.to_str().ok()).ok_or_else(|| format!("the request has no {name} header"))
}

impl Claim {
    fn read(hook: &HookSpec, headers: &HeaderMap) -> Result<Self, String> {
        let id = hook.id_header.as_ref().map(|name| header(headers, name).map(str::to_owned)).transpose()?;
        let timed = |name: &str, at: &str, prefix, macs| Self {
            prefix,
            macs,
            timestamp: Some((name.to_owned(), at.to_owned())),
            ..Self::default()
        };
        let claim = match (hook.scheme, &hook.hmac) {
            (SignatureScheme::Github, _) => {
                let mac = header(headers, "x-hub-signature-256")?.strip_prefix("sha256=").and_then(hex);
                Self { macs: Vec::from_iter(mac), ..Self::default() }
            }
            (SignatureScheme::Stripe, _) => {
                let parts = header(headers, "stripe-signature")?.split(',').map(str::trim);
                let at =
                    parts.clone().find_map(|part| part.strip_prefix("t=")).ok_or("stripe-signature has no time")?;
                let macs = parts.filter_map(|part| hex(part.strip_prefix("v1=")?)).collect();
                timed("the time of stripe-signature", at, format!("{at}."), macs)
            }
            (SignatureScheme::Slack, _) => {
                let name = "x-slack-request-timestamp";
                let mac = header(headers, "x-slack-signature")?;
                let at = header(headers, name)?;
                timed(name, at, format!("v0:{at}:"), Vec::from_iter(mac.strip_prefix("v0=").and_then(hex)))
            }
            (SignatureScheme::Hmac, Some(settings)) => Self::configured(settings, headers, id.as_deref())?,
            _ => {
                let is_svix = headers.contains_key("svix-id") && !headers.contains_key("webhook-id");
                let [id, at, signature] = ["id", "timestamp", "signature"]
                    .map(|name| format!("{}-{name}", if is_svix { "svix" } else { "webhook" }));
                let id = header(headers, &id)?;
                let time = header(headers, &at)?;
                let given = header(headers, &signature)?;
                let of_version =
                    |version| given.split(' ').filter_map(|one| base64(one.strip_prefix(version)?)).collect();
                let claim = timed(&at, time, format!("{id}.{time}."), of_version("v1,"));
                Self { id: Some(id.to_owned()), signatures: of_version("v1a,"), ..claim }
            }
        };
        Ok(Self { id: id.or(claim.id), ..claim })
    }

    fn configured(settings: &HookHmac, headers: &HeaderMap, id: Option<&str>) -> Result<Self, String> {
        let timestamp = settings
            .timestamp_header
            .as_ref()
            .map(|name| Ok::<_, String>((name.clone(), header(headers, name)?.to_owned())));
        let timestamp = timestamp.transpose()?;
        let at = timestamp.as_ref().map_or("", |(_, at)| at);
        let parts =
            settings.template().trim_end_matches("{body}").split("{id}").map(|part| part.replace("{timestamp}", at));
        let prefix = parts.collect::<Vec<_>>().join(id.unwrap_or_default());
        // During a change of secrets, some senders list several signatures.
        let given = header(headers, &settings.header)?;
        let given = match &settings.prefix {
            Some(prefix) => {
                given.split(prefix.as_str()).skip(1).filter_map(|rest| rest.split([',', ';', ' ']).next()).collect()
            }
            None => given.split([',', ' ']).collect::<Vec<_>>(),
        };
        let macs = given.into_iter().flat_map(|one| [hex(one), base64(one)]).flatten().collect();
        Ok(Self { algorithm: settings.algorithm, prefix, macs, timestamp, ..Self::default() })
    }

    /// Fails if the request's time is further than `tolerance` from `now`.
    fn check_time(&self, now: Timestamp, tolerance: Millis) -> Result<(), String> {
        let Some((name, at)) = &self.timestamp else { return Ok(()) };
        let sent_at = match at.parse::<i64>() {
            Ok(number) => {
                if number < FIRST_IN_MILLIS {
                    number.saturating_mul(1000)
                } else {
                    number
                }
            }
            Err(_) => at.parse::<Timestamp>().map_err(|_| format!("{name} is not a number of seconds"))?.as_millis(),
        };
        if sent_at.abs_diff(now.as_millis()) > tolerance.0 {
            return Err(format!("{name} is more than {tolerance} from now, so the request may be a replay"));
        }
        Ok(())
    }
}

impl Verifier {
    /// Starts to check that one of `secrets` has signed a request. Its time may differ from `now` by `tolerance`.
    pub fn new(
        hook: &HookSpec,
        secrets: &[String],
        headers: &HeaderMap,
        now: Timestamp,
        tolerance: Millis,
    ) -> Result<Self, String> {
        let claim = Claim::read(hook, headers)?;
        claim.check_time(now, tolerance)?;
        let algorithm = match claim.algorithm {
            HmacAlgorithm::Sha1 => hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY,
            HmacAlgorithm::Sha512 => hmac::HMAC_SHA512,
            _ => hmac::HMAC_SHA256,
        };
        let mut keys = Vec::new();
        let mut public_keys = Vec::new();
        for secret in secrets {
            match (hook.scheme == SignatureScheme::StandardWebhooks, secret.strip_prefix("whpk_")) {
                // Anyone may know a public key, so it is no key for an HMAC.
                (true, Some(key)) => public_keys.extend(base64(key)),
                (true, None) => keys.extend(
                    [base64(secret.strip_prefix("whsec_").unwrap_or(secret)), Some(secret.clone().into())]
                        .into_iter()
                        .flatten(),
                ),
                (false, _) => keys.push(secret.clone().into()),
            }
        }
        let macs = keys
            .iter()
            .filter(|key| !key.is_empty())
            .map(|key| hmac::Context::with_key(&hmac::Key::new(algorithm, key)))
            .collect();
        let prefix = claim.prefix.clone();
        let mut verifier = Self { claim, macs, public_keys };
        verifier.update(prefix.as_bytes());
        Ok(verifier)
    }

    pub fn update(&mut self, chunk: &[u8]) {
        self.macs.iter_mut().for_each(|mac| mac.update(chunk));
    }

    /// Decides, after every chunk of `body` has been passed to [`Self::update`].
    pub fn finish(self, body: &[u8]) -> Result<Verified, String> {
        let Claim { prefix, macs, signatures, id, .. } = self.claim;
        let expected: Vec<hmac::Tag> = self.macs.into_iter().map(hmac::Context::sign).collect();
        let is_expected = |given: &&Vec<u8>| {
            expected.iter().any(|tag| bool::from(subtle::ConstantTimeEq::ct_eq(tag.as_ref(), given)))
        };
        // Ed25519 needs the whole message again for each attempt.
        let is_signed = |given: &&Vec<u8>| {
            let verify =
                |key| UnparsedPublicKey::new(&ED25519, key).verify(&[prefix.as_bytes(), body].concat(), given).is_ok();
            body.len() <= limits::BODY_BYTES && self.public_keys.iter().any(verify)
        };
        let valid = macs.iter().find(is_expected).or_else(|| signatures.iter().take(MAX_SIGNATURES).find(is_signed));
        let valid = valid.ok_or("the signature does not match the body and the hook's secret")?;
        Ok(Verified { id, signature: hex::encode(valid) })
    }
}
