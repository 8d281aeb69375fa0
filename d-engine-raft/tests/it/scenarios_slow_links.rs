//! Links on which one message takes longer than an election timeout.

use d_engine_raft::Mutant;

use crate::directed::a_director_notices;

#[test]
fn a_large_entry_on_a_slow_link_keeps_its_leader() {
    a_director_notices(Mutant::PartialMessageIsSilence);
}

#[test]
fn a_partial_message_confirms_no_read_and_extends_no_lease() {
    a_director_notices(Mutant::PartialMessageConfirmsReads);
}
