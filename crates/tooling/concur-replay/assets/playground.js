// The playground's controls. After each action, the page sends its whole run to the simulator and loads the answer into the player.
// src/lessons/playground.rs describes the query. Text reaches the document only through textContent.

import { EXPERIMENTS, findGuidance } from "./experiments.js";
import { control, currentState, element, highlights, indexAt, loadRun, panels, player, recent, settings, show, stopPlaying, togglePlay } from "./player.js";

// A fixed scale in microseconds, so that an action does not change the picture of the past.
const TYPICAL_DELAY = 40_000;
const HISTORY_ROWS = 5;

// The fragment holds the token and the run. Browsers never send it.
const readFragment = () => new URLSearchParams(location.hash.slice(1));

/** The protocols that the server offers. */
let strategies;
/** The run on the screen. An action is a time in milliseconds and a command, such as `put.0.x`. */
let run;
/** The latest change of the run. Each waits for the one before it, because its time depends on that result. */
let pendingChange = Promise.resolve();

// ---- The run

const findStrategy = (name) => strategies.find((strategy) => strategy.name === name);
const timeOfAction = ({ at }) => settings.origin + at * 1000;
const pastActions = () => run.actions.filter((action) => timeOfAction(action) <= player.time);

function newRun(experiment) {
  return { experiment, strategies: experiment.strategies, replicas: 3, seed: 1, actions: [] };
}

function parseRun(fragment) {
  if (!fragment.has("strategy")) return newRun(EXPERIMENTS[0]);
  const parseAction = (text) => ({ at: Number(text.split(".")[0]), command: text.slice(text.indexOf(".") + 1) });
  return {
    experiment: EXPERIMENTS.find(({ name }) => name === fragment.get("experiment")),
    strategies: fragment.getAll("strategy"),
    replicas: Number(fragment.get("replicas") ?? 3),
    seed: fragment.get("seed") ?? 1,
    actions: fragment.getAll("action").map(parseAction),
  };
}

function toQuery({ strategies, replicas, seed, actions }) {
  const query = new URLSearchParams({ replicas, seed });
  for (const name of strategies) query.append("strategy", name);
  for (const { at, command } of actions) query.append("action", `${at}.${command}`);
  return query;
}

async function request(path) {
  const headers = { "concur-console-token": readFragment().get("token") ?? "" };
  const response = await fetch(path, { headers }).catch(() => {
    throw new Error("The page has lost its server. Run “concur learn --serve” again, and open the address that it prints.");
  });
  if (response.status === 401) throw new Error("Open the whole address that “concur learn --serve” printed, with its token.");
  if (!response.ok) throw new Error(`That did not work: ${(await response.text()).trim()}.`);
  return response;
}

/** Simulates a run and shows it at a time in milliseconds. If the server rejects it, the present run stays. */
async function open(next, at) {
  stopPlaying();
  const query = toQuery(next);
  const answer = await (await request(`/run?${query}`)).json();
  const isPlayRequested = player.frame !== null;
  loadRun(answer.run, TYPICAL_DELAY);
  const hasOtherReplicas = next.replicas !== run?.replicas;
  run = next;

  panels.forEach((panel, number) => {
    // The player would find this out from the events, and rename the earlier log entries.
    panel.lanes = findStrategy(run.strategies[number]).has_lanes;
    panel.history = element("ul", "history");
    panel.section.querySelector(".lists").prepend(element("h3", "", "Earlier steps"), panel.history);
  });
  if (hasOtherReplicas) mountActionButtons();
  control("workspace").hidden = false;
  control("description").textContent = answer.description;
  drawSetup();
  show(indexAt(timeOfAction({ at })));
  if (isPlayRequested) togglePlay();

  const fragment = new URLSearchParams({ token: readFragment().get("token") });
  if (run.experiment) fragment.set("experiment", run.experiment.name);
  history.replaceState(null, "", `#${fragment}&${query}`);
}

