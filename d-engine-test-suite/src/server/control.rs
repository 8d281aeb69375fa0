//! The hooks with which the laws disturb a database server.

use d_engine_core::{Error, Result};

/// Controls the private server of a store under test. Return it from [`Exceptions::server_control`](crate::Exceptions::server_control).
///
/// The other laws of the process wait while one uses these methods, and child processes never call them. Every method except `kill`
/// returns once the server accepts requests at its usual address.
///
/// The optional methods return `Unsupported`, and their laws are then not checked. Any other error fails the law.
pub trait ServerControl: Send + Sync {
    /// Stops the server without letting it write its buffers, and waits until it has exited.
    fn kill(&self) -> Result<()>;

    /// Starts the server after [`kill`](Self::kill).
    fn start(&self) -> Result<()>;

    /// Copies all of the server's data, replacing any copy of that name. The name is one word. This may restart the server.
    fn save(&self, _name: &str) -> Result<()> {
        Err(Error::unsupported("saving the server's data"))
    }

    /// Restarts the running server with the data that was saved as `name`, like a failover to a lagging standby.
    fn restore(&self, _name: &str) -> Result<()> {
        Err(Error::unsupported("restoring the server's data"))
    }

    /// Makes the server refuse more data for lack of disk space or memory, or accept it again. Only the newest store need be affected.
    fn set_full(&self, _is_full: bool) -> Result<()> {
        Err(Error::unsupported("filling the server"))
    }

    /// Makes the server reject writes for a reason that needs an operator, such as a revoked permission, or accept them again.
    fn set_rejecting(&self, _is_rejecting: bool) -> Result<()> {
        Err(Error::unsupported("making the server reject writes"))
    }

    /// Damages the values of the newest store, or of all stores, in a way that the server or the store should detect.
    fn damage(&self) -> Result<()> {
        Err(Error::unsupported("damaging the server's data"))
    }

    /// Discards whatever the server has not fsynced, and restarts it. For example, keep its files on an [`Ext4`](crate::Ext4), and
    /// call `cut`, `kill`, `remount` and `start`. Killing the server is not enough, because the page cache survives that.
    fn cut_power(&self) -> Result<()> {
        Err(Error::unsupported("cutting the server's power"))
    }
}
