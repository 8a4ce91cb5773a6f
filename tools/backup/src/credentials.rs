//! Finds the keys for S3, as the standard `AWS_*` variables say. A service is asked only if a variable names it.

mod process;
mod profile;

use std::time::Duration;

use campanile_model::{Millis, Timestamp};
use rusty_s3::Credentials;
use serde::Deserialize;
use ureq::http::Response;

use crate::Result;
use crate::http::{aws_agent, direct_agent, element, variable};
use crate::retry::{Failure, with_retries};

const TIMEOUT: Duration = Duration::from_secs(10);
/// Temporary keys are renewed this long before they expire.
const RENEWAL_MARGIN: Millis = Millis::from_mins(5);
/// The address for which ECS gives only the path.
const ECS_ADDRESS: &str = "http://169.254.170.2";

#[derive(Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Keys {
    access_key_id: String,
    secret_access_key: String,
    token: Option<String>,
    /// What a `credential_process` calls the token. A service may send both.
    session_token: Option<String>,
    expiration: Option<jiff::Timestamp>,
}

impl Keys {
    pub fn is_fresh(&self) -> bool {
        let soon = Timestamp::from_jiff(jiff::Timestamp::now()).saturating_add(RENEWAL_MARGIN);
        self.expiration.is_none_or(|at| Timestamp::from_jiff(at) > soon)
    }

    pub fn credentials(&self) -> Credentials {
        match self.token.as_ref().or(self.session_token.as_ref()) {
            Some(token) => Credentials::new_with_token(&self.access_key_id, &self.secret_access_key, token),
            None => Credentials::new(&self.access_key_id, &self.secret_access_key),
        }
    }
}

/// Where keys come from.
pub enum Source {
    Static(Keys),
    WebIdentity { role: String, token_file: String },
    Profile,
    Process { command: String },
    Container { url: String },
    Instance { address: String },
}

impl Source {
    pub fn from_env() -> Result<Self> {
        if let Some(keys) = keys_from(|name| variable(&[&name.to_ascii_uppercase()])) {
            Ok(Self::Static(keys))
        } else if let Some((role, token_file)) =
            variable(&["AWS_ROLE_ARN"]).zip(variable(&["AWS_WEB_IDENTITY_TOKEN_FILE"]))
        {
            Ok(Self::WebIdentity { role, token_file })
        } else if variable(&["AWS_PROFILE", "AWS_SHARED_CREDENTIALS_FILE"]).is_some() {
            Ok(Self::Profile)
        } else if let Some(service) = Self::named_service() {
            Ok(service)
        } else if variable(&["AWS_CONFIG_FILE"]).is_some() {
            Ok(Self::Profile)
        } else {
            Err("S3 needs AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or else AWS_WEB_IDENTITY_TOKEN_FILE with AWS_ROLE_ARN, \
                 AWS_PROFILE, AWS_CONTAINER_CREDENTIALS_FULL_URI or AWS_EC2_METADATA_SERVICE_ENDPOINT"
                .to_owned())
        }
    }

    /// Returns the service of the container or the instance, if a variable names one.
    fn named_service() -> Option<Self> {
        let relative = variable(&["AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"]).map(|path| format!("{ECS_ADDRESS}{path}"));
        match relative.or_else(|| variable(&["AWS_CONTAINER_CREDENTIALS_FULL_URI"])) {
            Some(url) => Some(Self::Container { url }),
            None => variable(&["AWS_EC2_METADATA_SERVICE_ENDPOINT"]).map(|address| Self::Instance { address }),
        }
    }

    /// Reads or requests the current keys.
    pub fn keys(&self, region: &str) -> Result<Keys> {
        let (keys, name) = match self {
            Self::Static(keys) => return Ok(keys.clone()),
            Self::WebIdentity { role, token_file } => (assume_role(region, role, token_file), "the web identity"),
            Self::Profile => match profile::source() {
                Ok(source) => return source.keys(region),
                Err(error) => (Err(error), "the profile"),
            },
            Self::Process { command } => (process::keys(command), "the profile's credential_process"),
            Self::Container { url } => (ask_container(url), "the container"),
            Self::Instance { address } => (ask_instance(address.trim_end_matches('/')), "the instance"),
        };
        keys.map_err(|error| format!("cannot get the S3 keys of {name}: {error}"))
    }
}

