//! The node's router among the routes and middleware of a host service.

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::{Path, Request};
use axum::http::StatusCode;
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse, Response};
use axum::routing::{any, get};
use campanile::{Node, NodeConfig};
use tempfile::TempDir;
use tower::ServiceExt;

const TASKS: &str = "/v1/namespaces/default/tasks";
const TASK: &str = r#"{"schedules": [{"delay": "1h"}], "target": {"queue": {"name": "q"}}}"#;

async fn start(configure: impl FnOnce(&mut NodeConfig)) -> (TempDir, Node) {
    let data = tempfile::tempdir().unwrap();
    let node = Node::builder().data(data.path()).configure(configure).start().await.unwrap();
    node.ready().await.unwrap();
    (data, node)
}

async fn send(app: &Router, method: &str, path: &str, headers: &[(&str, &str)]) -> (u16, String) {
    let request = Request::builder().method(method).uri(path).header("host", "shop.test");
    let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
    let body = Body::from(if method == "GET" { "" } else { TASK });
    let response = app.clone().oneshot(request.body(body).unwrap()).await.unwrap();
    let status = response.status().as_u16();
    (status, String::from_utf8_lossy(&to_bytes(response.into_body(), usize::MAX).await.unwrap()).into())
}

async fn require_user(request: Request, next: Next) -> Response {
    if request.headers().contains_key("user") {
        next.run(request).await
    } else {
        StatusCode::UNAUTHORIZED.into_response()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_route_layer_guards_every_kind_of_mount() {
    let (_data, node) = start(|_| ()).await;
    let host = || Router::new().route("/users", get(async || "host"));
    for (prefix, app) in [
        ("/jobs", host().nest("/jobs", node.router())),
        ("/jobs", host().nest_service("/jobs", node.router())),
        ("/api/jobs", host().nest("/api", Router::new().nest("/jobs", node.router()))),
        ("/b", host().nest("/a", node.router()).nest("/b", node.router())),
        ("", host().merge(node.router())),
        ("", host().fallback(async || "host").merge(node.router())),
        ("", node.router()),
    ] {
        let app = app.route_layer(from_fn(require_user));
        for (method, path, status) in [("POST", TASKS, 201), ("GET", "/metrics", 200), ("GET", "/v1/other", 404)] {
            let path = format!("{prefix}{path}");
            assert_eq!(send(&app, method, &path, &[]).await.0, 401, "{path}");
            assert_eq!(send(&app, method, &path, &[("user", "a")]).await.0, status, "{path}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_routes_of_the_host_win_after_a_merge() {
    let (_data, node) = start(|_| ()).await;
    let own = async || "host";
    let host = Router::new()
        .route("/", get(own))
        .route("/healthz", get(own))
        .route("/livez", any(own))
        .route_service("/metrics", get(own))
        .nest_service("/console", get(own))
        .route("/v1/tokens/{id}", get(own))
        .route("/{page}", get(own))
        .fallback(own);
    for app in [host.clone().merge(node.router()), node.router().merge(host)] {
        for path in ["/", "/healthz", "/livez", "/metrics", "/console/a", "/v1/tokens/7", "/about", "/live/a", "/a/b"] {
            assert_eq!(send(&app, "GET", path, &[]).await, (200, "host".into()), "{path}");
        }
        assert_eq!(send(&app, "POST", TASKS, &[]).await.0, 201);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_middleware_of_the_host_sees_only_its_own_parameters() {
    let (_data, node) = start(|_| ()).await;
    let name_tenant = async |Path(tenant): Path<String>, _: Request, _: Next| tenant;
    let app = Router::new().nest("/of/{tenant}", node.router()).layer(from_fn(name_tenant));
    assert_eq!(send(&app, "GET", "/of/shop/v1/cluster", &[]).await, (200, "shop".into()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_foreign_write_without_a_preflight_is_refused() {
    let (_data, node) = start(|_| ()).await;
    let (_other_data, trusting) = start(|config| config.host_checks_origin = true).await;
    let foreign = ("origin", "https://other.test");
    for (headers, status) in [
        (&[foreign][..], 403),
        (&[("origin", "null")], 403),
        (&[foreign, ("content-type", "text/plain")], 403),
        (&[foreign, ("content-type", "Text/Plain ; a=application/json")], 403),
        (&[foreign, ("content-type", "application/x-www-form-urlencoded")], 403),
        (&[foreign, ("authorization", "Basic YTpi")], 403),
        (&[foreign, ("authorization", "Bearer of-the-host")], 201),
        (&[foreign, ("content-type", "application/json")], 201),
        (&[("origin", "https://shop.test")], 201),
        (&[], 201),
    ] {
        assert_eq!(send(&node.router(), "POST", TASKS, headers).await.0, status, "{headers:?}");
        assert_eq!(send(&trusting.router(), "POST", TASKS, headers).await.0, 201, "{headers:?}");
    }
    assert_eq!(send(&node.router(), "GET", TASKS, &[foreign]).await.0, 200);
    assert_eq!(send(&node.router(), "PUT", &format!("{TASKS}/a"), &[foreign]).await.0, 201);
}
