//! Every public item that no earlier release pins, taken from the difference between the two released commits.
#![allow(dead_code, deprecated, unused, clippy::all, clippy::pedantic, reason = "it only has to compile")]
use d_engine_core::{Backend, BackendOptions, Result};
use d_engine_net::{FailureKind, NodeReport, NodeService, Operated};
use d_engine_test_suite::kv_store_test::{KvStoreBuilder, laws as store_laws};
use d_engine_test_suite::state_machine_test::StateMachineBuilder;
use d_engine_test_suite::storage_engine_test::{StorageEngineBuilder, laws as log_laws};
use d_engine_test_suite::{Child, Exceptions, LawResult, ServerControl};

fn salvage_options(of: d_engine::recovery::SalvageOptions) -> (bool, bool) { (of.skip_stores, of.allow_lost_store) }
fn salvaged(of: d_engine::recovery::Salvaged) -> bool { of.is_store_behind }
fn operated(of: Operated) -> bool { of.will_vote }
fn report(of: NodeReport) -> (bool, Option<String>) { (of.is_only_nearly_full, of.snapshot_shortage) }
const _: FailureKind = FailureKind::Shortage;
const _: fn(&d_engine_net::admission::Caller, NodeReport) -> NodeReport = d_engine_net::admission::Caller::redact;
fn service<S: NodeService>(service: &S) -> usize { S::max_write_response_len(service) }
fn backend<B: Backend>(options: &BackendOptions) -> Result<()> { B::check_options(options) }
const _: fn(&BackendOptions, &str) -> Result<Option<u64>> = BackendOptions::size;
const _: fn(d_engine_kv::KvStateMachine) -> d_engine_kv::KvStateMachine = d_engine_kv::KvStateMachine::with_history_by_revision;
const _: fn(&d_engine_raft::Driver) -> usize = d_engine_raft::Driver::unapplied_bytes;
fn start_error(why: String) -> d_engine_raft::StartError { d_engine_raft::StartError::LogIncomplete { why } }

const _: fn(std::net::SocketAddr) -> std::io::Result<std::net::SocketAddr> = d_engine_test_suite::proxied;
#[cfg(unix)]
const _: fn(&std::path::Path) -> std::io::Result<std::path::PathBuf> = d_engine_test_suite::proxied_socket;
struct Server;
impl ServerControl for Server { fn kill(&self) -> Result<()> { loop {} } fn start(&self) -> Result<()> { loop {} } }
fn control(it: &dyn ServerControl, name: &str) -> [Result<()>; 6] { [it.save(name), it.restore(name), it.set_full(true), it.set_rejecting(true), it.damage(), it.cut_power()] }
fn controls<E: Exceptions>(store: impl KvStoreBuilder, log: impl StorageEngineBuilder, machine: impl StateMachineBuilder) -> [Option<Box<dyn ServerControl>>; 4] {
    [E::server_control(), store.server_control(), log.server_control(), machine.server_control()]
}
async fn laws<S: KvStoreBuilder, L: StorageEngineBuilder>(store: &S, log: &L, child: &Child) {
    let _: LawResult = store_laws::scans_cross_pages_with_any_keys(store).await;
    let _: [LawResult; 2] = [store_laws::a_store_moves_with_its_directory(store).await, log_laws::a_store_moves_with_its_directory(log).await];
    let _: [LawResult; 2] = [store_laws::calls_work_on_any_thread(store, child).await, log_laws::calls_work_on_any_thread(log, child).await];
    let _: [LawResult; 2] = [store_laws::the_connection_string_is_secret(store, child).await, log_laws::the_connection_string_is_secret(log, child).await];
    let _: [LawResult; 2] = [store_laws::a_copied_directory_has_one_writer(store, child).await, log_laws::a_copied_directory_has_one_writer(log, child).await];
    let _: [LawResult; 2] = [store_laws::a_reconnect_notices_another_owner(store, child).await, log_laws::a_reconnect_notices_another_owner(log, child).await];
    let _: [LawResult; 2] = [store_laws::an_open_store_survives_a_server_crash(store, child).await, log_laws::an_open_store_survives_a_server_crash(log, child).await];
    let _: [LawResult; 2] = [store_laws::an_outage_is_unavailable_and_retryable(store, child).await, log_laws::an_outage_is_unavailable_and_retryable(log, child).await];
    let _: [LawResult; 2] = [store_laws::lost_writes_are_noticed(store, child).await, log_laws::lost_writes_are_noticed(log, child).await];
    let _: [LawResult; 2] = [store_laws::missing_data_is_never_an_empty_store(store, child).await, log_laws::missing_data_is_never_an_empty_store(log, child).await];
    let _: [LawResult; 2] = [store_laws::a_damaged_name_is_never_an_empty_store(store, child).await, log_laws::a_damaged_name_is_never_an_empty_store(log, child).await];
    let _: [LawResult; 2] = [store_laws::damage_in_the_server_is_corrupt(store, child).await, log_laws::damage_in_the_server_is_corrupt(log, child).await];
    let _: [LawResult; 2] = [store_laws::a_full_server_is_clean_and_retryable(store, child).await, log_laws::a_full_server_is_clean_and_retryable(log, child).await];
    let _: [LawResult; 2] = [store_laws::a_rejected_write_is_an_error(store, child).await, log_laws::a_rejected_write_is_an_error(log, child).await];
    let _: [LawResult; 2] = [store_laws::a_lost_connection_is_safe_to_retry(store, child).await, log_laws::a_lost_connection_is_safe_to_retry(log, child).await];
    let _: [LawResult; 2] = [store_laws::a_late_write_changes_nothing(store, child).await, log_laws::a_late_write_changes_nothing(log, child).await];
    let _: [LawResult; 2] = [store_laws::a_late_response_is_discarded(store, child).await, log_laws::a_late_response_is_discarded(log, child).await];
    let _: [LawResult; 2] = [store_laws::a_large_write_is_all_or_nothing(store, child).await, log_laws::a_large_write_is_all_or_nothing(log, child).await];
    let _: [LawResult; 2] = [store_laws::bulk_reads_share_round_trips(store, child).await, log_laws::bulk_reads_share_round_trips(log, child).await];
}
