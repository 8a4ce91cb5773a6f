//! How the members of a new cluster agree, on their peer ports, that none of them has run yet.
//!
//! A member that does not respond may have run, so it must never be counted.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream, ToSocketAddrs};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use campanile_model::NodeId;

use crate::commands::output::Output;

/// Longer than the preface of HTTP/2, so that a running node answers at once, with an error of HTTP/2 or TLS.
const QUESTION: &[u8] = b"has this member been restored?\n";
const MESSAGE_BYTES: usize = 256;
const TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Peer addresses by node.
pub type Members = BTreeMap<NodeId, String>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// The member has restored into a folder that its node does not read.
    Staged,
    /// It has seen every other member staged or ready, with the same cluster id. So none of them has ever run.
    Ready,
}

#[derive(Debug, PartialEq, Eq)]
enum Answer {
    Restoring { cluster_id: String, phase: Phase },
    Running,
    Silent,
}

/// Answers the other members until this process exits.
pub fn listen(address: &str, node: NodeId, cluster_id: String, is_ready: Arc<AtomicBool>) -> io::Result<()> {
    let listener = TcpListener::bind(address)?;
    let answer = move |mut stream: TcpStream| -> io::Result<()> {
        // Closing a connection with unread bytes would reset it.
        read_message(&mut stream, RETRY_INTERVAL)?;
        let phase = if is_ready.load(Ordering::SeqCst) { "ready" } else { "staged" };
        stream.write_all(format!("restore {} {cluster_id} {phase}\n", node.0).as_bytes())
    };
    std::thread::Builder::new().name("restore-barrier".into()).spawn(move || {
        for stream in listener.incoming() {
            // A member that gets no answer asks again.
            let _ = stream.and_then(&answer);
        }
    })?;
    Ok(())
}

/// Returns a member whose node is running, if one responds.
pub fn find_running(members: &Members) -> Option<NodeId> {
    members.iter().find(|(node, address)| ask(**node, address) == Answer::Running).map(|(node, _)| *node)
}

/// Waits until all `members` have this cluster id and have reached a phase. Returns early with a member that runs.
pub fn wait_for(members: &Members, own_cluster_id: &str, wanted: Phase, output: &mut Output) -> Option<NodeId> {
    let mut pending = members.clone();
    let mut reported: Vec<String> = Vec::new();
    loop {
        let mut reasons = Vec::new();
        for (node, address) in std::mem::take(&mut pending) {
            let reason = match ask(node, &address) {
                Answer::Running => return Some(node),
                Answer::Silent => {
                    format!("waiting for node {node} at {address}, which does not respond; see the log of its pod")
                }
                Answer::Restoring { cluster_id, .. } if cluster_id != own_cluster_id => format!(
                    "node {node} has restored another backup, or with other options. Name one backup in \
                     restore.source, as LOCATION/ID, and delete all pods"
                ),
                Answer::Restoring { phase, .. } if phase >= wanted => continue,
                Answer::Restoring { .. } => format!("waiting for node {node} to hear from all members"),
            };
            reasons.push(reason);
            pending.insert(node, address);
        }
        if pending.is_empty() {
            return None;
        }
        if reasons != reported {
            output.notes(&reasons);
            reported = reasons;
        }
        std::thread::sleep(RETRY_INTERVAL);
    }
}

fn ask(node: NodeId, address: &str) -> Answer {
    let mut addresses = address.to_socket_addrs().into_iter().flatten();
    let Some(mut stream) = addresses.find_map(|address| TcpStream::connect_timeout(&address, TIMEOUT).ok()) else {
        return Answer::Silent;
    };
    let message = stream.write_all(QUESTION).and_then(|()| read_message(&mut stream, TIMEOUT));
    parse(node, &message.unwrap_or_default())
}

fn read_message(stream: &mut TcpStream, timeout: Duration) -> io::Result<String> {
    let mut bytes = [0; MESSAGE_BYTES];
    stream.set_read_timeout(Some(timeout))?;
    let length = stream.read(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes[..length]).into_owned())
}

fn parse(node: NodeId, message: &str) -> Answer {
    let fields = message.strip_prefix(&format!("restore {} ", node.0)).and_then(|rest| rest.split_once(' '));
    match fields {
        Some((id, "staged\n")) => Answer::Restoring { cluster_id: id.to_owned(), phase: Phase::Staged },
        Some((id, "ready\n")) => Answer::Restoring { cluster_id: id.to_owned(), phase: Phase::Ready },
        // Nothing, the start of an answer, or the answer of another member.
        _ if "restore ".starts_with(message) || message.starts_with("restore ") => Answer::Silent,
        _ => Answer::Running,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_answer_of_the_right_member_counts() {
        let ready = Answer::Restoring { cluster_id: "ab".into(), phase: Phase::Ready };
        assert_eq!(parse(NodeId(2), "restore 2 ab ready\n"), ready);
        for message in ["", "rest", "restore 2 ab rea", "restore 21 ab ready\n"] {
            assert_eq!(parse(NodeId(2), message), Answer::Silent, "{message}");
        }
        assert_eq!(parse(NodeId(2), "\x15\x03\x03"), Answer::Running);
    }
}
