//! The typed application that wrote `releases/5f5ef2b/application.tar.zst`.

use std::time::Duration;

use d_engine::app::{App, Context, Table, View};
use serde::{Deserialize, Serialize};

#[derive(Debug, Serialize, Deserialize)]
pub enum Command {
    Set { user: String, id: u32, text: String, after: Duration },
    Cancel { user: String, id: u32 },
    Ring { user: String, id: u32 },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub enum Event {
    Set(String),
    Cancelled(String),
    Rang(String),
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub struct NotFound;

#[derive(Serialize, Deserialize)]
struct Reminder {
    text: String,
    ticket: u64,
}

const PENDING: Table<(String, u32), Reminder> = Table::new("pending");

pub struct Reminders;

impl App for Reminders {
    const NAME: &str = "reminders";
    type Command = Command;
    /// Whether the command cancelled a timer.
    type Output = bool;
    type Error = NotFound;
    /// A user.
    type Query = String;
    /// The texts of the user's pending reminders, in the order of their IDs.
    type Answer = Vec<String>;
    type Event = Event;

    fn apply(cx: &mut Context<'_, Self>, command: Command) -> Result<bool, NotFound> {
        match command {
            Command::Set { user, id, text, after } => {
                let reminder = Reminder { text: text.clone(), ticket: cx.random() };
                cx.put(PENDING, &(user.clone(), id), &reminder);
                cx.schedule(&format!("{user}/{id}"), cx.now() + after, Command::Ring { user, id });
                cx.emit(Event::Set(text));
                Ok(false)
            }
            Command::Cancel { user, id } => {
                let had_timer = cx.cancel(&format!("{user}/{id}"));
                finish(cx, (user, id), Event::Cancelled)?;
                Ok(had_timer)
            }
            Command::Ring { user, id } => finish(cx, (user, id), Event::Rang).map(|()| false),
        }
    }

    fn query(view: &View<'_>, user: String) -> Vec<String> {
        let pending = view.range(PENDING, (user.clone(), 0)..=(user, u32::MAX), 100);
        pending.into_iter().map(|(_, reminder)| reminder.text).collect()
    }
}

fn finish(cx: &mut Context<'_, Reminders>, key: (String, u32), event: fn(String) -> Event) -> Result<(), NotFound> {
    let reminder = cx.get(PENDING, &key).ok_or(NotFound)?;
    cx.remove(PENDING, &key);
    cx.emit(event(reminder.text));
    Ok(())
}

pub fn set(id: u32, text: &str, after_s: u64) -> Command {
    Command::Set { user: "ann".into(), id, text: text.into(), after: Duration::from_secs(after_s) }
}

pub fn cancel(id: u32) -> Command {
    Command::Cancel { user: "ann".into(), id }
}
