//! Monitors the expiry of this node's certificates, with a metric and an early warning.

use std::time::Duration;

use campanile_seam::Clock;
use campanile_seam::tls::{Tls, Validity};

use super::metrics::Metrics;

const CHECK_INTERVAL: Duration = Duration::from_secs(60);
const WARN_INTERVAL: Duration = Duration::from_secs(24 * 60 * 60);

/// The TLS endpoints in use, by purpose. Their certificates can be replaced while the node runs.
#[derive(Clone)]
pub struct Certificates(Vec<(&'static str, Tls)>);

impl Certificates {
    pub fn new(api: Option<Tls>, peer: Option<Tls>) -> Self {
        let all = [("api", api), ("peer", peer)];
        Self(all.into_iter().filter_map(|(name, tls)| Some((name, tls?))).collect())
    }

    /// Updates the expiry metrics. Called on each scrape, so that a replaced certificate shows immediately.
    pub fn update_metrics(&self, metrics: &Metrics) {
        for (certificate, tls) in &self.0 {
            if let Some(validity) = tls.validity() {
                metrics.set_certificate(certificate, validity);
            }
        }
    }

    /// Logs a daily warning for certificates that are due for renewal. Never returns.
    pub async fn watch(self, clock: Clock) -> ! {
        let mut warned_at = None;
        loop {
            let now = clock.now();
            let instant = clock.instant();
            let should_warn = warned_at.is_none_or(|at| instant.saturating_duration_since(at) >= WARN_INTERVAL);
            for (certificate, tls) in self.0.iter().filter(|_| should_warn) {
                let Some(Validity { expires_at, renew_at }) = tls.validity() else { continue };
                if renew_at <= now {
                    warned_at = Some(instant);
                    tracing::warn!(certificate, %expires_at, "a certificate, its intermediate or its CA expires soon");
                }
            }
            clock.sleep(CHECK_INTERVAL).await;
        }
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use campanile_seam::tls::TlsFiles;

    use super::*;

    #[test]
    fn metrics_show_a_replaced_certificate() {
        let directory = tempfile::tempdir().unwrap();
        let [cert, key] = ["cert", "key"].map(|name| directory.path().join(name));
        let write_certificate = |year| {
            let key_pair = rcgen::KeyPair::generate().unwrap();
            let mut params = rcgen::CertificateParams::new(vec!["a.example".to_owned()]).unwrap();
            params.not_after = rcgen::date_time_ymd(year, 1, 1);
            std::fs::write(&cert, params.self_signed(&key_pair).unwrap().pem()).unwrap();
            std::fs::write(&key, key_pair.serialize_pem()).unwrap();
        };
        write_certificate(2099);
        let files = TlsFiles { cert: cert.clone(), key: key.clone(), ca: None, are_mutual: false };
        let tls = Tls::load(files).unwrap();
        let certificates = Certificates::new(Some(tls.clone()), None);
        let metrics = Metrics::default();
        for (year, until) in [(2100, "4102444800"), (2101, "4133980800")] {
            write_certificate(year);
            tls.reload().unwrap();
            certificates.update_metrics(&metrics);
            let text = metrics.render(&campanile_raft::metrics::Metrics::default(), &[]);
            assert!(text.contains(&format!("{{certificate=\"api\"}} {until}")), "{year}: {text}");
        }
    }
}
