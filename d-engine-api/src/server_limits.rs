//! Limits on the server resources that clients may use, in total and per client.

use std::time::Duration;

/// What clients may take of a server. Beyond a limit a client is refused, and the refusal names the key of the
/// configuration that sets the limit.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ServerLimits {
    /// Connections of all clients (`limits.max_connections`).
    pub connections: usize,
    /// Connections from one IP address (`limits.max_connections_per_address`).
    pub connections_per_address: usize,
    /// Calls and watches that one connection has open (`limits.max_streams_per_connection`).
    pub streams_per_connection: u32,
    /// Watches of all clients (`limits.max_watches`).
    pub watches: usize,
    /// Bytes of the headers of one call (`limits.max_header_bytes`).
    pub header_bytes: u32,
    /// Bytes of one request (`limits.max_request_bytes`).
    pub request_bytes: usize,
    /// Bytes of requests that have arrived in part (`limits.max_partial_bytes`).
    pub partial_bytes: usize,
    /// Bytes of answers that clients have not taken yet (`limits.max_unread_bytes`).
    pub unread_bytes: usize,
    /// Time in which a request arrives, from its first byte to its last (`limits.receive_timeout_ms`).
    pub receive_timeout: Duration,
    /// Requests from one IP address in a second; 0: any number (`limits.max_requests_per_s`).
    pub requests_per_s: u32,
}

impl Default for ServerLimits {
    fn default() -> Self {
        Self {
            connections: 16_384,
            connections_per_address: 12_288,
            streams_per_connection: 1 << 16,
            watches: 1 << 16,
            header_bytes: 16 << 10,
            request_bytes: 64 << 20,
            partial_bytes: 96 << 20,
            unread_bytes: 64 << 20,
            receive_timeout: Duration::from_secs(30),
            requests_per_s: 0,
        }
    }
}
