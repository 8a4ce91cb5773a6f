//! Reads the values of the variables that the expressions of a workflow run refer to.

use std::collections::BTreeMap;

use campanile_model::{Json, Phase, RunId, RunState, StepKey, StepPart, StepRow, StepState, WorkflowRun, limits};
use campanile_store::{StoreResult, View};
use serde::Serialize;
use serde_json::json;

use crate::expression::{Engine, References, Scope, Variable};

/// What an item adds to the input, besides its value, its output and its error.
const ITEM_BYTES: u64 = 64;

pub struct Variables<'a> {
    pub view: &'a View,
    pub run: &'a WorkflowRun,
    /// The step, or the undo, that the expressions belong to.
    pub key: Option<StepKey>,
    /// The size of what has been read.
    pub bytes: u64,
}

/// The value of `steps.NAME`, or of one of its `items`.
#[derive(Serialize)]
struct StepVariable {
    state: StepState,
    output: Option<Json>,
    error: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    items: Option<Vec<Self>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    item: Option<Json>,
    #[serde(skip_serializing_if = "Option::is_none")]
    index: Option<u32>,
}

impl StepVariable {
    fn new(state: StepState, row: &StepRow, output: Option<Json>) -> Self {
        let error = (state == StepState::Failed).then(|| row.detail.clone());
        Self { state, output, error, items: None, item: None, index: None }
    }

    fn fail_items(&mut self) {
        self.output = Some(Json::list([]));
        for item in self.items.iter_mut().flatten() {
            item.state = StepState::Failed;
            item.output = None;
            item.error.get_or_insert_default();
        }
    }
}

fn to_json(value: &impl Serialize) -> Json {
    Json::of(value).unwrap_or_else(|_| Json::null())
}

