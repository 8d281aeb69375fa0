//! The page `/ui` in a real browser: `cargo verify --only ui`.
//!
//! With `D_ENGINE_PICTURES=DIR`, the first test loads the cluster for three minutes and saves screenshots of the page
//! in that directory. They use the font Inter if it is installed.

mod browser;

use std::path::PathBuf;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::json;

use browser::Browser;

use crate::common::{Cluster, Program, Server, d_engine, eventually};

/// How long the cluster is under load before its picture is taken: then the plots are full.
const LOAD_S: u64 = 185;

#[test]
#[ignore = "needs chromium"]
fn the_page_shows_the_leader_then_a_killed_node_then_its_return() {
    let pictures = std::env::var_os("D_ENGINE_PICTURES").map(PathBuf::from);
    let mut cluster = Cluster::start();
    cluster.make_leader(2);
    let load =
        pictures.as_ref().map(|_| [("put", "2000"), ("get", "6000")].map(|(work, rate)| load(&cluster, work, rate)));

    let mut page = Browser::start();
    page.open(&format!("http://{}/ui", cluster.addresses[0]));
    let shows = |page: &mut Browser, headline: &str, node: &str, role: &str| {
        eventually(&format!("{headline}; {node}: {role}"), || {
            let row = page.text(&format!("#nodes li:nth-child({node})"));
            page.text("#headline") == headline && row.contains(&format!("Node {node}")) && row.contains(role)
        });
    };
    shows(&mut page, "Can tolerate 1 node failure", "2", "Leader");
    shows(&mut page, "Can tolerate 1 node failure", "3", "Follower");
    eventually("the last events", || page.text("#events").contains("Node 2 leads in term"));
    cluster.run(&["verify"]).ok();
    eventually("the last check", || page.text("#notes").contains("All replicas were equal"));
    if let Some(directory) = &pictures {
        std::thread::sleep(Duration::from_secs(LOAD_S));
        picture(&mut page, &directory.join("ui.png"), 1120, "light");
        picture(&mut page, &directory.join("ui-dark.png"), 1120, "dark");
    }

    cluster.servers.remove(2).kill();
    shows(&mut page, "Cannot tolerate another failure", "3", "Unreachable");
    if let Some(directory) = &pictures {
        picture(&mut page, &directory.join("ui-phone.png"), 390, "dark");
    }
    let third = cluster.node(3);
    shows(&mut page, "Can tolerate 1 node failure", "3", "Follower");
    drop((third, load));

    // A page that is left open through a restart of its own node.
    cluster.servers.remove(0).kill();
    eventually("the loss is said", || page.text("#headline") == "This node is not responding");
    let first = cluster.node(1);
    eventually("the page goes on", || page.text("#pulse") == "live");
    drop(first);
}

#[test]
#[ignore = "needs chromium"]
fn the_page_asks_for_a_token_where_access_control_is_on() {
    let server = Server::temporary();
    let token = server.run(&["access", "on"]).ok();
    let mut page = Browser::start();
    page.open(&format!("http://{}/ui", server.address));
    let give = |page: &mut Browser, token: &str| {
        eventually("it asks", || page.value("document.body?.dataset.view") == "login");
        page.value(&format!("document.querySelector('#token').value = {}", json!(token)));
        page.value("document.querySelector('#login').requestSubmit()");
    };
    give(&mut page, "admin.wrong");
    eventually("it refuses a wrong one", || page.text("#login-why").contains("does not accept"));
    give(&mut page, &token);
    eventually("it shows the cluster", || page.text("#headline") == "Cannot tolerate any node failure");
    assert_eq!(page.value("localStorage.length"), 0, "the token stays in the tab's session");
}

#[test]
#[ignore = "needs chromium"]
fn the_headline_shows_a_failed_learner_and_a_warning() {
    let server = Server::temporary();
    let mut page = Browser::start();
    page.open(&format!("http://{}/ui", server.address));
    eventually("it shows the cluster", || page.text("#pulse") == "live");
    page.value("window.fetchFromNode = window.fetch");
    for (change, mood) in [
        ("notes: []", "good"),
        ("notes: [{ level: 'warning', topic: 'check', text: 'node 1 was not checked' }]", "warn"),
        (
            "nodes: [...cluster.nodes, { ...cluster.nodes[0], node: 4, kind: 'learner', role: 'failed', takes_part: false }]",
            "bad",
        ),
    ] {
        page.value(&format!(
            "window.fetch = async (...request) => {{
                const cluster = await (await fetchFromNode(...request)).json();
                return Response.json({{ ...cluster, may_fail: 1, notes: [], {change} }});
            }}"
        ));
        eventually(mood, || page.value("document.querySelector('#state').dataset.mood") == mood);
    }
}

/// Calls of one kind, so many per second, for longer than the pictures take.
fn load(cluster: &Cluster, work: &str, rate: &str) -> Program {
    let endpoints = cluster.addresses.join(",");
    let kind = ["bench", "--works", work, "--prefix", work, "--rate", rate, "--clients", "32", "--keys", "1000"];
    Program::start(d_engine(&[&kind[..], &["--duration", "60", "--rounds", "9", "--endpoints", &endpoints]].concat()))
}

/// Takes a picture of the whole page as wide as this.
fn picture(page: &mut Browser, path: &std::path::Path, width: u32, scheme: &str) {
    let features = json!([{ "name": "prefers-color-scheme", "value": scheme }]);
    page.call("Emulation.setEmulatedMedia", json!({ "features": features }));
    let metrics = json!({ "width": width, "height": 600, "deviceScaleFactor": 1, "mobile": false });
    page.call("Emulation.setDeviceMetricsOverride", metrics);
    let taken = page.call("Page.captureScreenshot", json!({ "format": "png", "captureBeyondViewport": true }));
    std::fs::write(path, BASE64_STANDARD.decode(taken["data"].as_str().unwrap()).unwrap()).unwrap();
}
