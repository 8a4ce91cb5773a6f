//! Finds what keeps a namespace's definitions from working: references to what is missing, calendars that run out,
//! alert rules that cannot fire or notify, backups that are not being written, and events that were lost or did
//! not fire.

use campanile_model::api::{Finding, Warning};
use campanile_model::{AlertRule, HookCounts, Millis, SourceRow, TaskId, TaskStatus, limits};
use campanile_store::{TaskQuery, View};

use super::advice::unfired_warning;
use super::references::Offered;
use super::tasks::Listed;
use super::words::pluralize;
use super::{Consistency, Principal, Service, ServiceResult, check_namespace, op, stuck};
use crate::definition::calendar_warnings;
use crate::events::faults;

/// How long a gap of a source, a refusal of a hook, or a notification that was given up, is a finding.
const RECENT: Millis = Millis::from_days(1);

impl Service {
    /// Returns the findings about a page of the tasks that have names. The first page has those about all else too.
    pub async fn list_findings(
        &self,
        by: &Principal,
        namespace: String,
        after: Option<Vec<u8>>,
    ) -> ServiceResult<Listed<Finding>> {
        self.authorize(&op::LIST_FINDINGS, by, Some(&namespace)).await?;
        self.barrier(Consistency::Linearizable).await?;
        let service = self.clone();
        self.read(&namespace.clone(), move |view| {
            check_namespace(view, &namespace)?;
            let mut findings = if after.is_none() { service.other_findings(view, &namespace)? } else { Vec::new() };
            let query =
                TaskQuery { namespace: namespace.clone(), after, max: limits::PAGE_ITEMS, ..TaskQuery::default() };
            let page = view.list_tasks(&query)?;
            let offered = Offered::new(&service, view, &namespace)?;
            let members: Vec<_> = service.replica.status().nodes.iter().map(|node| node.id).collect();
            // Tasks without a name come last.
            let next = page.next.filter(|_| page.items.iter().all(|task| !task.name.is_empty()));
            for task in
                page.items.into_iter().filter(|task| !task.name.is_empty() && task.status != TaskStatus::Finished)
            {
                let warnings = [
                    stuck::overdue(view, &task, service.clock.now()),
                    stuck::no_member(view, &task, &members)?,
                    stuck::untaken_messages(view, &task)?,
                    unfired_warning(&task),
                ];
                findings
                    .extend(warnings.into_iter().flatten().map(|warning| Finding::new("task", &task.name, warning)));
                let Some(spec) = view.spec(task.id, task.version)? else { continue };
                findings
                    .extend(offered.unmet(&spec)?.into_iter().map(|warning| Finding::new("task", &task.name, warning)));
            }
            Ok((findings, next))
        })
        .await
    }

    fn other_findings(&self, view: &View, namespace: &str) -> ServiceResult<Vec<Finding>> {
        let mut findings = stuck::unserved_queues(view, namespace, self.clock.now())?;
        findings.extend(super::machines::findings(view, namespace, self.clock.now())?);
        findings.extend(stuck::unsettled_runs(view, namespace)?);
        findings.extend(stuck::open_breakers(view, namespace, self.clock.now())?);
        findings.extend(super::permit_cycles::find(view, namespace)?);
        for task in view.backup_tasks()?.into_iter().filter(|task| task.namespace == namespace) {
            findings.extend(
                stuck::backup_warning(view, &task, self.clock.now())?
                    .map(|warning| Finding::new("task", task.display_name(), warning)),
            );
        }
        let mut after = None;
        loop {
            let page = view.calendars(namespace, after.as_deref(), limits::PAGE_ITEMS)?;
            for (name, row) in page.items {
                if !view.calendar_users(namespace, &name, TaskId::default(), 1)?.is_empty() {
                    let warnings = calendar_warnings(&row.spec, self.clock.now()).into_iter();
                    findings.extend(warnings.map(|warning| Finding::new("calendar", &name, warning)));
                }
            }
            after = page.next;
            if after.is_none() {
                break;
            }
        }
        for (_, name, rule) in view.all_named::<AlertRule>(Some(namespace))? {
            let warnings = self.rule_warnings(view, namespace, &rule.spec)?.into_iter();
            let given_up = rule.sending.given_up.filter(|lost| self.clock.now().since(lost.at) < RECENT).map(|lost| {
                let count = pluralize(lost.count as usize, "notification");
                let message = format!("it has given up {count}, the latest at {}: {}", lost.at, lost.error);
                Warning::new("notifications_given_up", message)
            });
            findings.extend(warnings.chain(given_up).map(|warning| Finding::new("alert", &name, warning)));
        }
        let inbox = view.inbox(namespace)?;
        if let Some(first) = inbox.waiting.first {
            let message = format!(
                "it is full, and {} from sources wait for it, the oldest since about {first}",
                pluralize(inbox.waiting.count as usize, "event")
            );
            findings.push(Finding::new("quota", "live_runs", Warning::new("events_waiting", message)));
        }
        for row in inbox.match_failed.into_iter().flat_map(|number| view.events(namespace, number..number + 1, false)) {
            let event = row?.1.event;
            let message = format!(
                "the `match` of an `unless` or of a step raised an error for this {} event, so it withdrew and woke nothing",
                event.kind
            );
            findings.push(Finding::new("event", event.id, Warning::new("match_error", message)));
        }
        let since = self.clock.now().saturating_sub(RECENT);
        for (_, name, source) in view.all_named::<SourceRow>(Some(namespace))? {
            let found =
                [("source_gap", faults::gap(&source, since)), ("source_partial", source.details.warning.clone())];
            let warnings = found.into_iter().filter_map(|(code, message)| Some(Warning::new(code, message?)));
            findings.extend(
                warnings
                    .chain(super::brokers::kept_warning(&name, &source))
                    .map(|warning| Finding::new("source", &name, warning)),
            );
        }
        for (_, name, counts) in view.all_named::<HookCounts>(Some(namespace))? {
            let warning = faults::of_hook(&counts, since).map(|message| Warning::new("hook_refusals", message));
            findings.extend(warning.map(|warning| Finding::new("hook", &name, warning)));
        }
        Ok(findings)
    }
}
