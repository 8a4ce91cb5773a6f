//! Sends one plain-text mail over SMTP (RFC 5321), with STARTTLS and a login.
//!
//! It uses the connections of webhooks, so the same network rules and certificates apply. No text of a task can end a
//! header or the mail, because everything outside printable ASCII is encoded.

use std::io;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use campanile_model::{AlertMail, Timestamp};
use http::Uri;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};

use super::connect::{Connector, Io};
use super::refusal::Refusal;

const MAX_REPLY_BYTES: u64 = 16 << 10;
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
    pub password: Option<String>,
    /// The same when the mail is repeated.
    pub id: &'a str,
    pub subject: String,
    pub text: String,
    pub date: Timestamp,
}

fn broken(error: io::Error) -> Refusal {
    format!("cannot talk to the mail server: {}", super::root_cause(&error)).into()
}

impl Mail<'_> {
    pub async fn send(&self, connector: &Connector, url: &str) -> Result<(), Refusal> {
        let MailServer { host, port, is_secure } = MailServer::parse(url)?;
        let mut stream: Box<dyn Io> = Box::new(connector.open(&host, &format!("{host}:{port}")).await.map_err(broken)?);
        if is_secure {
            stream = connector.start_tls(&host, stream).await.map_err(broken)?;
        }
        let mut session = Session(BufReader::new(stream));
        session.reply("the connection").await?;
        let hello = format!("EHLO {}", self.domain());
        let mut features = session.ask("the greeting", &hello).await?.to_ascii_uppercase();
        if !is_secure && !self.settings.plaintext {
            if !features.contains("STARTTLS") {
                return Err("the mail server does not offer STARTTLS; to send without TLS, set `plaintext`"
                    .to_owned()
                    .into());
            }
            session.ask("STARTTLS", "STARTTLS").await?;
            // This drops whatever the server has sent after its reply, which TLS did not protect.
            session =
                Session(BufReader::new(connector.start_tls(&host, session.0.into_inner()).await.map_err(broken)?));
            features = session.ask("the greeting", &hello).await?.to_ascii_uppercase();
        }
        if let Some((user, password)) = self.settings.username.as_ref().zip(self.password.as_ref()) {
            session.log_in(&features, user, password).await?;
        }
        session.ask("the sender", &format!("MAIL FROM:<{}>", self.settings.from)).await?;
        let mut refused = Vec::new();
        let mut deferred = Vec::new();
        for recipient in &self.settings.to {
            if let Err(refusal) = session.ask(recipient, &format!("RCPT TO:<{recipient}>")).await {
                deferred.extend((!refusal.is_final).then(|| recipient.clone()));
                refused.push(refusal);
            }
        }
        if refused.len() == self.settings.to.len() {
            return Err(Refusal { is_final: false, ..refused.swap_remove(0) });
        }
        session.ask("the mail", "DATA").await?;
        session.ask("the mail", &format!("{}\r\n.", self.encode())).await?;
        // The mail has been accepted, whatever happens to the connection.
        drop(session.0.write_all(b"QUIT\r\n").await);
        // The others must not get the mail again.
        refused.pop().map_or(Ok(()), |refusal| Err(Refusal { is_final: true, deferred, ..refusal }))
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
    let (mut encoded, mut column) = (String::new(), 0);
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

struct Session(BufReader<Box<dyn Io>>);

impl Session {
    /// Sends a command, and returns the text of a positive reply. `what` names the command in an error.
    async fn ask(&mut self, what: &str, command: &str) -> Result<String, Refusal> {
        self.0.write_all(format!("{command}\r\n").as_bytes()).await.map_err(broken)?;
        self.0.flush().await.map_err(broken)?;
        self.reply(what).await
    }

    async fn reply(&mut self, what: &str) -> Result<String, Refusal> {
        let (mut reader, mut reply) = ((&mut self.0).take(MAX_REPLY_BYTES), Vec::new());
        loop {
            let start = reply.len();
            reader.read_until(b'\n', &mut reply).await.map_err(broken)?;
            let text = String::from_utf8_lossy(&reply);
            match reply[start..] {
                [_, _, _, b'-', .., b'\n'] => {}
                [b'2' | b'3', b'0'..=b'9', b'0'..=b'9', .., b'\n'] => return Ok(text.into_owned()),
                [class @ (b'4' | b'5'), b'0'..=b'9', b'0'..=b'9', ..] => {
                    let error =
                        format!("the mail server refused {what}: {}", text.replace(char::is_control, " ").trim());
                    return Err(Refusal {
                        is_final: class == b'5' && (what == "the mail" || what.contains('@')),
                        ..error.into()
                    });
                }
                _ => return Err("the server closed the connection, or does not speak SMTP".to_owned().into()),
            }
        }
    }

    async fn log_in(&mut self, features: &str, user: &str, password: &str) -> Result<(), Refusal> {
        let methods = features.lines().find(|line| line.get(4..8) == Some("AUTH")).unwrap_or_default();
        let steps = if methods.contains("LOGIN") && !methods.contains("PLAIN") {
            vec!["AUTH LOGIN".to_owned(), STANDARD.encode(user), STANDARD.encode(password)]
        } else {
            vec![format!("AUTH PLAIN {}", STANDARD.encode(format!("\0{user}\0{password}")))]
        };
        for step in steps {
            self.ask("the login", &step).await?;
        }
        Ok(())
    }
}
