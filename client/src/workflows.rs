//! Client methods for workflow runs. A workflow is written, triggered, cancelled and retried like any other task.

use campanile_model::api::{
    ApprovalView, Page, RejectRequest, RetryPlan, RetryRequest, RunView, SettleRequest, SignalRequest, StepView,
};
use campanile_model::{Json, RunId};
use http::Method;

use crate::call::{Call, Idempotency};
use crate::client::Client;
use crate::error::Result;

/// Selects a page for [`Client::list_steps`]. The default is the first page of all steps.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct StepQuery {
    /// Lists this step's items or, if it has no `for_each`, the step itself.
    pub step: Option<String>,
    /// The maximum number of steps in a page.
    pub limit: Option<usize>,
    /// The `next_page_token` of the previous page.
    pub page_token: Option<String>,
}

impl Client {
    /// Returns one page of a workflow run's steps, in the order of their definition and with the `finally` steps last.
    pub async fn list_steps(&self, run: RunId, query: &StepQuery) -> Result<Page<StepView>> {
        let target = self.namespace_path().literal("/runs").segment(&run.to_string()).literal("/steps");
        let target = target
            .query("step", query.step.as_ref())
            .query("limit", query.limit)
            .query("page_token", query.page_token.as_ref());
        self.send(Call::get(target.finish())).await?.json()
    }

    /// Returns all steps of a workflow run or, with `step`, all items of that step. Pages are read one after another,
    /// so later steps may show a later state.
    pub async fn all_steps(&self, run: RunId, step: Option<&str>) -> Result<Vec<StepView>> {
        let limit = Some(campanile_model::limits::PAGE_ITEMS);
        let mut query = StepQuery { step: step.map(str::to_owned), limit, page_token: None };
        let mut steps = Vec::new();
        loop {
            let page = self.list_steps(run, &query).await?;
            steps.extend(page.items);
            query.page_token = page.next_page_token;
            if query.page_token.is_none() {
                return Ok(steps);
            }
        }
    }

    /// Returns one page of the steps that wait for a signal, oldest run first. `task` selects a workflow by its name.
    pub async fn list_approvals(&self, task: Option<&str>, page_token: Option<&str>) -> Result<Page<ApprovalView>> {
        let target = self.namespace_path().literal("/approvals").query("task", task).query("page_token", page_token);
        self.send(Call::get(target.finish())).await?.json()
    }

    /// Sends a signal to a step, with the step's output. The same signal may be sent again; a different one fails with
    /// the code `signal_refused`.
    pub async fn signal_step(&self, run: RunId, step: &str, output: Option<Json>) -> Result<StepView> {
        self.signal_step_with(run, step, &SignalRequest::new(output)).await
    }

    /// Like [`signal_step`](Self::signal_step), and can add a comment.
    pub async fn signal_step_with(&self, run: RunId, step: &str, request: &SignalRequest) -> Result<StepView> {
        let target = self.namespace_path().literal("/runs").segment(&run.to_string()).literal("/steps").segment(step);
        let call = Call::new(Method::POST, target.literal("/signal").finish(), Idempotency::Idempotent);
        self.send(call.json(request)?).await?.json()
    }

    /// Fails a step that takes a signal, and stops its run.
    pub async fn reject_step(&self, run: RunId, step: &str, reason: &str) -> Result<StepView> {
        let target = self.namespace_path().literal("/runs").segment(&run.to_string()).literal("/steps").segment(step);
        let call = Call::new(Method::POST, target.literal("/reject").finish(), Idempotency::Idempotent);
        self.send(call.json(&RejectRequest::new(reason))?).await?.json()
    }

    /// Returns what [`Self::retry_run`] would do with each step or part. Changes nothing.
    pub async fn plan_retry(&self, run: RunId, request: &RetryRequest) -> Result<RetryPlan> {
        let target = self.namespace_path().literal("/runs").segment(&run.to_string()).literal("/retry-plan").finish();
        self.send(Call::new(Method::POST, target, Idempotency::ReadOnly).json(request)?).await?.json()
    }

    /// Records whether the work of a finished run, of a step or of an undo had its effect.
    pub async fn settle_run(&self, run: RunId, request: &SettleRequest) -> Result<RunView> {
        let target = self.namespace_path().literal("/runs").segment(&run.to_string()).literal("/settle").finish();
        self.send(Call::new(Method::POST, target, Idempotency::NonIdempotent).json(request)?).await?.json()
    }

    /// Pauses a workflow run. Its running steps may end, and nothing new starts in it or in its child workflows.
    pub async fn pause_run(&self, run: RunId) -> Result<RunView> {
        let target = self.namespace_path().literal("/runs").segment(&run.to_string()).literal("/pause");
        self.send(Call::new(Method::POST, target.finish(), Idempotency::Idempotent)).await?.json()
    }

    /// Resumes a paused workflow run.
    ///
    /// The call is not retried if its response is lost, because the run may have finished by then.
    pub async fn resume_run(&self, run: RunId) -> Result<RunView> {
        let target = self.namespace_path().literal("/runs").segment(&run.to_string()).literal("/resume");
        self.send(Call::new(Method::POST, target.finish(), Idempotency::NonIdempotent)).await?.json()
    }

    /// Like [`cancel_run`](Self::cancel_run), but a workflow run ends at once, without its undos and `finally` steps.
    pub async fn force_cancel_run(&self, run: RunId) -> Result<RunView> {
        let target = self.namespace_path().literal("/runs").segment(&run.to_string()).literal("/cancel");
        self.send(Call::new(Method::POST, target.query("force", Some(true)).finish(), Idempotency::NonIdempotent))
            .await?
            .json()
    }
}
