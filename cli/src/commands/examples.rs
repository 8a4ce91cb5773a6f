//! The examples at the end of each command's help. A test parses all of them.

pub const SERVE: &str = "Examples:
  campanile serve --config keys/node-1/campanile.toml
  campanile serve --node 1 --data ./data --cluster 1=127.0.0.1:7801";

pub const INIT: &str = "Examples:
  campanile init keys --cluster 1=10.0.0.1:7801,2=10.0.0.2:7801,3=10.0.0.3:7801";

pub const DEV: &str = "Examples:
  campanile dev
  campanile dev --nodes 1 --data ./data -- --exec-allow '/bin/*'";

pub const CHAOS: &str = "Examples:
  campanile chaos --apply tasks/ --jobs orders.ndjson --reset ./empty-db.sh --check ./books.sh -- python worker.py
  campanile chaos --jobs orders.ndjson --check ./books.sh --trial stale:order/charge -- python worker.py";

pub const QUEUE: &str = "Examples:
  campanile queue set reports --concurrency 10 --rate 100/s
  campanile queue dead reports
  campanile queue replay reports --max 20";

pub const WORKER: &str = "Examples:
  campanile worker list
  campanile worker drain worker-1";

pub const WORKER_RUN: &str = "Examples:
  campanile worker run --queue thumbnails --concurrency 4 -- ./resize.sh
  campanile worker run --queue cron --programs programs.yaml --max-memory 80";

pub const NAMESPACE: &str = "Examples:
  campanile namespace create billing
  campanile namespace quota billing --tasks 1000";

pub const DOCTOR: &str = "Examples:
  campanile doctor
  campanile doctor --json";

pub const NEXT: &str = "Examples:
  campanile next '30 2 * * *' --tz Europe/Berlin
  campanile next @daily --count 3";

pub const TASK_CREATE: &str = "Examples:
  campanile task create ping --every 5m --url https://app.example/ping
  campanile task create report --cron '30 2 * * *' --tz Europe/Berlin --queue reports
  campanile task create backup --cron @daily --exec /opt/jobs/backup --arg --full
  campanile task create --file task.yaml";

pub const TASK_LIST: &str = "Examples:
  campanile task list --state paused
  campanile task list --label team=billing --all --json
  campanile task list --failing --search report";

pub const TASK_UPDATE: &str = "Examples:
  campanile task update report --cron '0 3 * * *' --max-attempts 6
  campanile task update report --remove deadline";

pub const TASK_DELETE: &str = "Examples:
  campanile task delete report
  campanile task delete report --cancel-runs
  campanile task delete --label env=test --dry-run";

pub const TASK_PAUSE: &str = "Examples:
  campanile task pause report --reason 'database upgrade'
  campanile task pause --label team=billing --label env=prod --yes";

pub const TASK_TRIGGER: &str = r#"Examples:
  campanile task trigger report
  campanile task trigger report --payload '{"customer": 42}' --wait 30s
  campanile task trigger mail --payload '{"order": 8812}' --delay 15m --run-label order=8812
  campanile task trigger mail --file jobs.ndjson"#;

pub const TASK_RUNS: &str = "Examples:
  campanile task runs report --state failed --limit 10";

pub const TASK_LEDGER: &str = "Examples:
  campanile task ledger report --after 2026-01-01T00:00:00Z";

pub const RUN_GET: &str = "Examples:
  campanile run get r81923";

pub const RUN_WHY: &str = "Examples:
  campanile run why r81923
  campanile run why r81923 --step charge";

pub const RUN_LOGS: &str = "Examples:
  campanile run logs r81923 --follow
  campanile run logs r81923 --attempt 1";

pub const RUN_RETRY: &str = "Examples:
  campanile run retry r81923
  campanile run retry r81923 --from failed
  campanile run retry --task mail --since 2h --dry-run";

pub const RUN_CANCEL: &str = "Examples:
  campanile run cancel r81923 --grace 30s
  campanile run cancel r81923 --force
  campanile run cancel --run-label order=8812 --yes";

pub const RUN_ERASE: &str = "Examples:
  campanile run erase --run-label customer=8812 --dry-run
  campanile run erase --run-label customer=8812 --yes";

pub const WORKFLOW_VALIDATE: &str = "Examples:
  campanile workflow validate order.yaml etl.yaml";

pub const WORKFLOW_GRAPH: &str = "Examples:
  campanile workflow graph order.yaml
  campanile workflow graph fulfil-order --format mermaid
  campanile workflow graph r81923 --format dot";

pub const WORKFLOW_RUN: &str = r#"Examples:
  campanile workflow run fulfil-order --payload '{"id": 42}'
  campanile workflow run --file order.yaml --follow"#;

pub const WORKFLOW_SHOW: &str = "Examples:
  campanile workflow show r81923 --follow
  campanile workflow show r81923 --step pack";

pub const WORKFLOW_SIGNAL: &str = r#"Examples:
  campanile workflow signal r81923 approve --output '{"ok": true}' --comment 'checked the invoice'"#;

pub const WORKFLOW_RETRY: &str = "Examples:
  campanile workflow retry r81923 --follow
  campanile workflow retry r81923 --from charge --latest";

pub const TOKEN_CREATE: &str = "Examples:
  campanile token create ci --role submitter --in billing --expires-in 90d
  campanile token create reporter --role worker --queue reports";

pub const ROLE_SET: &str = "Examples:
  campanile role set deployer read write run";

pub const SECRET_SET: &str = "Examples:
  campanile secret set api-key --host api.example < api-key.txt";

