//! `top`: a terminal view of the cluster, refreshed every second.

mod frame;
mod screen;

use std::time::Duration;

use clap::Args;
use d_engine_net::ClusterObserver;
use tokio::time::{Instant, sleep, sleep_until};

use super::status::{observe, print_view};
use crate::common::client::ClientArguments;
use crate::common::failure::Failure;
use crate::common::output::{Format, print};
use crate::common::signals::interrupted;
use crate::common::streams;
use frame::Past;
use screen::Screen;

/// Between two looks.
const PAUSE: Duration = Duration::from_secs(1);
/// How long one slow node may delay a look.
const PATIENCE: Duration = Duration::from_millis(300);
/// Of lines for a pipe.
const WIDTH_MAX: usize = 200;

/// Shows a live view of the cluster: leader, replication lag, fault tolerance, load and recent events; press `q` to quit
#[derive(Debug, Args)]
pub(crate) struct Top {
    /// Samples for one second, prints the result and exits. This is the default if standard output is not an interactive terminal
    #[arg(long)]
    once: bool,
    #[command(flatten)]
    client: ClientArguments,
}

pub(crate) async fn top(arguments: Top) -> Result<(), Failure> {
    tokio::select! {
        // First, so that the signals are caught before the screen is taken.
        biased;
        () = interrupted() => Ok(()),
        ended = show(arguments) => ended,
    }
}

async fn show(Top { once, client }: Top) -> Result<(), Failure> {
    let mut observer = observe(&client).await?;
    let is_for_people = client.output == Format::Table;
    if let Some(screen) = (is_for_people && !once).then(Screen::open).flatten() {
        draw_until_key(&mut observer, &screen).await;
        return Ok(());
    }
    // Rates are known from the second look on.
    observer.look(client.timeout()).await;
    loop {
        sleep(PAUSE).await;
        let view = observer.look(PATIENCE).await;
        if is_for_people {
            frame::lines(&view, &Past::default(), WIDTH_MAX).iter().for_each(print);
        } else {
            print_view(&view, client.output);
        }
        if is_for_people || once || !streams::is_open() {
            return Ok(());
        }
    }
}

/// Draws the cluster each second until `q` is typed.
async fn draw_until_key(observer: &mut ClusterObserver, screen: &Screen) {
    let mut keys = screen::keys();
    let mut past = Past::default();
    loop {
        let next = Instant::now() + PAUSE;
        let view = observer.look(PATIENCE).await;
        past.add(view.load);
        screen.draw(&frame::lines(&view, &past, screen.width()));
        loop {
            tokio::select! {
                () = sleep_until(next) => break,
                Some(key) = keys.recv() => if matches!(key, b'q' | b'Q') { return },
            }
        }
    }
}
