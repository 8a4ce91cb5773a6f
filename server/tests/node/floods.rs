//! Tests HTTP/2 frame floods, which cost a server more than the sender.

use std::net::SocketAddr;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::common::{self, http, within};

/// The number of frames in a flood.
const FLOOD_FRAMES: u32 = 5000;
/// Frame types (RFC 9113, section 6).
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RESET: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const CONTINUATION: u8 = 9;
/// `HEADERS` flags: for a complete request, and for a request whose body follows.
const END_HEADERS_AND_STREAM: u8 = 5;
const END_HEADERS: u8 = 4;
/// `GET /livez`, encoded with HPACK (RFC 7541).
const REQUEST: &[u8] = b"\x82\x86\x04\x06/livez\x01\x09localhost";

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = (payload.len() as u32).to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

async fn connect(api: SocketAddr) -> TcpStream {
    let mut stream = TcpStream::connect(api).await.unwrap();
    let preface = [&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &frame(SETTINGS, 0, 0, b"")].concat();
    stream.write_all(&preface).await.unwrap();
    stream
}

/// Sends the frames, and returns what the node sends until it closes the connection.
async fn flood(api: SocketAddr, frames: &[u8]) -> String {
    let mut stream = connect(api).await;
    // The node may close the connection before it has read all frames.
    let _ = stream.write_all(frames).await;
    let mut received = Vec::new();
    let _ = within("the connection is closed", stream.read_to_end(&mut received)).await;
    String::from_utf8_lossy(&received).into_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_frame_flood_closes_the_connection() {
    let node = common::single_node(|_| {}).await;
    let api = node.api_address().unwrap();
    let requests = |number: u32| {
        let stream = 2 * number + 1;
        [frame(HEADERS, END_HEADERS_AND_STREAM, stream, REQUEST), frame(RESET, 0, stream, &[0, 0, 0, 8])].concat()
    };
    let post = [&b"\x83"[..], &REQUEST[1..]].concat();
    let after = |first: Vec<u8>, kind: u8| [first, frame(kind, 0, 1, b"").repeat(FLOOD_FRAMES as usize)].concat();
    for (frames, reason) in [
        ((0..FLOOD_FRAMES).flat_map(requests).collect::<Vec<u8>>(), "too_many_resets"),
        (after(frame(HEADERS, 0, 1, REQUEST), CONTINUATION), "too_many_continuations"),
        (after(frame(HEADERS, END_HEADERS, 1, &post), DATA), "too_many_data_frames"),
    ] {
        let received = flood(api, &frames).await;
        assert!(received.contains(reason), "{reason}: {received:?}");
        assert_eq!(http::send(api, "GET", "/livez", &[], b"").await.status, 200, "after {reason}");
    }
    node.shutdown(common::DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn ping_and_settings_floods_do_not_block_other_clients() {
    let node = common::single_node(|_| {}).await;
    let api = node.api_address().unwrap();
    for (kind, payload) in [(SETTINGS, &b""[..]), (PING, &[7; 8][..])] {
        let frames = frame(kind, 0, 0, payload).repeat(FLOOD_FRAMES as usize);
        // A client that reads the acknowledgements can flood forever. The node stops reading from one that does not.
        for reads_acks in [true, false] {
            let (mut acks, mut stream) = connect(api).await.into_split();
            let flooding = async { while stream.write_all(&frames).await.is_ok() {} };
            let reading = async {
                let mut buffer = [0; 4096];
                while reads_acks && acks.read(&mut buffer).await.is_ok_and(|bytes| bytes > 0) {}
            };
            let others = async {
                for _ in 0..50 {
                    assert_eq!(http::send(api, "GET", "/livez", &[], b"").await.status, 200);
                }
            };
            let flooded = async {
                tokio::join!(flooding, reading);
                std::future::pending::<()>().await
            };
            tokio::select! {
                () = flooded => {}
                () = within("others are served", others) => {}
            }
        }
    }
    node.shutdown(common::DRAIN).await.unwrap();
}
