//! Writes a scenario without the keys that have their defaults.

use serde::Serialize;
use serde::de::DeserializeOwned;
use toml::{Table, Value};

use super::Scenario;

impl Scenario {
    /// Like [`Scenario::text`], but for people to read.
    pub fn brief_text(&self) -> Result<String, toml::ser::Error> {
        // Each try parses its whole value, so the long lists are shortened item by item.
        let mut rest = self.clone();
        let faults = std::mem::take(&mut rest.faults);
        let tasks = std::mem::take(&mut rest.workload.tasks);
        let operations = std::mem::take(&mut rest.workload.operations);
        let mut scenario = without_defaults(&rest)?;
        let mut workload = scenario.remove("workload").and_then(|it| it.try_into::<Table>().ok()).unwrap_or_default();
        if !tasks.is_empty() {
            let tasks = tasks.iter().map(|(name, spec)| Ok((name.clone(), without_defaults(spec)?.into())));
            workload.insert("tasks".into(), tasks.collect::<Result<Table, toml::ser::Error>>()?.into());
        }
        if !operations.is_empty() {
            workload.insert("operations".into(), each_without_defaults(&operations)?);
        }
        scenario.insert("workload".into(), workload.into());
        if !faults.is_empty() {
            scenario.insert("faults".into(), each_without_defaults(&faults)?);
        }
        toml::to_string(&scenario)
    }
}

fn each_without_defaults<T: Serialize + DeserializeOwned + PartialEq>(items: &[T]) -> Result<Value, toml::ser::Error> {
    Ok(items.iter().map(without_defaults).collect::<Result<Vec<_>, _>>()?.into())
}

/// Removes each key, at any depth, without which the value reads the same.
fn without_defaults<T: Serialize + DeserializeOwned + PartialEq>(value: &T) -> Result<Table, toml::ser::Error> {
    let mut table = Table::try_from(value)?;
    for path in paths(&table) {
        let mut shorter = table.clone();
        remove(&mut shorter, &path);
        if shorter.clone().try_into::<T>().is_ok_and(|read| read == *value) {
            table = shorter;
        }
    }
    Ok(table)
}

/// Returns the path of each key, before those of the keys below it.
fn paths(table: &Table) -> Vec<Vec<String>> {
    let mut all = Vec::new();
    for (key, value) in table {
        all.push(vec![key.clone()]);
        let below = value.as_table().map(paths).unwrap_or_default();
        all.extend(below.into_iter().map(|path| [vec![key.clone()], path].concat()));
    }
    all
}

fn remove(table: &mut Table, path: &[String]) {
    match path {
        [key] => drop(table.remove(key)),
        [key, below @ ..] if let Some(Value::Table(inner)) = table.get_mut(key) => remove(inner, below),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use crate::scenario::{DEFAULT, read_str};
    use crate::workload::generate::expand_scenario;

    #[test]
    fn only_what_was_written_is_written_again() {
        let text = "name = \"a\"\nspan = \"9s\"\n\n[[faults]]\nat = \"1s\"\nfault = \"kill\"\nnode = \"leader\"\n\n\
            [[workload.tasks.a.schedules]]\nevery = \"1s\"\n\n[workload.tasks.a.target.http]\nurl = \"http://r/\"\n";
        assert_eq!(read_str(text, "a.toml".as_ref()).unwrap().brief_text().unwrap(), text);
    }

    #[test]
    fn a_generated_scenario_reads_back_the_same() {
        let mut scenario = expand_scenario(&read_str(DEFAULT, "default.toml".as_ref()).unwrap(), 1);
        scenario.workload.operations.truncate(60);
        assert_eq!(read_str(&scenario.brief_text().unwrap(), "a.toml".as_ref()).unwrap(), scenario);
    }
}
