//! Finds the keys for S3, as the standard `AWS_*` variables say. A service is asked only if a variable names it.

use std::time::Duration;

use campanile_model::{Millis, Timestamp};
use rusty_s3::Credentials;
use serde::Deserialize;
use ureq::Agent;
use ureq::http::Response;

use crate::Result;
use crate::http::{describe_error, direct_agent, element, variable};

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
    expiration: Option<jiff::Timestamp>,
}

impl Keys {
    pub fn is_fresh(&self) -> bool {
        let soon = Timestamp::from_jiff(jiff::Timestamp::now()).saturating_add(RENEWAL_MARGIN);
        self.expiration.is_none_or(|at| Timestamp::from_jiff(at) > soon)
    }

    pub fn credentials(&self) -> Credentials {
        match &self.token {
            Some(token) => Credentials::new_with_token(&self.access_key_id, &self.secret_access_key, token),
            None => Credentials::new(&self.access_key_id, &self.secret_access_key),
        }
    }
}

/// Where keys come from.
pub enum Source {
    Variables(Keys),
    WebIdentity { role: String, token_file: String },
    Profile,
    Container { url: String },
    Instance { address: String },
}

impl Source {
    pub fn from_env() -> Result<Self> {
        let relative = variable(&["AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"]).map(|path| format!("{ECS_ADDRESS}{path}"));
        if let Some(keys) = keys_from(|name| variable(&[&name.to_ascii_uppercase()])) {
            Ok(Self::Variables(keys))
        } else if let Some((role, token_file)) =
            variable(&["AWS_ROLE_ARN"]).zip(variable(&["AWS_WEB_IDENTITY_TOKEN_FILE"]))
        {
            Ok(Self::WebIdentity { role, token_file })
        } else if variable(&["AWS_PROFILE", "AWS_SHARED_CREDENTIALS_FILE"]).is_some() {
            Ok(Self::Profile)
        } else if let Some(url) = relative.or_else(|| variable(&["AWS_CONTAINER_CREDENTIALS_FULL_URI"])) {
            Ok(Self::Container { url })
        } else if let Some(address) = variable(&["AWS_EC2_METADATA_SERVICE_ENDPOINT"]) {
            Ok(Self::Instance { address })
        } else {
            Err("S3 needs AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or else AWS_WEB_IDENTITY_TOKEN_FILE with AWS_ROLE_ARN, \
                 AWS_PROFILE, AWS_CONTAINER_CREDENTIALS_FULL_URI or AWS_EC2_METADATA_SERVICE_ENDPOINT"
                .to_owned())
        }
    }

    /// Reads or requests the current keys.
    pub fn keys(&self, agent: &Agent, region: &str) -> Result<Keys> {
        let (keys, name) = match self {
            Self::Variables(keys) => return Ok(keys.clone()),
            Self::WebIdentity { role, token_file } => {
                (assume_role(agent, region, role, token_file), "the web identity")
            }
            Self::Profile => (read_profile(), "the profile"),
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
        token: setting("aws_session_token"),
        expiration: None,
    })
}

fn read_file(path: &str) -> Result<String> {
    let text = std::fs::read_to_string(path).map_err(|error| format!("cannot read {path}: {error}"))?;
    Ok(campanile_model::text::without_bom(&text).trim().to_owned())
}

fn body_of(response: std::result::Result<Response<ureq::Body>, ureq::Error>) -> Result<String> {
    let mut response = response.map_err(|error| format!("no answer: {error}"))?;
    let body = response.body_mut().read_to_string().map_err(|error| format!("no answer: {error}"))?;
    if response.status().is_success() { Ok(body) } else { Err(describe_error(response.status(), &body)) }
}

fn parse_json(body: &str) -> Result<Keys> {
    // The parser's message could quote a key.
    serde_json::from_str(body).map_err(|_| "the answer has no AccessKeyId and SecretAccessKey".to_owned())
}

fn assume_role(agent: &Agent, region: &str, role: &str, token_file: &str) -> Result<Keys> {
    let endpoint = variable(&["AWS_ENDPOINT_URL_STS", "AWS_ENDPOINT_URL"]);
    let endpoint = endpoint.unwrap_or_else(|| format!("https://sts.{region}.amazonaws.com"));
    let session = variable(&["AWS_ROLE_SESSION_NAME"]).unwrap_or_else(|| "campanile".to_owned());
    let body = body_of(agent.post(endpoint).send_form([
        ("Action", "AssumeRoleWithWebIdentity"),
        ("Version", "2011-06-15"),
        ("RoleArn", role),
        ("RoleSessionName", &session),
        ("WebIdentityToken", &read_file(token_file)?),
    ]))?;
    let required = |name| element(&body, name).ok_or_else(|| format!("the answer has no {name}"));
    Ok(Keys {
        access_key_id: required("AccessKeyId")?,
        secret_access_key: required("SecretAccessKey")?,
        token: element(&body, "SessionToken"),
        expiration: element(&body, "Expiration").and_then(|at| at.parse().ok()),
    })
}

fn read_profile() -> Result<Keys> {
    let home = || format!("{}/.aws/credentials", variable(&["HOME"]).unwrap_or_default());
    let path = variable(&["AWS_SHARED_CREDENTIALS_FILE"]).unwrap_or_else(home);
    let heading = format!("[{}]", variable(&["AWS_PROFILE"]).unwrap_or_else(|| "default".to_owned()));
    let text = read_file(&path)?;
    let setting = |name: &str| {
        let section = text.lines().map(str::trim).skip_while(|line| *line != heading).skip(1);
        let mut settings = section.take_while(|line| !line.starts_with('[')).filter_map(|line| line.split_once('='));
        settings.find(|(key, _)| key.trim().eq_ignore_ascii_case(name)).map(|(_, value)| value.trim().to_owned())
    };
    keys_from(setting)
        .ok_or_else(|| format!("{path} has no {heading} with aws_access_key_id and aws_secret_access_key"))
}

fn ask_container(url: &str) -> Result<Keys> {
    let token = variable(&["AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"]).map(|file| read_file(&file)).transpose()?;
    let mut request = direct_agent(TIMEOUT).get(url);
    if let Some(token) = token.or_else(|| variable(&["AWS_CONTAINER_AUTHORIZATION_TOKEN"])) {
        request = request.header("Authorization", token);
    }
    parse_json(&body_of(request.call())?)
}

/// Asks version 2 of the instance metadata service.
fn ask_instance(address: &str) -> Result<Keys> {
    let agent = direct_agent(TIMEOUT);
    let request = agent.put(format!("{address}/latest/api/token")).header("X-aws-ec2-metadata-token-ttl-seconds", "60");
    let token = body_of(request.send_empty())?;
    let get = |role: &str| {
        let url = format!("{address}/latest/meta-data/iam/security-credentials/{role}");
        body_of(agent.get(url).header("X-aws-ec2-metadata-token", token.trim()).call())
    };
    parse_json(&get(get("")?.lines().next().unwrap_or_default())?)
}
