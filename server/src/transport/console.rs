//! Serves the web console, whose built files are part of the binary. They are public: the console reads all its data
//! through the API. Every link is relative, so that it works under any path prefix.

use std::collections::BTreeMap;
use std::io::Read;
use std::sync::LazyLock;

use axum::Router;
use axum::extract::{OriginalUri, Path};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;
use bytes::Bytes;
use campanile_model::Code;
use flate2::Compression;
use flate2::read::GzEncoder;
use http::{HeaderMap, StatusCode, header};
use include_dir::{Dir, File, include_dir};
use xxhash_rust::xxh3::xxh3_64;

use crate::error::ServiceError;

/// The output of `make console`.
static FILES: Dir<'_> = include_dir!("$CARGO_MANIFEST_DIR/dist");

static ASSETS: LazyLock<BTreeMap<String, Asset>> =
    LazyLock::new(|| FILES.files().map(|file| (file.path().display().to_string(), Asset::new(file))).collect());

struct Asset {
    content_type: &'static str,
    etag: String,
    plain: &'static [u8],
    gzip: Bytes,
}

impl Asset {
    fn new(file: &'static File<'static>) -> Self {
        let content_type = match file.path().extension().and_then(|extension| extension.to_str()) {
            Some("html") => "text/html; charset=utf-8",
            Some("js") => "text/javascript; charset=utf-8",
            Some("css") => "text/css; charset=utf-8",
            Some("svg") => "image/svg+xml",
            _ => "text/plain; charset=utf-8",
        };
        let plain = file.contents();
        let mut gzip = Vec::new();
        GzEncoder::new(plain, Compression::default()).read_to_end(&mut gzip).expect("reading from memory cannot fail");
        Self { content_type, etag: format!("W/\"{:016x}\"", xxh3_64(plain)), plain, gzip: gzip.into() }
    }
}

pub fn router<S: Clone + Send + Sync + 'static>() -> Router<S> {
    Router::new()
        .route("/", get(redirect_from_root))
        .route("/console", get(async || Redirect::temporary("console/")))
        .route("/console/", get(async |headers: HeaderMap| serve("index.html", &headers)))
        .route("/console/{file}", get(async |Path(file): Path<String>, headers: HeaderMap| serve(&file, &headers)))
}

/// The root of a nested router is its prefix, which may lack the final slash.
async fn redirect_from_root(OriginalUri(uri): OriginalUri) -> Redirect {
    match uri.path().rsplit('/').next().unwrap_or_default() {
        "" => Redirect::temporary("console/"),
        prefix => Redirect::temporary(&format!("./{prefix}/console/")),
    }
}

fn serve(name: &str, request: &HeaderMap) -> Response {
    let Some(asset) = ASSETS.get(name) else {
        return ServiceError::new(Code::NotFound, format!("the console has no file {name:?}")).into_response();
    };
    let headers = [
        (header::CONTENT_TYPE, asset.content_type),
        (header::ETAG, &asset.etag),
        // File names stay the same between releases, so browsers must revalidate.
        (header::CACHE_CONTROL, "no-cache"),
        (header::VARY, "accept-encoding"),
        (header::CONTENT_SECURITY_POLICY, "default-src 'self'"),
        (header::X_FRAME_OPTIONS, "DENY"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "same-origin"),
    ];
    let lists = |name, item: &str| {
        let values = request.get_all(name).iter().filter_map(|value| value.to_str().ok());
        values.flat_map(|value| value.split(',')).any(|listed| listed.trim() == item)
    };
    if lists(header::IF_NONE_MATCH, &asset.etag) {
        (StatusCode::NOT_MODIFIED, headers).into_response()
    } else if lists(header::ACCEPT_ENCODING, "gzip") {
        (headers, [(header::CONTENT_ENCODING, "gzip")], asset.gzip.clone()).into_response()
    } else {
        (headers, asset.plain).into_response()
    }
}
