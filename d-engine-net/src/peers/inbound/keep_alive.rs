//! Replaces TCP keep-alive on an application's stream.
//!
//! The receiver pings whenever bytes have arrived, and the response keeps an idle stream going. A stall in either direction thus
//! silences both. Bytes count instead of responses, which queue behind large frames on a slow link.

use super::claims::Holder;
use crate::traffic::PeerTraffic;
use crate::wire::frame::SILENCE_MAX;

/// Ticks are counted instead of time, so that a process that was suspended does not blame the other side.
const TICKS: u32 = 10;

/// Completes when nothing has arrived for [`SILENCE_MAX`].
pub(super) async fn until_silent(holder: &Holder, traffic: &PeerTraffic) {
    let (mut seen, mut silent_ticks) = (None, 0);
    while silent_ticks < TICKS {
        let received = traffic.received.get();
        if seen.replace(received) != Some(received) {
            silent_ticks = 0;
            holder.ping.send_modify(|number| *number += 1);
        }
        tokio::time::sleep(SILENCE_MAX / TICKS).await;
        silent_ticks += 1;
    }
}