fn keys_from(setting: impl Fn(&str) -> Option<String>) -> Option<Keys> {
    Some(Keys {
        access_key_id: setting("aws_access_key_id")?,
        secret_access_key: setting("aws_secret_access_key")?,
        token: None,
        session_token: setting("aws_session_token"),
        expiration: None,
    })
}

fn read_file(path: &str) -> Result<String> {
    let text = campanile_server::files::read_text(path).map_err(|error| format!("cannot read {path}: {error}"))?;
    Ok(text.trim().to_owned())
}

/// Sends a request with retries, and returns the body of its response.
fn body_of(send: impl Fn() -> std::result::Result<Response<ureq::Body>, ureq::Error>) -> Result<String> {
    with_retries(|| {
        let silent = |error: ureq::Error| Failure::temporary(format!("no answer: {error}"));
        let mut response = send().map_err(silent)?;
        let body = response.body_mut().read_to_string().map_err(silent)?;
        if response.status().is_success() { Ok(body) } else { Err(Failure::of_response(response.status(), &body)) }
    })
}

fn parse_json(body: &str) -> Result<Keys> {
    // The parser's message could quote a key.
    serde_json::from_str(body).map_err(|_| "the answer has no AccessKeyId and SecretAccessKey".to_owned())
}

fn assume_role(region: &str, role: &str, token_file: &str) -> Result<Keys> {
    let endpoint = variable(&["AWS_ENDPOINT_URL_STS", "AWS_ENDPOINT_URL"]);
    let endpoint = endpoint.unwrap_or_else(|| format!("https://sts.{region}.amazonaws.com"));
    let agent = aws_agent(&endpoint)?;
    let session = variable(&["AWS_ROLE_SESSION_NAME"]).unwrap_or_else(|| "campanile".to_owned());
    let token = read_file(token_file)?;
    let form = [
        ("Action", "AssumeRoleWithWebIdentity"),
        ("Version", "2011-06-15"),
        ("RoleArn", role),
        ("RoleSessionName", session.as_str()),
        ("WebIdentityToken", token.as_str()),
    ];
    let body = body_of(|| agent.post(endpoint.as_str()).send_form(form))?;
    let required = |name| element(&body, name).ok_or_else(|| format!("the answer has no {name}"));
    Ok(Keys {
        access_key_id: required("AccessKeyId")?,
        secret_access_key: required("SecretAccessKey")?,
        token: None,
        session_token: element(&body, "SessionToken"),
        expiration: element(&body, "Expiration").and_then(|at| at.parse().ok()),
    })
}

fn ask_container(url: &str) -> Result<Keys> {
    let token = variable(&["AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"]).map(|file| read_file(&file)).transpose()?;
    let token = token.or_else(|| variable(&["AWS_CONTAINER_AUTHORIZATION_TOKEN"]));
    let agent = direct_agent(TIMEOUT);
    parse_json(&body_of(|| match &token {
        Some(token) => agent.get(url).header("Authorization", token.as_str()).call(),
        None => agent.get(url).call(),
    })?)
}

/// Asks version 2 of the instance metadata service.
fn ask_instance(address: &str) -> Result<Keys> {
    let agent = direct_agent(TIMEOUT);
    let url = format!("{address}/latest/api/token");
    let token = body_of(|| agent.put(url.as_str()).header("X-aws-ec2-metadata-token-ttl-seconds", "300").send_empty())?;
    let get = |role: &str| {
        let url = format!("{address}/latest/meta-data/iam/security-credentials/{role}");
        body_of(|| agent.get(url.as_str()).header("X-aws-ec2-metadata-token", token.trim()).call())
    };
    parse_json(&get(get("")?.lines().next().unwrap_or_default())?)
}