/** Runs a task after the earlier ones, and shows its error. */
function enqueue(task) {
  const change = pendingChange.then(async () => {
    try {
      await task();
      control("error").hidden = true;
    } catch (error) {
      Object.assign(control("error"), { hidden: false, textContent: error.message });
      if (run) drawSetup();
    }
    if (pendingChange === change) document.body.ariaBusy = "false";
  });
  pendingChange = change;
  document.body.ariaBusy = "true";
}

/** Acts in the next millisecond, so that everything on the screen stays true. The actions after that moment are discarded. */
async function act(command) {
  const wasPlaying = player.frame !== null;
  const at = Math.floor((player.time - settings.origin) / 1000) + 1;
  await open({ ...run, actions: [...pastActions(), { at, command }] }, at);
  if (wasPlaying && player.frame === null) togglePlay();
}

async function undo() {
  const actions = pastActions();
  const undone = actions.pop();
  if (undone) await open({ ...run, actions }, undone.at - 1);
}

/** Replays the actions under the chosen setup. They may name replicas that no longer exist, so another number of replicas starts over. */
function changeSetup() {
  const replicas = Number(control("replicas").value);
  const actions = replicas === run.replicas ? run.actions : [];
  const strategies = [control("strategy").value, control("other-strategy").value].filter(Boolean);
  return open({ strategies, replicas, seed: control("seed").value, actions }, actions[0]?.at ?? 0);
}

async function save() {
  const page = await (await request(`/replay?${toQuery(run)}`)).blob();
  const link = Object.assign(element("a"), { href: URL.createObjectURL(page), download: `${run.strategies.join("-")}-replay.html` });
  link.click();
  URL.revokeObjectURL(link.href);
}

async function openFragment() {
  if (!strategies) {
    ({ strategies } = await (await request("/options")).json());
    for (const id of ["strategy", "other-strategy"]) control(id).append(...strategies.map(({ name, title }) => new Option(title, name)));
  }
  const saved = parseRun(readFragment());
  try {
    await open(saved, saved.actions.at(-1)?.at ?? 0);
  } finally {
    // After a mistyped URL, the reader gets the error and a working page.
    if (!run) await open(newRun(EXPERIMENTS[0]), 0);
  }
}

// ---- The buttons for actions. They outlive each run, so that they keep the focus.

const FAULTS = { crash: "Crash", restart: "Restart", cut: "Cut", heal: "Heal" };
const REPAIRS = { crash: "restart", cut: "heal" };

/** Whether the last action on a replica or link was this fault, rather than its repair. */
function isInEffect(fault, target) {
  const commands = [`${fault}.${target}`, `${REPAIRS[fault]}.${target}`];
  return pastActions().findLast(({ command }) => commands.includes(command))?.command === commands[0];
}

/** The verb that a fault's button has at present. */
const nextVerb = (fault, target) => (isInEffect(fault, target) ? REPAIRS[fault] : fault);

function button(text, task) {
  const node = Object.assign(element("button", "", text), { type: "button" });
  node.addEventListener("click", () => enqueue(task));
  return node;
}

function requestButton(verb, text, replica) {
  const node = button(text, () => isInEffect("crash", replica) || act(`${verb}.${replica}.${control("key").value}`));
  Object.assign(node.dataset, { replica, button: `${verb}.${replica}` });
  node.ariaLabel = `${text} at r${replica}`;
  return node;
}

function faultButton(fault, target) {
  const node = button("", () => act(`${nextVerb(fault, target)}.${target}`));
  Object.assign(node.dataset, { fault, target });
  return node;
}

function mountActionButtons() {
  const replicas = Array.from({ length: run.replicas }, (_, replica) => replica);
  control("replica-actions").replaceChildren(...replicas.flatMap((replica) => [
    element("strong", "", `r${replica}`),
    requestButton("put", "Write", replica),
    requestButton("get", "Read", replica),
    faultButton("crash", replica),
  ]));
  const links = replicas.flatMap((a) => replicas.slice(a + 1).map((b) => `${a}.${b}`));
  control("link-actions").replaceChildren(...links.map((link) => faultButton("cut", link)));
}

// ---- The state on the screen, for the guide

