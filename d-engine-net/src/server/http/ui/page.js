// @ts-check
// Asks the node once a second and shows its answer: through restarts, and with a token where access control is on.
//
// Text from the cluster becomes text, never markup. Only what differs is changed, so that nothing jumps or is read aloud again.

const PAUSE = 1000;
/** A node that answers at all is faster than this. */
const PATIENCE = 4000;
/** Under this name the token is kept for the tab. */
const TOKEN = "d-engine token";
/** Beside the page, also where a proxy gives both another place. */
const SOURCE = location.pathname.replace(/\/ui\/?$/, "") + "/cluster.json";
const COLOURS = { good: "2f9e66", calm: "5f7088", warn: "c98410", bad: "d6453d" };

/** @param {string} id */
function at(id) {
  const found = document.getElementById(id);
  if (!found) throw new Error(`the page has no #${id}`);
  return found;
}

/** @param {string} tag @param {string} [name] @param {string} [text] */
function element(tag, name = "", text = "") {
  const made = document.createElement(tag);
  made.className = name;
  made.textContent = text;
  return made;
}

/** @param {Element} where @param {string} text */
function setText(where, text) {
  if (where.textContent !== text) where.textContent = text;
}

/** @param {Mood} mood @param {string} headline @param {string} reason */
function showVerdict(mood, headline, reason) {
  at("state").dataset["mood"] = mood;
  setText(at("headline"), headline);
  setText(at("reason"), reason || SPACE);
  const title = `${headline} · d-engine`;
  if (document.title === title) return;
  document.title = title;
  const dot = `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 16 16"><circle cx="8" cy="8" r="7" fill="%23${COLOURS[mood]}"/></svg>`;
  at("icon").setAttribute("href", `data:image/svg+xml,${dot}`);
}

/** A bar for each voter: filled if it takes part, underlined as many as are needed. @param {Cluster} cluster */
function showQuorum({ voters, voters_taking_part: healthy, quorum }) {
  const text = voters ? `${healthy} of ${voters} ${voters === 1 ? "voter" : "voters"} available, quorum is ${quorum}` : SPACE;
  if (at("quorum-text").textContent === text) return;
  setText(at("quorum-text"), text);
  const bars = Array.from({ length: voters }, (_, voter) => {
    return element("i", `${voter < healthy ? "on" : "off"} ${voter < quorum ? "needed" : ""}`);
  });
  at("quorum-bars").replaceChildren(...bars);
}

/** @param {Cluster} cluster */
function showNodes(cluster) {
  const list = at("nodes");
  const known = new Map([...list.children].map((row) => [row.getAttribute("data-key"), row]));
  const rows = cluster.nodes.map((node) => {
    const key = `${node.node} ${node.address}`;
    const row = known.get(key) ?? newRow(key);
    const { mood, role, detail, progress } = describe(node);
    row.setAttribute("data-mood", mood);
    row.setAttribute("data-role", role);
    const id = `${node.node ?? "?"}`;
    const texts = { badge: id, id: `Node ${id}`, address: node.address, detail, role, progress: progress || SPACE };
    for (const [name, text] of Object.entries(texts)) {
      const cell = row.querySelector(`.${name}`);
      if (cell) setText(cell, text);
    }
    return row;
  });
  if (rows.length !== known.size || rows.some((row, place) => row !== list.children[place])) list.replaceChildren(...rows);
}

/** @param {string} key */
function newRow(key) {
  const row = element("li");
  row.setAttribute("data-key", key);
  const badge = element("span", "badge");
  badge.setAttribute("aria-hidden", "true");
  const name = element("p");
  name.append(element("strong", "id"), " ", element("span", "address"));
  const who = element("div", "who");
  who.append(name, element("p", "detail"));
  const how = element("div", "how");
  how.append(element("p", "role"), element("p", "progress"));
  row.append(badge, who, how);
  return row;
}

/** @param {Cluster} cluster */
function showEvents({ events }) {
  const list = at("events");
  const key = JSON.stringify(events);
  if (list.dataset["key"] === key) return;
  list.dataset["key"] = key;
  const now = new Date();
  const rows = events.slice(0, 12).map((event) => {
    const row = element("li");
    const time = element("time", "", clock(event.at_ms, now));
    time.setAttribute("datetime", new Date(event.at_ms).toISOString());
    row.append(time, element("span", "", sentence(event.text)));
    return row;
  });
  list.replaceChildren(...(rows.length ? rows : [element("li", "none", "No events have occurred since the nodes started.")]));
}

/** @param {Cluster} cluster */
function showNotes({ notes }) {
  const list = at("notes");
  at("safety").hidden = !notes.length;
  // Ages change every second, so the elements are kept and only their text is replaced.
  while (list.childElementCount > 2 * notes.length) list.lastElementChild?.remove();
  while (list.childElementCount < 2 * notes.length) list.append(element("dt"), element("dd"));
  notes.forEach(({ topic, level, text }, row) => {
    const [name, value] = [list.children[2 * row], list.children[2 * row + 1]];
    if (!name || !value) return;
    setText(name, capital(topic));
    setText(value, noteText(text));
    value.setAttribute("data-mood", { info: "calm", warning: "warn", problem: "bad" }[level]);
  });
}

