//! Long-lived bodies, split into length-prefixed frames.
//!
//! The reader checks the length of every frame before it buffers it, and can time out on a silent peer.

use std::io;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use campanile_model::{Level, codec};
use futures::Stream;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Frame, Incoming};
use openraft::raft::{AppendEntriesRequest, AppendError};

use super::channel::Body;
use super::wire::{AppendHead, AppendResponse};
use crate::encoding::{self, StoredVote};
use crate::types::{LogId, TypeConfig};
use campanile_seam::{self as seam};

/// The maximum size of a frame, which holds one snapshot chunk or one append request. The log's read limit bounds a
/// request, but a single entry may be as large as a proposal.
pub const MAX_FRAME_BYTES: usize = 16 << 20;

pub type AppendRequest = AppendEntriesRequest<TypeConfig>;
pub type AppendResult = Result<Option<LogId>, AppendError<TypeConfig>>;

fn invalid(message: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}

/// A body made of frames.
pub fn body(frames: impl Stream<Item = io::Result<Bytes>> + Send + 'static) -> Body {
    use futures::StreamExt;
    StreamBody::new(frames.map(|bytes| bytes.map(Frame::data))).boxed_unsync()
}

/// Reads the frames of a body.
pub struct FrameReader {
    body: Incoming,
    buffer: BytesMut,
}

impl FrameReader {
    pub fn new(body: Incoming) -> Self {
        Self { body, buffer: BytesMut::new() }
    }

    /// The next frame; `None` at the end of the body. A body that ends inside a frame is an error.
    pub async fn next(&mut self) -> io::Result<Option<Bytes>> {
        loop {
            if let Some(frame) = self.take()? {
                return Ok(Some(frame));
            }
            match self.body.frame().await {
                Some(Ok(frame)) => {
                    if let Ok(data) = frame.into_data() {
                        self.buffer.extend_from_slice(&data);
                    }
                }
                Some(Err(error)) => return Err(io::Error::new(io::ErrorKind::ConnectionReset, error)),
                None if self.buffer.is_empty() => return Ok(None),
                None => return Err(io::ErrorKind::UnexpectedEof.into()),
            }
        }
    }

    /// Like [`Self::next`], but fails after `idle` without a frame.
    pub async fn next_within(&mut self, idle: Duration) -> io::Result<Option<Bytes>> {
        match seam::timeout(idle, self.next()).await {
            Some(result) => result,
            None => Err(io::Error::new(io::ErrorKind::TimedOut, format!("no frame within {idle:?}"))),
        }
    }

    fn take(&mut self) -> io::Result<Option<Bytes>> {
        let Some(length) = self.buffer.first_chunk::<4>() else { return Ok(None) };
        let length = u32::from_be_bytes(*length) as usize;
        if length > MAX_FRAME_BYTES {
            return Err(invalid(format!("frame of {length} bytes, more than {MAX_FRAME_BYTES}")));
        }
        if self.buffer.len() < 4 + length {
            return Ok(None);
        }
        self.buffer.advance(4);
        Ok(Some(self.buffer.split_to(length).freeze()))
    }
}

/// Builds a frame: the length, then the bytes that `fill` writes.
pub fn frame(fill: impl FnOnce(&mut Vec<u8>)) -> Bytes {
    let mut out = vec![0; 4];
    fill(&mut out);
    let length = (out.len() - 4) as u32;
    out[..4].copy_from_slice(&length.to_be_bytes());
    out.into()
}

/// Frames an append request: the head, then the length-prefixed records in their log encoding.
pub fn encode_append(request: &AppendRequest, level: Level) -> Bytes {
    let head = AppendHead {
        vote: StoredVote::from(&request.vote),
        prev: request.prev_log_id.map(Into::into),
        commit: request.leader_commit.map(Into::into),
    };
    frame(|out| {
        put_sized(out, |out| codec::encode_into(&head, level, out));
        for entry in &request.entries {
            put_sized(out, |out| encoding::encode_record(entry, level, out));
        }
    })
}

fn put_sized(out: &mut Vec<u8>, fill: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    out.put_u32(0);
    fill(out);
    let length = (out.len() - start - 4) as u32;
    out[start..start + 4].copy_from_slice(&length.to_be_bytes());
}

