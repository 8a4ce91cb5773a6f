//! Flags for a task's flow control: limits, deduplication, fan-out and successors. A key and its value are one
//! argument, such as `KEY=LIMIT`.

use campanile_model::{AbsentWorkers, Breaker, Concurrency, Dedup, DedupMode, Millis, RateLimit, Ratio, TaskSpec};
use clap::Args;

use super::super::failure::Failure;
use super::super::words::{self, words};
use super::target::http_target;
use super::{Target, set, set_optional};

#[derive(Clone, Debug, Default, Args)]
pub struct FlowFlags {
    /// Limit the concurrent runs with this key, across all tasks: customer-{{ payload.customer }}=3. The limit
    /// `ordered` runs them one at a time in their order, also through retries
    #[arg(long, value_name = "KEY=LIMIT", value_parser = concurrency, help_heading = "Limits")]
    concurrency: Option<Concurrency>,
    /// Limit the rate of attempts with this key, across all tasks: {{ host }}=10/s
    #[arg(long, value_name = "KEY=RATE", value_parser = rate_limit, help_heading = "Limits")]
    rate_limit: Option<RateLimit>,
    /// Hold the runs with this key after this many failures in a row, until a probe succeeds: {{ host }}=5. Without a
    /// key, the whole task is held
    #[arg(long, value_name = "[KEY=]FAILURES", value_parser = breaker, help_heading = "Limits")]
    breaker: Option<Breaker>,
    /// How often an open breaker lets one attempt start [default: 30s]
    #[arg(long, value_name = "SPAN", help_heading = "Limits")]
    breaker_probe: Option<Millis>,
    /// Drop an occurrence if another with the same key fired within this time
    #[arg(long, value_name = "KEY=SPAN", value_parser = dedup, help_heading = "Limits")]
    dedup: Option<Dedup>,
    /// What to do with an occurrence whose dedup key is in use [default: reject]
    #[arg(long, value_name = "MODE", value_parser = words::<DedupMode>(words::DEDUP), help_heading = "Limits")]
    dedup_mode: Option<DedupMode>,
    /// Miss further occurrences while the last scheduled run still waits to start
    #[arg(long, help_heading = "Limits")]
    coalesce: bool,
    /// Give up a run that has not started this long after it was due
    #[arg(long, value_name = "SPAN", help_heading = "Retries and timeouts")]
    start_by: Option<Millis>,
    /// Split each run into this many parts; each part receives its index
    #[arg(long, value_name = "COUNT", help_heading = "Fan-out")]
    shards: Option<u32>,
    /// Execute each run once on every worker of the queue, or on every node, that matches --worker-label
    #[arg(long, conflicts_with = "shards", help_heading = "Fan-out")]
    broadcast: bool,
    /// What a broadcast does about workers that are lost, signed off, paused or draining [default: leave_out]
    #[arg(long, value_name = "POLICY", value_parser = words::<AbsentWorkers>(words::ABSENT), help_heading = "Fan-out")]
    absent_workers: Option<AbsentWorkers>,
    /// Fraction of the parts that must succeed, from 0 to 1 [default: 1]
    #[arg(long, value_name = "RATIO", value_parser = ratio, help_heading = "Fan-out")]
    success_ratio: Option<Ratio>,
    /// Trigger this task when a run succeeds
    #[arg(long, value_name = "TASK", help_heading = "After a run")]
    on_success: Option<String>,
    /// Trigger this task when a run fails and will not be retried
    #[arg(long, value_name = "TASK", help_heading = "After a run")]
    on_failure: Option<String>,
    /// Trigger this task when a run ends, whatever its outcome
    #[arg(long, value_name = "TASK", help_heading = "After a run")]
    on_end: Option<String>,
    /// Send each run's outcome to this URL
    #[arg(long, value_name = "URL", help_heading = "After a run")]
    callback: Option<String>,
}

