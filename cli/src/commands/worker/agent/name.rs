//! Derives the name of an agent that was given none. It is the same after a restart, although nothing is stored.

use std::collections::BTreeSet;
use std::os::fd::OwnedFd;
use std::{fs, io};

use campanile_client::Client;
// A short hash that is the same in every release.
use campanile_model::{limits, worker_tag as hash};
use rand::Rng;

/// The most unnamed agents with one host name and the same queues. Further ones get random names.
const SLOTS: u32 = 1000;
/// Leaves room for a hash and the number of a slot.
const STEM_BYTES: usize = limits::WORKER_BYTES - 14;

/// Returns the names that no other agent of this place has, each with the lock that reserves it.
pub fn free_names(client: &Client, queues: &[String]) -> impl Iterator<Item = (String, OwnedFd)> + use<> {
    let stem = stem(&host(), queues);
    let cluster = hash(&cluster(client));
    (1..=SLOTS).filter_map(move |slot| {
        let name = if slot == 1 { stem.clone() } else { format!("{stem}.{slot}") };
        let lock = lock(&format!("campanile-agent-{cluster}-{}", hash(&name))).ok()?;
        Some((name, lock))
    })
}

/// A process id would not do: containers on one host may have the same.
pub fn random() -> String {
    format!("{}.{:06x}", host(), campanile_seam::secure_rng().next_u32() >> 8)
}

/// Identifies the agents that see each other's locks.
pub fn place(client: &Client) -> String {
    hash(&format!("{} {}", cluster(client), host_identity()))
}

/// Agents of different clusters or namespaces must not take each other's slots.
fn cluster(client: &Client) -> String {
    let mut addresses = client.addresses();
    addresses.sort();
    format!("{}/{}", addresses.join(","), client.namespace())
}

fn host() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

fn stem(host: &str, queues: &[String]) -> String {
    let queues: BTreeSet<&str> = queues.iter().map(String::as_str).collect();
    let stem = format!("{host}.{}", Vec::from_iter(queues).join("_"));
    if stem.len() <= STEM_BYTES {
        return stem;
    }
    format!("{}-{}", &stem[..stem.floor_char_boundary(STEM_BYTES)], hash(&stem))
}

/// An abstract socket needs no file, is not inherited by programs, and is released however the process ends.
#[cfg(target_os = "linux")]
fn lock(key: &str) -> io::Result<OwnedFd> {
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::net::{SocketAddr, UnixDatagram};

    let socket = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(key)?)?;
    let _ = socket.shutdown(std::net::Shutdown::Read);
    Ok(socket.into())
}

#[cfg(not(target_os = "linux"))]
fn lock(key: &str) -> io::Result<OwnedFd> {
    let file = fs::File::options().create(true).append(true).open(std::env::temp_dir().join(key))?;
    file.try_lock().map_err(io::Error::other)?;
    Ok(file.into())
}

/// Containers differ in their network namespaces, and clones of a machine in their hardware addresses.
#[cfg(target_os = "linux")]
fn host_identity() -> String {
    let read = |path: std::path::PathBuf| fs::read_to_string(path).unwrap_or_default();
    let interfaces = fs::read_dir("/sys/class/net").into_iter().flatten().flatten().map(|entry| entry.path());
    let (physical, others): (Vec<_>, Vec<_>) = interfaces.partition(|path| path.join("device").exists());
    // A host's virtual interfaces come and go, but a container has no others.
    let interfaces = if physical.is_empty() { others } else { physical };
    let mut facts: Vec<String> = interfaces.iter().map(|path| read(path.join("address"))).collect();
    facts.sort();
    facts.extend(["/etc/machine-id", "/sys/class/dmi/id/product_uuid"].map(|path| read(path.into())));
    facts.push(fs::read_link("/proc/self/ns/net").unwrap_or_default().display().to_string());
    facts.concat()
}

/// On macOS, each account has a temporary directory with a unique name.
#[cfg(not(target_os = "linux"))]
fn host_identity() -> String {
    std::env::temp_dir().display().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_has_its_queues_and_fits_the_limit() {
        assert_eq!(stem("web-1", &["mail".into(), "cron".into(), "mail".into()]), "web-1.cron_mail");
        let long = |last: &str| stem("web-1", &["a".repeat(100), last.to_owned()]);
        assert_ne!(long("b"), long("c"));
        assert_eq!(format!("{}.{SLOTS}", long("b")).len(), limits::WORKER_BYTES);
    }
}