fn take_sized(bytes: &mut Bytes) -> io::Result<Bytes> {
    if bytes.len() < 4 {
        return Err(invalid("append request is truncated"));
    }
    let length = bytes.get_u32() as usize;
    if bytes.len() < length {
        return Err(invalid("append request is truncated"));
    }
    Ok(bytes.split_to(length))
}

pub fn decode_append(mut bytes: Bytes) -> io::Result<AppendRequest> {
    let head: AppendHead = codec::decode(&take_sized(&mut bytes)?).map_err(invalid)?;
    let mut entries = Vec::new();
    while !bytes.is_empty() {
        // Copy the record. A slice in the log cache would keep the whole frame's buffer alive.
        let record = Bytes::copy_from_slice(&take_sized(&mut bytes)?);
        entries.push(encoding::decode_record(record).map_err(invalid)?);
    }
    Ok(AppendRequest {
        vote: head.vote.into(),
        prev_log_id: head.prev.map(Into::into),
        leader_commit: head.commit.map(Into::into),
        entries,
    })
}

pub fn encode_response(result: &AppendResult, level: Level) -> Bytes {
    let response = match result {
        Ok(matched) => AppendResponse::Matched(matched.map(Into::into)),
        // The hint only saves probes, and the message has no room for it.
        Err(AppendError::Conflict { log_id, hint: _ }) => AppendResponse::Conflict((*log_id).into()),
        Err(AppendError::HigherVote(vote)) => AppendResponse::HigherVote(StoredVote::from(vote)),
    };
    frame(|out| codec::encode_into(&response, level, out))
}

pub fn decode_response(bytes: &[u8]) -> io::Result<AppendResult> {
    Ok(match codec::decode(bytes).map_err(invalid)? {
        AppendResponse::Matched(matched) => Ok(matched.map(Into::into)),
        AppendResponse::Conflict(at) => Err(AppendError::Conflict { log_id: at.into(), hint: None }),
        AppendResponse::HigherVote(vote) => Err(AppendError::HigherVote(vote.into())),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Content, Entry, log_id};
    use campanile_model::Timestamp;
    use openraft::EntryPayload;

    #[test]
    fn append_requests_round_trip_and_corruption_is_rejected() {
        let request = AppendRequest {
            vote: StoredVote { term: 4, node: 2, committed: true }.into(),
            prev_log_id: Some(log_id(3, 9)),
            leader_commit: None,
            entries: (10..13).map(|index| Entry { log_id: log_id(4, index), payload: EntryPayload::Blank }).collect(),
        };
        let framed = encode_append(&request, Level::FIRST);
        let read = decode_append(framed.slice(4..)).unwrap();
        assert_eq!((read.vote, read.prev_log_id, read.entries.len()), (request.vote, request.prev_log_id, 3));
        for cut in 4..framed.len() - 1 {
            // A cut between records yields a shorter request, which the log's own checks catch. Any other cut is
            // rejected.
            if let Ok(read) = decode_append(framed.slice(4..cut)) {
                assert!(read.entries.len() < 3);
            }
        }
        let mut damaged = framed.to_vec();
        *damaged.last_mut().unwrap() ^= 1;
        assert!(decode_append(Bytes::from(damaged).slice(4..)).is_err());
    }

    #[test]
    fn a_decoded_entry_does_not_keep_its_frame_alive() {
        let content = campanile_model::Entry { time: Timestamp::default(), commands: Vec::new() };
        let payload = || EntryPayload::Normal(Content::new(&content, Level::FIRST));
        let request = AppendRequest {
            vote: StoredVote { term: 4, node: 2, committed: true }.into(),
            prev_log_id: None,
            leader_commit: None,
            entries: (10..13).map(|index| Entry { log_id: log_id(4, index), payload: payload() }).collect(),
        };
        let framed = encode_append(&request, Level::FIRST);
        for entry in decode_append(framed.slice(4..)).unwrap().entries {
            let EntryPayload::Normal(proposal) = entry.payload else { panic!("a proposal was sent") };
            assert!(proposal.bytes().is_unique());
        }
    }
}
