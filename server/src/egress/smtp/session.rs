//! Sends the commands of SMTP, and reads and classifies their replies.

use std::io;
use std::time::Duration;

use campanile_seam as seam;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};

use crate::egress::connect::Io;
use crate::egress::{Refusal, root_cause};

const MAX_REPLY_BYTES: u64 = 16 << 10;
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(60);
/// A server that has the whole mail may deliver it, so giving up early makes copies (RFC 5321, section 4.5.3.2.6).
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(600);

/// Enhanced status codes for a limit on sending, a full mailbox or server, and too many recipients.
const QUOTA_CODES: [&str; 7] = ["5.4.5", "5.1.90", "5.7.232", "5.7.233", "5.2.2", "5.3.1", "5.5.3"];
/// Many servers report a quota under a general code.
const QUOTA_WORDS: [&str; 6] =
    ["quota", "rate limit", "ratelimit", "sending limit", "too many messages", "too many recipients"];
/// Enhanced status codes for a mail that is too large.
const SIZE_CODES: [&str; 2] = ["5.2.3", "5.3.4"];

pub(super) fn broken(error: io::Error) -> Refusal {
    format!("cannot talk to the mail server: {}", root_cause(&error)).into()
}

/// All lines of a reply, each with its code.
pub(super) struct Reply(pub String);

impl Reply {
    /// Fails unless the code starts with the digit `class`. `what` names the command in the error.
    pub fn require(&self, class: char, what: &str) -> Result<(), String> {
        if self.0.starts_with(class) {
            return Ok(());
        }
        Err(format!("the mail server refused {what}: {}", self.0.replace(char::is_control, " ").trim()))
    }

    /// Like [`Self::require`], for a recipient or the mail itself. Only those can be refused for good: other refusals
    /// end when the rule or the server is corrected.
    pub fn verdict(&self, class: char, what: &str) -> Result<(), Refusal> {
        let is_final = self.0.starts_with('5') && !self.is_about_quota();
        self.require(class, what).map_err(|error| Refusal { is_final, ..error.into() })
    }

    fn is_about_quota(&self) -> bool {
        let text = self.0.get(4..).unwrap_or_default().to_ascii_lowercase();
        // A reply may repeat an address, whose words mean nothing.
        let words: Vec<&str> = text.split_whitespace().filter(|word| !word.contains('@')).collect();
        let code = words.first().copied().unwrap_or_default();
        let phrase = words.join(" ");
        let names_quota = QUOTA_WORDS.into_iter().any(|word| phrase.contains(word));
        QUOTA_CODES.contains(&code) || (names_quota && !SIZE_CODES.contains(&code))
    }

    /// Returns the parameters of an extension in upper case, if this reply to `EHLO` offers it.
    pub fn extension(&self, name: &str) -> Option<Vec<String>> {
        let mut found: Option<Vec<String>> = None;
        for line in self.0.lines().skip(1) {
            // Old servers write `AUTH=LOGIN`.
            let mut words = line.get(4..).unwrap_or_default().trim().split([' ', '=']);
            if words.next().is_some_and(|word| word.eq_ignore_ascii_case(name)) {
                found.get_or_insert_default().extend(words.map(str::to_ascii_uppercase));
            }
        }
        found
    }
}

/// A connection to a mail server. It must not be used after an error, because a late reply would answer the next command.
pub(super) struct Session {
    stream: BufReader<Box<dyn Io>>,
    timeout: Duration,
}

impl Session {
    pub fn new(stream: Box<dyn Io>) -> Self {
        Self { stream: BufReader::new(stream), timeout: REPLY_TIMEOUT }
    }

    /// Drops whatever the server has sent after its last reply, which TLS would not have protected.
    pub fn into_stream(self) -> Box<dyn Io> {
        self.stream.into_inner()
    }

    pub async fn ask(&mut self, command: &str) -> Result<Reply, Refusal> {
        self.write(command).await?;
        self.reply().await
    }

