//! The `graphs` family (level 16): each version of a workflow, compiled. It is derived from the version's row in
//! `specs`, and is written and deleted with it.
//!
//! | Key: `TaskId`, version, then | Value |
//! |---|---|
//! | 0 | `GraphHeader` |
//! | 1 | the task's payload |
//! | 2 | the workflow's `output` |
//! | 3 | the names of the tasks that steps trigger |
//! | 4, step | `CompiledStep` |
//! | 5, step | `Edges` |
//! | 6, name | the step's number |

use std::collections::BTreeSet;
use std::ops::Bound;

use bincode::{Decode, Encode};
use campanile_model::codec::Versioned;
use campanile_model::{CompiledStep, CompiledWorkflow, Edges, GraphHeader, Json, TaskId, TaskSpec};

use super::keys::prefix_end;
use super::rows::{get, get_json, put, put_json};
use super::tasks::task_key;
use crate::engine::{Family, Read};
use crate::error::{StoreError, StoreResult};
use crate::overlay::{Layered, Overlay};

pub const GRAPHS: Family = Family::lazy("graphs");

/// A graph with more rows than this is deleted as a range. Many range deletions would slow down reads.
const MAX_ROWS_DELETED_SINGLY: usize = 256;

#[derive(Clone, Copy)]
enum Kind {
    Header,
    Payload,
    Output,
    Calls,
    Step,
    Edges,
    Name,
}

/// A workflow's task and one of its versions.
pub type GraphId = (TaskId, u32);

fn prefix((task, version): GraphId) -> Vec<u8> {
    [&task_key(task)[..], &version.to_be_bytes()].concat()
}

fn key(graph: GraphId, kind: Kind, rest: &[u8]) -> Vec<u8> {
    [&prefix(graph)[..], &[kind as u8], rest].concat()
}

#[derive(Debug, Encode, Decode)]
pub(crate) struct CallsRow(BTreeSet<String>);

impl Versioned for CallsRow {
    const NAME: &'static str = "workflow calls";
}

#[derive(Debug, Encode, Decode)]
pub(crate) struct StepNumberRow(u32);

impl Versioned for StepNumberRow {
    const NAME: &'static str = "step number";
}

fn required<T: Versioned>(read: &dyn Read, graph: GraphId, kind: Kind, rest: &[u8]) -> StoreResult<T> {
    let missing = || StoreError::Corrupt(format!("version {} of task {} lacks a {}", graph.1, graph.0, T::NAME));
    get(read, GRAPHS, &key(graph, kind, rest))?.ok_or_else(missing)
}

pub(crate) fn graph_header(read: &dyn Read, graph: GraphId) -> StoreResult<GraphHeader> {
    required(read, graph, Kind::Header, &[])
}

pub(crate) fn graph_payload(read: &dyn Read, graph: GraphId) -> StoreResult<Option<Json>> {
    get_json(read, GRAPHS, &key(graph, Kind::Payload, &[]))
}

pub(crate) fn graph_output(read: &dyn Read, graph: GraphId) -> StoreResult<Option<Json>> {
    get_json(read, GRAPHS, &key(graph, Kind::Output, &[]))
}

pub(crate) fn graph_calls(read: &dyn Read, graph: GraphId) -> StoreResult<BTreeSet<String>> {
    required(read, graph, Kind::Calls, &[]).map(|CallsRow(calls)| calls)
}

pub(crate) fn compiled_step(read: &dyn Read, graph: GraphId, step: u32) -> StoreResult<CompiledStep> {
    required(read, graph, Kind::Step, &step.to_be_bytes())
}

/// Like [`compiled_step`], for a version that may have been deleted.
pub(crate) fn find_compiled_step(read: &dyn Read, graph: GraphId, step: u32) -> StoreResult<Option<CompiledStep>> {
    get(read, GRAPHS, &key(graph, Kind::Step, &step.to_be_bytes()))
}

pub(crate) fn step_edges(read: &dyn Read, graph: GraphId, step: u32) -> StoreResult<Edges> {
    required(read, graph, Kind::Edges, &step.to_be_bytes())
}

pub(crate) fn step_number(read: &dyn Read, graph: GraphId, name: &str) -> StoreResult<Option<u32>> {
    Ok(get(read, GRAPHS, &key(graph, Kind::Name, name.as_bytes()))?.map(|StepNumberRow(step)| step))
}

/// Writes `compiled`, which is the workflow of `spec`.
pub(crate) fn put_graph(overlay: &mut Overlay, graph: GraphId, spec: &TaskSpec, compiled: &CompiledWorkflow) {
    put(overlay, GRAPHS, key(graph, Kind::Header, &[]), &compiled.header);
    put(overlay, GRAPHS, key(graph, Kind::Calls, &[]), &CallsRow(compiled.calls.clone()));
    let output = spec.target.workflow().and_then(|workflow| workflow.output.as_ref());
    for (kind, json) in [(Kind::Payload, spec.payload.as_ref()), (Kind::Output, output)] {
        json.into_iter().for_each(|json| put_json(overlay, GRAPHS, key(graph, kind, &[]), json));
    }
    for (number, (step, edges)) in (0u32..).zip(&compiled.steps) {
        put(overlay, GRAPHS, key(graph, Kind::Step, &number.to_be_bytes()), step);
        put(overlay, GRAPHS, key(graph, Kind::Edges, &number.to_be_bytes()), edges);
        put(overlay, GRAPHS, key(graph, Kind::Name, step.name.as_bytes()), &StepNumberRow(number));
    }
}

/// Deletes the rows of a version, if it is a workflow. `base` is the state without `overlay`.
pub(crate) fn delete_graph(base: &dyn Read, overlay: &mut Overlay, graph: GraphId) -> StoreResult<()> {
    let read = Layered { base, overlay };
    if read.get(GRAPHS, &key(graph, Kind::Header, &[]))?.is_none() {
        return Ok(());
    }
    let start = prefix(graph);
    let end = prefix_end(&start).expect("a task's id is not all ones");
    let rows = read.scan(GRAPHS, Bound::Included(&start), Bound::Excluded(&end), false);
    let rows: Vec<_> = rows.take(MAX_ROWS_DELETED_SINGLY + 1).collect::<Result<_, _>>()?;
    if rows.len() > MAX_ROWS_DELETED_SINGLY {
        overlay.delete_range(GRAPHS, start, end);
    } else {
        rows.into_iter().for_each(|(key, _)| overlay.delete(GRAPHS, key));
    }
    Ok(())
}
