//! Keeps definitions from reaching anything but this machine's loopback, unless a flag allows it, and takes out the waits
//! that a trial cannot sit through.

use std::net::IpAddr;

use campanile_definitions::{Defined, Definitions, Resource};
use campanile_model::{AlertSpec, HttpTarget, Json, Millis, Schedule, Target, TaskSpec};
use clap::Args;

use super::faults::step_place;
use crate::commands::failure::Failure;

const KINDS: [&str; 5] = ["webhook", "command", "broker", "notification", "backup"];
pub const LONGEST_WAIT: Millis = Millis::from_secs(1);

/// Is given the address of a receiver on loopback, and returns the one to send its webhooks to.
pub type Route<'r> = dyn FnMut(&str) -> Result<String, String> + 'r;
type TaskCheck<'c> = dyn FnMut(&str, &mut TaskSpec) -> Result<(), String> + 'c;

#[derive(Clone, Debug, Args)]
pub struct Guard {
    /// Replace the start of a webhook's, broker's or notification's URL with one on loopback; may be repeated
    #[arg(long, value_name = "FROM=TO", value_parser = mapping)]
    map: Vec<(String, String)>,
    /// Really use webhook=HOST, command=PROGRAM (or shell), broker=NAME, notification=ALERT or backup=PLACE; may be
    /// repeated
    #[arg(long, value_name = "KIND=NAME", value_parser = allowance)]
    allow: Vec<(String, String)>,
    /// Answer a step that waits for a signal or an event, with this output; may be repeated
    #[arg(long, value_name = "WORKFLOW/STEP[=JSON]", value_parser = signal)]
    pub signal: Vec<(String, Option<Json>)>,
}

fn mapping(text: &str) -> Result<(String, String), &'static str> {
    let (from, to) = text.split_once('=').filter(|(from, _)| !from.is_empty()).ok_or("write FROM=TO")?;
    let pair = (from.trim_end_matches('/').to_owned(), to.trim_end_matches('/').to_owned());
    is_loopback(to).then_some(pair).ok_or("TO must be a URL on loopback, such as http://127.0.0.1:8000")
}

fn allowance(text: &str) -> Result<(String, String), String> {
    let pair = text.split_once('=').filter(|(kind, _)| KINDS.contains(kind));
    pair.map(|(kind, name)| (kind.into(), name.into())).ok_or_else(|| format!("the kinds are {}", KINDS.join(", ")))
}

fn signal(text: &str) -> Result<(String, Option<Json>), String> {
    let Some((place, output)) = text.split_once('=') else { return Ok((text.to_owned(), None)) };
    Ok((place.to_owned(), Some(output.parse().map_err(|error| format!("the output is {error}"))?)))
}

/// Splits a URL into its scheme, its host with the port, and the rest. It may have placeholders.
fn split(url: &str) -> (&str, &str, &str) {
    let (scheme, rest) = url.split_once("://").unwrap_or(("", url));
    let (authority, rest) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    (scheme, authority.rsplit('@').next().unwrap_or_default(), rest)
}

fn host(url: &str) -> &str {
    let address = split(url).1;
    address.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok()).map_or(address, |(host, _)| host)
}

