//! Typed applications: replicate your own logic with serde commands, tables, events and timers.
//!
//! An [`App`] runs inside the key-value state machine, and its rows are ordinary keys below `app/NAME/`. It therefore works on every
//! backend, with sessions, snapshots, backups, watches and access control. Start it with [`NodeBuilder::app`], and call it through a
//! [`Handle`], in process or over the network.
//!
//! ```
//! use d_engine::app::{App, Context, Handle, Table, View};
//! use d_engine::{Node, NodeConfig};
//!
//! const VISITS: Table<String, u64> = Table::new("visits");
//!
//! struct Counter;
//!
//! impl App for Counter {
//!     const NAME: &str = "counter";
//!     type Command = String;
//!     type Output = u64;
//!     type Error = ();
//!     type Query = String;
//!     type Answer = u64;
//!     type Event = ();
//!
//!     fn apply(cx: &mut Context<'_, Self>, page: String) -> Result<u64, ()> {
//!         let visits = cx.get(VISITS, &page).unwrap_or(0) + 1;
//!         cx.put(VISITS, &page, &visits);
//!         Ok(visits)
//!     }
//!
//!     fn query(view: &View<'_>, page: String) -> u64 {
//!         view.get(VISITS, &page).unwrap_or(0)
//!     }
//! }
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let dir = tempfile::tempdir()?;
//! let node = Node::builder(NodeConfig::for_dir(dir.path())).app::<Counter>().start().await?;
//! let counter = Handle::<Counter>::new(&node);
//! assert_eq!(counter.call("home".into()).await?, Ok(1));
//! assert_eq!(counter.query("home".into()).await?, 1);
//! # node.shutdown().await?;
//! # Ok(())
//! # }
//! ```

mod codec;
mod context;
mod handle;
mod handler;
mod key;
#[cfg(feature = "testing")]
pub mod laws;
mod table;

use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::NodeBuilder;

pub use context::{Context, View};
pub use d_engine_types::command::{AppError, AppStatus};
pub use handle::{Events, Handle};
pub use key::Key;
pub use table::Table;

/// Logic that every replica runs on the same commands, in the same order.
///
/// An application has no fields: all of its state is in [`Table`]s. Values are stored and sent as MessagePack with field names.
pub trait App: Sized + 'static {
    /// Identifies the application in the cluster: 1 to 64 ASCII letters, digits, `.`, `_` or `-`.
    const NAME: &'static str;

    /// The version of this code, from 1.
    ///
    /// Raise it whenever a command would have another effect than before, which includes a new field in a row, a result or an event.
    /// The code must keep the old behaviour while [`View::version`] is lower.
    const VERSION: u32 = 1;

    /// A request to change the state.
    type Command: Data;
    /// The result of a command that succeeded.
    type Output: Data;
    /// The result of a command that the application refused.
    type Error: Data;
    /// A request to read the state.
    type Query: Data;
    /// The result of a query.
    type Answer: Data;
    /// What commands report to [subscribers](Handle::subscribe).
    type Event: Data;

    /// Applies a committed command atomically. Other writes wait until this returns.
    ///
    /// The effect must depend only on `command` and `cx`: do not read a clock, a random number generator, a file or a global variable,
    /// and do not iterate over a `HashMap`. Use [`Context::now`] and [`Context::random`] instead.
    ///
    /// # Errors
    /// An error discards the command's writes, events and timers, and is returned to the caller. A panic discards them too, and the caller
    /// receives [`AppError::Panicked`].
    fn apply(cx: &mut Context<'_, Self>, command: Self::Command) -> Result<Self::Output, Self::Error>;

    /// Answers a query from the state at one point in time. It runs on one node only.
    fn query(view: &View<'_>, query: Self::Query) -> Self::Answer;

    /// Returns the first version that understands `command`.
    ///
    /// The cluster rejects the command with [`AppError::TooNew`] until it has been [upgraded](Handle::upgrade) to that version.
    fn since(_command: &Self::Command) -> u32 {
        1
    }
}

/// A value that can be stored and sent. Every `Send` type that implements serde's traits is one.
pub trait Data: Serialize + DeserializeOwned + Send {}

impl<T: Serialize + DeserializeOwned + Send> Data for T {}

impl NodeBuilder {
    /// Runs the application `A` in the node's key-value state machine.
    ///
    /// Every member must run the same application. The leader activates it once all members do.
    #[must_use]
    pub fn app<A: App>(self) -> Self {
        self.extend_machine(|machine| Ok(machine.with_handler(Arc::new(handler::Typed::<A>::new()))))
    }
}
