//! Renders an overlay of `deploy/kubernetes` with kustomize, and checks that its objects fit each other.

use std::path::PathBuf;
use std::process::Command;

use serde_json::Value;

use super::output;
use super::pod::Pod;
use crate::process::succeeds;

/// The name of the Service for applications.
pub(super) const CLIENT_SERVICE: &str = "d-engine-client";

/// Returns the template of the overlay's pods.
pub(super) fn render(overlay: &str) -> Result<Pod, String> {
    let program = kustomize().ok_or("kustomize is missing; run .ci/install packages")?;
    let text = output(Command::new(program).arg("build").arg(crate::root().join("deploy/kubernetes").join(overlay)))?;
    let objects: Vec<Value> = serde_saphyr::from_multiple(&text).map_err(|error| format!("{overlay}: {error}"))?;
    let spec = |kind: &str, name: &str| {
        let object = objects.iter().find(|object| object["kind"] == kind && object["metadata"]["name"] == name);
        object.map(|object| &object["spec"]).ok_or_else(|| format!("{overlay} has no {kind} {name}"))
    };
    let set = spec("StatefulSet", "d-engine")?;
    if set["ordinals"]["start"] != 1 || set["serviceName"] != "d-engine" || set["replicas"] != 3 {
        return Err(format!("the pods of {overlay} are not d-engine-1 to d-engine-3 of the service d-engine"));
    }
    let template = &set["template"];
    for (name, includes_unready) in [("d-engine", true), (CLIENT_SERVICE, false)] {
        let service = spec("Service", name)?;
        if service["selector"] != template["metadata"]["labels"]
            || (service["publishNotReadyAddresses"] == true) != includes_unready
            || ports(service, "port") != ports(&template["spec"]["containers"][0], "containerPort")
        {
            return Err(format!("the service {name} of {overlay} has the wrong pods or ports: {service}"));
        }
    }
    Pod::of(template)
}

fn ports<'a>(owner: &'a Value, field: &str) -> Vec<&'a Value> {
    owner["ports"].as_array().into_iter().flatten().map(|port| &port[field]).collect()
}

/// The kustomize that `.ci/install` has installed, or else the one in the path.
pub(super) fn kustomize() -> Option<PathBuf> {
    let candidates = [crate::target().ok()?.join("kustomize/bin/kustomize"), "kustomize".into()];
    candidates.into_iter().find(|program| succeeds(Command::new(program).arg("version")))
}
