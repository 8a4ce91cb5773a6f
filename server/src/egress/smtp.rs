//! Sends one plain-text mail over SMTP (RFC 5321), with STARTTLS and a login.
//!
//! It uses the connections of webhooks, so the same network rules and certificates apply. No text of a task can end a
//! header or the mail, because everything outside printable ASCII is encoded.

mod login;
mod session;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use campanile_model::{AlertMail, Timestamp};
use http::Uri;

pub use self::login::{Login, LoginPause};
use self::session::{Reply, Session, broken};
use super::connect::{Connector, Io};
use super::refusal::{Refusal, Refusals};

/// The longest line of an encoded text, and the most bytes of a subject in one encoded word.
const LINE_BYTES: usize = 72;
const WORD_BYTES: usize = 42;

pub struct MailServer {
    host: String,
    port: u16,
    /// Whether the connection starts with TLS.
    pub is_secure: bool,
}

impl MailServer {
    pub fn parse(url: &str) -> Result<Self, String> {
        let parse = || {
            let uri: Uri = url.parse().ok()?;
            let is_secure = ["smtp", "smtps"].iter().position(|scheme| uri.scheme_str() == Some(scheme))? == 1;
            let authority = uri.authority().filter(|_| uri.path_and_query().is_none_or(|rest| rest == "/"))?;
            let host = authority.host().to_owned();
            let port =
                if authority.as_str() == host { if is_secure { 465 } else { 587 } } else { authority.port_u16()? };
            (!authority.as_str().contains('@')).then_some(Self { host, port, is_secure })
        };
        parse().ok_or_else(|| "a mail server is smtp://HOST:PORT or smtps://HOST:PORT, without a login".to_owned())
    }

    /// Returns the host and the port as a webhook's URL, which is what the hosts of a secret are compared with.
    pub fn origin(&self) -> String {
        format!("https://{}:{}", self.host, self.port)
    }
}

pub struct Mail<'a> {
    pub settings: &'a AlertMail,
    /// The recipients of this copy. Its `To` header names all of the rule's.
    pub to: &'a [String],
    /// The same when the mail is repeated.
    pub id: &'a str,
    pub subject: String,
    pub text: String,
    pub date: Timestamp,
    /// A test logs in even during a [`LoginPause`], to show whether a correction at the server has worked.
    pub is_test: bool,
}

