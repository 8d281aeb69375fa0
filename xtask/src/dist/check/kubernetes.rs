//! Runs the pods of `deploy/kubernetes` and the procedures of `docs/deploy.md`: without TLS on IPv4, and with TLS on IPv6 only. The
//! cluster without TLS also goes through `docs/disaster.md`.

use std::cell::Cell;
use std::path::Path;
use std::process::Command;

use serde::Deserialize;
use serde_json::Value;

use super::cluster::Cluster;
use super::containers::{Image, resolve, root_of};
use super::names::Names;
use super::network::{HOSTS_MAX, Network, hosts};
use super::pod::Pod;
use super::{PLACE, eventually, output, passed, read, runbook, shell};

/// The resolver options of a pod in the namespace `default`.
const RESOLVER: &str = "search default.svc.cluster.local svc.cluster.local cluster.local\\noptions ndots:5";
const DOMAIN: &str = "default.svc.cluster.local";
const MANUAL: &str = "../docs/deploy.md";

/// Replaces `kubectl` in the manual's commands: stores each secret as a directory in `secrets`, and applies nothing.
const KUBECTL: &str = r#"kubectl() {
    [ "$1 $2 $3" = "create secret generic" ] || return 0
    secret=secrets/$4; shift 4; mkdir -p $secret
    for flag; do path=${flag#--from-file=}; if [ -d $path ]; then cp $path/* $secret; else cp $path $secret; fi; done
}"#;

/// Replaces `kubectl exec [-i] POD -- d-engine` with the function that has the pod's name.
const KUBECTL_EXEC: &str = r#"kubectl() {
    [ "$1" = exec ]; shift
    if [ "$1" = -i ]; then shift; "$1" "${@:4}"; else "$1" "${@:4}" </dev/null; fi
}"#;

pub(super) fn check(binary: &Path, network: &Network, names: &Names) -> Result<(), String> {
    let mut set = parse("kubernetes/base/statefulset.yaml")?;
    let service = client_service(&set)?;
    let deployment = Deployment { binary, network, names, service: &service };
    deployment.run("kubernetes", &set, |_| Ok(()))?;
    passed(
        "the pods of kubernetes/base form a cluster, are restored and recovered, replace a lost volume, shrink, and grow again",
    );

    let changes = Vec::<Change>::deserialize(parse("kubernetes/tls/statefulset.yaml")?);
    let changes = changes.map_err(|error| format!("the patch for TLS: {error}"))?;
    changes.into_iter().try_for_each(|change| change.apply(&mut set))?;
    create_secrets(binary)?;
    network.switch_to_ipv6()?;
    deployment.run("kubernetes-tls", &set, |host| {
        let root = root_of("kubernetes-tls", host);
        let keys = shell(&format!("grep -rl 'PRIVATE KEY' {}/tls", root.display()))?;
        if keys.lines().count() != 1 {
            return Err(format!("pod {host} can read more than its own key:\n{keys}"));
        }
        scrape(network, host)
    })?;
    passed(
        "those of kubernetes/tls change their members too, on IPv6 only; each has one key, and prometheus/kubernetes-tls.yml can scrape it",
    );
    Ok(())
}

fn parse(file: &str) -> Result<Value, String> {
    serde_saphyr::from_str(&read(file)?).map_err(|error| format!("{file}: {error}"))
}

/// Checks that the services fit the stateful set, and returns the name of the one for clients.
fn client_service(set: &Value) -> Result<String, String> {
    let (set, peers) = (&set["spec"], parse("kubernetes/base/service.yaml")?);
    let clients = parse("kubernetes/base/client-service.yaml")?;
    if set["ordinals"]["start"] != 1 || set["serviceName"] != peers["metadata"]["name"] || set["replicas"] != 3 {
        return Err("the pods are not d-engine-1 to d-engine-3 of the service d-engine".to_owned());
    }
    for (service, includes_unready) in [(&peers, true), (&clients, false)] {
        let spec = &service["spec"];
        if spec["selector"] != set["template"]["metadata"]["labels"]
            || (spec["publishNotReadyAddresses"] == true) != includes_unready
        {
            return Err(format!("this service selects the wrong pods: {service}"));
        }
    }
    Ok(clients["metadata"]["name"].as_str().unwrap_or_default().to_owned())
}