impl FlowFlags {
    pub fn apply_to(self, spec: &mut TaskSpec) -> Result<(), Failure> {
        set_optional(&mut spec.concurrency, self.concurrency);
        set_optional(&mut spec.rate_limit, self.rate_limit);
        let probe = self.breaker_probe.or(spec.breaker.as_ref().map(|current| current.probe));
        set_optional(&mut spec.breaker, self.breaker);
        match (&mut spec.breaker, probe) {
            (Some(breaker), probe) => set(&mut breaker.probe, probe),
            (None, Some(_)) => return Err(Failure::usage("--breaker-probe needs --breaker, and the task has none")),
            (None, None) => {}
        }
        let mode = spec.dedup.as_ref().map(|current| current.mode).unwrap_or_default();
        set_optional(&mut spec.dedup, self.dedup.map(|dedup| Dedup { mode, ..dedup }));
        match (&mut spec.dedup, self.dedup_mode) {
            (Some(dedup), mode) => set(&mut dedup.mode, mode),
            (None, Some(_)) => return Err(Failure::usage("--dedup-mode needs --dedup, and the task has none")),
            (None, None) => {}
        }
        set_optional(&mut spec.start_by, self.start_by);
        set_optional(&mut spec.shards, self.shards);
        if self.broadcast {
            // An existing broadcast keeps its labels.
            spec.broadcast.get_or_insert_default();
        }
        set(&mut spec.absent_workers, self.absent_workers);
        spec.coalesce |= self.coalesce;
        set_optional(&mut spec.success_ratio, self.success_ratio);
        set_optional(&mut spec.on_success, self.on_success);
        set_optional(&mut spec.on_failure, self.on_failure);
        set_optional(&mut spec.on_end, self.on_end);
        if let Some(Target::Http(new)) = self.callback.map(http_target) {
            match &mut spec.callback {
                // An existing callback keeps its method, headers and secret.
                Some(current) => current.url = new.url,
                none => *none = Some(new),
            }
        }
        Ok(())
    }
}

/// Removes a flow control field for `--remove`. Returns whether it was set.
pub fn remove(field: &str, spec: &mut TaskSpec) -> bool {
    match field {
        "concurrency" => spec.concurrency.take().is_some(),
        "rate-limit" => spec.rate_limit.take().is_some(),
        "breaker" => spec.breaker.take().is_some(),
        "dedup" => spec.dedup.take().is_some(),
        "coalesce" => std::mem::take(&mut spec.coalesce),
        "start-by" => spec.start_by.take().is_some(),
        "shards" => {
            spec.success_ratio = None;
            spec.shards.take().is_some()
        }
        "broadcast" => {
            spec.success_ratio = None;
            spec.absent_workers = AbsentWorkers::default();
            spec.broadcast.take().is_some()
        }
        "success-ratio" => spec.success_ratio.take().is_some(),
        "on-success" => spec.on_success.take().is_some(),
        "on-failure" => spec.on_failure.take().is_some(),
        "on-end" => spec.on_end.take().is_some(),
        "callback" => spec.callback.take().is_some(),
        _ => false,
    }
}

/// Parses `KEY=VALUE`. Splits at the last `=`, because the key may contain one.
fn parse_keyed<T: std::str::FromStr<Err: std::fmt::Display>>(text: &str) -> Result<(String, T), String> {
    let (key, value) = text.rsplit_once('=').ok_or("expected KEY=VALUE")?;
    Ok((key.into(), value.parse().map_err(|error| format!("{value:?}: {error}"))?))
}

fn ratio(text: &str) -> Result<Ratio, String> {
    let fraction = text.parse::<f64>().ok().filter(|fraction| (0.0..=1.0).contains(fraction));
    let fraction = fraction.ok_or("expected a fraction from 0 to 1, such as 0.9")?;
    fraction.try_into()
}

fn concurrency(text: &str) -> Result<Concurrency, String> {
    if let Some(key) = text.strip_suffix("=ordered") {
        return Ok(Concurrency::ordered(key));
    }
    match parse_keyed(text)? {
        (_, 0) => Err("the limit must be at least 1; to hold a task back, pause it".into()),
        (key, limit) => Ok(Concurrency { key, limit }),
    }
}

fn rate_limit(text: &str) -> Result<RateLimit, String> {
    parse_keyed(text).map(|(key, rate)| RateLimit { key, rate })
}

fn breaker(text: &str) -> Result<Breaker, String> {
    if let Ok(failures) = text.parse() {
        return Ok(Breaker::after(failures));
    }
    parse_keyed(text).map(|(key, failures)| Breaker::after(failures).key(key))
}

fn dedup(text: &str) -> Result<Dedup, String> {
    parse_keyed(text).map(|(key, ttl)| Dedup { key, ttl, mode: DedupMode::default() })
}
