//! Identifies the node that opened a connection to the webhook receiver: by source address if each node has its own,
//! and otherwise by finding the process that owns the socket in `/proc`.

use std::collections::BTreeMap;
use std::fs;
use std::net::{SocketAddr, SocketAddrV4};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use campanile_model::NodeId;

/// Maps connections to nodes. Clones share their state.
#[derive(Clone)]
pub struct SourceNodes {
    by_address: bool,
    processes: Arc<Mutex<BTreeMap<NodeId, u32>>>,
}

impl SourceNodes {
    pub fn new(by_address: bool) -> Self {
        Self { by_address, processes: Arc::default() }
    }

    /// Records the current process id of a node.
    pub fn set(&self, node: NodeId, pid: u32) {
        self.processes().insert(node, pid);
    }

    fn processes(&self) -> MutexGuard<'_, BTreeMap<NodeId, u32>> {
        self.processes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the node that connected from `from` to `to`, or node 0 if it is unknown, for example because the process
    /// has exited.
    pub fn node(&self, from: SocketAddr, to: SocketAddr) -> NodeId {
        let (SocketAddr::V4(from), SocketAddr::V4(to)) = (from, to) else { return NodeId(0) };
        if self.by_address {
            return NodeId(u64::from(from.ip().octets()[3]));
        }
        let processes = self.processes().clone();
        let Some(socket) = fs::read_to_string("/proc/net/tcp").ok().and_then(|table| find_socket(&table, from, to))
        else {
            return NodeId(0);
        };
        processes.into_iter().find(|(_, pid)| owns_socket(*pid, &socket)).map_or(NodeId(0), |(node, _)| node)
    }
}

/// Finds the socket connected from `from` to `to` in the text of `/proc/net/tcp`. Returns its name as it appears in
/// `/proc/PID/fd`.
///
/// Both addresses must match, because one local address can have several sockets, including unowned ones that are
/// closing. As proc(5) describes, columns two and three are the addresses in native byte order, and column ten is the
/// inode.
fn find_socket(table: &str, from: SocketAddrV4, to: SocketAddrV4) -> Option<String> {
    let encode = |end: SocketAddrV4| format!("{:08X}:{:04X}", u32::from_ne_bytes(end.ip().octets()), end.port());
    let ends = [encode(from), encode(to)];
    let mut lines = table.lines().map(|line| line.split_ascii_whitespace().collect::<Vec<_>>());
    let line = lines.find(|columns| columns.get(1..3).is_some_and(|found| found == ends))?;
    Some(format!("socket:[{}]", line.get(9)?))
}

fn owns_socket(pid: u32, socket: &str) -> bool {
    let Ok(files) = fs::read_dir(format!("/proc/{pid}/fd")) else { return false };
    files.flatten().any(|file| fs::read_link(file.path()).is_ok_and(|target| target.as_os_str() == socket))
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn the_source_node_is_found_by_process() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let _client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (accepted, from) = listener.accept().unwrap();
        let to = accepted.local_addr().unwrap();
        let source_nodes = SourceNodes::new(false);
        source_nodes.set(NodeId(1), 1);
        assert_eq!(source_nodes.node(from, to), NodeId(0));
        source_nodes.set(NodeId(2), std::process::id());
        assert_eq!(source_nodes.node(from, to), NodeId(2));
    }

    #[test]
    fn the_source_node_is_found_by_address() {
        let [from, to] = ["10.213.0.3:40000", "10.213.0.9:80"].map(|end| end.parse().unwrap());
        assert_eq!(SourceNodes::new(true).node(from, to), NodeId(3));
    }

    #[test]
    fn sockets_with_the_same_source_port_differ_by_destination() {
        let line = |to: &str, inode: u32| format!("0: 0100007F:9C40 {to} 01 0:0 00:0 0 0 0 {inode} 1\n");
        let table =
            format!("sl local_address rem_address st\n{}{}", line("0100007F:1F41", 0), line("0100007F:1F40", 77));
        let end = |port| SocketAddrV4::new(std::net::Ipv4Addr::LOCALHOST, port);
        assert_eq!(find_socket(&table, end(40_000), end(8_000)), Some("socket:[77]".into()));
        assert_eq!(find_socket(&table, end(40_000), end(8_002)), None);
    }
}
