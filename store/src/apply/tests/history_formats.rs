//! A script that writes every kind of row for history, calendars, backfills and the run index, for the fixtures of
//! stored formats.

use campanile_model::*;

use super::backfills::start;
use super::calendars::{on_calendar, put_calendar, revision};
use crate::apply::testing::*;

pub(super) fn script_history() -> Machine {
    let mut m = Machine::at_level(Level::BASELINE).with_node();
    m.create("old", manual_task(), None);
    for _ in 0..2 {
        let run = m.trigger("old");
        m.outcome(run, Outcome::Succeeded);
    }
    m.run_all(vec![Command::RaiseLevel { to: Level::V16 }, Command::IndexRuns { max_runs: 1 }]);

    put_calendar(&mut m, "unused", "mon");
    m.run(Command::DeleteCalendar { namespace: "default".into(), name: "unused".into() });
    put_calendar(&mut m, "work", "mon-fri");
    let author = Author { name: "token:ci".into(), from: Some("10.0.0.1".into()), reason: Some("why".into()) };
    let author = Some(Box::new(author));
    let spec = TaskSpec { keep_versions: Some(5), ..on_calendar("work") };
    let mut put = PutTask {
        author: author.clone(),
        rollback_of: Some(1),
        ..m.prepared_put("a", spec, PutMode::Create, next(60))
    };
    put.prepared.as_mut().unwrap().calendars = revision(&m);
    let Reply::Task(TaskReply { id, .. }) = m.run(Command::PutTask(Box::new(put))) else {
        panic!("the task was not created")
    };
    m.run(Command::PauseTask(PauseTask { task: named("a"), if_version: None, author: author.clone() }));
    m.run(Command::ResumeTask(ResumeTask { task: named("a"), if_version: None, author }));
    m.now = at(70);
    m.decide(id, Decision::Lapse { last: at(60), count: 1, reason: Reason::Calendar }, next(120));
    put_calendar(&mut m, "work", "mon-sat");
    let items = vec![FireItem { calendars: revision(&m), ..m.fire_item(id, Decision::Rearm, next(90)) }];
    let namespace = "default".into();
    let calendar = "work".into();
    m.run(Command::RearmTasks { namespace, calendar, revision: revision(&m), items, after: Some(id) });

    start(&mut m, id, &[-60], "1/s");
    m.run(Command::CancelBackfill { task: named("a"), id: 1 });
    start(&mut m, id, &[-120, -60], "1/s");
    m.run(Command::AdvanceBackfill { task: id });
    let run = m.ready_attempts()[0];
    m.outcome(run, Outcome::Failed);

    m.create("mail", queue_task(), None);
    m.run(Command::AddQueueToSet { namespace: "default".into(), queue: "mail".into(), set: "prod".into() });
    m.trigger("mail");
    let claimed = m.claim(claim_of("w", None, 1))[0];
    m.complete("w", (claimed.run, claimed.token), Completion::Postponed(Millis::from_secs(30)));
    assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
    m
}
