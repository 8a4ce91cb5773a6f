//! Checks that a read costs what it returns: beside ten times as many unrelated runs, the store reads about as many rows.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use campanile_store::engine::mem::MemDisk;
use serde_json::{Value, json};

use crate::common::{self, http};

/// The smaller number of unrelated runs of each kind. It fills every page that is asked for.
const UNRELATED: usize = 150;

/// The reading routes that may grow, or that this test cannot call.
const LEFT_OUT: [(&str, &str); 6] = [
    ("/v1/namespaces/{ns}/cloudevents/{number}/matches", "it needs an event, and reads no run of another task"),
    ("/v1/cluster/digest", "it hashes every row"),
    ("/v1/cluster/dumps/{id}", "it returns every row"),
    ("/v1/cluster/storage", "it adds up the sizes of all runs"),
    ("/v1/cluster/resume/preview", "it judges every live run of a restored cluster"),
    ("/v1/namespaces/{ns}/events", "it is a stream, which is served from memory"),
];

/// Reads whose cost depends on their parameters. `{cut}` is a time before all unrelated runs. A filter for one task's
/// finished runs may grow up to the scan limit, because their index is by time. The task's own list does not.
const QUERIES: [&str; 9] = [
    "/v1/namespaces/{ns}/queues?include=age",
    "/v1/namespaces/{ns}/tasks?include=summary",
    "/v1/namespaces/{ns}/runs?task=mail&state=pending,running,retrying",
    "/v1/namespaces/{ns}/runs?delayed=true",
    "/v1/namespaces/{ns}/runs?state=running,retrying",
    "/v1/namespaces/{ns}/runs?state=failed",
    "/v1/namespaces/{ns}/runs?state=pending,running,retrying&delayed=false&until={cut}",
    "/v1/namespaces/{ns}/runs?run_label=kind=own",
    "/v1/namespaces/{ns}/queues/bulk/runs",
];

struct Api(SocketAddr);

impl Api {
    async fn send(&self, method: &str, path: &str, body: &str) -> http::Response {
        let kind = if path.ends_with(":batch") { "application/x-ndjson" } else { "application/json" };
        http::send(self.0, method, path, &[("content-type", kind)], body.as_bytes()).await
    }

    async fn write(&self, method: &str, path: &str, body: Value) -> Value {
        let response = self.send(method, &format!("/v1/namespaces/{path}"), &body.to_string()).await;
        assert!(response.status < 300, "{path}: {}", response.json());
        response.json()
    }

    /// Gives a task `count` jobs each that have failed, wait, or are delayed. Returns one that has failed, and one that waits.
    async fn add_jobs(&self, namespace: &str, task: &str, count: usize) -> [String; 2] {
        let path = format!("/v1/namespaces/{namespace}/tasks/{task}/trigger:batch");
        let labels = json!({"kind": if task == "mail" { "own" } else { "other" }});
        let mut answer = Vec::new();
        for (job, count) in [(json!({"delay": "1h"}), count), (json!({"labels": labels}), 2 * count)] {
            let response = self.send("POST", &path, &format!("{job}\n").repeat(count)).await;
            assert_eq!(response.status, 200, "{}", response.json());
            answer = response.body;
        }
        let waiting: Value =
            serde_json::from_slice(answer.trim_ascii_end().rsplit(|byte| *byte == b'\n').next().unwrap()).unwrap();
        let mut failed = Value::Null;
        for done in (0..count).step_by(UNRELATED) {
            let claim = json!({"worker": "w", "queues": [task], "max": UNRELATED.min(count - done)});
            let claimed = self.write("POST", &format!("{namespace}/claims"), claim).await;
            let fail =
                |run: &Value| json!({"run": run["run"], "token": run["token"], "result": "fail", "retry": "never"});
            let runs: Vec<Value> = claimed["runs"].as_array().unwrap().iter().map(fail).collect();
            failed = runs[0]["run"].clone();
            self.write("POST", &format!("{namespace}/completions"), json!({"worker": "w", "runs": runs})).await;
        }
        [failed, waiting["job"]["run"].clone()].map(|id| id.as_str().unwrap().to_owned())
    }
}

