//! Until when the certificates hold that this node shows: a metric, and a warning while there is still time.

use std::time::Duration;

use campanile_seam::Clock;
use campanile_seam::tls::{Tls, Validity};

use crate::metrics::Metrics;

const LOOK_EVERY: Duration = Duration::from_secs(60);
const WARN_EVERY: Duration = Duration::from_secs(24 * 60 * 60);

/// Those that are in use, by what they are for: they are replaced while the node runs.
#[derive(Clone)]
pub struct Certificates(Vec<(&'static str, Tls)>);

impl Certificates {
    pub fn new(api: Option<Tls>, peer: Option<Tls>) -> Self {
        let all = [("api", api), ("peer", peer)];
        Self(all.into_iter().filter_map(|(name, tls)| Some((name, tls?))).collect())
    }

    /// For who reads the metrics just now: somebody may have replaced one a moment ago, and want to see it.
    pub fn show(&self, metrics: &Metrics) {
        for (certificate, tls) in &self.0 {
            if let Some(validity) = tls.validity() {
                metrics.show_certificate(certificate, validity);
            }
        }
    }

    /// Warns of those that do not hold for long. Never ends.
    pub async fn watch(self, clock: Clock) -> ! {
        let mut warned_at = None;
        loop {
            let (now, instant) = (clock.now(), clock.instant());
            let is_time = warned_at.is_none_or(|at| instant.saturating_duration_since(at) >= WARN_EVERY);
            for (certificate, tls) in self.0.iter().filter(|_| is_time) {
                let Some(Validity { expires_at, renew_at }) = tls.validity() else { continue };
                if renew_at <= now {
                    warned_at = Some(instant);
                    tracing::warn!(certificate, %expires_at, "a certificate, its intermediate or its CA expires soon");
                }
            }
            clock.sleep(LOOK_EVERY).await;
        }
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use campanile_seam::tls::TlsFiles;

    use super::*;

    #[test]
    fn who_has_replaced_a_certificate_sees_it() {
        let place = tempfile::tempdir().unwrap();
        let [cert, key] = ["cert", "key"].map(|name| place.path().join(name));
        let give = |year| {
            let own = rcgen::KeyPair::generate().unwrap();
            let mut params = rcgen::CertificateParams::new(vec!["a.example".to_owned()]).unwrap();
            params.not_after = rcgen::date_time_ymd(year, 1, 1);
            std::fs::write(&cert, params.self_signed(&own).unwrap().pem()).unwrap();
            std::fs::write(&key, own.serialize_pem()).unwrap();
        };
        give(2099);
        let files = TlsFiles { cert: cert.clone(), key: key.clone(), ca: None, are_mutual: false };
        let tls = Tls::load(files).unwrap();
        let (certificates, metrics) = (Certificates::new(Some(tls.clone()), None), Metrics::default());
        for (year, until) in [(2100, "4102444800"), (2101, "4133980800")] {
            give(year);
            tls.reload().unwrap();
            certificates.show(&metrics);
            let text = metrics.render(&campanile_raft::metrics::Metrics::default(), &[]);
            assert!(text.contains(&format!("{{certificate=\"api\"}} {until}")), "{year}: {text}");
        }
    }
}
