//! Backup files in an S3 bucket. The standard `AWS_*` variables configure it.

use std::cell::RefCell;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use campanile_model::text::percent_decode;
use md5::{Digest, Md5};
use rusty_s3::{Bucket, Credentials, S3Action, UrlStyle};
use ureq::Agent;
use ureq::http::{Method, Request};

use crate::Result;
use crate::credentials::{Keys, Source};
use crate::http::{aws_agent, element, texts, variable};
use crate::retry::{Failure, with_retries};
use crate::storage::{MAX_FILE_BYTES, Storage};

const SIGNATURE_LIFETIME: Duration = Duration::from_secs(3600);

pub struct S3 {
    bucket: Bucket,
    /// Empty, or ends with a slash.
    prefix: String,
    source: Source,
    keys: RefCell<Option<Keys>>,
    /// The headers that ask the server to encrypt a file.
    encryption: Vec<(&'static str, String)>,
    agent: Agent,
}

impl S3 {
    /// `path` is `BUCKET` or `BUCKET/PREFIX`.
    pub fn open(path: &str) -> Result<Self> {
        let (name, prefix) = path.split_once('/').unwrap_or((path, ""));
        if name.is_empty() || !name.chars().all(|c| c.is_ascii_alphanumeric() || ".-_".contains(c)) {
            return Err(format!("{name:?} is not the name of a bucket; write s3://BUCKET/PREFIX"));
        }
        let region = variable(&["AWS_REGION", "AWS_DEFAULT_REGION"]).unwrap_or_else(|| "us-east-1".to_owned());
        let endpoint = variable(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"]);
        // A certificate for `*.s3.REGION.amazonaws.com` does not cover a name with dots.
        let is_virtual = variable(&["AWS_VIRTUAL_HOSTED_STYLE_REQUEST"])
            .map_or(endpoint.is_none() && !name.contains('.'), |value| value.eq_ignore_ascii_case("true"));
        let style = if is_virtual { UrlStyle::VirtualHost } else { UrlStyle::Path };
        let endpoint = endpoint.unwrap_or_else(|| format!("https://s3.{region}.amazonaws.com"));
        let bucket = endpoint.parse().ok().and_then(|url| Bucket::new(url, style, name.to_owned(), region).ok());
        let bucket = bucket.ok_or_else(|| format!("the S3 endpoint {endpoint:?} is not an http or https URL"))?;
        let prefix = prefix.split('/').filter(|part| !part.is_empty()).map(|part| format!("{part}/")).collect();
        let key = variable(&["AWS_SSE_KMS_KEY_ID"]);
        let algorithm =
            variable(&["AWS_SERVER_SIDE_ENCRYPTION"]).or_else(|| key.as_ref().map(|_| "aws:kms".to_owned()));
        let encryption =
            [("x-amz-server-side-encryption", algorithm), ("x-amz-server-side-encryption-aws-kms-key-id", key)];
        Ok(Self {
            agent: aws_agent(bucket.base_url().as_str())?,
            bucket,
            prefix,
            source: Source::from_env()?,
            keys: RefCell::default(),
            encryption: encryption.into_iter().filter_map(|(name, value)| Some((name, value?))).collect(),
        })
    }

    /// Returns the keys, and renews them if they are about to expire.
    fn credentials(&self) -> Result<Credentials> {
        let mut cached = self.keys.borrow_mut();
        let keys = cached.take().filter(Keys::is_fresh).map_or_else(|| self.source.keys(self.bucket.region()), Ok)?;
        Ok(cached.insert(keys).credentials())
    }

    /// Sends a request, and retries it while the server is unreachable or busy. Errors never have the signed URL.
    fn send<'a>(&self, method: Method, path: &str, mut action: impl S3Action<'a>, body: &[u8]) -> Result<Vec<u8>> {
        let mut headers = Vec::new();
        if method == Method::PUT {
            headers.push(("content-md5", STANDARD.encode(Md5::digest(body))));
            headers.extend(self.encryption.clone());
        }
        headers.iter().for_each(|(name, value)| action.headers_mut().insert(*name, value.clone()));
        let url = action.sign(SIGNATURE_LIFETIME);
        let exchange = || -> std::result::Result<_, ureq::Error> {
            let request = Request::builder().method(&method).uri(url.as_str());
            let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, value));
            let response = if method == Method::PUT {
                self.agent.run(request.body(body)?)
            } else {
                self.agent.run(request.body(())?)
            };
            let (head, mut body) = response?.into_parts();
            Ok((head, body.with_config().limit(MAX_FILE_BYTES).read_to_vec()?))
        };
        with_retries(|| {
            let silent = |error| Failure::temporary(format!("no answer from {}: {error}", self.bucket.base_url()));
            let (head, body) = exchange().map_err(silent)?;
            if head.status.is_success() {
                return Ok(body);
            }
            let body = String::from_utf8_lossy(&body);
            let mut failure = Failure::of_response(head.status, &body);
            let region = head.headers.get("x-amz-bucket-region").and_then(|region| region.to_str().ok());
            let region = region.map(str::to_owned).or_else(|| element(&body, "Region"));
            if let Some(region) = region.filter(|region| region != self.bucket.region()) {
                failure.message += &format!("; the bucket is in the region {region:.64}, so set AWS_REGION to that");
            }
            Err(failure)
        })
        .map_err(|error| format!("{method} s3://{}/{}{path} failed: {error}", self.bucket.name(), self.prefix))
    }

    fn key(&self, path: &str) -> String {
        format!("{}{path}", self.prefix)
    }
}

