//! Compares two systems in alternating rounds, so that a disturbance of the machine hits both.

use d_engine_harness::load::{Figures, Load, Round, Spread};
use three_nodes::Result;

/// Runs a warm-up round and `load.rounds` rounds on each side, none of whose requests may fail. `round` gets the side, 0 or 1, and
/// whether the round counts. Also returns the median ratio of the first side's throughput to the second's in neighbouring rounds.
pub(crate) async fn alternate(
    load: &Load,
    mut round: impl AsyncFnMut(usize, bool) -> Result<Round>,
) -> Result<([Figures; 2], f64)> {
    let mut rounds = [Vec::new(), Vec::new()];
    for number in 0..=load.rounds {
        for side in [number % 2, 1 - number % 2] {
            let measured = round(side, number > 0).await?;
            if let Some(error) = measured.first_error() {
                return Err(format!("{} requests failed; the first: {error}", measured.errors()).into());
            }
            rounds[side].extend((number > 0).then_some(measured));
        }
    }
    let [first, second] = rounds;
    let ratios = first.iter().zip(&second).map(|(first, second)| first.per_second() / second.per_second());
    let ratio = Spread::of(ratios).unwrap_or_default().median;
    Ok(([Figures::new(load, first)?, Figures::new(load, second)?], ratio))
}
