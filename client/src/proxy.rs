//! A forward proxy. Its credentials must never reach a node, an error or a log.

use std::fmt;
use std::io;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::header::{CACHE_CONTROL, CONNECTION, PROXY_AUTHORIZATION};
use http::uri::Authority;
use http::{HeaderMap, HeaderValue, StatusCode};
use percent_encoding::percent_decode_str;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::error::{Error, Result};

/// What a tunnel gets on top of the connect timeout, because the proxy first looks the node's name up.
pub(crate) const TUNNEL_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_HEAD_BYTES: usize = 100 << 10;

#[derive(Clone)]
pub(crate) struct Proxy {
    /// `host:port`.
    pub address: String,
    authorization: Option<HeaderValue>,
}

impl fmt::Debug for Proxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.address)
    }
}

impl Proxy {
    pub fn parse(url: &str) -> Result<Self> {
        let invalid = || Error::invalid("the proxy must be http://[user:password@]host[:port], also for https nodes");
        let (scheme, rest) = url.trim().split_once("://").unwrap_or(("http", url.trim()));
        let (credentials, host) = rest.rsplit_once('@').unwrap_or(("", rest));
        let authority: Authority = host.trim_end_matches('/').parse().map_err(|_| invalid())?;
        let port = if authority.as_str() == authority.host() { 80 } else { authority.port_u16().unwrap_or(0) };
        if !scheme.eq_ignore_ascii_case("http") || authority.host().is_empty() || port == 0 {
            return Err(invalid());
        }
        let authorization = (!credentials.is_empty()).then(|| basic(credentials));
        Ok(Self { address: format!("{}:{port}", authority.host()), authorization })
    }

    /// Completes a plain HTTP request, which the proxy itself reads. By default, proxies allow tunnels only for TLS.
    pub fn add_headers(&self, headers: &mut HeaderMap) {
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache, no-store"));
        headers.insert(CONNECTION, HeaderValue::from_static("close"));
        if let Some(authorization) = &self.authorization {
            headers.insert(PROXY_AUTHORIZATION, authorization.clone());
        }
    }

    /// Turns a connection to the proxy into one to `target`, which is `host:port`.
    pub async fn tunnel(&self, socket: &mut TcpStream, target: &str) -> io::Result<()> {
        let authorization = self.authorization.as_ref().and_then(|value| value.to_str().ok());
        let authorization = authorization.map(|value| format!("Proxy-Authorization: {value}\r\n")).unwrap_or_default();
        let request = format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n{authorization}\r\n");
        socket.write_all(request.as_bytes()).await?;
        socket.flush().await?;
        let not_http = || io::Error::other("the proxy gave no HTTP response to CONNECT");
        let mut head: Vec<u8> = Vec::new();
        // Whatever follows the head belongs to the node.
        while !head.ends_with(b"\n\r\n") && !head.ends_with(b"\n\n") {
            if head.len() == MAX_HEAD_BYTES {
                return Err(not_http());
            }
            head.push(socket.read_u8().await.map_err(|_| not_http())?);
        }
        let status = head.get(9..12).filter(|_| head.starts_with(b"HTTP/1."));
        let status = status.and_then(|digits| StatusCode::from_bytes(digits).ok()).ok_or_else(not_http)?;
        if status.is_success() { Ok(()) } else { Err(io::Error::other(refusal(status))) }
    }
}

/// Describes a response with which the proxy has passed nothing on.
pub(crate) fn refusal(status: StatusCode) -> String {
    let advice = match status.as_u16() {
        401 | 407 => "; check the user and the password in its URL",
        403 => "; it must allow CONNECT to this host and port",
        _ => "",
    };
    format!("the proxy answered {}{advice}", status.as_u16())
}

fn basic(credentials: &str) -> HeaderValue {
    let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
    let decoded: Vec<u8> = percent_decode_str(&format!("{user}:{password}")).collect();
    let mut value = HeaderValue::from_str(&format!("Basic {}", STANDARD.encode(decoded))).expect("base64 is ASCII");
    value.set_sensitive(true);
    value
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_decoded_and_never_shown() {
        let proxy = Proxy::parse("http://a:b%40c@[::1]:3128/").unwrap();
        assert_eq!(format!("{proxy:?}"), "[::1]:3128");
        assert_eq!(proxy.authorization.unwrap(), "Basic YTpiQGM=");
        assert_eq!(Proxy::parse("proxy").unwrap().address, "proxy:80");
        for bad in ["", "socks5://a:hush@p:1", "https://a:hush@p", "http://a:hush", "a:hush@p:0", "a:hush@p/path"] {
            assert!(!Proxy::parse(bad).unwrap_err().to_string().contains("hush"), "{bad}");
        }
    }
}