pub const IMPORT_CRONTAB: &str = "Examples:
  campanile import crontab jobs.cron --tz Europe/Berlin --dry-run
  campanile import crontab jobs.cron --tz Europe/Berlin --queue web-1 --programs programs.yaml
  campanile import crontab /etc/crontab --tz UTC --exec --system --prune
  campanile import crontab jobs.cron --tz Europe/Berlin --output tasks";

pub const CLUSTER_STATUS: &str = "Examples:
  campanile cluster status --endpoint https://10.0.0.1:7701";

pub const CLUSTER_ADD: &str = "Examples:
  campanile cluster add 4 10.0.0.4:7801
  campanile cluster add 5 10.0.0.5:7801 --learner";

pub const APPLY: &str = "Examples:
  campanile apply -f report.yaml
  campanile apply -f definitions --set billing --prune --reason 'release 1.4'
  campanile apply -f definitions --watch";

pub const DIFF: &str = "Examples:
  campanile diff -f definitions --set billing --prune
  campanile diff -f definitions --rehearse 400d";

pub const VALIDATE: &str = "Examples:
  campanile validate -f definitions";

pub const EXPORT: &str = "Examples:
  campanile export
  campanile export --output definitions --set billing";

pub const TASK_WHY: &str = "Examples:
  campanile task why report --since 12h
  campanile task why report --since 2026-03-01 --until 2026-03-02";

pub const TASK_DIFF: &str = "Examples:
  campanile task diff report 3 7
  campanile task diff report 3";

pub const TASK_ROLLBACK: &str = "Examples:
  campanile task rollback report 3 --reason 'version 4 has the wrong URL'";

pub const TASK_BACKFILL: &str = "Examples:
  campanile task backfill report --from 2026-03-01 --to 2026-03-31 --preview
  campanile task backfill report --from 7d --again --rate 5/m --wait
  campanile task backfill report --cancel";

pub const RUN_LIST: &str = "Examples:
  campanile run list --state failed,timed_out --since 1h
  campanile run list --label team=billing --since 2026-03-01 --until 2026-03-01 --all";

pub const FORECAST: &str = "Examples:
  campanile forecast --within 12h --label team=billing";

pub const CALENDAR: &str = "Examples:
  campanile calendar put workdays --weekdays mon-fri --except-dates 12-25,01-01
  campanile calendar put holidays --ical holidays.ics
  campanile calendar put freeze --window 2027-03-01T18:00:00Z/2027-03-02T06:00:00Z";

pub const EVENT: &str = "Examples:
  campanile event send shop.order.placed --data '{\"id\": 17, \"total\": 1200}'
  campanile event send --file events.jsonl
  campanile event tail --type 'shop.*'";

pub const ALERT: &str = "Examples:
  campanile alert put nightly --match team=billing --when consecutive_failures=2 --notify https://alerts.example/hook
  campanile alert put backups --task backup --when no_success_for=26h
  campanile alert silence nightly --for 2h";

pub const BACKUP: &str = "Examples:
  campanile backup create /var/backups/campanile
  campanile backup create s3://backups/campanile --keep 14
  campanile backup verify /var/backups/campanile";

pub const RESTORE: &str = "Examples:
  campanile restore s3://backups/campanile --data ./data --node 1 --cluster 1=10.0.0.1:7801,2=10.0.0.2:7801,3=10.0.0.3:7801
  campanile restore ./old-data --data ./data --node 1 --cluster 1=127.0.0.1:7801 --catch-up skip";

pub const PLUGIN: &str = "Examples:
  campanile plugin install word-count/plugin.yaml
  campanile plugin get word-count";

pub const HOOK: &str = "Examples:
  campanile hook put github --type github.delivery --scheme github --secret github-hook";

pub const BROKER: &str = "Examples:
  campanile broker put bus --url nats://bus.example:4222
  campanile broker put rabbit --url amqps://mq.example --username jobs --password-secret rabbit --allow shop,billing";

pub const SOURCE: &str = "Examples:
  campanile source put orders --broker bus --topic orders.placed --type shop.order.placed
  campanile source show orders";

pub const IMPORT_CRONJOB: &str = "Examples:
  campanile import cronjob cronjobs.yaml --output tasks
  campanile import cronjob cronjobs.yaml --queue jobs --tz Europe/Berlin";

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, Parser};

    use crate::commands::Cli;

    /// Splits a line as a shell would. Supports only single quotes and a final `< FILE`.
    fn split(line: &str) -> Vec<&str> {
        let mut words = Vec::new();
        for (index, part) in line.split('\'').enumerate() {
            if index.is_multiple_of(2) {
                words.extend(part.split_whitespace().take_while(|word| *word != "<"));
            } else {
                words.push(part);
            }
        }
        words
    }

    #[test]
    fn every_example_parses() {
        let root = Cli::command();
        let mut commands = vec![("campanile".to_owned(), &root)];
        let mut blocks = 0;
        while let Some((path, command)) = commands.pop() {
            commands.extend(command.get_subcommands().map(|sub| (format!("{path} {}", sub.get_name()), sub)));
            let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            let Some(examples) = help.strip_prefix("Examples:\n") else { continue };
            blocks += 1;
            for example in examples.lines().map(str::trim) {
                assert!(example.starts_with(&path), "{example} is not an example of {path}");
                if let Err(error) = Cli::try_parse_from(split(example)) {
                    panic!("{example}: {error}");
                }
            }
        }
        assert!(blocks > 20, "only {blocks} commands have examples");
    }
}
