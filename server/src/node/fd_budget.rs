//! Divides the process's file descriptors among a node's connections. If callers or webhook receivers used them all, a
//! database could not open its files, which stops the node.
//!
//! This module never changes the process's limit: that is up to the embedding program. `campanile serve` raises it.

/// Maximum API connections per node, if there are enough descriptors. At the limit idle connections are evicted. If
/// none is idle, new ones wait in the listener's backlog.
const MAX_API_CONNECTIONS: usize = 16_384;
/// Descriptors reserved for the databases, peer connections and other essentials.
const RESERVED: usize = 1536;

#[derive(Clone, Copy, Debug)]
pub struct ConnectionLimits {
    pub api: usize,
    /// Webhooks in flight, in total and per host.
    pub webhooks: usize,
    pub webhooks_per_host: usize,
    /// Once this many connections to receivers are open, new ones are not kept alive.
    pub webhooks_open: usize,
}

impl ConnectionLimits {
    /// Returns the requested limits, reduced if they do not fit in `files` descriptors.
    pub fn within(files: usize, webhooks: usize, webhooks_per_host: usize) -> Self {
        let available = files - RESERVED.min(files / 8 * 5);
        let requested = webhooks;
        let webhooks = webhooks.min(available / 4);
        // With a reduced total, one slow host must still not block all others.
        let per_host = if webhooks < requested { webhooks.div_ceil(2) } else { webhooks_per_host };
        // Allow for as many idle webhook connections as there are in flight.
        let api = MAX_API_CONNECTIONS.min(available - 2 * webhooks);
        if webhooks < requested || api < MAX_API_CONNECTIONS {
            tracing::warn!(
                files,
                api_connections = api,
                webhooks,
                "the open file limit is low, so connections are limited; raise it (LimitNOFILE, ulimit -n)"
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
            // Every webhook in flight may open a new connection in addition to the idle ones.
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
