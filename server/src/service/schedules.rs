//! Checks a schedule that an SDK stores for a task, as the task's job would be checked. Otherwise each of its occurrences
//! would fail, or reach another app's handler, with no caller left to tell.

use campanile_model::{APP_NAME_LABEL, Code, SCHEDULE_APP_LABEL, SCHEDULE_LABEL, TaskName, TaskSpec, templates};

use super::{Consistency, Service, ServiceError, ServiceResult};

impl Service {
    /// Passes any other definition, and a schedule whose task does not exist yet.
    pub(super) async fn check_schedule(&self, namespace: &str, schedule: &TaskSpec) -> ServiceResult<()> {
        let is_schedule = schedule.labels.contains_key(SCHEDULE_LABEL) && !schedule.schedules.is_empty();
        let workflow = schedule.target.workflow().filter(|_| is_schedule);
        let Some(name) = workflow.and_then(|workflow| workflow.all_steps().next()?.1.task.clone()) else {
            return Ok(());
        };
        self.barrier(Consistency::Linearizable).await?;
        let view = self.view();
        let task = TaskName { namespace: namespace.to_owned(), name };
        let Some(spec) = view.find_task(&task)?.map(|task| view.spec(task.id, task.version)).transpose()?.flatten()
        else {
            return Ok(());
        };
        if let Some((owner, app)) = spec.labels.get(APP_NAME_LABEL).zip(schedule.labels.get(SCHEDULE_APP_LABEL))
            && owner != app
        {
            let message = format!(
                "task {:?} belongs to the app {owner:?}, not to {app:?}; give one of the two tasks another name",
                task.name
            );
            return Err(ServiceError::field(Code::InvalidField, "labels", message));
        }
        templates::keys(&spec, &task, schedule.payload.as_ref(), view.level()).map(drop).map_err(ServiceError)
    }
}
