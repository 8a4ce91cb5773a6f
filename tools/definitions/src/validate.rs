//! Checks the definitions of all files against each other, without a cluster.

use campanile_model::{TaskName, TaskStatus, Timestamp};
use campanile_timer::{Anchors, Plan};

use crate::checks::{TriggerGraph, check_fires, check_keys, compile_calendars};
use crate::{Defined, Definitions};

impl Definitions {
    /// Adds the faults that a cluster would find at the time `now`. Returns warnings about what must exist there.
    pub fn check(&mut self, now: Timestamp) -> Vec<String> {
        let Self { tasks, calendars, faults, .. } = self;
        let compiled = compile_calendars(calendars.iter().map(|(name, calendar)| (name, &calendar.value)));
        let mut warnings = Vec::new();
        let anchors = Anchors::new(now, 0);
        for (name, Defined { value, document }) in &*tasks {
            let spec = &value.spec;
            let missing: Vec<&str> =
                spec.calendars().into_iter().filter(|name| !calendars.contains_key(*name)).collect();
            for calendar in &missing {
                let position = document.position("schedules");
                warnings
                    .push(format!("{position}: calendar {calendar:?} is not in the files, so it must exist already"));
            }
            for reference in spec.references() {
                if let Some(task) = reference.task().filter(|task| !tasks.contains_key(*task)) {
                    let position = document.position(&reference.field);
                    warnings.push(format!("{position}: task {task:?} is not in the files, so it must exist already"));
                }
            }
            let fires = match Plan::compile(spec, anchors) {
                _ if value.state == Some(TaskStatus::Finished) => Ok(()),
                // An existing task may have had all its occurrences.
                Err(_) if Plan::compile(spec, Anchors::new(Timestamp::from_millis(0), 0)).is_ok() => {
                    let why = "has no occurrence left, so it must exist already";
                    warnings.push(format!("{}: task {name:?} {why}", document.position("schedules")));
                    Ok(())
                }
                Ok(_) if missing.is_empty() && !spec.calendars().is_empty() => check_fires(spec, anchors, &compiled),
                result => result.map(drop),
            };
            let keys = check_keys(spec, &TaskName { namespace: "default".into(), name: name.clone() });
            [fires, keys].into_iter().filter_map(Result::err).for_each(|rejection| faults.add(document, rejection));
        }
        TriggerGraph::new(tasks.iter().map(|(name, task)| (name, &task.value.spec))).check(tasks, faults);
        warnings
    }

    /// Returns the warnings about tasks that are valid, but may not do what their author intended.
    pub fn task_warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for Defined { value, document } in self.tasks.values() {
            let mut own = campanile_server::definition_warnings(&value.spec);
            let references = value.spec.references();
            own.extend(
                references.iter().filter_map(|it| it.unusable_successor(&self.tasks.get(it.task()?)?.value.spec)),
            );
            warnings.extend(own.iter().map(|warning| document.describe(warning)));
        }
        warnings
    }

    /// Returns the warnings about calendars whose days run out.
    pub fn calendar_warnings(&self, now: Timestamp) -> Vec<String> {
        let of_calendar = |Defined { value, document }: &Defined<_>| -> Vec<String> {
            campanile_server::calendar_warnings(value, now).iter().map(|warning| document.describe(warning)).collect()
        };
        self.calendars.values().flat_map(of_calendar).collect()
    }
}
