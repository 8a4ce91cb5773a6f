//! Distance between simulated machines. madsim has one latency for all links, so the reader of a connection holds back
//! what has arrived.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep};

const READ_BYTES: usize = 4096;

thread_local! {
    static ROUND_TRIPS: RefCell<BTreeMap<(IpAddr, IpAddr), Duration>> = const { RefCell::new(BTreeMap::new()) };
}

/// Adds this much to each round trip of the connections that two machines open from now on.
pub fn set_round_trip(first: IpAddr, second: IpAddr, round_trip: Duration) {
    ROUND_TRIPS.with_borrow_mut(|links| links.insert((first.min(second), first.max(second)), round_trip));
}

pub(crate) fn round_trip(first: IpAddr, second: IpAddr) -> Option<Duration> {
    let round_trip = ROUND_TRIPS.with_borrow(|links| links.get(&(first.min(second), first.max(second))).copied());
    round_trip.filter(|round_trip| !round_trip.is_zero())
}

/// What is on its way to the reader of a connection.
#[derive(Debug)]
pub(crate) struct InTransit {
    delay: Duration,
    /// The results of reads, each with its time of arrival. An empty one is the end of the stream.
    reads: VecDeque<(Instant, io::Result<Vec<u8>>)>,
    timer: Option<Pin<Box<Sleep>>>,
}

impl InTransit {
    /// Returns `None` for a connection without a delay.
    pub fn of(stream: &TcpStream) -> io::Result<Option<Self>> {
        let round_trip = round_trip(stream.local_addr()?.ip(), stream.peer_addr()?.ip());
        Ok(round_trip.map(|round_trip| Self { delay: round_trip / 2, reads: VecDeque::new(), timer: None }))
    }

    pub fn poll_read(
        &mut self,
        stream: &mut TcpStream,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while self.reads.back().is_none_or(|(_, read)| read.as_ref().is_ok_and(|bytes| !bytes.is_empty())) {
            let mut bytes = [0; READ_BYTES];
            let mut sent = ReadBuf::new(&mut bytes);
            let Poll::Ready(result) = Pin::new(&mut *stream).poll_read(cx, &mut sent) else { break };
            self.reads.push_back((Instant::now() + self.delay, result.map(|()| sent.filled().to_vec())));
        }
        let Some(&(arrival, _)) = self.reads.front() else { return Poll::Pending };
        if Instant::now() < arrival {
            ready!(self.timer.get_or_insert_with(|| Box::pin(tokio::time::sleep_until(arrival))).as_mut().poll(cx));
        }
        self.timer = None;
        let mut bytes = self.reads.pop_front().expect("a read has arrived").1?;
        let rest = bytes.split_off(bytes.len().min(buf.remaining()));
        if !rest.is_empty() || bytes.is_empty() {
            self.reads.push_front((arrival, Ok(rest)));
        }
        buf.put_slice(&bytes);
        Poll::Ready(Ok(()))
    }
}