const soFar = (list) => recent(list, player.index, Infinity);
const hasNextStep = () => highlights.at(-1) > player.index;
const isWrite = (name) => name.includes("put ");

function readReplica(replica, id) {
  const isUp = soFar(replica.machine).at(-1)?.status === "up";
  const state = currentState(replica, player.index);
  const details = soFar(replica.details).filter(({ time }) => time <= player.time);
  return {
    id,
    isUp,
    isLeader: isUp && state?.role === "leader",
    // The card shows it with its name, as in "term 2".
    ballot: Number(/\d+/.exec(state?.ballot)?.[0]),
    leaderId: state?.leader,
    uncommittedWrites: (details.at(-1)?.uncommitted ?? []).filter(({ value }) => isWrite(value)),
    discardedWrites: details.flatMap(({ discarded }) => discarded).filter(({ value }) => isWrite(value)),
  };
}

/** Each write with its latest replica and the time of its first request. It has an end once its client has stopped waiting and retrying. */
function readWrites(panel) {
  const marks = soFar(panel.marks).filter((mark) => isWrite(mark.operation ?? ""));
  return [...Map.groupBy(marks, ({ operation }) => operation)].map(([operation, own]) => {
    const last = own.at(-1);
    const hasEnded = last.type === "reply" && last === panel.marks.findLast((mark) => mark.operation === operation);
    return { node: last.node, sentAt: own[0].time, endedAt: hasEnded ? last.time : undefined, hasSucceeded: hasEnded && !last.error };
  });
}

function readCluster(panel) {
  const replicas = panel.replicas.map(readReplica);
  const committedValues = soFar(panel.entries).map(({ value }) => value);
  for (const replica of replicas) {
    const otherValues = replicas.filter((other) => other !== replica).flatMap((other) => other.uncommittedWrites.map(({ value }) => value));
    replica.unsharedWrites = replica.uncommittedWrites.filter(({ value }) => !otherValues.includes(value) && !committedValues.includes(value));
  }

  const events = soFar(panel.events);
  const wasLeader = ({ node, index }) => recent(panel.replicas[node].state, index, 1)[0]?.role === "leader";
  const leaderCrash = events.findLast((event) => event.type === "machine" && event.status === "down" && wasLeader(event));
  return {
    now: player.time,
    replicas,
    // A leader that is cut off may not know yet that it has a successor.
    leader: replicas.filter(({ isLeader }) => isLeader).sort((a, b) => b.ballot - a.ballot)[0],
    crashedLeader: replicas[leaderCrash?.node],
    cutLinks: (soFar(panel.partition).at(-1)?.links ?? []).filter(([from, to]) => from < to),
    writes: readWrites(panel),
    timesOf: (transition) => events.filter(({ type, name }) => type === "transition" && name === transition).map(({ time }) => time),
  };
}

// ---- Drawing

/** Leaves equal text alone, so that a screen reader does not repeat it and a click that has begun is not lost. */
function setText(node, text) {
  if (node.textContent !== text) node.textContent = text;
}

const milliseconds = (duration) => `${Math.round(duration / 1000).toLocaleString("en-US")} ms`;

function drawActionButtons() {
  for (const node of document.querySelectorAll("[data-replica]")) node.ariaDisabled = isInEffect("crash", node.dataset.replica);
  for (const node of document.querySelectorAll("[data-fault]")) {
    const { fault, target } = node.dataset;
    const verb = nextVerb(fault, target);
    node.ariaLabel = `${FAULTS[verb]} r${target.replace(".", "–r")}`;
    setText(node, fault === "cut" ? node.ariaLabel : FAULTS[verb]);
    node.dataset.button = `${verb}.${target}`;
    node.classList.toggle("broken", verb !== fault);
  }
  control("undo").ariaDisabled = !pastActions().length;
}

function drawSetup() {
  control("strategy").value = run.strategies[0];
  control("other-strategy").value = run.strategies[1] ?? "";
  control("replicas").value = run.replicas;
  control("seed").value = run.seed;
  EXPERIMENTS.forEach((experiment, position) => {
    control("experiments").querySelectorAll("button")[position].ariaPressed = experiment === run.experiment;
  });
}

