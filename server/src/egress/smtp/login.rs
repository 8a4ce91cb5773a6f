//! Logs in to a mail server by a method that it offers (RFC 4954). No error has the password or the token.

use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use campanile_seam as seam;
use tokio::sync::{Mutex, MutexGuard};

use super::session::{REPLY_TIMEOUT, Reply, Session};
use crate::egress::Refusal;

/// How long credentials that a server has refused are not tried, so that it does not lock the account.
const PAUSE: Duration = Duration::from_secs(300);
/// The longest command, without its line break.
const COMMAND_BYTES: usize = 510;

/// The back-off deadline and error of a set of credentials. A login holds the lock, so rules share one refusal.
#[derive(Default)]
pub struct LoginPause(Mutex<Option<(Instant, String)>>);

impl LoginPause {
    /// Fails during a pause.
    pub async fn check(&self) -> Result<(), String> {
        self.lock().await.map(drop)
    }

    pub async fn end(&self) {
        *self.0.lock().await = None;
    }

    async fn lock(&self) -> Result<MutexGuard<'_, Option<(Instant, String)>>, String> {
        let pause = seam::timeout(REPLY_TIMEOUT, self.0.lock()).await;
        let pause = pause.ok_or("the mail server has not answered the logins of other rules")?;
        if let Some((until, error)) = &*pause
            && seam::clock::instant() < *until
        {
            return Err(error.clone());
        }
        Ok(pause)
    }
}

pub struct Login<'a> {
    pub user: &'a str,
    /// A password, or an access token.
    pub secret: &'a str,
    pub is_token: bool,
    pub pause: &'a LoginPause,
}

impl Login<'_> {
    /// `features` is the reply to `EHLO`.
    pub(super) async fn send(&self, session: &mut Session, features: &Reply) -> Result<(), Refusal> {
        let (method, mut responses) = self.choose(&features.extension("AUTH").unwrap_or_default())?;
        let encoded_secret = responses.last().cloned().unwrap_or_default();
        let mut command = format!("AUTH {method}");
        if responses.len() == 1 && command.len() + encoded_secret.len() < COMMAND_BYTES {
            command = format!("{command} {}", responses.remove(0));
        }
        // XOAUTH2 describes a failure in a further challenge, and gives the code after an empty response.
        responses.push(String::new());
        let mut pause = self.pause.lock().await?;
        let mut reply = session.ask(&command).await?;
        for response in responses {
            if reply.0.starts_with('3') {
                reply = session.ask(&response).await?;
            }
        }
        let Err(error) = reply.require('2', "the login") else { return Ok(()) };
        let mut error = error.replace(&encoded_secret, "***").replace(self.secret, "***");
        if reply.0.starts_with('5') {
            error = format!("these credentials are tried only every {} minutes: {error}", PAUSE.as_secs() / 60);
            *pause = Some((seam::clock::instant() + PAUSE, error.clone()));
        }
        Err(error.into())
    }

    /// Returns one of the offered methods, and the responses to its challenges.
    fn choose(&self, offered: &[String]) -> Result<(&'static str, Vec<String>), String> {
        let Self { user, secret, is_token, .. } = *self;
        let offers = |method: &str| offered.iter().any(|other| other == method);
        let advice = match is_token {
            true if offers("XOAUTH2") => {
                return Ok(("XOAUTH2", vec![STANDARD.encode(format!("user={user}\x01auth=Bearer {secret}\x01\x01"))]));
            }
            false if offers("PLAIN") => return Ok(("PLAIN", vec![STANDARD.encode(format!("\0{user}\0{secret}"))])),
            false if offers("LOGIN") => return Ok(("LOGIN", vec![STANDARD.encode(user), STANDARD.encode(secret)])),
            _ if offered.is_empty() => {
                return Err("the mail server offers no login; use its submission port, or send without one".to_owned());
            }
            true => "`oauth2` needs XOAUTH2",
            false if offers("XOAUTH2") => "set `oauth2` instead of `password`",
            false => "a password needs PLAIN or LOGIN",
        };
        let offered = offered.join(", ").replace(char::is_control, " ");
        Err(format!("the mail server offers a login only by {offered}; {advice}"))
    }
}
