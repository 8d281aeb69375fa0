//! A job queue. A job that its worker does not finish in time returns to the queue.
#![allow(missing_docs, reason = "an example")]

use std::time::Duration;

use d_engine::app::{App, Context, Table, View};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Job {
    pub id: u64,
    pub payload: String,
    pub attempt: u32,
}

#[derive(Serialize, Deserialize)]
pub enum Command {
    Push { payload: String },
    Claim { ttl: Duration },
    Finish { id: u64, attempt: u32 },
    Release { id: u64, attempt: u32 },
}

const LAST_ID: Table<(), u64> = Table::new("last-id");
const WAITING: Table<u64, Job> = Table::new("waiting");
const CLAIMED: Table<u64, Job> = Table::new("claimed");

pub struct Queue;

impl App for Queue {
    const NAME: &str = "jobs";
    type Command = Command;
    type Output = Job;
    type Error = String;
    type Query = usize;
    type Answer = Vec<(u64, Job)>;
    type Event = (String, Job);

    fn apply(cx: &mut Context<'_, Self>, command: Command) -> Result<Job, String> {
        let (what, job) = match command {
            Command::Push { payload } => {
                let job = Job { id: cx.get(LAST_ID, &()).unwrap_or(0) + 1, payload, attempt: 0 };
                cx.put(LAST_ID, &(), &job.id);
                cx.put(WAITING, &job.id, &job);
                ("pushed", job)
            }
            Command::Claim { ttl } => {
                let (id, mut job) = cx.range(WAITING, .., 1).pop().ok_or("no job is waiting")?;
                job.attempt += 1;
                cx.remove(WAITING, &id);
                cx.put(CLAIMED, &id, &job);
                cx.schedule(&id.to_string(), cx.now() + ttl, Command::Release { id, attempt: job.attempt });
                ("claimed", job)
            }
            Command::Finish { id, attempt } => ("finished", end_claim(cx, id, attempt)?),
            Command::Release { id, attempt } => {
                let job = end_claim(cx, id, attempt)?;
                cx.put(WAITING, &id, &job);
                ("released", job)
            }
        };
        cx.emit((what.into(), job.clone()));
        Ok(job)
    }

    fn query(view: &View<'_>, limit: usize) -> Vec<(u64, Job)> {
        view.range(WAITING, .., limit)
    }
}

fn end_claim(cx: &mut Context<'_, Queue>, id: u64, attempt: u32) -> Result<Job, String> {
    let job = cx.get(CLAIMED, &id).filter(|job| job.attempt == attempt).ok_or("the claim has expired")?;
    cx.remove(CLAIMED, &id);
    cx.cancel(&id.to_string());
    Ok(job)
}
