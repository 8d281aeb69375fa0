//! Who is accepted as a node or as a client, for each CA layout on each port and in each direction.
//!
//! `cargo test -p d-engine-net matrix -- --nocapture` prints the results.

use super::super::{NodeTls, Purpose};
use super::{assert_contains, inbound, outbound};
use crate::tests::certificates::{Authority, Files, Flaw};

/// A certificate with the chain that its holder presents, and its key.
type Pair = (String, String);

struct Layout {
    name: &'static str,
    ca: String,
    client_ca: String,
    node_names: &'static [&'static str],
    node: Pair,
    client: Pair,
    /// What is part of the error if the layout is refused.
    refusal: Option<&'static str>,
}

/// A certificate from the first CA, presented with all of them. It has everything that a node certificate needs.
fn issue(name: &str, chain: &[&Authority]) -> Pair {
    issue_for(name, &format!("{name}.example.com"), chain)
}

fn issue_for(name: &str, host: &str, chain: &[&Authority]) -> Pair {
    let (certificate, key) = chain[0].sign(name, &["127.0.0.1", host], Flaw::None);
    (certificate + &bundle(chain), key)
}

fn bundle(authorities: &[&Authority]) -> String {
    authorities.iter().map(|authority| authority.pem()).collect()
}

fn layouts() -> Vec<Layout> {
    const SHARED: Option<&str> = Some("any client could impersonate a node; use separate certificate authorities");
    const BELOW: Option<&str> = Some("was signed by a node CA");
    const NAMES: &[&str] = &["NODE.example.com", "10.0.0.1"];
    let (root, other) = (&Authority::new("root"), &Authority::new("other root"));
    let (nodes, clients, policy) =
        (&root.intermediate("nodes"), &root.intermediate("clients"), &root.intermediate("policy"));
    let deep = &policy.intermediate("deep");
    let team = &deep.intermediate("team");
    let (renewed, crossed) = (&policy.certify(deep, Flaw::None), &root.certify(other, Flaw::None));
    let namesake = &Authority::new("root");
    let layout =
        |name, ca: &[&Authority], client_ca: &[&Authority], node: &[&Authority], client: &[&Authority]| Layout {
            name,
            ca: bundle(ca),
            client_ca: bundle(client_ca),
            node_names: &[],
            node: issue("node", node),
            client: issue("client", client),
            refusal: None,
        };
    let one = |name| layout(name, &[root], &[root], &[root], &[root]);
    let bundles = |name| layout(name, &[nodes, root], &[clients, root], &[nodes], &[clients]);
    vec![
        layout("two roots", &[root], &[other], &[root], &[other]),
        layout("two roots with one name", &[root], &[namesake], &[root], &[namesake]),
        layout("sibling intermediates", &[nodes], &[clients], &[nodes, root], &[clients, root]),
        Layout {
            refusal: BELOW,
            ..layout("siblings, root trusted for nodes", &[nodes, root], &[clients], &[nodes], &[clients])
        },
        layout("siblings, root trusted for clients", &[nodes], &[clients, root], &[nodes], &[clients]),
        Layout { refusal: BELOW, ..layout("client CA one below", &[root], &[clients], &[root], &[clients]) },
        layout("client CA two below", &[root], &[deep], &[root], &[deep, policy]),
        layout("client CA three below", &[root], &[team], &[nodes], &[team, deep, policy]),
        layout("client below the client CA", &[root], &[deep], &[root], &[team, deep, policy]),
        layout("client CA renewed", &[root], &[deep], &[root], &[renewed, policy]),
        layout("client root cross-signed", &[root], &[other], &[root], &[crossed]),
        layout("node CA one below", &[nodes], &[root], &[nodes], &[root]),
        layout("node CA two below", &[deep], &[root], &[deep, policy], &[policy]),
        Layout { refusal: SHARED, ..one("one CA") },
        Layout { refusal: SHARED, ..bundles("root in both files") },
        Layout { refusal: SHARED, ..layout("one key, two certificates", &[other], &[crossed], &[other], &[crossed]) },
        Layout {
            refusal: Some("is a client certificate, because its chain includes the client CA CN=deep"),
            ..layout("node below the client CA", &[root], &[deep], &[team, deep, policy], &[deep])
        },
        Layout { node_names: NAMES, ..one("one CA, names") },
        Layout { node_names: NAMES, ..layout("client CA one below, names", &[root], &[clients], &[root], &[clients]) },
        Layout { node_names: NAMES, ..bundles("root in both files, names") },
        Layout {
            node_names: NAMES,
            client: issue_for("client", "*.example.com", &[root]),
            ..one("wildcard client, names")
        },
        Layout {
            node_names: NAMES,
            client: issue_for("client", "node.example.com", &[clients]),
            ..layout("client with a node's name, names", &[root], &[clients], &[root], &[clients])
        },
        Layout {
            node_names: &["*.nodes.example.com"],
            node: issue_for("node", "a.nodes.example.com", &[root]),
            client: issue_for("client", "a.b.nodes.example.com", &[root]),
            ..one("one CA, wildcard in the names")
        },
        Layout {
            node_names: &["other"],
            refusal: Some("is in tls.node_names (other)"),
            ..one("node not in the names")
        },
    ]
}