/// One change of a JSON patch (RFC 6902).
#[derive(Debug, Deserialize)]
struct Change {
    op: String,
    path: String,
    value: Value,
}

impl Change {
    fn apply(self, document: &mut Value) -> Result<(), String> {
        let (parent, key) = self.path.rsplit_once('/').unwrap_or_default();
        match document.pointer_mut(parent) {
            Some(Value::Array(list)) if self.op == "add" && key == "-" => list.push(self.value),
            Some(Value::Object(object)) if self.op == "add" => drop(object.insert(key.to_owned(), self.value)),
            _ => return Err(format!("nothing can be added at {}", self.path)),
        }
        Ok(())
    }
}

/// Runs the manual's commands for TLS.
fn create_secrets(binary: &Path) -> Result<(), String> {
    let manual = read(MANUAL)?;
    let commands =
        manual.split("```").find_map(|block| block.strip_prefix("sh\n").filter(|sh| sh.contains("certs dev")));
    let commands = commands.ok_or("docs/deploy.md does not show how to create the certificates")?;
    let script = format!("cd {PLACE}\nPATH={}:$PATH\n{KUBECTL}\n{commands}", binary.with_file_name("").display());
    output(Command::new("bash").args(["-euc", &script])).map(drop)
}

/// Fetches a pod's metrics with the settings of the scrape configuration.
fn scrape(network: &Network, host: usize) -> Result<(), String> {
    let job = parse("prometheus/kubernetes-tls.yml")?["scrape_configs"][0].take();
    if job["static_configs"][0]["targets"][host - 1] != format!("d-engine-{host}.d-engine.default.svc:9081") {
        return Err(format!("the scrape configuration lacks pod {host}"));
    }
    let secret = format!("{PLACE}/secrets/d-engine-client-tls");
    let [name, ca, cert, key] = ["server_name", "ca_file", "cert_file", "key_file"].map(|field| {
        job["tls_config"][field].as_str().unwrap_or_default().replace("/etc/prometheus/d-engine", &secret)
    });
    let (scheme, address) = (job["scheme"].as_str().unwrap_or("http"), network.address(host));
    let metrics = shell(&format!(
        "curl -qfsS --noproxy '*' --cacert {ca} --cert {cert} --key {key} --resolve '{name}:9081:[{address}]' \
         {scheme}://{name}:9081/metrics"
    ))?;
    if metrics.contains("d_engine_raft_has_leader") { Ok(()) } else { Err(format!("pod {host} reports:\n{metrics}")) }
}

struct Deployment<'a> {
    binary: &'a Path,
    network: &'a Network,
    names: &'a Names,
    /// The name of the service for clients.
    service: &'a str,
}

