//! The checks of a node's metrics.

use campanile_model::{Millis, NodeId, Timestamp};

use super::finding::{Finding, note, problem, warning};

/// The API connection limit below which to warn. A few hundred long-polling workers, plus dashboards, need this many.
const MIN_CONNECTIONS: f64 = 1000.0;

const MIN_DISK_FREE_BYTES: f64 = (1_u64 << 30) as f64;

/// How long before a certificate expires to warn, if the node does not report a renewal time.
const DEFAULT_RENEWAL_MARGIN: Millis = Millis::from_days(30);

/// Returns the findings from a node's metrics.
pub fn check_metrics(node: NodeId, metrics: &str, now: Timestamp) -> Vec<Finding> {
    let id = Some(node);
    let mut findings = Vec::new();
    for line in metrics.lines().filter(|line| !line.starts_with('#')) {
        let Some((name, value)) = line.rsplit_once(' ') else { continue };
        let (Some(name), Ok(value)) = (name.strip_prefix("campanile_"), value.parse::<f64>()) else { continue };
        match name.split_once('{').unwrap_or((name, "")) {
            ("file_unusable", labels) => {
                let message = "the node keeps the previous content, and its next start may fail. Its log has the cause";
                findings.push(problem(id, format!("cannot use the file {:?}: {message}", label_value(labels))));
            }
            ("events_dropped_total", labels) if value > 0.0 => {
                let message = "its inbox or its quota of pending events was full";
                findings.push(warning(
                    id,
                    format!("namespace {} has dropped {value} events: {message}", label_value(labels)),
                ));
            }
            ("issuer_keys_missing", labels) => {
                let message = "it rejects that issuer's tokens. Its log has the cause";
                findings.push(problem(
                    id,
                    format!("has never read the keys of issuer {:?}: {message}", label_value(labels)),
                ));
            }
            ("certificate_expiry_timestamp_seconds", labels) => {
                let which = label_value(labels);
                let at = Timestamp::from_millis((value * 1000.0) as i64);
                let renewal = format!("campanile_certificate_renewal_timestamp_seconds{{{labels} ");
                let renew_at = metrics.lines().find_map(|line| line.strip_prefix(&renewal)?.parse::<i64>().ok());
                let renew_at = renew_at.map_or(at.saturating_sub(DEFAULT_RENEWAL_MARGIN), |seconds| {
                    Timestamp::from_millis(seconds * 1000)
                });
                if at <= now {
                    findings.push(problem(id, format!("its certificate ({which}) expired at {at}")));
                } else if renew_at <= now {
                    findings.push(
                        warning(
                            id,
                            format!("its certificate ({which}) expires at {at}, or an intermediate or its CA does"),
                        )
                        .urgent(),
                    );
                } else {
                    findings.push(note(id, format!("its certificate ({which}) is valid until {at}")));
                }
            }
            ("keys_missing", labels) if value > 0.0 => {
                let key = label_value(labels);
                let message = "its --secret-keys has no such key, or a wrong one of that name. Add the right key, or set those \
                     secrets again";
                findings.push(problem(id, format!("lacks key {key:?}, which encrypts some secrets: {message}")));
            }
            ("roles_missing", labels) if value > 0.0 => {
                let role = label_value(labels);
                let message = "it grants no permissions. Create it with `role set`, or use another role";
                findings.push(warning(id, format!("its files refer to the unknown role {role:?}: {message}")));
            }
            ("disk_full", _) if value > 0.0 => {
                let message = "its disk is nearly full (--min-free-disk): it rejects new tasks and triggers, while \
                     schedules keep adding runs. `cluster storage` shows what takes the space, and `task purge` frees it";
                findings.push(problem(id, message));
            }
            ("disk_free_bytes", _) if value < MIN_DISK_FREE_BYTES => {
                findings
                    .push(warning(id, format!("has {:.0} MiB left on its disk", value / f64::from(1 << 20))).urgent());
            }
            ("http_connections_limit", _) if value < MIN_CONNECTIONS => {
                let why = "raise its open file limit (LimitNOFILE, ulimit -Hn)";
                findings.push(warning(id, format!("accepts at most {value:.0} API connections: {why}")));
            }
            ("insecure", _) if value > 0.0 => {
                findings
                    .push(warning(id, "runs with --insecure: anyone who can reach it can read or change everything"));
            }
            ("guarded", labels) => {
                let summary = label_value(labels);
                findings.push(if value > 0.0 {
                    note(id, summary)
                } else {
                    warning(id, format!("webhooks can reach the cloud metadata service (--webhook-allow); {summary}"))
                });
            }
            ("commands_in_cgroups", labels) => {
                let limited = label_value(labels);
                findings.push(note(id, format!("commands are limited {limited}")));
            }
            _ => {}
        }
    }
    findings
}