function drawGuide() {
  const guidance = findGuidance(run.experiment, panels.map(readCluster), hasNextStep());
  const guide = control("guide");
  if (guide.textContent !== `${guidance.heading} ${guidance.text}`) {
    guide.replaceChildren(element("strong", "", guidance.heading), ` ${guidance.text}`);
  }
  guide.classList.toggle("finished", Boolean(guidance.isFinished));
  for (const node of document.querySelectorAll("button")) {
    node.classList.toggle("suggested", (node.dataset.button ?? node.id) === guidance.button);
  }
}

function drawStatus() {
  const laterCount = run.actions.length - pastActions().length;
  const titles = run.strategies.map((name) => findStrategy(name).title);
  control("clock").textContent = `${titles.join(" and ")} at ${milliseconds(player.time - settings.origin)}`;
  control("next").ariaDisabled = !hasNextStep();
  if (laterCount) setText(control("status"), `Acting now discards ${laterCount} later action${laterCount > 1 ? "s" : ""}.`);
  else setText(control("status"), hasNextStep() || !run.actions.length ? "" : "No more steps until you act.");
}

/** What the client of a request knows at present. */
function describeOutcome(marks, operation) {
  const own = marks.filter((mark) => mark.operation === operation);
  const reply = own.at(-1);
  if (reply?.type !== "reply") return "no reply";
  const latency = milliseconds(reply.time - own[0].time);
  if (reply.error) return reply.error;
  return operation.startsWith("get") ? `${reply.value ?? "not found"}, in ${latency}` : latency;
}

function drawRequests() {
  const row = (tag, cells) => {
    const node = element("tr");
    node.append(...cells.map((text) => element(tag, "", text)));
    return node;
  };
  const marks = panels.map((panel) => recent(panel.marks, player.index, Infinity));
  const firstAttempts = new Map();
  for (const mark of marks[0]) {
    if (mark.type === "request" && !firstAttempts.has(mark.operation)) firstAttempts.set(mark.operation, mark);
  }
  const rows = [...firstAttempts.values()].map(({ operation, node }) =>
    row("td", [`${operation} at r${node}`, ...marks.map((own) => describeOutcome(own, operation))]));
  const header = row("th", ["Request", ...panels.map((panel) => panel.title || "Reply")]);
  control("requests").replaceChildren(...(rows.length ? [header, ...rows] : [row("td", ["None yet."])]));
}

function drawHistory(panel) {
  const [current, ...earlier] = recent(panel.captions, player.index, HISTORY_ROWS + 1).reverse();
  // Of two protocols, often only one takes a step.
  panel.caption.classList.toggle("stale", highlights.some((index) => current?.index < index && index <= player.index));
  panel.history.replaceChildren(...earlier.map(({ time, text }) => element("li", "", `${milliseconds(time - settings.origin)} · ${text}`)));
  if (!earlier.length) panel.history.append(element("li", "", "none"));
}

// ---- Start

player.isOpenEnded = true;
player.openingCaption = "The cluster is idle. After you act, each step is explained here.";
// On a laptop, the replicas' cards should fit below the diagram.
player.diagramHeight = () => Math.min(Math.max(innerHeight - 560, 170), 340);
player.onDraw = () => {
  drawActionButtons();
  drawGuide();
  drawStatus();
  drawRequests();
  panels.forEach(drawHistory);
};

const experimentButtons = EXPERIMENTS.map((experiment) => button(experiment.title, () => open(newRun(experiment), 0)));
control("experiments").append(element("strong", "", "Try:"), ...experimentButtons);
control("replicas").append(...[1, 2, 3, 4, 5].map((count) => new Option(count)));
control("setup").addEventListener("change", () => enqueue(changeSetup));
control("undo").addEventListener("click", () => enqueue(undo));
control("start-over").addEventListener("click", () => enqueue(() => open({ ...run, actions: [] }, 0)));
control("save").addEventListener("click", () => enqueue(save));
addEventListener("hashchange", () => enqueue(openFragment));
enqueue(openFragment);