    /// Sends the text of a mail after `DATA`, waits for the server to confirm it, and ends the session.
    pub async fn finish(mut self, text: &str) -> Result<(), Refusal> {
        self.write(&format!("{text}\r\n.")).await?;
        let unknown = |refusal: Refusal| format!("the mail was sent, but not confirmed: {}", refusal.error);
        let reply = self.reply_within(CONFIRMATION_TIMEOUT).await.map_err(unknown)?;
        // The reply stands, whatever happens to the connection.
        drop(self.write("QUIT").await);
        reply.verdict('2', "the mail")
    }

    async fn write(&mut self, line: &str) -> Result<(), Refusal> {
        let bytes = format!("{line}\r\n").into_bytes();
        let stream = &mut self.stream;
        let write = async move {
            stream.write_all(&bytes).await?;
            stream.flush().await
        };
        seam::timeout(self.timeout, write).await.unwrap_or_else(|| Err(io::ErrorKind::TimedOut.into())).map_err(broken)
    }

    pub async fn reply(&mut self) -> Result<Reply, Refusal> {
        self.reply_within(self.timeout).await
    }

    async fn reply_within(&mut self, timeout: Duration) -> Result<Reply, Refusal> {
        let reply = seam::timeout(timeout, self.read()).await;
        reply.ok_or_else(|| format!("the mail server has not answered within {} s", timeout.as_secs()))?
    }

    async fn read(&mut self) -> Result<Reply, Refusal> {
        let mut reader = (&mut self.stream).take(MAX_REPLY_BYTES);
        let mut reply = Vec::new();
        loop {
            let start = reply.len();
            reader.read_until(b'\n', &mut reply).await.map_err(broken)?;
            match reply[start..] {
                [_, _, _, b'-', .., b'\n'] => {}
                [b'2'..=b'5', b'0'..=b'9', b'0'..=b'9', .., b'\n'] => {
                    return Ok(Reply(String::from_utf8_lossy(&reply).into_owned()));
                }
                _ => return Err("the server closed the connection, or does not speak SMTP".to_owned().into()),
            }
        }
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    #[test]
    fn only_a_5xx_reply_that_is_about_no_quota_is_final() {
        for (text, is_final) in [
            ("450 4.2.0 Greylisted", false),
            ("550-5.4.5 Enough\r\n550 5.4.5 for today", false),
            ("554 5.2.0 STOREDRV.Submission.Exception:SubmissionQuotaExceededException", false),
            ("552 Too many recipients", false),
            ("552 5.3.4 The message exceeds the size quota", true),
            ("550 5.1.1 <quota@example.com>: User unknown", true),
            ("554", true),
        ] {
            assert_eq!(Reply(text.to_owned()).verdict('2', "it").unwrap_err().is_final, is_final, "{text}");
        }
    }

    #[test]
    fn extensions_are_whole_words_after_the_first_line() {
        let reply = Reply("250-starttls hello\r\n250-auth xoauth2 PLAIN-CLIENTTOKEN\r\n250 AUTH=LOGIN\r\n".to_owned());
        assert_eq!(reply.extension("AUTH").unwrap(), ["XOAUTH2", "PLAIN-CLIENTTOKEN", "LOGIN"]);
        assert_eq!(reply.extension("STARTTLS"), None);
    }

    #[tokio::test]
    async fn a_confirmation_may_take_longer_than_other_replies() {
        let (client, mut server) = tokio::io::duplex(1024);
        let mut session = Session { timeout: Duration::from_millis(1), ..Session::new(Box::new(client)) };
        assert!(session.reply().await.is_err());
        let confirm = async {
            seam::clock::sleep(Duration::from_millis(50)).await;
            server.write_all(b"250 OK\r\n").await.unwrap();
        };
        futures::future::join(session.finish("text"), confirm).await.0.unwrap();
    }
}
