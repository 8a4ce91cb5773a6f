//! The verifiers of rustls, with two additions: a self-signed certificate that is listed as trusted is accepted, and an
//! error names the certificate's subject, its issuer and the remedy.

use std::io;
use std::sync::Arc;

use campanile_model::Timestamp;
use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::client::{WebPkiServerVerifier, verify_server_name};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, RootCertStore, SignatureScheme,
};
use x509_cert::Certificate;
use x509_cert::der::Decode;
use x509_cert::der::asn1::OctetString;
use x509_cert::ext::pkix::{AuthorityKeyIdentifier, SubjectKeyIdentifier};
use x509_cert::name::Name;
use x509_cert::time::Time;

use super::with_rustls::alt_names;

/// Names are truncated to this length, because any client can present a very long one, and errors are logged and
/// stored.
const MAX_NAME_CHARS: usize = 100;

/// The setting that lists the CAs of a cluster's nodes.
pub const PEER_CA: &str = "--peer-ca";
/// Maximum number of trusted certificates that an error lists.
const MAX_LISTED_CAS: usize = 4;

/// A verifier, and the certificates that the user listed as trusted.
#[derive(Debug)]
pub struct ExplainingVerifier<V: ?Sized> {
    verifier: Arc<V>,
    listed: Vec<CertificateDer<'static>>,
    /// The setting that lists them, for error messages.
    setting: &'static str,
}

/// Verifies servers against `roots`, and also accepts a server whose own certificate is `listed` in `setting`.
pub fn server_verifier(
    roots: RootCertStore,
    listed: Vec<CertificateDer<'static>>,
    setting: &'static str,
) -> Result<Arc<dyn ServerCertVerifier>, String> {
    let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), super::crypto_provider()).build();
    Ok(Arc::new(ExplainingVerifier::new(verifier.map_err(|error| error.to_string())?, listed, setting)))
}

/// Unwraps the explanation in a failed handshake, which rustls would print in its debug form.
pub fn unwrap_explanation(error: io::Error) -> io::Error {
    match error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
        Some(Error::InvalidCertificate(CertificateError::Other(OtherError(why)))) => {
            io::Error::new(error.kind(), why.to_string())
        }
        _ => error,
    }
}

impl<V: ?Sized> ExplainingVerifier<V> {
    pub fn new(verifier: Arc<V>, listed: Vec<CertificateDer<'static>>, setting: &'static str) -> Self {
        Self { verifier, listed, setting }
    }

    /// Reconsiders a certificate that rustls rejected with `error`. rustls rejects the self-signed certificates of
    /// `openssl req -x509` even when they are listed, because they are marked as a CA.
    fn accept_if_listed(
        &self,
        error: Error,
        presented: &CertificateDer<'_>,
        name: Option<&ServerName<'_>>,
        now: UnixTime,
    ) -> Result<(), Error> {
        let listed =
            self.listed.iter().find(|listed| *listed == presented).and_then(|der| Certificate::from_der(der).ok());
        let Some(cert) = listed.filter(|cert| cert.tbs_certificate().issuer() == cert.tbs_certificate().subject())
        else {
            return Err(error);
        };
        let validity = cert.tbs_certificate().validity();
        if now.as_secs() < validity.not_before.to_unix_duration().as_secs() {
            return Err(CertificateError::NotValidYet.into());
        }
        if now.as_secs() > validity.not_after.to_unix_duration().as_secs() {
            return Err(CertificateError::Expired.into());
        }
        // Without `-addext` such a certificate names no host, so being listed is enough. A node's certificate must have
        // its name.
        match name.filter(|_| self.setting == PEER_CA || !alt_names(&cert).is_empty()) {
            Some(name) => verify_server_name(&ParsedCertificate::try_from(presented)?, name),
            None => Ok(()),
        }
    }

    fn unknown_issuer(&self) -> String {
        let listed = self.listed.iter().filter_map(|cert| Certificate::from_der(cert).ok());
        let names: Vec<String> = listed.take(MAX_LISTED_CAS).map(|cert| describe_ca(&cert)).collect();
        let has = if names.is_empty() { String::new() } else { format!(", which has {}", names.join(", ")) };
        let other = if self.setting == PEER_CA { "it belongs to another cluster, or " } else { "" };
        format!("{other}its CA is missing from {}{has}", self.setting)
    }

