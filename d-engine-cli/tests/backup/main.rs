//! Continuous backup through the binary. This is a program of its own, because it requires the feature `backup`.

#![allow(clippy::unwrap_used, reason = "tests")]

mod cloud;
#[path = "../it/common/mod.rs"]
mod common;
mod directory;
mod s3;

use std::path::Path;
use std::process::Command;

use common::{Ran, Server, d_engine, eventually, free_address, json};

/// A backup location, and the variables that lead to it.
struct Store {
    url: String,
    variables: Vec<(&'static str, String)>,
}

impl Store {
    /// The binary sees no other variables, so no test can reach a real cloud or a proxy.
    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = d_engine(arguments);
        command.env_clear().envs(self.variables.iter().cloned());
        command
    }

    fn backup(&self, verb: &str, more: &[&str]) -> Ran {
        self.command(&["backup", verb, &self.url]).args(more).output().unwrap().into()
    }

    fn serve(&self, data: &Path, address: &str) -> Server {
        let url = format!("backup.url={}", self.url);
        let server =
            Server::start_as(self.command(&[]), data, address, &["--set", &url, "--set", "backup.interval_s=1"]);
        server.wait_for_line("leads");
        server
    }

    /// Writes a key, waits for its upload, and returns its index and a time at which it was the last write.
    fn put(&self, server: &Server, key: &str, value: &str) -> (String, String) {
        let index = server.json(&["put", key, value])["index"].as_u64().unwrap();
        let mut time = None;
        eventually("the write is uploaded", || {
            let listed = self.backup("list", &["--json"]);
            let stretch = (listed.code == 0).then(|| json(&listed.out)["stretches"][0].clone());
            time = stretch.filter(|stretch| stretch["last_index"].as_u64() >= Some(index));
            time.is_some()
        });
        (index.to_string(), time.unwrap()["last_time"].as_str().unwrap().to_owned())
    }

    /// Destroys a node after a mistaken write, and restores the state before that write. Returns the restored node.
    fn survives_a_disaster(&self, server: Server, dir: &Path) -> Server {
        let path = |name: &str| dir.join(name).display().to_string();
        let (index, time) = self.put(&server, "colour", "blue");
        let (later, _) = self.put(&server, "colour", "mistake");
        server.kill();
        assert!(self.backup("verify", &[]).ok().ends_with("the backup is intact"));
        for (file, point, expected) in
            [("latest", &[][..], &later), ("index", &["--index", &index], &index), ("time", &["--time", &time], &index)]
        {
            let fetched = json(&self.backup("fetch", &[point, &[path(file).as_str(), "--json"]].concat()).ok());
            assert_eq!(fetched["index"].to_string(), *expected, "{fetched}");
        }
        let address = free_address();
        let (archive, members, data) = (path("time"), format!("1={address}"), path("restored"));
        common::run(&["snapshot", "restore", &archive, "--node-id", "1", "--members", &members, "--dir", &data]).ok();
        let restored = self.serve(Path::new(&data), &address);
        assert_eq!(restored.run(&["get", "colour"]).ok(), "blue");
        restored.wait_for_line("holds the backup of another cluster");
        eventually("doctor reports it", || restored.run(&["doctor"]).out.contains("another cluster"));
        restored
    }
}
