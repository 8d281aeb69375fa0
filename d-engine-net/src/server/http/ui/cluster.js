// @ts-check
// What the node answers, and the words for it. Nothing here touches the page.

/**
 * An answer of /cluster.json.
 * @typedef {{
 *   at_ms: number, asked: NodeId | null, cluster: string, headline: string, summary: string,
 *   leader: NodeId | null, term: number | null,
 *   voters: number, voters_taking_part: number, quorum: number, may_fail: number | null,
 *   writes_per_s: number | null, reads_per_s: number | null,
 *   commit_micros_p50: number | null, commit_micros_p99: number | null,
 *   quota?: { exceeded: boolean, warning: string | null } | null,
 *   nodes: ClusterNode[], events: { at_ms: number, text: string }[],
 *   notes: { topic: string, level: "info" | "warning" | "problem", text: string }[],
 * }} Cluster
 */

/**
 * One that does not answer has an `error`, and none of the optional fields.
 * @typedef {{
 *   node: NodeId | null, address: string, kind: string | null, reachable: boolean, counts: boolean, takes_part: boolean,
 *   behind: number | null, in_step: boolean, silent_for_ms: number | null, note: string, error?: string,
 *   failure?: string | null, role?: string, commit?: number, waiting_for?: NodeId[], version?: string,
 *   receiving?: { done: number, total: number } | null, sync_micros_p50?: number | null,
 * }} ClusterNode
 */

/** @typedef {number | string} NodeId */

/** What the style sheet turns into a colour. @typedef {"good" | "calm" | "warn" | "bad"} Mood */

const SPACE = "\u00a0";
const rounded = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });
const exact = new Intl.NumberFormat("en");
/** The headline for a problem, by the topic of its note. @type {Record<string, string>} */
const PROBLEMS = {
  identity: "A process is not the member that it claims to be",
  consistency: "The replicas differ",
  scrub: "A node has damaged data",
  backup: "The backup is behind",
};

/** Whether a cluster has been founded. @param {Cluster} cluster */
function isFormed(cluster) {
  return /[1-9a-f]/.test(cluster.cluster);
}

/** What matters most, and why it is so. @param {Cluster} cluster @returns {[Mood, string, string]} */
function verdict(cluster) {
  const spare = cluster.may_fail;
  const headline = capital(cluster.headline);
  if (!isFormed(cluster)) return ["warn", headline, sentence(cluster.summary)];
  if (spare === null) return ["bad", headline, sentence(cluster.summary)];
  const leads = `Node ${cluster.leader} is the leader in term ${cluster.term}.`;
  const quota = sentence(cluster.quota?.warning ?? "");
  if (cluster.quota?.exceeded) return ["bad", headline, `${quota} Writes that add data are rejected until there is room.`];
  const problem = cluster.notes.find((note) => note.level === "problem");
  if (problem) return ["bad", PROBLEMS[problem.topic] ?? headline, `${noteText(problem.text)} The cluster ${cluster.headline}.`];
  const absent = cluster.nodes.filter((node) => node.kind !== null && !node.takes_part);
  const failed = absent.find((node) => node.role === "failed");
  if (failed) return ["bad", `Node ${failed.node} has failed`, `${sentence(failed.failure ?? "")} The cluster ${cluster.headline}.`];
  if (quota) return ["warn", headline, `${leads} ${quota}`];
  if (absent.length) return ["warn", headline, leads];
  const warning = cluster.notes.find((note) => note.level === "warning");
  if (warning) return ["warn", headline, `${leads} ${noteText(warning.text)}`];
  return spare > 0 ? ["good", headline, leads] : ["calm", headline, `${leads} A cluster needs at least 3 voters to tolerate one failure.`];
}

/** What a node does, how it fares, and how far it is. @param {ClusterNode} node */
function describe(node) {
  // The address stands beside it, and the number of an error of the system says nothing more than its words.
  const error = node.error?.replace(/^connecting to \S+: /, "").replace(/ \(os error \d+\)$/, "");
  const problem = error ?? ([node.note, node.failure].filter(Boolean).join("; ") || waiting(node));
  const sync = node.sync_micros_p50 ? `fsync ${duration(node.sync_micros_p50)} · ` : "";
  const detail = problem ? sentence(problem) : `${sync}v${node.version}`;
  return { ...part(node), detail, progress: progress(node) };
}

/** @param {ClusterNode} node @returns {{ mood: Mood, role: string }} */
function part(node) {
  if (!node.reachable) return { mood: "bad", role: "Unreachable" };
  if (node.role === "failed") return { mood: "bad", role: "Stopped" };
  if (!node.counts) return { mood: "warn", role: node.role === "unformed" ? "Waiting" : "Not a member" };
  if (node.role === "leader") return { mood: node.takes_part ? "good" : "bad", role: "Leader" };
  const role = node.kind === "learner" ? "learner" : node.role ?? "";
  return { mood: node.takes_part ? "calm" : "warn", role: capital(role) };
}

/** @param {ClusterNode} node */
function progress(node) {
  if (node.receiving) {
    const { done, total } = node.receiving;
    return `snapshot ${Math.floor((100 * done) / Math.max(1, total))}%`;
  }
  if (!node.reachable) return node.silent_for_ms === null ? "" : `for ${duration(node.silent_for_ms * 1000)}`;
  if (node.role === "leader") return `entry ${exact.format(node.commit ?? 0)}`;
  if (node.behind === null || (node.in_step && !node.takes_part)) return "";
  return node.in_step ? "up to date" : `${exact.format(node.behind)} behind`;
}

/** @param {ClusterNode} node */
function waiting(node) {
  return node.waiting_for?.length ? `waiting for node ${node.waiting_for.join(", ")}` : "";
}

/** @param {string} text */
function capital(text) {
  return text.charAt(0).toUpperCase() + text.slice(1);
}

/** @param {string} text */
function sentence(text) {
  return text && capital(text) + (/[.!?]$/.test(text) ? "" : ".");
}

/** A note as a sentence. A URL at its start keeps its case. @param {string} text */
function noteText(text) {
  return /^\w+:\//.test(text) ? `${text}.` : sentence(text);
}

/** @param {number} micros */
function duration(micros) {
  if (micros < 1e3) return `${rounded.format(micros)}${SPACE}µs`;
  if (micros < 1e6) return `${rounded.format(micros / 1e3)}${SPACE}ms`;
  const seconds = Math.round(micros / 1e6);
  return seconds < 120 ? `${seconds}${SPACE}s` : `${exact.format(Math.floor(seconds / 60))}${SPACE}min`;
}

/** The time of an event to the second; of another day than today to the minute. @param {number} at @param {Date} now */
function clock(at, now) {
  const time = new Date(at);
  if (time.toDateString() === now.toDateString()) return time.toLocaleTimeString("en", { hourCycle: "h23" });
  return time.toLocaleString("en", { month: "short", day: "numeric", hour: "2-digit", minute: "2-digit", hourCycle: "h23" });
}
