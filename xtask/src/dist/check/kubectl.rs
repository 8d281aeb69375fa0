//! A stand-in for `kubectl` in the shell of a runbook, which passes its arguments to this process.

use std::fs;
use std::path::Path;
use std::time::Duration;

use super::PLACE;

/// Defines the function. `kubectl exec [-i] POD -- d-engine` calls the function that has the pod's name.
pub(super) fn function() -> String {
    format!(
        r#"kubectl() {{
    case "$1 $2" in
    "exec -i") "$3" "${{@:6}}" ;;
    exec*) "$2" "${{@:5}}" </dev/null ;;
    # The command that has printed the object has also applied it.
    "apply -f") cat >/dev/null ;;
    *)
        echo "$*" >{PLACE}/arguments && mv {PLACE}/arguments {PLACE}/request
        until [ -e {PLACE}/response ]; do sleep 0.02; done
        local error=$(cat {PLACE}/response; rm {PLACE}/response)
        [ -z "$error" ] || {{ echo "$error" >&2; return 1; }}
        ;;
    esac
}}"#
    )
}

/// Runs `operator` on another thread, and `handle` for each of its `kubectl` commands.
pub(super) fn serve(
    operator: impl FnOnce() -> Result<(), String> + Send,
    mut handle: impl FnMut(&[&str]) -> Result<(), String>,
) -> Result<(), String> {
    let [request, draft, response] = ["request", "draft", "response"].map(|name| Path::new(PLACE).join(name));
    std::thread::scope(|scope| {
        let operator = scope.spawn(operator);
        while !operator.is_finished() {
            let Ok(arguments) = fs::read_to_string(&request) else {
                std::thread::sleep(Duration::from_millis(10));
                continue;
            };
            let error = handle(&arguments.split_whitespace().collect::<Vec<_>>()).err().unwrap_or_default();
            fs::remove_file(&request)
                .and_then(|()| fs::write(&draft, error))
                .and_then(|()| fs::rename(&draft, &response))
                .map_err(|error| format!("responding to kubectl: {error}"))?;
        }
        operator.join().map_err(|_| "the operator's thread has panicked".to_owned())?
    })
}