/** What the plots show, the newest last. @type {Sample[]} */
let past = [];
const perSecond = (/** @type {number} */ value) => `${rounded.format(value)}${SPACE}/s`;
const plots = {
  writes: new Plot("writes", perSecond, 10),
  reads: new Plot("reads", perSecond, 10),
  commits: new Plot("commits", duration, 1000),
};
let token = sessionStorage.getItem(TOKEN);
/** When the node last answered, on the clock of this page. */
let answeredAt = 0;
/** @type {Cluster | undefined} */
let shown;
/** Ends a pause early. */
let wake = () => {};

/** @param {Cluster} cluster */
function remember({ at_ms, writes_per_s, reads_per_s, commit_micros_p50, commit_micros_p99 }) {
  // Answers are shared for a second; and the node's clock may be set back.
  past = past.filter((sample) => sample.at_ms < at_ms && sample.at_ms > at_ms - WINDOW);
  past.push({ at_ms, writes_per_s, reads_per_s, commit_micros_p50, commit_micros_p99 });
}

/** @param {Cluster} cluster */
function show(cluster) {
  [shown, answeredAt] = [cluster, Date.now()];
  remember(cluster);
  document.body.dataset["view"] = "live";
  setText(at("pulse"), "live");
  showVerdict(...verdict(cluster));
  showQuorum(cluster);
  showNodes(cluster);
  showEvents(cluster);
  showNotes(cluster);
  plots.writes.show(past, "writes_per_s");
  plots.reads.show(past, "reads_per_s");
  plots.commits.show(past, "commit_micros_p50", "commit_micros_p99");
  setText(at("cluster"), isFormed(cluster) ? `cluster ${cluster.cluster.slice(0, 8)}` : "");
  setText(at("asked"), `Reported by node ${cluster.asked}.`);
  at("elsewhere").replaceChildren();
}

/** The node does not answer: what it said last stays, faded. @param {string} why */
function lose(why) {
  // A node that is restarted is often back before anybody needs to know.
  if (Date.now() - answeredAt < 2500) return;
  document.body.dataset["view"] = "lost";
  setText(at("pulse"), "offline");
  const since = answeredAt ? ` (last response: ${clock(answeredAt, new Date())})` : "";
  showVerdict("warn", "This node is not responding", `${why}${since}. The page will reconnect automatically.`);
  const links = otherPages().map((address) => {
    const link = element("a", "", address);
    link.setAttribute("href", `${location.protocol}//${address}/ui`);
    return link;
  });
  if (links.length && !at("elsewhere").childElementCount) at("elsewhere").append("Try another node: ", ...links);
}

/** Members that answered last and have this page, too, if this one was opened at a member's address. */
function otherPages() {
  const nodes = shown?.nodes ?? [];
  const asked = nodes.find((node) => node.node === shown?.asked);
  const isMembers = asked?.address.endsWith(`:${location.port}`);
  const others = nodes.filter((node) => isMembers && node !== asked && node.reachable);
  return others.map((node) => node.address).filter((address) => /^[\w.:[\]-]+$/.test(address));
}

function askForToken() {
  document.body.dataset["view"] = "login";
  setText(at("pulse"), "");
  setText(at("login-why"), token ? "The cluster does not accept this token." : "Access control is on. Enter a token to continue.");
  document.title = "Sign in · d-engine";
  keepToken(null);
}

/** @param {string | null} given */
function keepToken(given) {
  token = given;
  if (given) sessionStorage.setItem(TOKEN, given);
  else sessionStorage.removeItem(TOKEN);
  at("forget").hidden = !given;
}

/**
 * Parses /cluster.json. Long node ids become strings, because a number is exact only up to 2^53.
 * @param {string} text
 */
function parse(text) {
  const ids = /"(?:node|leader|asked|waiting_for)":\s*(?:\d+|\[[\d,\s]*\])/g;
  return JSON.parse(text.replace(ids, (field) => field.replace(/\d{16,}/g, '"$&"')));
}

async function ask() {
  try {
    /** @type {HeadersInit} */
    const headers = token ? { Authorization: `Bearer ${token}` } : {};
    const answer = await fetch(SOURCE, { headers, cache: "no-store", signal: AbortSignal.timeout(PATIENCE) });
    if (answer.status === 401) askForToken();
    else if (answer.ok) show(parse(await answer.text()));
    else lose(capital((await answer.text()).trim() || `the node returned HTTP status ${answer.status}`));
  } catch (error) {
    const hangs = error instanceof DOMException && error.name === "TimeoutError";
    lose(hangs ? "The request timed out" : "The connection failed");
  }
}

/** @param {number} time */
function pause(time) {
  return new Promise((resolve) => {
    const timer = setTimeout(resolve, Math.max(0, time));
    wake = () => {
      clearTimeout(timer);
      resolve(undefined);
    };
  });
}

async function run() {
  for (;;) {
    const begun = Date.now();
    await ask();
    await pause(PAUSE - (Date.now() - begun));
    // While nobody looks, the node is left in peace; nor is it asked again without a token.
    while (document.hidden || document.body.dataset["view"] === "login") await pause(3_600_000);
  }
}

document.addEventListener("visibilitychange", () => wake());
at("login").addEventListener("submit", (event) => {
  event.preventDefault();
  const input = at("token");
  if (!(input instanceof HTMLInputElement)) return;
  keepToken(input.value.trim());
  input.value = "";
  document.body.dataset["view"] = "asking";
  wake();
});
at("forget").addEventListener("click", () => {
  keepToken(null);
  askForToken();
});
at("forget").hidden = !token;
void run();