/// Where the client CA is configured.
#[derive(Debug, Clone, Copy)]
enum ClientPort {
    Main,
    /// In the configuration of the node, as `d-engine serve` does.
    Etcd,
    /// Only in the settings of an etcd port that an application starts later.
    LateEtcd,
}

/// Returns the TLS of the main port and of the port that has the client CA.
fn start(files: &Files, layout: &Layout, port: ClientPort) -> Result<(NodeTls, NodeTls), crate::TlsError> {
    files.write("ca.pem", &layout.ca);
    files.write("client-ca.pem", &layout.client_ca);
    files.write_pair("node", layout.node.clone());
    let mut settings = files.of_node();
    settings.node_names = layout.node_names.iter().map(|name| (*name).to_owned()).collect();
    let client_ca = match port {
        ClientPort::Main => return NodeTls::load(settings, true).map(|main| (main.clone(), main)),
        ClientPort::Etcd | ClientPort::LateEtcd => settings.client_ca.take(),
    };
    settings.other_client_cas.extend(client_ca.clone().filter(|_| matches!(port, ClientPort::Etcd)));
    let main = NodeTls::load(settings, true)?;
    let etcd = NodeTls::for_clients(files.path("node.pem"), files.path("node.key"), client_ca)?;
    main.keep_apart(&etcd)?;
    Ok((main, etcd))
}

/// Whether the holder of `pair` passes for a node. All four kinds of connection must agree.
async fn is_node(main: &NodeTls, pair: &Pair) -> Result<(), String> {
    let results = [
        inbound(main, Purpose::Peer, pair).await.map(drop),
        inbound(main, Purpose::NodeCall, pair).await.map(drop),
        outbound(main, Purpose::Peer, pair).await.map(drop),
        outbound(main, Purpose::NodeCall, pair).await.map(drop),
    ];
    assert!(results.iter().all(|result| result.is_ok() == results[0].is_ok()), "{results:?}");
    results[0].clone()
}

#[tokio::test]
async fn matrix_of_ca_layouts_and_ports() {
    let files = Files::new();
    for layout in layouts() {
        for port in [ClientPort::Main, ClientPort::Etcd, ClientPort::LateEtcd] {
            let case = format!("{:<36} {port:?}", layout.name);
            let (main, clients) = match (start(&files, &layout, port), layout.refusal) {
                (Ok(ports), None) => ports,
                (Err(error), Some(part)) => {
                    println!("{case}: refused at startup: {error}");
                    assert_contains(&error.to_string(), part);
                    continue;
                }
                (started, _) => panic!("{case}: {started:?}"),
            };
            assert_eq!(is_node(&main, &layout.node).await, Ok(()), "{case}");
            assert_eq!(inbound(&clients, Purpose::Client, &layout.client).await.map(drop), Ok(()), "{case}");
            let why = is_node(&main, &layout.client).await.expect_err(&case);
            println!("{case}: the client is not a node: {why}");
            // Omitting the chain does not help either.
            let (chain, key) = &layout.client;
            let alone = chain.split_inclusive("-----END CERTIFICATE-----").next().unwrap().to_owned();
            is_node(&main, &(alone, key.clone())).await.expect_err(&case);
            if layout.node_names.is_empty() {
                inbound(&clients, Purpose::Client, &layout.node).await.map(drop).expect_err(&case);
            }
        }
    }
}

#[tokio::test]
async fn without_a_client_ca_a_certificate_that_no_node_could_use_is_not_a_node() {
    let files = Files::new();
    let mut settings = files.of_node();
    settings.client_ca = None;
    let main = NodeTls::load(settings, true).unwrap();
    for (hosts, flaw) in [(super::HOST, Flaw::ForClientsOnly), (super::HOST, Flaw::ForServersOnly), (&[], Flaw::None)] {
        is_node(&main, &files.nodes.sign("app", hosts, flaw)).await.unwrap_err();
    }
}

#[tokio::test]
async fn a_client_ca_that_is_added_later_is_kept_apart_too() {
    let files = Files::new();
    let layout = layouts().remove(0);
    let (main, etcd) = start(&files, &layout, ClientPort::LateEtcd).unwrap();
    files.write("client-ca.pem", layout.client_ca + &layout.ca);
    for port in [&main, &etcd, &main, &etcd] {
        port.refresh();
    }
    for port in [&main, &etcd] {
        assert_contains(&port.notices().concat(), "any client could impersonate a node");
    }
    inbound(&etcd, Purpose::Client, &layout.node).await.map(drop).unwrap_err();
}