    /// Rewrites a rejection as a readable message. The text is stable, so that callers can log it only once.
    fn explain(&self, error: Error, presented: &CertificateDer<'_>) -> Error {
        let Error::InvalidCertificate(why) = &error else { return error };
        let Ok(cert) = Certificate::from_der(presented) else { return error };
        let why = match why {
            // A bad signature can mean another CA with the same name.
            CertificateError::UnknownIssuer | CertificateError::BadSignature => self.unknown_issuer(),
            CertificateError::Other(_) if cert.tbs_certificate().issuer() == cert.tbs_certificate().subject() => {
                format!("it is self-signed; to trust it, list it in {}", self.setting)
            }
            CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
                "it has expired, or a certificate in its chain has; replace it".to_owned()
            }
            CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
                "it is not valid yet; check the clocks on both sides".to_owned()
            }
            other => other.to_string(),
        };
        let explained = io::Error::other(format!("the peer presented {}: {why}", describe(&cert)));
        Error::InvalidCertificate(CertificateError::Other(OtherError(Arc::new(explained))))
    }
}

/// Describes a certificate's subject, issuer and validity period.
pub fn describe(cert: &Certificate) -> String {
    let tbs = cert.tbs_certificate();
    let issuer = if tbs.issuer() == tbs.subject() {
        "itself".to_owned()
    } else {
        let key = tbs.get_extension::<AuthorityKeyIdentifier>().ok().flatten();
        name_with_key_id(tbs.issuer(), key.and_then(|(_, key)| key.key_identifier))
    };
    let [from, until] = [tbs.validity().not_before, tbs.validity().not_after].map(to_timestamp);
    let subject = Some(tbs.subject().to_string()).filter(|subject| !subject.is_empty());
    let owner = subject.unwrap_or_else(|| {
        let names: Vec<String> = alt_names(cert).into_iter().map(|(_, name)| name).collect();
        names.join(", ")
    });
    let owner = truncate(&owner);
    format!("a certificate for {owner:?}, issued by {issuer}, valid from {from} until {until}")
}

fn describe_ca(cert: &Certificate) -> String {
    let key = cert.tbs_certificate().get_extension::<SubjectKeyIdentifier>().ok().flatten();
    name_with_key_id(cert.tbs_certificate().subject(), key.map(|(_, SubjectKeyIdentifier(key))| key))
}

/// Formats a CA's name with the start of its key id, because all CAs that `campanile init` creates have the same name.
fn name_with_key_id(name: &Name, key: Option<OctetString>) -> String {
    let first = key.as_ref().and_then(|key| key.as_bytes().first_chunk());
    let key = first.map(|first| format!(" (key {:08x})", u32::from_be_bytes(*first)));
    format!("{:?}{}", truncate(&name.to_string()), key.unwrap_or_default())
}

fn truncate(name: &str) -> String {
    name.chars().take(MAX_NAME_CHARS).collect()
}

pub fn to_timestamp(time: Time) -> Timestamp {
    Timestamp::from_millis(i64::try_from(time.to_unix_duration().as_millis()).unwrap_or(i64::MAX))
}

impl ServerCertVerifier for ExplainingVerifier<WebPkiServerVerifier> {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verified = self.verifier.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now);
        let accept = |error| {
            self.accept_if_listed(error, end_entity, Some(server_name), now).map(|()| ServerCertVerified::assertion())
        };
        verified.or_else(accept).map_err(|error| self.explain(error, end_entity))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.verifier.supported_verify_schemes()
    }
}

impl ClientCertVerifier for ExplainingVerifier<dyn ClientCertVerifier> {
    fn offer_client_auth(&self) -> bool {
        self.verifier.offer_client_auth()
    }

    fn client_auth_mandatory(&self) -> bool {
        self.verifier.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.verifier.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = self.verifier.verify_client_cert(end_entity, intermediates, now);
        let accept =
            |error| self.accept_if_listed(error, end_entity, None, now).map(|()| ClientCertVerified::assertion());
        verified.or_else(accept).map_err(|error| self.explain(error, end_entity))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.verifier.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_names_are_truncated() {
        let named = |name: &str| name_with_key_id(&name.parse::<Name>().unwrap(), None);
        assert_eq!(named("CN=ours"), "\"CN=ours\"");
        assert_eq!(named(&format!("CN={}", "x".repeat(9999))).len(), MAX_NAME_CHARS + 2);
    }
}
