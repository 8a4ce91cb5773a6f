//! Backup files in an S3 bucket. The standard `AWS_*` variables configure it, and nothing else is asked for keys.

use std::time::Duration;

use rusty_s3::actions::ListObjectsV2;
use rusty_s3::{Bucket, Credentials, S3Action, UrlStyle};
use ureq::Agent;
use ureq::http::{Method, Request};

use crate::Result;
use crate::storage::{MAX_FILE_BYTES, Storage};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
const SIGNATURE_LIFETIME: Duration = Duration::from_secs(3600);
/// The pauses before the retries of a request, in milliseconds.
const RETRY_DELAYS: [u64; 5] = [200, 500, 1000, 2000, 4000];

pub struct S3 {
    bucket: Bucket,
    /// Empty, or ends with a slash.
    prefix: String,
    credentials: Credentials,
    agent: Agent,
}

fn variable(names: &[&str]) -> Option<String> {
    names.iter().find_map(|name| std::env::var(name).ok().filter(|value| !value.is_empty()))
}

impl S3 {
    /// `path` is `BUCKET` or `BUCKET/PREFIX`.
    pub fn open(path: &str) -> Result<Self> {
        let (name, prefix) = path.split_once('/').unwrap_or((path, ""));
        if name.is_empty() || !name.chars().all(|c| c.is_ascii_alphanumeric() || ".-_".contains(c)) {
            return Err(format!("{name:?} is not the name of a bucket; write s3://BUCKET/PREFIX"));
        }
        let keys = variable(&["AWS_ACCESS_KEY_ID"]).zip(variable(&["AWS_SECRET_ACCESS_KEY"]));
        let credentials = match (
            keys.ok_or("S3 needs AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")?,
            variable(&["AWS_SESSION_TOKEN"]),
        ) {
            ((key, secret), Some(token)) => Credentials::new_with_token(key, secret, token),
            ((key, secret), None) => Credentials::new(key, secret),
        };
        let region = variable(&["AWS_REGION", "AWS_DEFAULT_REGION"]).unwrap_or_else(|| "us-east-1".to_owned());
        let endpoint = variable(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"]);
        // A certificate for `*.s3.REGION.amazonaws.com` does not cover a name with dots.
        let style = if endpoint.is_some() || name.contains('.') { UrlStyle::Path } else { UrlStyle::VirtualHost };
        let endpoint = endpoint.unwrap_or_else(|| format!("https://s3.{region}.amazonaws.com"));
        let bucket = endpoint.parse().ok().and_then(|url| Bucket::new(url, style, name.to_owned(), region).ok());
        let bucket = bucket.ok_or_else(|| format!("the S3 endpoint {endpoint:?} is not an http or https URL"))?;
        let prefix = prefix.split('/').filter(|part| !part.is_empty()).map(|part| format!("{part}/")).collect();
        Ok(Self {
            bucket,
            prefix,
            credentials,
            agent: crate::http_agent(REQUEST_TIMEOUT, variable(&["AWS_CA_BUNDLE"]))?,
        })
    }

    /// Sends a request, and retries it while the server is unreachable or busy. Errors never have the signed URL.
    fn send<'a>(&self, (method, path): (Method, &str), action: &impl S3Action<'a>, body: &[u8]) -> Result<Vec<u8>> {
        let (url, mut delays) = (action.sign(SIGNATURE_LIFETIME), RETRY_DELAYS.into_iter());
        let exchange = || -> std::result::Result<_, ureq::Error> {
            let request = Request::builder().method(&method).uri(url.as_str());
            let mut response = if method == Method::PUT {
                self.agent.run(request.body(body)?)
            } else {
                self.agent.run(request.body(())?)
            }?;
            Ok((response.status(), response.body_mut().with_config().limit(MAX_FILE_BYTES).read_to_vec()?))
        };
        loop {
            let (error, is_temporary) = match exchange() {
                Ok((status, body)) if status.is_success() => return Ok(body),
                Ok((status, body)) => {
                    let is_temporary = status.is_server_error() || [408, 429].contains(&status.as_u16());
                    (format!("the server answered {status}{}", error_code(&body)), is_temporary)
                }
                Err(error) => (format!("no answer from {}: {error}", self.bucket.base_url()), true),
            };
            match delays.next().filter(|_| is_temporary) {
                Some(delay) => std::thread::sleep(Duration::from_millis(delay)),
                None => {
                    return Err(format!("{method} s3://{}/{}{path} failed: {error}", self.bucket.name(), self.prefix));
                }
            }
        }
    }

    fn key(&self, path: &str) -> String {
        format!("{}{path}", self.prefix)
    }
}

/// Returns the code in the body of an error, in parentheses.
fn error_code(body: &[u8]) -> String {
    let text = String::from_utf8_lossy(body);
    let code = text.split_once("<Code>").and_then(|(_, rest)| rest.split_once("</Code>"));
    code.map(|(code, _)| format!(" ({code:.64})")).unwrap_or_default()
}

impl Storage for S3 {
    fn list(&self) -> Result<Vec<String>> {
        let (mut paths, mut token) = (Vec::new(), None::<String>);
        loop {
            let mut action = self.bucket.list_objects_v2(Some(&self.credentials));
            action.with_prefix(&self.prefix);
            token.into_iter().for_each(|token| action.with_continuation_token(token));
            let body = self.send((Method::GET, ""), &action, &[])?;
            let page = ListObjectsV2::parse_response(&String::from_utf8_lossy(&body));
            let page = page.map_err(|error| format!("the S3 server's list of files is invalid: {error}"))?;
            paths
                .extend(page.contents.iter().filter_map(|file| file.key.strip_prefix(&self.prefix).map(str::to_owned)));
            token = page.next_continuation_token.filter(|token| !token.is_empty());
            if token.is_none() {
                return Ok(paths);
            }
        }
    }

    fn read(&self, path: &str) -> Result<Vec<u8>> {
        self.send((Method::GET, path), &self.bucket.get_object(Some(&self.credentials), &self.key(path)), &[])
    }

    fn write(&self, path: &str, content: &[u8]) -> Result<()> {
        self.send((Method::PUT, path), &self.bucket.put_object(Some(&self.credentials), &self.key(path)), content)
            .map(drop)
    }

    fn delete(&self, path: &str) -> Result<()> {
        self.send((Method::DELETE, path), &self.bucket.delete_object(Some(&self.credentials), &self.key(path)), &[])
            .map(drop)
    }
}