fn is_loopback(url: &str) -> bool {
    let host = host(url).trim_matches(['[', ']']);
    host.eq_ignore_ascii_case("localhost") || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

impl Guard {
    fn allowed(&self, wanted: &'static str) -> impl Iterator<Item = &str> {
        self.allow.iter().filter(move |(kind, _)| kind == wanted).map(|(_, name)| name.as_str())
    }

    fn require(&self, kind: &'static str, name: &str) -> Result<(), String> {
        let map = if ["command", "backup"].contains(&kind) { "" } else { "send it to loopback with --map, or " };
        let refusal = || format!("the {kind} {name:?} may reach production: {map}add --allow {kind}={name}");
        self.allowed(kind).any(|allowed| allowed == name).then_some(()).ok_or_else(refusal)
    }

    /// Returns whether a URL was mapped.
    fn apply_map(&self, url: &mut String) -> bool {
        let mapped = self.map.iter().find_map(|(from, to)| {
            let rest = url.strip_prefix(from).filter(|rest| rest.is_empty() || rest.starts_with(['/', '?']))?;
            Some(format!("{to}{rest}"))
        });
        mapped.map(|mapped| *url = mapped).is_some()
    }

    /// Returns the flags of the scratch nodes. They also stop redirects and plug-ins, which no definition shows.
    pub fn node_settings(&self) -> Vec<String> {
        let (shell, programs): (Vec<&str>, Vec<&str>) = self.allowed("command").partition(|name| *name == "shell");
        let mut settings = vec![format!("--exec-shell={}", !shell.is_empty())];
        settings.extend((!programs.is_empty()).then(|| format!("--exec-allow={}", programs.join(","))));
        if self.allowed("webhook").chain(self.allowed("notification")).next().is_none() {
            settings.extend(["--webhook-deny=0.0.0.0/0,::/0".into(), "--webhook-allow=127.0.0.0/8,::1/128".into()]);
        }
        settings
    }

    /// Makes the definitions of files fit for a trial in `namespace`, or lists what is refused.
    pub fn definitions(
        &self,
        mut all: Definitions,
        namespace: &str,
        task: &mut TaskCheck<'_>,
    ) -> Result<Definitions, Failure> {
        for (name, Defined { value, document }) in &mut all.tasks {
            task(name, &mut value.spec).unwrap_or_else(|why| all.faults.add_field(document, "target", why));
        }
        for ((_, name), Defined { value, document }) in &mut all.resources {
            let result = match value {
                Resource::Alert(alert) => self.alert(name, alert),
                Resource::Broker(broker) => {
                    broker.namespaces = vec![namespace.to_owned()];
                    broker.secrets_from.iter_mut().for_each(|from| namespace.clone_into(from));
                    let is_mapped = self.apply_map(&mut broker.url) && !broker.url.contains(',');
                    if is_mapped { Ok(()) } else { self.require("broker", name) }
                }
                Resource::Source(_) | Resource::Hook(_) => Ok(()),
            };
            result.unwrap_or_else(|why| all.faults.add_field(document, "name", why));
        }
        if all.faults.is_empty() { Ok(all) } else { Err(Failure::of_faults(all.faults, "; nothing was run")) }
    }

    pub fn alert(&self, name: &str, alert: &mut AlertSpec) -> Result<(), String> {
        let Some(notify) = &mut alert.notify else { return Ok(()) };
        let login = notify.mail.as_mut().and_then(|mail| mail.oauth2.as_mut()).map(|oauth2| &mut oauth2.token_url);
        let mut urls = notify.other_urls.iter_mut().chain([&mut notify.url]).chain(login);
        urls.try_for_each(|url| if self.apply_map(url) { Ok(()) } else { self.require("notification", name) })
    }

    /// Makes a task fit for a trial. Returns what of it is left untested.
    pub fn task(&self, name: &str, spec: &mut TaskSpec, route: &mut Route<'_>) -> Result<Vec<String>, String> {
        spec.callback
            .iter_mut()
            .try_for_each(|http| self.webhook(http, route).map_err(|why| format!("in `callback`, {why}")))?;
        for (_, target) in spec.targets_mut() {
            match target {
                Target::Http(http) => self.webhook(http, route)?,
                Target::Exec(exec) if exec.shell => self.require("command", "shell")?,
                Target::Exec(exec) => self.require("command", exec.argv.first().map_or("", String::as_str))?,
                Target::Backup(backup) => self.require("backup", &backup.to)?,
                // A message needs a broker, which is guarded itself.
                Target::Publish(_)
                | Target::Queue(_)
                | Target::Handler(_)
                | Target::Plugin(_)
                | Target::Workflow(_) => {}
            }
        }
        // A schedule would add runs that the check does not expect.
        if !spec.schedules.iter().all(Schedule::is_once) {
            (spec.schedules, spec.start_at, spec.end_at, spec.remaining) = Default::default();
        }
        let mut gaps = Vec::new();
        let Target::Workflow(workflow) = &mut spec.target else { return Ok(gaps) };
        for (step_name, step) in workflow.steps.iter_mut().chain(workflow.finally.iter_mut()) {
            let place = step_place(name, step_name, false);
            if self.signal.iter().any(|(named, _)| *named == place) && step.event.take().is_some() {
                step.signal = Some(Default::default());
            }
            step.sleep = step.sleep_until.take().map(|_| Millis::from_days(1)).or(step.sleep);
            let waits = step.sleep.iter_mut().chain(step.repeat.iter_mut().map(|repeat| &mut repeat.every));
            for wait in waits.filter(|wait| **wait > LONGEST_WAIT) {
                *wait = LONGEST_WAIT;
                gaps.push(format!("the wait of {place}, which was cut to {LONGEST_WAIT}"));
            }
        }
        Ok(gaps)
    }

    fn webhook(&self, http: &mut HttpTarget, route: &mut Route<'_>) -> Result<(), String> {
        for url in http.oauth2.iter_mut().map(|oauth2| &mut oauth2.token_url).chain([&mut http.url]) {
            self.apply_map(url);
            if !is_loopback(url) {
                self.require("webhook", host(url))?;
            }
        }
        let (scheme, address, rest) = split(&http.url);
        if is_loopback(&http.url) {
            http.reach_denied = false;
            if scheme.eq_ignore_ascii_case("http") {
                let port = if address == host(&http.url) { ":80" } else { "" };
                http.url = format!("http://{}{rest}", route(&format!("{address}{port}"))?);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_webhook_goes_to_loopback_or_is_refused() {
        let map = vec![mapping("https://pay.example=http://localhost:9/pay/").unwrap()];
        let guard = Guard { map, allow: vec![allowance("webhook=test.example").unwrap()], signal: Vec::new() };
        for (url, expected) in [
            ("https://pay.example/a?b", Some("http://<localhost:9>/pay/a?b")),
            ("http://[::1]/{{ payload.id }}", Some("http://<[::1]:80>/{{ payload.id }}")),
            ("https://test.example:8443/", Some("https://test.example:8443/")),
            ("https://pay.example.org/", None),
            ("http://127.0.0.1@shop.example/", None),
            ("http://127.0.0.1.shop.example/", None),
            ("http://shop.example?@localhost", None),
            ("{{ secrets.url }}", None),
        ] {
            let mut http = HttpTarget::new(url);
            let result = guard.webhook(&mut http, &mut |address| Ok(format!("<{address}>")));
            assert_eq!(result.ok().map(|()| http.url.as_str()), expected, "{url}");
        }
    }
}