impl Variables<'_> {
    /// Builds the scope of expressions that have these references. The inner error is for too much input.
    pub fn scope(&mut self, engine: &Engine, references: &References) -> StoreResult<Result<Scope, String>> {
        self.scope_assuming(engine, references, None)
    }

    /// Like [`Self::scope`], as if all items of the step `failed` had failed.
    pub fn scope_assuming(
        &mut self,
        engine: &Engine,
        references: &References,
        failed: Option<&str>,
    ) -> StoreResult<Result<Scope, String>> {
        let reads = |variable| references.variables.contains(&variable);
        let payload = if reads(Variable::Payload) { self.view.payload_for(self.run, self.key)? } else { None };
        self.bytes += payload.as_ref().map_or(0, Json::len) as u64;
        let mut steps = BTreeMap::new();
        for name in &references.steps {
            let Some(step) = self.view.step_number(self.run, name)? else { continue };
            let with_items = references.items.contains(name);
            let value = match self.earlier_source(name)? {
                Some((run, step)) => {
                    let mut earlier = Variables { run: &run, key: None, view: self.view, bytes: self.bytes };
                    let value = earlier.step(step, with_items)?;
                    self.bytes = earlier.bytes;
                    value
                }
                None => self.step(step, with_items)?,
            };
            let Some(mut value) = value else {
                let max = limits::EXPRESSION_INPUT_BYTES;
                return Ok(Err(format!(
                    "with the output of step {name:?} it reads too much: the limit is {max} bytes"
                )));
            };
            if failed == Some(name) {
                value.fail_items();
            }
            steps.insert(name.clone(), to_json(&value));
        }
        let mut scope = Scope::new(engine, steps);
        scope.set(Variable::Payload, payload.unwrap_or_else(Json::null));
        if reads(Variable::Run) {
            scope.set(Variable::Run, run_variable(self.view, self.run, self.input_run()?, references)?);
        }
        if let Some(key) = self.key.filter(|_| reads(Variable::First)) {
            scope.set(Variable::First, self.winner(key.step)?);
        }
        if let Some(key) = self.key.filter(|key| matches!(key.part, StepPart::ItemUndo(_))).map(StepKey::undone) {
            let output = self.view.output_to_undo(self.run.id, key, &self.view.step_row(self.run.id, key)?)?;
            let list = if reads(Variable::Item) { self.list(key.step)? } else { Vec::new() };
            scope.set(Variable::Output, output.unwrap_or_else(Json::null));
            scope.set(Variable::Item, self.item_value(&list, key)?);
            scope.set(Variable::Index, to_json(&key.item_index()));
        }
        Ok(Ok(scope))
    }

    /// Returns the value of `run.id`.
    fn input_run(&self) -> StoreResult<RunId> {
        let run = self.run;
        let view = self.view;
        Ok(match self.key.filter(|_| run.retry.is_some()) {
            Some(key) if key.is_undo() => view.step_row(run.id, key.undone())?.work.run.unwrap_or(run.id),
            Some(key) => {
                run.input_run(view.compiled_step(run, key.step)?.numbered(key.step), &view.step_row(run.id, key)?)
            }
            None => run.id,
        })
    }

    /// For the undo of a result from an earlier run: returns that run and the number of a step in it, if the step had
    /// succeeded before the result was made. It may have run again since.
    fn earlier_source(&self, name: &str) -> StoreResult<Option<(WorkflowRun, u32)>> {
        let run = self.run;
        let view = self.view;
        let Some(key) = self.key.filter(|key| key.is_undo() && run.retry.is_some()) else { return Ok(None) };
        let own = view.compiled_step(run, key.step)?;
        let result = view.step_row(run.id, key.undone())?;
        let maker = if result.record.holds_latest || own.is_repeatable { result.work.since } else { result.work.run };
        let maker = maker.filter(|id| *id != run.id && own.name != name).map(|id| view.chains().workflow(id));
        let Some(maker) = maker.transpose()?.flatten() else { return Ok(None) };
        let Some((step, own)) = view.step_number(&maker, name)?.zip(view.step_number(&maker, &own.name)?) else {
            return Ok(None);
        };
        let row = view.step_row(maker.id, StepKey::whole(step))?;
        let own = view.step_row(maker.id, StepKey::whole(own))?;
        Ok((row.stage.state() == StepState::Succeeded && row.finished_at <= own.started_at).then_some((maker, step)))
    }

    /// Counts input, and returns whether it is still within the limit.
    fn fits(&mut self, bytes: u64) -> bool {
        self.bytes += bytes;
        self.bytes <= limits::EXPRESSION_INPUT_BYTES as u64
    }

    /// Returns the value of `steps.NAME`, or `None` if it is too large.
    ///
    /// An undo also sees the results of earlier runs of the chain. Of its own step's items, it sees only those that it
    /// has to undo.
    fn step(&mut self, step: u32, with_items: bool) -> StoreResult<Option<StepVariable>> {
        let id = self.run.id;
        let key = StepKey::whole(step);
        let row = self.view.step_row(id, key)?;
        let state = self.run.state_of(step, &row);
        let undo = self.key.filter(|key| key.is_undo());
        let has_items = row.items.is_some() || row.carried_items > 0;
        if !(has_items && (with_items || undo.is_some())) {
            if !self.fits(row.output_size() + row.detail.len() as u64) {
                return Ok(None);
            }
            let output = if undo.is_some() {
                self.view.output_to_undo(id, key, &row)
            } else {
                self.view.step_output(id, key, &row)
            };
            return Ok(Some(StepVariable {
                items: with_items.then(Vec::new),
                ..StepVariable::new(state, &row, output?)
            }));
        }
        let list = if with_items { self.list(step)? } else { Vec::new() };
        let mut items = Vec::new();
        let keys: Vec<StepKey> = match undo {
            Some(_) => (0..row.item_rows()).map(|position| row.item_key(step, position)).collect(),
            None => {
                (0..row.items.map_or(0, |items| items.counts.total)).map(|item| StepKey::item(step, item)).collect()
            }
        };
        for key in keys {
            let row = self.view.step_row(id, key)?;
            let state = match (undo, row.stage.state()) {
                (Some(undo), _)
                    if undo.step == step
                        && (!row.is_undoable() || (self.run.recovery.undoes_first && !row.history.undoes_first)) =>
                {
                    continue;
                }
                (Some(_), _) if row.stands() => StepState::Succeeded,
                (_, StepState::Waiting) if key.item_index().is_none() => continue,
                (_, StepState::Waiting) => StepState::Cancelled,
                (_, state) => state,
            };
            let output = if state == StepState::Succeeded { self.view.output_to_undo(id, key, &row)? } else { None };
            let item = with_items.then(|| self.item_value(&list, key)).transpose()?;
            let copies = 1 + u64::from(with_items);
            let bytes =
                output.as_ref().map_or(0, Json::len) as u64 * copies + item.as_ref().map_or(0, Json::len) as u64;
            if !self.fits(ITEM_BYTES + bytes + row.detail.len() as u64) {
                return Ok(None);
            }
            items.push(StepVariable { item, index: key.item_index(), ..StepVariable::new(state, &row, output) });
        }
        let outputs = items.iter().filter(|item| item.state == StepState::Succeeded).map(|item| item.output.as_ref());
        let step = StepVariable::new(state, &row, Some(Json::list(outputs)));
        Ok(Some(StepVariable { items: with_items.then_some(items), ..step }))
    }

    fn list(&self, step: u32) -> StoreResult<Vec<Json>> {
        Ok(self.view.step_input(self.run.id, step)?.map(|list| list.items()).unwrap_or_default())
    }

    fn item_value(&self, list: &[Json], key: StepKey) -> StoreResult<Json> {
        let value = match key.item_index() {
            Some(index) => list.get(index as usize).cloned(),
            None => self.view.carried_item(self.run.id, key)?,
        };
        Ok(value.unwrap_or_else(Json::null))
    }

    /// Returns the value of `first`.
    fn winner(&self, step: u32) -> StoreResult<Json> {
        #[derive(Serialize)]
        struct First {
            step: String,
            output: Option<Json>,
        }

        let Some(winner) = self.view.step_row(self.run.id, StepKey::whole(step))?.winner else {
            return Ok(Json::null());
        };
        let key = StepKey::whole(winner);
        let output = self.view.step_output(self.run.id, key, &self.view.step_row(self.run.id, key)?)?;
        Ok(to_json(&First { step: self.view.compiled_step(self.run, winner)?.name, output }))
    }
}

