//! Enumerates the histories of small orders, with faults and retries, and checks the books of their receiver.

mod books;
mod cluster;
mod function;
mod generated;
mod order;
mod recovery;

use campanile_model::{Command, Level, TaskSpec};
use serde_json::{Value, json};

use crate::expression::Engine;
use books::Verdict;
use cluster::Cluster;
use order::{Choose, FAULTS, Graph, Order};

fn call(needs: &[&str], with: Value) -> Value {
    json!({"needs": needs, "target": {"http": {"url": "http://shop/", "capture": true}}, "with": with})
}

fn total() -> Value {
    json!({"total": "payload.total"})
}

fn with_undo(name: &str, mut step: Value) -> Value {
    let with = json!({"undo": format!("steps.{name}.output"), "from": step["with"]["from"]});
    step["undo"] = json!({"target": call(&[], total())["target"], "with": with});
    step
}

fn workflow(steps: &Value) -> TaskSpec {
    serde_json::from_str(&json!({"target": {"workflow": {"steps": steps}}}).to_string()).unwrap()
}

fn graph(steps: &Value, effects: &[(&'static str, bool)]) -> Graph {
    Graph { tasks: vec![("order", workflow(steps))], effects: effects.to_vec() }
}

fn chain() -> Graph {
    let undo = json!({"task": "bank", "with": {"undo": "steps.charge.output"}});
    let charge = json!({"needs": ["reserve"], "task": "bank", "with": total(), "undo": undo});
    let steps = json!({"reserve": with_undo("reserve", call(&[], total())), "charge": charge, "ship": call(&["charge"], total())});
    let mut graph = graph(&steps, &[("reserve", true), ("charge", true), ("ship", false)]);
    graph.tasks.insert(0, ("bank", serde_json::from_value(json!({"target": steps["ship"]["target"]})).unwrap()));
    graph
}

fn items(per_item: bool) -> Graph {
    let mut book = with_undo("book", call(&[], json!({"item": "item"})));
    book["for_each"] = json!({"items": "payload.items", "parallel": 1});
    if per_item {
        book["undo"]["per_item"] = json!(true);
        book["undo"]["with"] = json!({"undo": "output"});
    }
    graph(&json!({"book": book, "ship": call(&["book"], json!({}))}), &[("book", true), ("ship", false)])
}

fn child() -> Graph {
    let child = json!({"needs": ["draft"], "task": "child", "retry": {"max_attempts": 2, "initial": "1ms"}});
    let steps =
        json!({"draft": with_undo("draft", call(&[], total())), "child": child, "ship": call(&["child"], json!({}))});
    let mut graph = graph(&steps, &[("draft", true), ("pay", true), ("ship", false)]);
    let steps = json!({"approve": {"signal": {}}, "pay": with_undo("pay", call(&["approve"], total()))});
    graph.tasks.insert(0, ("child", workflow(&steps)));
    graph
}

fn approval() -> Graph {
    let approve = json!({"needs": ["draft"], "if": "payload.is_large", "signal": {}});
    let pay = call(&["draft", "approve"], json!({"from": "steps.draft.output"}));
    graph(&json!({"draft": call(&[], total()), "approve": approve, "pay": pay}), &[("draft", false), ("pay", false)])
}

fn event() -> Graph {
    let steps =
        json!({"paid": with_undo("paid", json!({"event": {"type": "payment"}})), "ship": call(&["paid"], total())});
    graph(&steps, &[("paid", true), ("ship", false)])
}

fn table(has_undo: bool) -> Graph {
    let load = call(&["create"], json!({"from": "steps.create.output", "run": "run.id"}));
    let load = if has_undo { with_undo("load", load) } else { load };
    let steps = json!({"create": with_undo("create", call(&[], json!({}))), "load": load, "publish": call(&["load"], json!({}))});
    graph(&steps, &[("create", true), ("load", has_undo), ("publish", false)])
}

/// Follows one history. Its first run has the first of the `levels`, and all others have the second. With
/// `has_errors`, calls at the second level may be killed, or fail after their effect.
fn follow(graph: &Graph, engine: &Engine, levels: [Level; 2], has_errors: bool, choose: Choose<'_>) -> Verdict {
    let mut order = Order::place(graph, Cluster::new(levels[0], engine, &graph.tasks));
    let mut play = || {
        order.has_errors = has_errors && levels[0] == levels[1];
        let first = order.work(choose);
        order.has_errors = has_errors;
        // Level 17 gives each run of a step's `retry` a new id, and no later level can take that back.
        let calls = |name: &str| order.story.iter().filter(|line| line.starts_with(name)).count();
        // Nor does a later level know that the steps of an earlier run had all succeeded.
        if levels[0] < levels[1] && (calls("pay") > 1 || calls("notify") > 0) {
            return Ok(());
        }
        first?;
        if levels[0] < levels[1] {
            for to in levels[0].next().0..=levels[1].0 {
                order.cluster.run(Command::RaiseLevel { to: Level(to) });
            }
            order.may_be_stale = true;
        }
        while !order.has_succeeded() && order.act(choose) {
            order.work(choose)?;
        }
        order.finish(order.story.len().is_multiple_of(2) && levels[1] == Level::NEWEST)
    };
    play().map_err(|problem| format!("{problem}\n{}", order.story.join("\n")))
}

/// Follows every history of up to `depth` faults and actions, and returns their number.
fn enumerate(graph: &Graph, levels: [Level; 2], depth: usize, has_errors: bool) -> Result<usize, String> {
    let engine = Engine::default();
    enumerate_choices(depth, |choose| follow(graph, &engine, levels, has_errors, choose))
}

fn enumerate_choices(
    depth: usize,
    follow: impl Fn(&mut dyn FnMut(usize) -> usize) -> Verdict,
) -> Result<usize, String> {
    // Each choice so far, with its number of options.
    let mut path = Vec::<(usize, usize)>::new();
    let mut count = 0;
    loop {
        let mut position = 0;
        let mut used = 0;
        follow(&mut |options| {
            if position == path.len() {
                path.push((0, if used < depth { options } else { 1 }));
            }
            let (choice, _) = path[position];
            position += 1;
            used += usize::from(choice > 0);
            choice
        })?;
        count += 1;
        while path.pop_if(|(choice, options)| *choice + 1 == *options).is_some() {}
        let Some((choice, _)) = path.last_mut() else { return Ok(count) };
        *choice += 1;
    }
}

/// Follows seeded histories of up to ten faults and actions. A quarter of them begin at the level `earlier`.
fn sample(graph: &Graph, earlier: Level, count: u64) -> Verdict {
    let engine = Engine::default();
    (0..count).try_for_each(|mut state| {
        let first = if state % 4 == 0 { earlier } else { Level::NEWEST };
        let mut used = 0;
        follow(graph, &engine, [first, Level::NEWEST], true, &mut |options| {
            state = xxhash_rust::xxh3::xxh3_64(&state.to_le_bytes());
            // A person mostly acts, and a call of a longer order fails less often.
            let is_action = options > 3 && options != FAULTS.len();
            let is_taken = used < 10 && (is_action || state % graph.effects.len().max(2) as u64 == 0);
            used += usize::from(is_taken);
            if is_taken { 1 + (state >> 8) as usize % (options - 1) } else { 0 }
        })
    })
}

fn check(graph: &Graph, depth: usize, samples: u64) {
    let count = sample(graph, Level::V17, samples).and_then(|()| enumerate(graph, [Level::NEWEST; 2], depth, true));
    let count = count.unwrap_or_else(|problem| panic!("{problem}"));
    assert!(count >= 5_usize.pow(depth as u32), "only {count} histories");
}

macro_rules! books {
    ($($name:ident: $graph:expr,)*) => {$(
        mod $name {
            #[test]
            fn books_are_right() {
                use super::*;
                check(&$graph, 2, 100);
            }

            #[test]
            #[ignore = "takes minutes; `make test-long` runs it"]
            fn books_are_right_in_all_histories_of_four() {
                use super::*;
                check(&$graph, 4, 1000);
            }
        }
    )*};
}

books! {
    of_a_chain: chain(),
    of_items: items(false),
    of_items_with_own_undos: items(true),
    of_a_child: child(),
    of_an_approval: approval(),
    of_an_event: event(),
    of_a_table: table(false),
    of_a_table_with_undo: table(true),
}

#[test]
fn work_that_was_resent_for_its_undo_is_not_kept_for_another_payload() {
    // An answer is lost; another payload; `resend`, which is answered; the undo is refused; a retry.
    let mut script = [2, 2, 5, 0, 1, 1].into_iter();
    assert_eq!(
        follow(&chain(), &Engine::default(), [Level::NEWEST; 2], false, &mut |_| script.next().unwrap_or(0)),
        Ok(())
    );
}

#[test]
fn the_books_show_the_faults_of_level_17() {
    for graph in [chain(), items(false), child(), approval(), event(), table(false)] {
        let problem = enumerate(&graph, [Level::V17; 2], 2, false).unwrap_err();
        assert!(!problem.starts_with("no advice"), "{problem}");
    }
}