impl Deployment<'_> {
    /// `inspect` checks each of the three initial pods once it is ready.
    fn run(&self, title: &str, set: &Value, inspect: impl Fn(usize) -> Result<(), String>) -> Result<(), String> {
        let (image, pod) = (Image::read()?, Pod::of(set)?);
        let (entry, join) = (image.list("ENTRYPOINT")?, join_argument()?);
        let mut arguments = Vec::new();
        for host in 1..=HOSTS_MAX {
            let root = root_of(title, host);
            image.unpack(self.binary, &root)?;
            resolve(&root, self.network, RESOLVER)?;
            delete_claim(title, host)?;
            pod.mount_secrets(host, &Path::new(PLACE).join("secrets"), &root)?;
            // The volume is a mount point, and the root is read-only.
            let mounts = "mount --bind $r $r && mount --bind $r/data $r/data && mount -o remount,bind,ro $r";
            shell(&format!("r={}; {mounts}", root.display()))?;
            self.names.set(&format!("d-engine-{host}.d-engine.{DOMAIN}"), self.network.address(host));
            arguments.push(pod.arguments(host)?);
        }
        // Like a user of `kubectl port-forward`, the workstation reaches one pod on loopback and cannot resolve the others' names.
        let [application, workstation] =
            ["application", "workstation"].map(|name| root_of(&format!("{title}-{name}"), 0));
        let secret = Path::new(PLACE).join("secrets/d-engine-client-tls");
        for root in [&application, &workstation] {
            image.unpack(self.binary, root)?;
            if secret.exists() {
                shell(&format!("cp -R {} {1}/client && chown -R 65532 {1}/client", secret.display(), root.display()))?;
            }
        }
        resolve(&application, self.network, RESOLVER)?;
        let exec = |host: usize, root: &Path| {
            let mut command = image.on(self.network, host, root).unwrap_or_else(|_| Command::new("false"));
            if root.join("client").exists() {
                let files = [("CA", "nodes-ca.pem"), ("CERT", "client.pem"), ("KEY", "client.key")];
                command.envs(files.map(|(name, file)| (format!("D_ENGINE_TLS_{name}"), format!("/client/{file}"))));
            }
            command.args(&entry);
            command
        };
        let (joins, is_idle) = (Cell::new(false), Cell::new(false));
        let idle =
            parse("kubernetes/maintenance/statefulset.yaml")?["spec"]["template"]["spec"]["containers"][0].take();
        let idle =
            Vec::<String>::deserialize(&idle["args"]).map_err(|error| format!("the maintenance pod: {error}"))?;
        let start = |host: usize| {
            let edited =
                |argument| if joins.get() && str::starts_with(argument, "--peers") { join.as_str() } else { argument };
            let mut command = exec(host, &root_of(title, host));
            let arguments = if is_idle.get() { &idle } else { &arguments[host - 1] };
            command.args(arguments.iter().map(String::as_str).map(edited));
            command
        };
        let mut cluster = Cluster::new(title, start, |host| exec(host, &workstation));
        // The service's address is that of the pod that became ready last.
        let wait_until_ready = |cluster: &Cluster<'_>, host: usize| {
            let address = self.network.address(host);
            let probe = || pod.probe_liveness(address).and_then(|()| pod.probe_readiness(address));
            eventually(probe).map_err(|why| cluster.report(&why))?;
            self.names.set(&format!("{}.{DOMAIN}", self.service), address);
            Ok::<_, String>(())
        };
        let endpoint = format!("--endpoints={}:9081", self.service);

        hosts().try_for_each(|host| cluster.start(host))?;
        cluster.prove()?;
        for host in hosts() {
            wait_until_ready(&cluster, host)?;
            eventually(|| output(exec(HOSTS_MAX, &application).args(["get", "meanwhile", &endpoint])))?;
            inspect(host)?;
        }

        // `kubectl exec` has no client certificate.
        let procedures = ["Restore on Kubernetes", "Recover on Kubernetes"].into_iter().filter(|_| !secret.exists());
        let pods = hosts().map(|host| shell_function(host, &exec(host, &root_of(title, host))));
        let mut script = format!("cd {PLACE}\n{KUBECTL_EXEC}\n{}", pods.collect::<String>());
        for procedure in procedures {
            let before = runbook::put(&cluster, "before")?;
            for line in runbook::blocks(procedure)?.concat() {
                let words: Vec<&str> = line.split(' ').collect();
                let mut named = hosts().filter(|host| {
                    line.contains(&format!("-d-engine-{host}")) || line.contains(&format!("/d-engine-{host}"))
                });
                match words[..] {
                    ["kubectl", "scale", "statefulset", "d-engine", "--replicas=0"] => {
                        hosts().try_for_each(|host| cluster.stop(host))?;
                    }
                    ["kubectl", "wait", "--for=delete", ..] => {}
                    ["kubectl", "delete", "pvc", ..] => named.try_for_each(|host| delete_claim(title, host))?,
                    ["kubectl", "apply", "-k", overlay] => {
                        is_idle.set(overlay == "deploy/kubernetes/maintenance");
                        hosts().try_for_each(|host| cluster.start(host))?;
                    }
                    ["kubectl", "rollout", "status", ..] if is_idle.get() => {
                        let status = ["status", "--endpoints=127.0.0.1:9099"];
                        hosts().try_for_each(|host| cluster.ask(host, &status, "leader").map(drop))?;
                    }
                    ["kubectl", "rollout", "status", ..] => {
                        hosts().try_for_each(|host| wait_until_ready(&cluster, host))?
                    }
                    ["kubectl", "wait", "--for=condition=Ready", ..] => {
                        named.try_for_each(|host| wait_until_ready(&cluster, host))?;
                    }
                    ["kubectl", "wait", ..] => {
                        named.try_for_each(|host| eventually(|| pod.probe_liveness(self.network.address(host))))?;
                    }
                    [_assignment] => script += &format!("{line}\n"),
                    _ => {
                        let ran = output(Command::new("bash").args(["-euc", &format!("{script}{line}")]));
                        ran.map_err(|why| cluster.report(&why))?;
                    }
                }
            }
            runbook::check_rebuilt(&cluster, before)?;
        }

        let replace_volume = |cluster: &mut Cluster<'_>| {
            cluster.stop(1)?;
            delete_claim(title, 1)?;
            cluster.start(1)?;
            eventually(|| pod.probe_liveness(self.network.address(1)))?;
            // The pod is ready only once the leader has admitted its new volume.
            wait_until_ready(cluster, 1)?;
            eventually(|| match cluster.ask(1, &["member", "list", "-o", "plain"], "voter")? {
                list if list.contains("learner") => Err(cluster.report(&format!("expected only voters:\n{list}"))),
                _ => Ok(()),
            })
        };
        replace_volume(&mut cluster)?;

        // The first step removes initial members, and the last reuses the IDs of members that joined and were removed.
        let mut replicas = 3;
        for wanted in [1, HOSTS_MAX, 3, HOSTS_MAX] {
            for host in (wanted + 1..=replicas).rev() {
                cluster.ask(1, &["member", "remove", &host.to_string()], &format!("node {host}"))?;
            }
            for host in wanted + 1..=replicas {
                cluster.stop(host)?;
                if host == HOSTS_MAX {
                    cluster.start(host)?;
                    eventually(|| match pod.probe_readiness(self.network.address(host)) {
                        Err(why) if why.contains("was removed") => Ok(()),
                        other => Err(cluster.report(&format!("a pod with a removed node's volume reports {other:?}"))),
                    })?;
                    cluster.stop(host)?;
                }
                delete_claim(title, host)?;
            }
            wait_until_ready(&cluster, 1)?;
            let is_edited = wanted > replicas && !joins.replace(true);
            (replicas + 1..=wanted).try_for_each(|host| cluster.start(host))?;
            (replicas + 1..=wanted).try_for_each(|host| wait_until_ready(&cluster, host))?;
            // A new argument causes a rolling update.
            for host in (1..=replicas).rev().filter(|_| is_edited) {
                cluster.stop(host)?;
                cluster.start(host)?;
                wait_until_ready(&cluster, host)?;
            }
            replicas = wanted;
            eventually(|| match cluster.ask(1, &["member", "list", "-o", "plain"], "voter")? {
                list if list.lines().count() == replicas && list.matches("voter").count() == replicas => Ok(()),
                list => Err(cluster.report(&format!("expected {replicas} voters:\n{list}"))),
            })?;
            cluster.ask(replicas, &["get", "meanwhile", "--local"], "value")?;
        }
        replace_volume(&mut cluster)?;
        cluster.ask(1, &["status"], "2 more of the 5 nodes can fail")?;
        (1..=replicas).try_for_each(|host| cluster.stop(host))
    }
}

/// Defines a shell function that is named like a pod and runs `command`.
fn shell_function(host: usize, command: &Command) -> String {
    let variables = command
        .get_envs()
        .map(|(name, value)| format!("'{}={}' ", name.display(), value.unwrap_or_default().display()));
    let words =
        [command.get_program()].into_iter().chain(command.get_args()).map(|word| format!("'{}' ", word.display()));
    format!("d-engine-{host}() {{ env -i {}\"$@\"; }}\n", variables.chain(words).collect::<String>())
}

/// What the manual puts in place of `--peers`.
fn join_argument() -> Result<String, String> {
    let argument = read(MANUAL)?.split('`').find(|code| code.starts_with("--join=")).map(str::to_owned);
    argument.ok_or_else(|| "docs/deploy.md does not show how to scale up".to_owned())
}

/// Gives the pod a new volume, which on ext4 is not quite empty.
fn delete_claim(title: &str, host: usize) -> Result<(), String> {
    let data = root_of(title, host).join("data");
    shell(&format!("find {0} -mindepth 1 -delete && mkdir {0}/lost+found", data.display())).map(drop)
}