/// Returns the value of `run`. `id` is the run that made the result in question. Later levels' fields must be named.
pub fn run_variable(view: &View, run: &WorkflowRun, id: RunId, references: &References) -> StoreResult<Json> {
    let is_named = |field: &str| references.run_fields.contains(field);
    let state = run.outcome.filter(|_| run.phase > Phase::Output).unwrap_or(RunState::Running);
    let state = if run.recovery.undoes_first { RunState::Failed } else { state };
    let mut value = json!({"id": id, "scheduled_at": run.context.scheduled_at, "state": state});
    if is_named("first_id") {
        value["first_id"] = json!(run.recovery.first.unwrap_or(run.id));
    }
    if is_named("error") {
        value["error"] =
            Some(run.error.as_str()).filter(|error| !error.is_empty() && state != RunState::Running).into();
    }
    if is_named("date") || is_named("time_zone") {
        let (task, version) = run.chain.and_then(|chain| chain.root).unwrap_or(run.version());
        let schedules = view.spec(task, version)?.map(|spec| spec.schedules).unwrap_or_default();
        let mut zones = schedules.iter().map(campanile_timer::zone_of);
        let zone = zones.find(|zone| *zone != jiff::tz::TimeZone::UTC).unwrap_or(jiff::tz::TimeZone::UTC);
        let at = run.context.scheduled_at.to_jiff().unwrap_or_default();
        value["date"] = zone.to_datetime(at).date().to_string().into();
        value["time_zone"] = zone
            .iana_name()
            .map_or_else(|| at.to_zoned_datetime(zone.clone()).strftime("%:z").to_string(), str::to_owned)
            .into();
    }
    Ok(Json::from_value(&value))
}
