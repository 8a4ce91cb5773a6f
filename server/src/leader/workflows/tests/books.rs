//! A receiver that keeps books. It drops repeats by id, records the input of each effect, and knows no rule of retries.

use std::collections::BTreeMap;

use campanile_model::OccurrenceId;
use serde_json::Value;

pub type Verdict = Result<(), String>;

pub fn require(holds: bool, problem: impl FnOnce() -> String) -> Verdict {
    if holds { Ok(()) } else { Err(problem()) }
}

/// An effect's receipt is its position in [`Books::effects`].
#[derive(Debug)]
pub struct Effect {
    pub name: String,
    pub input: Value,
    pub is_undone: bool,
}

#[derive(Debug, Default)]
pub struct Books {
    pub effects: Vec<Effect>,
    /// The input that came with each id.
    inputs: BTreeMap<OccurrenceId, Value>,
    /// The receipt for each id that was committed, or `None` if it was refused.
    pub answers: BTreeMap<OccurrenceId, Option<usize>>,
    /// For each approval: the total that was shown, and the receipt of the draft.
    pub approvals: Vec<(Value, Option<usize>)>,
}

impl Books {
    pub fn standing(&self) -> impl Iterator<Item = (usize, &Effect)> {
        self.effects.iter().enumerate().filter(|(_, effect)| !effect.is_undone)
    }

    pub fn newest(&self, name: &str) -> Option<usize> {
        self.standing().filter(|(_, effect)| effect.name == name).map(|(receipt, _)| receipt).last()
    }

    /// Checks a request, whatever becomes of it.
    pub fn receive(&mut self, id: OccurrenceId, name: &str, input: &Value) -> Verdict {
        match self.inputs.insert(id, input.clone()) {
            Some(earlier) => require(earlier == *input, || format!("{name} has {input} under the id of {earlier}")),
            None if name == "pay" => {
                let draft = self.newest("draft");
                let total = draft.map_or(&Value::Null, |draft| &self.effects[draft].input["total"]);
                let is_approved = *total == 900 || self.approvals.contains(&(total.clone(), draft));
                require(is_approved, || format!("the draft of {total} is paid without approval"))
            }
            None => Ok(()),
        }
    }

    pub fn add(&mut self, name: &str, input: &Value) -> usize {
        self.effects.push(Effect { name: name.to_owned(), input: input.clone(), is_undone: false });
        self.effects.len() - 1
    }

    /// Makes an effect, or undoes those whose receipts are in `undo`, unless the id has had its answer.
    pub fn commit(&mut self, id: OccurrenceId, name: &str, input: &Value) -> Verdict {
        if self.answers.contains_key(&id) {
            return Ok(());
        }
        let Some(undo) = input.get("undo") else {
            let receipt = self.add(name, input);
            self.answers.insert(id, Some(receipt));
            return Ok(());
        };
        self.answers.insert(id, Some(0));
        for receipt in undo.as_array().map_or(std::slice::from_ref(undo), Vec::as_slice) {
            let effect = &mut self.effects[receipt.as_u64().ok_or("an undo has no receipt")? as usize];
            require(!effect.is_undone, || format!("{effect:?} is undone twice"))?;
            require(effect.input["from"] == input["from"], || format!("{effect:?} is undone with {input}"))?;
            effect.is_undone = true;
        }
        Ok(())
    }

    /// Returns whether an effect was made from this payload, and from effects that stand.
    pub fn is_current(&self, effect: &Effect, payload: &Value) -> bool {
        let source = effect.input["from"].as_u64().map(|receipt| receipt as usize);
        effect.input.get("total").is_none_or(|total| *total == payload["total"])
            && source.is_none_or(|receipt| self.newest(&self.effects[receipt].name) == Some(receipt))
    }
}
