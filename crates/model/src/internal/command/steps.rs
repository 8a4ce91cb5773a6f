//! The command by which a worker stores the steps of a durable function.

use bincode::{Decode, Encode};

use crate::{JournalRow, Json, Millis, Rejection, RunId, Token, WorkerName};

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct StoreSteps {
    pub worker: WorkerName,
    pub run: RunId,
    pub token: Token,
    pub steps: Vec<StepWrite>,
}

/// A checked [`crate::api::StepReport`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct StepWrite {
    pub name: String,
    pub key: String,
    pub took: Millis,
    pub change: StepChange,
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum StepChange {
    Output(Option<Json>),
    Error(String),
    Doubt(String),
    Sleep(Millis),
    Wait {
        prompt: Option<String>,
        data: Option<Json>,
        timeout: Option<Millis>,
    },
    Call {
        task: String,
        payload: Option<Json>,
    },
    /// A wait that takes the next message of a queue.
    Listen {
        queue: String,
        prompt: Option<String>,
        data: Option<Json>,
        timeout: Option<Millis>,
    },
}

/// See [`crate::api::RunStepsResult`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct StepsReply {
    pub rows: Vec<JournalRow>,
    /// Why the next step was refused.
    pub refusal: Option<Rejection>,
    pub attempts_left: u32,
    pub is_full: bool,
    pub is_cancelled: bool,
    pub is_in_doubt: bool,
}
