//! How many connections a node has open at most. They are files to the system, and a process may have so many: where callers
//! or receivers take all of them, a database cannot open its own, and that ends the node.
//!
//! It never changes what the process may: that is its owner's affair. `campanile serve` asks the system for more.

/// API connections of one node, where there are files for them. Then those give way that ask for nothing; when there is
/// none, further ones wait in the listener's backlog.
const MAX_API_CONNECTIONS: usize = 16_384;
/// Files for databases, other nodes, and whatever else a node needs to go on.
const RESERVED: usize = 1536;

#[derive(Clone, Copy, Debug)]
pub struct ConnectionLimits {
    pub api: usize,
    /// Webhooks in flight at once, in all and to one host.
    pub webhooks: usize,
    pub webhooks_per_host: usize,
    /// With so many to receivers none is kept for the next webhook.
    pub webhooks_open: usize,
}

impl ConnectionLimits {
    /// What is wanted, or else what so many files have room for.
    pub fn within(files: usize, webhooks: usize, webhooks_per_host: usize) -> Self {
        let available = files - RESERVED.min(files / 8 * 5);
        let (requested, webhooks) = (webhooks, webhooks.min(available / 4));
        // One slow host does not hold up all others then, either.
        let per_host = if webhooks < requested { webhooks.div_ceil(2) } else { webhooks_per_host };
        // As many again may be kept after their answers.
        let api = MAX_API_CONNECTIONS.min(available - 2 * webhooks);
        if webhooks < requested || api < MAX_API_CONNECTIONS {
            tracing::warn!(
                files,
                api_connections = api,
                webhooks,
                "this process may have few files open (LimitNOFILE, ulimit -n), and so few connections"
            );
        }
        Self {
            api,
            webhooks,
            webhooks_per_host: webhooks_per_host.min(per_host),
            webhooks_open: available - api - webhooks,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_leave_files_for_the_rest() {
        let limits_for = |files| {
            let limits = ConnectionLimits::within(files, 1024, 512);
            // All webhooks in flight may have new connections beside those that are kept.
            assert!(limits.api + limits.webhooks + limits.webhooks_open + RESERVED.min(files / 2) <= files, "{files}");
            (limits.api, limits.webhooks, limits.webhooks_per_host)
        };
        assert_eq!(limits_for(usize::MAX), (16_384, 1024, 512));
        assert_eq!(limits_for(20_000), (16_384, 1024, 512));
        assert_eq!(limits_for(1024), (192, 96, 48));
        for files in 64..20_000 {
            let (api, webhooks, per_host) = limits_for(files);
            assert!(api > 0 && webhooks > 0 && per_host > 0, "{files}");
        }
    }
}
