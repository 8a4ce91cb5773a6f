//! Events of the recovery workload ([`crate::workload::recovery`]): what its receiver did, and what its client saw.

use campanile_model::RunId;
use campanile_model::api::{PlannedStep, StepView, UnsettledWork};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "is", rename_all = "snake_case")]
pub enum OrderEvent {
    /// The receiver did, or undid, these pieces of an order's work. It does so once for each work id. A piece's name
    /// includes its input, as in `charge-900`.
    Applied {
        order: u64,
        pieces: Vec<String>,
        is_undo: bool,
        run: RunId,
        /// The first piece needs an approval.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        needs_approval: bool,
    },
    /// The receiver has got a work id again, with another input.
    InputChanged {
        run: RunId,
        first: String,
        second: String,
    },
    /// A person is about to approve that piece.
    Approved {
        order: u64,
        piece: String,
    },
    /// What is done of these pieces may be done once more. A person has asked for that, or was told of it.
    Excused {
        order: u64,
        pieces: Vec<String>,
    },
    /// The client no longer follows the order, so it would miss a run's warning that this piece may be done twice.
    GivenUp {
        order: u64,
        piece: String,
    },
    /// The cluster accepted the receiver's answer for that run.
    Confirmed {
        run: RunId,
    },
    /// A run of the order's chain has ended. The pieces in `done` must now be done, and those in `undone` must not.
    Ended {
        order: u64,
        run: RunId,
        done: Vec<String>,
        undone: Vec<String>,
    },
    /// The operator has settled a step's work in doubt as the receiver's books say, and has read it again.
    Settled {
        run: RunId,
        step: String,
        is_in_doubt: bool,
    },
    /// What a run whose steps have all ended says that it has left.
    Left {
        run: RunId,
        in_doubt: u32,
        undo_owed: bool,
        is_forced: bool,
        unsettled: Vec<UnsettledWork>,
    },
    /// What the plan of a retry said of a step, and how that step has ended in the retry `run`.
    Planned {
        run: RunId,
        lines: Vec<PlannedStep>,
        step: Box<StepView>,
        /// The items whose results it has kept.
        kept_items: u32,
    },
    /// The operator has done what the manual advises, and still cannot finish or undo an order.
    Stuck {
        run: RunId,
        why: String,
    },
    /// The orders have ended, and the deletion of their namespace begins.
    Finished,
    /// From the log, for the checkers of stored rows and idle entries: the finished run of a step was stored, or removed.
    StepEnded {
        index: u64,
        run: RunId,
    },
    StepRemoved {
        index: u64,
        run: RunId,
    },
}