/// One page of a bucket's list. Servers other than Amazon's may use another XML namespace.
struct ListPage {
    keys: Vec<String>,
    /// Leads to the next page.
    token: Option<String>,
}

impl ListPage {
    fn parse(xml: &str) -> Result<Self> {
        let document = roxmltree::Document::parse(xml.trim_start()).map_err(|error| error.to_string())?;
        let root = document.root_element();
        if root.tag_name().name() != "ListBucketResult" {
            return Err("it is no ListBucketResult".to_owned());
        }
        let is_encoded = texts(root, "EncodingType").any(|encoding| encoding == "url");
        let decode =
            |key: &str| String::from_utf8_lossy(&percent_decode(key.replace('+', " ").as_bytes())).into_owned();
        let keys = texts(root, "Key").map(|key| if is_encoded { decode(key) } else { key.to_owned() }).collect();
        Ok(Self { keys, token: texts(root, "NextContinuationToken").next().map(str::to_owned) })
    }
}

impl Storage for S3 {
    fn list(&self) -> Result<Vec<String>> {
        let mut paths = Vec::new();
        let mut token = None::<String>;
        loop {
            let credentials = self.credentials()?;
            let mut action = self.bucket.list_objects_v2(Some(&credentials));
            action.with_prefix(&self.prefix);
            token.into_iter().for_each(|token| action.with_continuation_token(token));
            let body = self.send(Method::GET, "", action, &[])?;
            let page = ListPage::parse(&String::from_utf8_lossy(&body));
            let page = page.map_err(|error| format!("the S3 server's list of files is invalid: {error}"))?;
            paths.extend(page.keys.iter().filter_map(|key| key.strip_prefix(&self.prefix).map(str::to_owned)));
            token = page.token;
            if token.is_none() {
                return Ok(paths);
            }
        }
    }

    fn read(&self, path: &str) -> Result<Vec<u8>> {
        self.send(Method::GET, path, self.bucket.get_object(Some(&self.credentials()?), &self.key(path)), &[])
    }

    fn write(&self, path: &str, content: &[u8]) -> Result<()> {
        self.send(Method::PUT, path, self.bucket.put_object(Some(&self.credentials()?), &self.key(path)), content)
            .map(drop)
    }

    fn delete(&self, path: &str) -> Result<()> {
        self.send(Method::DELETE, path, self.bucket.delete_object(Some(&self.credentials()?), &self.key(path)), &[])
            .map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_is_read_in_any_namespace() {
        for namespace in ["http://s3.amazonaws.com/doc/2006-03-01/", "http://doc.s3.amazonaws.com/2006-03-01", ""] {
            let xml = format!(
                "<?xml version='1.0'?><ListBucketResult xmlns='{namespace}'><EncodingType>url</EncodingType>\
                 <Contents><Key>a+b%2Bc/part</Key></Contents><NextContinuationToken>t&amp;</NextContinuationToken>\
                 </ListBucketResult>"
            );
            let page = ListPage::parse(&xml).unwrap();
            assert_eq!(page.keys, ["a b+c/part"]);
            assert_eq!(page.token.as_deref(), Some("t&"));
            assert!(ListPage::parse(&xml[..xml.len() - 1]).is_err(), "a list that is cut off is no list");
        }
        assert!(ListPage::parse("<html/>").is_err());
    }
}