/// Returns the rows that a request reads. The node's own work can only add to them, so this takes the least of a few.
async fn rows_read(disk: &MemDisk, api: &Api, method: &str, path: &str, body: &str) -> (u64, http::Response) {
    let mut least = None::<(u64, http::Response)>;
    for _ in 0..3 {
        let before = disk.stats().rows_read;
        let response = api.send(method, path, body).await;
        let rows = disk.stats().rows_read - before;
        least = least.filter(|(least, _)| *least <= rows).or(Some((rows, response)));
    }
    least.unwrap()
}

async fn measure(disk: &MemDisk, api: &Api, [failed, waiting]: &[String; 2], cut: &str) -> BTreeMap<String, u64> {
    let document = api.send("GET", "/v1/openapi.json", "").await.json();
    let paths = document["paths"].as_object().unwrap();
    let mut routes: Vec<&str> =
        paths.keys().map(String::as_str).filter(|route| paths[*route]["get"].is_object()).collect();
    for (route, _) in LEFT_OUT {
        routes.remove(routes.iter().position(|known| *known == route).expect(route));
    }
    routes.extend(QUERIES);
    let mut costs = BTreeMap::new();
    for namespace in ["default", "other"] {
        for route in &routes {
            let values =
                [("{ns}", namespace), ("{name}", "mail"), ("{id}", waiting), ("{version}", "1"), ("{cut}", cut)];
            let path = values
                .iter()
                .fold(route.replace("{code}", "overloaded"), |path, (name, value)| path.replace(name, value));
            let (rows, response) = rows_read(disk, api, "GET", &path, "").await;
            // Routes for other kinds of things than `mail` find nothing.
            let has_no_subject =
                response.status != 200 && (response.status == 404 || response.code() == "not_a_workflow");
            assert!(response.status == 200 || (has_no_subject && !route.contains('?')), "{path}: {}", response.json());
            costs.insert(path, rows);
        }
    }
    let plan = format!("/v1/namespaces/default/runs/{failed}/retry-plan");
    let (rows, response) = rows_read(disk, api, "POST", &plan, "{}").await;
    assert_eq!(response.status, 200, "{}", response.json());
    costs.insert(plan, rows);
    for action in ["cancel", "retry", "move"] {
        for task in ["mail", "bulk"] {
            let path = format!("/v1/namespaces/default/runs:{action}");
            let mut token = Value::Null;
            for page in 1..=3 {
                let selection = json!({"task": task, "dry_run": true, "max": 20, "page_token": token}).to_string();
                let (rows, response) = rows_read(disk, api, "POST", &path, &selection).await;
                assert_eq!(response.status, 200, "{}", response.json());
                costs.insert(format!("page {page} of {path} for {task}"), rows);
                token = response.json()["next_page_token"].clone();
            }
        }
    }
    costs
}

#[tokio::test(flavor = "multi_thread")]
async fn no_read_grows_with_unrelated_runs() {
    let disk = MemDisk::new();
    let node = common::single_node_on(&disk, |_| {}).await;
    let api = Api(node.api_address().unwrap());
    for namespace in ["default", "other", "crowd"] {
        api.write("PUT", namespace, json!({})).await;
        for task in ["mail", "bulk"] {
            let definition = json!({"target": {"queue": {"name": task}}, "retention": {"runs": 10_000}});
            api.write("PUT", &format!("{namespace}/tasks/{task}"), definition).await;
        }
    }
    let own = api.add_jobs("default", "mail", 2).await;
    api.add_jobs("other", "mail", 2).await;
    let cut = api.send("GET", &format!("/v1/namespaces/default/runs/{}", own[1]), "").await.json()["fired_at"].clone();
    let mut costs = Vec::new();
    for count in [UNRELATED, 9 * UNRELATED] {
        for namespace in ["default", "crowd"] {
            api.add_jobs(namespace, "bulk", count).await;
        }
        costs.push(measure(&disk, &api, &own, cut.as_str().unwrap()).await);
    }
    let grown: Vec<_> =
        costs[0].iter().zip(costs[1].values()).filter(|((_, few), many)| **many > **few * 5 / 4 + 30).collect();
    assert!(grown.is_empty(), "these read more rows beside ten times as many runs: {grown:#?}");
    node.shutdown(common::DRAIN).await.unwrap();
}
