//! Sends the notification of an alert with the clients that send webhooks, and under their network rules.

use std::time::Duration;

use campanile_model::{AlertFormat, AlertReceiver, HttpTarget};
use http::Request;
use http::header::{CONTENT_TYPE, RETRY_AFTER, USER_AGENT};
use http_body_util::Full;

use super::request::AGENT;
use super::{Http, SIGNATURE, describe_status, retry_after};
use crate::egress::Refusal;
use crate::secrets::signature::sign;
use crate::secrets::vault::Secrets;

const TIMEOUT: Duration = Duration::from_secs(10);

impl Http {
    /// Errors never have the URL, which may contain a secret.
    pub async fn post(
        &self,
        namespace: &str,
        url: &str,
        receiver: &AlertReceiver,
        id: &str,
        body: String,
    ) -> Result<(), Refusal> {
        let target = HttpTarget { headers: receiver.headers.clone(), ..HttpTarget::new(url) };
        let timestamp = self.clock.now().as_millis().div_euclid(1000).to_string();
        let mut request = Request::post(url).header("webhook-id", id).header("webhook-timestamp", &timestamp);
        if let Some(secret) = &self.default_secret {
            request = request.header(SIGNATURE, sign(secret, id, &timestamp, body.as_bytes())?);
        }
        for (name, value) in
            self.secrets.fill_in_headers(namespace, &target, None).map_err(|error| error.to_string())?.iter()
        {
            request = request.header(name, value.as_bytes());
        }
        let mut request =
            request.body(Full::new(body.into())).map_err(|error| format!("cannot build the request: {error}"))?;
        request.headers_mut().entry(CONTENT_TYPE).or_insert(http::HeaderValue::from_static("application/json"));
        request.headers_mut().entry(USER_AGENT).or_insert(AGENT);
        let custom = self.clients_for(namespace, false)?;
        let clients = custom.as_ref().unwrap_or(&self.clients);
        clients.authorize_proxy(&mut request);
        let is_dingtalk = receiver.format == AlertFormat::Dingtalk;
        let response = self.exchange(&clients.fresh, request, TIMEOUT, is_dingtalk).await;
        let response = response.ok_or_else(|| format!("no answer within {} s", TIMEOUT.as_secs()))?;
        let (status, headers, body) = response.map_err(|failure| failure.error)?;
        if !status.is_success() {
            let wait = headers.get(RETRY_AFTER).and_then(|value| retry_after(value, self.clock.now()));
            // These are about the message. Others, such as 401 and 404, end when the rule or the receiver is corrected.
            let is_final = [400, 409, 413, 415, 422].contains(&status.as_u16());
            return Err(Refusal { wait, is_final, ..describe_status(status).into() });
        }
        // DingTalk refuses a message with the status 200.
        let answer = body.captured.output(Vec::new(), false).ok().flatten();
        let answer = answer.and_then(|answer| serde_json::from_str::<serde_json::Value>(answer.as_str()).ok());
        match answer.and_then(|answer| answer["errcode"].as_i64()) {
            None | Some(0) => Ok(()),
            Some(code) => Err(format!("DingTalk answered with the error code {code}").into()),
        }
    }

    pub fn secrets(&self) -> &Secrets {
        &self.secrets
    }
}