impl Mail<'_> {
    /// Returns the recipients for whom the server has not taken the mail. An error applies to all.
    pub async fn send(
        &self,
        connector: &Connector,
        server: &MailServer,
        login: Option<&Login<'_>>,
    ) -> Result<Refusals, Refusal> {
        let (mut session, features) = self.connect(connector, server).await?;
        if let Some(login) = login {
            login.send(&mut session, &features).await?;
        }
        session.ask(&format!("MAIL FROM:<{}>", self.settings.from)).await?.require('2', "the sender")?;
        let mut accepted = Vec::new();
        let mut refusals = Refusals::new();
        for recipient in self.to {
            match session.ask(&format!("RCPT TO:<{recipient}>")).await?.verdict('2', recipient) {
                Ok(()) => accepted.push(recipient.clone()),
                Err(refusal) => refusals.push((recipient.clone(), refusal)),
            }
        }
        // A server also refuses every recipient if it objects to the client, which can be corrected.
        if refusals.len() == self.settings.to.len() {
            return Err(with_ehlo_advice(refusals.swap_remove(0).1.error).into());
        }
        if !accepted.is_empty()
            && let Err(refusal) = self.transfer(session).await
        {
            refusals.extend(refusal.of_each(&accepted));
        }
        Ok(refusals)
    }

    /// Opens a session, and returns it with the server's features.
    async fn connect(&self, connector: &Connector, server: &MailServer) -> Result<(Session, Reply), Refusal> {
        let MailServer { host, port, .. } = server;
        let mut stream: Box<dyn Io> = Box::new(connector.open(host, &format!("{host}:{port}")).await.map_err(broken)?);
        if server.is_secure {
            stream = connector.start_tls(host, stream).await.map_err(broken)?;
        }
        let mut session = Session::new(stream);
        session.reply().await?.require('2', "the connection")?;
        let mut features = self.greet(&mut session).await?;
        if !server.is_secure && !self.settings.plaintext {
            if features.extension("STARTTLS").is_none() {
                let error = "the mail server does not offer STARTTLS; to send without TLS and a login, set \
                             `plaintext` (--mail-plaintext)";
                return Err(error.to_owned().into());
            }
            session.ask("STARTTLS").await?.require('2', "STARTTLS")?;
            session = Session::new(connector.start_tls(host, session.into_stream()).await.map_err(broken)?);
            features = self.greet(&mut session).await?;
        }
        Ok((session, features))
    }

    async fn greet(&self, session: &mut Session) -> Result<Reply, Refusal> {
        let name = self.settings.ehlo.as_deref().unwrap_or(self.domain());
        let features = session.ask(&format!("EHLO {name}")).await?;
        features.require('2', "EHLO").map_err(with_ehlo_advice)?;
        Ok(features)
    }

    async fn transfer(&self, mut session: Session) -> Result<(), Refusal> {
        session.ask("DATA").await?.verdict('3', "the mail")?;
        session.finish(&self.encode()).await
    }

    fn domain(&self) -> &str {
        self.settings.from.rsplit('@').next().unwrap_or_default()
    }

    fn encode(&self) -> String {
        let date = self.date.to_jiff().unwrap_or_default().strftime("%a, %d %b %Y %H:%M:%S +0000");
        let lines = [
            format!("From: {}", self.settings.from),
            format!("To: {}", self.settings.to.join(",\r\n ")),
            format!("Subject: {}", encode_subject(&self.subject)),
            format!("Date: {date}"),
            format!("Message-ID: <{}@{}>", self.id, self.domain()),
            "Auto-Submitted: auto-generated\r\nMIME-Version: 1.0\r\nContent-Type: text/plain; charset=utf-8".to_owned(),
            "Content-Transfer-Encoding: quoted-printable\r\n".to_owned(),
        ];
        lines.into_iter().chain(self.text.lines().map(encode_line)).collect::<Vec<_>>().join("\r\n")
    }
}

/// Names the setting in an error about the greeting. Postfix reports such an error only for the recipients.
fn with_ehlo_advice(error: String) -> String {
    let text = error.to_ascii_uppercase();
    if text.contains(" HELO") || text.contains(" EHLO") {
        format!("{error}; set `ehlo` to a name that the server accepts")
    } else {
        error
    }
}

/// Encodes a subject as RFC 2047 says, unless it is plain.
fn encode_subject(mut subject: &str) -> String {
    if subject.bytes().all(|byte| byte.is_ascii_graphic() || byte == b' ') && !subject.contains("=?") {
        return subject.to_owned();
    }
    let mut words = Vec::new();
    while !subject.is_empty() {
        let (word, rest) = subject.split_at(subject.floor_char_boundary(WORD_BYTES));
        words.push(format!("=?utf-8?B?{}?=", STANDARD.encode(word)));
        subject = rest;
    }
    words.join("\r\n ")
}

/// Encodes a line as quoted-printable. No line of the result starts with a dot, which could end the mail.
fn encode_line(line: &str) -> String {
    let mut encoded = String::new();
    let mut column = 0;
    for (position, byte) in line.bytes().enumerate() {
        if column >= LINE_BYTES {
            encoded.push_str("=\r\n");
            column = 0;
        }
        let is_plain = match byte {
            b'.' => column > 0,
            b' ' => position + 1 < line.len(),
            _ => byte.is_ascii_graphic() && byte != b'=',
        };
        let text = if is_plain { char::from(byte).to_string() } else { format!("={byte:02X}") };
        column += text.len();
        encoded.push_str(&text);
    }
    encoded
}
