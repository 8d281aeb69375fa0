//! Scripted tests of one replica, for each rule in Figure 2 of the Raft paper and in the dissertation.
//!
//! `D_ENGINE_MUTANT=CommitOldTermByCounting` breaks a rule on purpose and shows which tests notice.

mod any_input;
mod append_entries;
mod bad_input;
mod elections;
mod figure_7;
mod lineage;
mod living_majority;
mod membership;
mod node;
mod reads;
mod request_vote;
mod servers;
mod snapshots;
mod state;
mod transfer;
