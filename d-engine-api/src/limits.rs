//! Maximum message sizes.

/// Bytes of one command or query on the wire, at most; servers are usually configured for less.
pub const COMMAND_LEN_MAX: usize = 16 << 20;

/// Bytes of entries in one message between nodes, at most: with what the wire adds to each, they fit a frame.
pub const ENTRIES_LEN_MAX: usize = FRAME_LEN_MAX / 2;

/// Bytes of one chunk of a snapshot, at most.
pub const SNAPSHOT_CHUNK_LEN_MAX: usize = 1 << 20;

/// Bytes of one frame that a receiver accepts.
pub const FRAME_LEN_MAX: usize = 64 << 20;