/// Extracts the value of a metric's only label from `name="value"}`. The value is escaped like a JSON string.
fn label_value(labels: &str) -> String {
    let quoted = labels.split_once('=').map_or(labels, |(_, value)| value).trim_end_matches('}');
    serde_json::from_str(quoted).unwrap_or_else(|_| quoted.trim_matches('"').to_owned())
}

#[cfg(test)]
mod tests {
    use super::super::finding::Severity;
    use super::*;

    #[test]
    fn metrics_produce_findings() {
        let now = Timestamp::from_millis(1_800_000_000_000);
        let check = |text: &str| -> Vec<(Severity, String)> {
            check_metrics(NodeId(2), text, now).into_iter().map(|finding| (finding.severity, finding.message)).collect()
        };
        let certificate = |days: i64| {
            let at = 1_800_000_000 + days * 86_400;
            format!("# TYPE x gauge\ncampanile_certificate_expiry_timestamp_seconds{{certificate=\"peer\"}} {at}\n")
        };
        assert_eq!(check(&certificate(31))[0].0, Severity::Note);
        let soon = check(&certificate(29));
        assert!(soon[0].0 == Severity::Warning && soon[0].1.contains("(peer) expires at"), "{soon:?}");
        assert_eq!(check(&certificate(-1))[0].0, Severity::Problem);
        let text = "campanile_disk_free_bytes 536870912\ncampanile_insecure 1\ncampanile_tasks 5\n";
        let findings = check(text);
        assert_eq!(findings.len(), 2);
        assert!(findings[0].1.contains("512 MiB"), "{findings:?}");
        assert!(check("campanile_disk_free_bytes 5368709120\ncampanile_insecure 0\n").is_empty());
        let findings = check("campanile_http_connections_limit 192\n");
        assert!(findings[0].0 == Severity::Warning && findings[0].1.contains("192 API connections"), "{findings:?}");
        assert!(check("campanile_http_connections_limit 16384\n").is_empty());
        let findings = check("campanile_keys_missing{key=\"2026\"} 1\n");
        assert!(findings[0].0 == Severity::Problem && findings[0].1.starts_with("lacks key \"2026\""), "{findings:?}");
        let findings = check("campanile_roles_missing{role=\"temp\"} 1\n");
        assert!(findings[0].0 == Severity::Warning && findings[0].1.contains("unknown role \"temp\""), "{findings:?}");
        let guarded = |value| check(&format!("campanile_guarded{{how=\"TLS is off\"}} {value}\n"));
        assert_eq!(guarded(1), [(Severity::Note, "TLS is off".to_owned())]);
        assert!(guarded(0)[0].0 == Severity::Warning && guarded(0)[0].1.ends_with("; TLS is off"));
        let findings = check("campanile_commands_in_cgroups{limited=\"by setrlimit(2) alone: a reason\"} 0\n");
        assert_eq!(findings, [(Severity::Note, "commands are limited by setrlimit(2) alone: a reason".to_owned())]);
    }
}
