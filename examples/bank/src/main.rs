//! A replicated bank. A transfer changes both accounts or neither.
#![allow(clippy::print_stdout, reason = "an example says what it does")]

use d_engine::app::{App, Context, Handle, Table, View};
use d_engine::{Node, NodeConfig};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
enum Command {
    Deposit { to: String, amount: u64 },
    Transfer { from: String, to: String, amount: u64 },
}

const ACCOUNTS: Table<String, u64> = Table::new("accounts");

struct Bank;

impl App for Bank {
    const NAME: &str = "bank";
    type Command = Command;
    type Output = ();
    type Error = String;
    type Query = String;
    type Answer = u64;
    type Event = ();

    fn apply(cx: &mut Context<'_, Self>, command: Command) -> Result<(), String> {
        let (Command::Deposit { to, amount } | Command::Transfer { to, amount, .. }) = &command;
        let balance = cx.get(ACCOUNTS, to).unwrap_or(0).checked_add(*amount).ok_or("the balance would overflow")?;
        cx.put(ACCOUNTS, to, &balance);
        if let Command::Transfer { from, .. } = &command {
            // An error also undoes the write above.
            let balance = cx.get(ACCOUNTS, from).unwrap_or(0).checked_sub(*amount).ok_or("insufficient funds")?;
            cx.put(ACCOUNTS, from, &balance);
        }
        Ok(())
    }

    fn query(view: &View<'_>, account: String) -> u64 {
        view.get(ACCOUNTS, &account).unwrap_or(0)
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let dir = tempfile::tempdir()?;
    let node = Node::builder(NodeConfig::for_dir(dir.path())).app::<Bank>().start().await?;
    let bank = Handle::<Bank>::new(&node);
    bank.call(Command::Deposit { to: "alice".into(), amount: 100 }).await??;
    for amount in [30, 500] {
        let result = bank.call(Command::Transfer { from: "alice".into(), to: "bob".into(), amount }).await?;
        println!("transfer of {amount}: {result:?}");
    }
    assert_eq!((bank.query("alice".into()).await?, bank.query("bob".into()).await?), (70, 30));
    Ok(node.shutdown().await?)
}
