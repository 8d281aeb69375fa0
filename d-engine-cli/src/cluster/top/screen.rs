//! Switches the terminal to the alternate screen and unbuffered input for `top`, and restores it on drop.

#[cfg(unix)]
use std::io;

use console::Term;
#[cfg(unix)]
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};
use tokio::sync::mpsc;

use crate::common::output::print_bytes;

const ENTER: &str = "\x1b[?1049h\x1b[?25l";
const LEAVE: &str = "\x1b[?25h\x1b[?1049l";
const HOME: &str = "\x1b[H";
const CLEAR_LINE: &str = "\x1b[K";
const CLEAR_BELOW: &str = "\x1b[J";

/// A terminal whose lines can be drawn again.
pub(super) struct Screen {
    terminal: Term,
    /// How standard input was set before; `None`: it is no terminal, and gives no keys.
    #[cfg(unix)]
    before: Option<Termios>,
}

impl Screen {
    /// `None`: standard output is no terminal, or one that only ever appends.
    pub(super) fn open() -> Option<Self> {
        let terminal = Term::stdout();
        if !terminal.is_term() || console::is_dumb() || cfg!(windows) && !terminal.features().colors_supported() {
            return None;
        }
        #[cfg(unix)]
        let before = tcgetattr(io::stdin()).ok();
        let screen = Self {
            terminal,
            #[cfg(unix)]
            before,
        };
        screen.take_keys();
        print_bytes(ENTER.as_bytes());
        Some(screen)
    }

    /// Keys come at once and are not shown. Ctrl-C stays a signal.
    fn take_keys(&self) {
        #[cfg(unix)]
        if let Some(before) = &self.before {
            let mut modes = before.clone();
            modes.local_modes -= LocalModes::ICANON | LocalModes::ECHO;
            // Without it, `q` does nothing, and Ctrl-C still ends the command.
            let _ = tcsetattr(io::stdin(), OptionalActions::Now, &modes);
        }
    }

    pub(super) fn width(&self) -> usize {
        usize::from(self.terminal.size().1)
    }

    /// Draws as many lines as there is room for, over the ones before.
    pub(super) fn draw(&self, lines: &[String]) {
        // A shell that has stopped this process and continued it has set its own modes.
        self.take_keys();
        let rows = usize::from(self.terminal.size().0);
        let lines: Vec<String> = lines.iter().take(rows).map(|line| format!("{line}{CLEAR_LINE}")).collect();
        // In one piece, so that no half of it is seen.
        print_bytes(format!("{HOME}{}{CLEAR_BELOW}", lines.join("\r\n")).as_bytes());
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        print_bytes(LEAVE.as_bytes());
        #[cfg(unix)]
        if let Some(before) = &self.before {
            let _ = tcsetattr(io::stdin(), OptionalActions::Now, before);
        }
    }
}

/// The keys that are typed. The thread that reads them ends with the process.
#[cfg(unix)]
pub(super) fn keys() -> mpsc::Receiver<u8> {
    let (send, keys) = mpsc::channel(16);
    std::thread::spawn(move || {
        let mut key = [0];
        while rustix::io::read(io::stdin(), &mut key).is_ok_and(|count| count == 1)
            && send.blocking_send(key[0]).is_ok()
        {}
    });
    keys
}

/// Reads no keys on Windows, where Ctrl-C ends the command.
#[cfg(windows)]
pub(super) fn keys() -> mpsc::Receiver<u8> {
    mpsc::channel(1).1
}
