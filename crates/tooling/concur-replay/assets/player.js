// Draws any moment of a recorded run. A moment is the index of the last event that has happened, and a time.
// Every lookup is a binary search in a per-topic list, so going back costs the same as going forward.
// A self-contained page embeds its run. The playground imports this module instead, and loads a new run after each action.
// Text from the run reaches the document only through textContent.

const FLIGHTS_LISTED = 24;
const DISCARDED_SHOWN = 3;
const NO_OPS_SHOWN = 2;
const MESSAGES_DRAWN = 300;
// With more messages in view, delivered messages are drawn faintly and without labels.
const CROWDED_MESSAGES = 40;
// How long the diagram takes to scroll by its own height at normal speed.
const SPAN_PLAY_MS = 4000;

// The loaded run; see loadRun.
let settings, strings, events, panels, hasMultiplePanels, colors, highlights;
// The events up to `first` only describe the initial state.
let first, last;
// A typical message's delay and the diagram's height, in microseconds.
let typicalDelay, span;

// ---- Decoding; src/encoding.rs describes the rows.

const DECODERS = [
  (from, to, kind, detail, delay) => ({ type: "sent", from, to, kind: strings[kind], detail: strings[detail], delay, lost: delay < 0 }),
  (back, dropped) => ({ type: "arrived", back, dropped: strings[dropped] }),
  (node, strategy, role, ballot, leader, undecided, epoch, lanes) =>
    ({ type: "state", node, strategy: strings[strategy], role: strings[role], ballot: strings[ballot], leader, undecided, epoch, lanes }),
  (node, epoch, lane, number, count, value) => ({ type: "committed", node, epoch, lane, number, count, value: strings[value] ?? "no-op" }),
  (node, lane, number, value) => ({ type: "applied", node, lane, number, value: strings[value] }),
  (node, name) => ({ type: "transition", node, name: strings[name] }),
  (node, operation, action) => ({ type: "request", node, operation: strings[operation], action: strings[action] }),
  (node, operation, value, error) => ({ type: "reply", node, operation: strings[operation], value: strings[value], error: strings[error] }),
  (node, status) => ({ type: "machine", node, status: strings[status] }),
  (links, clients) => ({ type: "partition", links, clients }),
  (active) => ({ type: "faults", active: strings[active] }),
  (node, text) => ({ type: "note", node, text: strings[text] }),
];

function decodeEvents(rows) {
  const decoded = [];
  for (const [code, elapsed, panel, ...fields] of rows) {
    const event = DECODERS[code](...fields);
    decoded.push(Object.assign(event, { index: decoded.length, time: (decoded.at(-1)?.time ?? 0) + elapsed, panel }));
  }
  return decoded;
}

// Steps are numbered from the start of the whole run.
const stepOf = (index) => index - first + settings.skipped;
const indexOf = (step) => step - settings.skipped + first;
const timeOf = (index) => Math.max(events[index]?.time ?? 0, settings.origin);

/** How many items of a sorted list have `key` at most `limit`. */
function countUpTo(list, key, limit) {
  let [low, high] = [0, list.length];
  while (low < high) {
    const middle = (low + high) >> 1;
    if (list[middle][key] <= limit) low = middle + 1;
    else high = middle;
  }
  return low;
}

/** The last `count` items of a list that have happened by `index`. */
function recent(list, index, count) {
  const end = countUpTo(list, "index", index);
  return list.slice(Math.max(0, end - count), end);
}

const latest = (list, index) => list[countUpTo(list, "index", index) - 1];
const indexAt = (time) => countUpTo(events, "time", time) - 1;

// src/details.rs describes these rows. Only scripted runs have them.
function decodeDetails([time, node, deadline, uncommitted, discarded]) {
  const decodeEntry = ([lane, number, ballot, value]) => ({ lane, number, ballot, value: value ?? "no-op" });
  return { time, index: indexAt(time), node, deadline, uncommitted: uncommitted.map(decodeEntry), discarded: discarded.map(decodeEntry) };
}

function buildPanel({ title, machines, captions, details, timeoutMax, termName, backgroundKinds }, number) {
  const replicas = Array.from({ length: machines }, () => ({ state: [], committed: [], applied: [], machine: [], details: [] }));
  const panel = { title, replicas, events: [], sent: [], marks: [], partition: [], faults: [], entries: [], lanes: false, hasLeaders: false };
  panel.captions = captions.map(([time, text]) => ({ time, text, index: indexAt(time) }));
  Object.assign(panel, { timeoutMax, termName, details: details.map(decodeDetails) });
  for (const change of panel.details) replicas[change.node].details.push(change);
  panel.hasTimers = panel.details.some(({ deadline }) => deadline !== null);
  panel.lanes = panel.details.some(({ uncommitted }) => uncommitted.some(({ lane }) => lane > 0));
  const values = new Map();
  for (const event of events) {
    if (event.panel !== number && event.panel !== -1) continue;
    if (event.index > first) panel.events.push(event);
    if (event.type === "arrived") (event.message = events[event.index - event.back]).arrival = event;
    else if (event.type in panel) panel[event.type].push(event);
    else replicas[event.node][event.type]?.push(event);
    if (["request", "reply", "committed"].includes(event.type)) panel.marks.push(event);
    panel.hasLeaders ||= event.type === "state" && event.leader >= 0;
    if (event.type !== "committed") continue;
    // The first commit of an instance adds a row to the logs, and so does one that disagrees with it.
    const key = (offset) => `${event.epoch} ${event.lane} ${event.number + offset}`;
    if (values.get(key(0)) !== event.value) panel.entries.push(event);
    for (let offset = 0; offset < Math.min(event.count, 1024); offset++) values.set(key(offset), event.value);
    panel.lanes ||= event.lane > 0;
  }
  // The latest arrival among a message and all earlier ones, which bounds the backward search for messages in flight.
  let horizon = 0;
  for (const message of panel.sent) {
    horizon = Math.max(horizon, message.lost ? message.time : (message.arrival?.time ?? Infinity));
    message.horizon = horizon;
    message.isBackground = backgroundKinds.includes(message.kind);
  }
  panel.foregroundEvents = panel.events.filter((event) => !(event.message ?? event).isBackground);
  return panel;
}

function findTypicalDelay(messages) {
  const delays = Float64Array.from(messages.filter((message) => !message.lost), (message) => message.delay).sort();
  return Math.max(delays[Math.floor(delays.length * 0.6)] ?? 0, 100);
}

// Highlights are a lesson's captions, or else a run's faults, new leaders and violation.
function findHighlights() {
  const captions = panels.flatMap((panel) => panel.captions);
  const becomesLeader = (state, i, states) => state.role === "leader" && states[i - 1]?.role !== "leader";
  const leaders = panels.flatMap((panel) => panel.replicas.flatMap((replica) => replica.state.filter(becomesLeader)));
  const faults = events.filter((event) => ["machine", "partition", "faults"].includes(event.type));
  const indexes = (captions.length ? captions : [...leaders, ...faults]).map(({ index }) => index);
  if (settings.violated) indexes.push(indexOf(settings.opening));
  return indexes.filter((index) => index > first).sort((a, b) => a - b);
}

/** Replaces the run and its panels. Without a `delay`, the run's messages determine the diagram's scale. */
function loadRun(run, delay) {
  ({ settings, strings } = run);
  events = decodeEvents(run.rows);
  first = settings.context - 1;
  last = events.length - 1;
  panels = settings.panels.map(buildPanel);
  hasMultiplePanels = panels.length > 1;
  highlights = findHighlights();

  const messages = events.filter((event) => event.type === "sent");
  colors = new Map(Object.entries(settings.colors));
  typicalDelay = delay ?? findTypicalDelay(messages);
  span = typicalDelay * 5;

  control("panels").classList.toggle("several", hasMultiplePanels);
  control("panels").style.setProperty("--panel-width", panels[0].replicas.length > 3 ? "540px" : "330px");
  control("panels").replaceChildren(...panels.map(mountPanel));
  Object.assign(control("slider"), { min: stepOf(first), max: stepOf(last) });
}

// ---- Text

const count = (number) => number.toLocaleString("en-US");
const clock = (time) => `${((time - settings.origin) / 1000).toLocaleString("en-US", { maximumFractionDigits: 3 })} ms`;
const names = (nodes) => nodes.map((node) => `r${node}`).join(", ");

// A custom script names each operation after its request.
function operationText({ operation, action, error }) {
  return action && operation.startsWith(action) ? operation : `${operation}: ${action ?? (error ? "failed" : "answered")}`;
}

function instanceName(panel, { lane, number, count }) {
  return `${panel.lanes ? `${lane}.` : ""}${number}${count > 1 ? `–${number + count - 1}` : ""}`;
}

function describePartition({ links, clients }) {
  const isCut = (from, to) => links.some((link) => link[0] === from && link[1] === to);
  const cuts = links.filter(([from, to]) => from < to || !isCut(to, from)).map(([from, to]) => `r${from}${isCut(to, from) ? "↔" : "→"}r${to}`);
  const parts = [cuts.length && `Cut links: ${cuts.join(", ")}.`, clients.length && `Clients cannot reach ${names(clients)}.`];
  return parts.filter(Boolean).join(" ");
}

function describe(panel, event) {
  const replica = `r${event.node}`;
  switch (event.type) {
    case "sent": return `r${event.from} sends r${event.to} ${event.kind}${event.detail}${event.lost ? " (lost)" : ""}`;
    case "arrived": {
      const { from, to, kind, detail } = event.message;
      return event.dropped ? `${kind} from r${from} to r${to} is dropped: ${event.dropped}` : `r${to} receives from r${from} ${kind}${detail}`;
    }
    case "state": return `${replica}: ${event.role}, ${event.ballot}, ${event.undecided} undecided, ${appliedCount(event)} applied`;
    case "committed": return `${replica} commits ${event.value} at ${instanceName(panel, event)}`;
    case "applied": return `${replica} applies ${event.value}`;
    case "transition": return `${replica} reports “${event.name}”`;
    case "request": return `${replica} gets request ${operationText(event)}`;
    case "reply": return event.error ? `${replica} fails ${event.operation}: ${event.error}`
      : `${replica} answers ${event.operation}${event.value ? ` with ${event.value}` : ""}`;
    case "machine": return `${replica} is ${event.status}`;
    case "partition": return describePartition(event) || "All links work again.";
    case "faults": return `Active faults: ${event.active || "none"}`;
    default: return `${replica}: ${event.text}`;
  }
}

function element(tag, className, text) {
  const node = document.createElement(tag);
  if (className) node.className = className;
  if (text !== undefined) node.textContent = text;
  return node;
}

// ---- Replicas and their logs

const byPlace = (a, b) => a.epoch - b.epoch || a.number - b.number || a.lane - b.lane;

function appliedCount({ lanes }) {
  return lanes.flatMap((bounds) => bounds.map((bound, position) => (position % 2 ? -bound : bound))).reduce((sum, bound) => sum + bound, 0);
}

function hasApplied(state, { epoch, lane, number }) {
  if (state.epoch !== epoch) return state.epoch > epoch;
  const [below = 0, ...ranges] = state.lanes[lane] ?? [];
  return number < below || ranges.some((start, position) => position % 2 === 0 && start <= number && number < ranges[position + 1]);
}

function drawOwnEntry(panel, entry, className, symbol) {
  const item = element("li", className);
  const ballot = `${panel.termName} ${entry.ballot}`;
  const note = className === "discarded" ? `${ballot}, discarded` : ballot;
  item.append(element("span", "entry", `${symbol} ${instanceName(panel, entry)} ${entry.value}`), " ", element("span", "ballot", note));
  return item;
}

/** `entries` are the latest that any replica has committed, and `details` are this replica's so far. */
function drawLog(panel, replica, state, entries, details, index) {
  const rows = [];
  const addRow = ({ epoch = state.epoch, number, lane }, item) => rows.push({ epoch, number, lane, item });
  const isSamePlace = (a, b) => a.lane === b.lane && a.number === b.number;
  let uncommitted = details.at(-1)?.uncommitted ?? [];
  // A discarded entry stays in view for as long as the entry that took its place.
  for (const entry of details.flatMap((change) => change.discarded).slice(-DISCARDED_SHOWN)) {
    if (entry.number >= (entries[0]?.number ?? 0)) addRow(entry, drawOwnEntry(panel, entry, "discarded", "×"));
  }
  // A restarted replica has to learn its commits again.
  const crash = recent(replica.machine, index, Infinity).findLast((event) => event.status === "down" && event.index < state.index);
  const commits = recent(replica.committed, index, 512);
  // A replica's state follows the events of its step.
  const justApplied = recent(replica.applied, index, 64).filter((event) => event.index > state.index);
  for (const entry of entries) {
    const covers = (own) => own.epoch === entry.epoch && own.lane === entry.lane && own.number <= entry.number && entry.number < own.number + own.count;
    const own = commits.findLast(covers);
    const epoch = entries[0].epoch === entries.at(-1).epoch ? "" : `e${entry.epoch}:`;
    const [name, value] = [epoch + instanceName(panel, entry), (own ?? entry).value];
    const isJustApplied = entry.epoch === state.epoch && justApplied.some(({ lane, number }) => lane === entry.lane && number === entry.number);
    if (isJustApplied || hasApplied(state, entry)) addRow(entry, element("li", "applied", `✓ ${name} ${value}`));
    else if (own && own.index > (crash?.index ?? -1)) addRow(entry, element("li", "committed", `● ${name} ${value}`));
    else {
      if (!uncommitted.some((other) => isSamePlace(other, entry))) addRow(entry, element("li", "", `– ${name}`));
      continue;
    }
    // A replica's details follow the events of its step.
    uncommitted = uncommitted.filter((other) => !isSamePlace(other, entry) || other.value !== value);
  }
  // A recovery may fill hundreds of slots at once.
  const omittedNoOps = uncommitted.filter(({ value }) => value === "no-op").slice(NO_OPS_SHOWN);
  for (const entry of uncommitted) {
    if (!omittedNoOps.includes(entry)) addRow(entry, drawOwnEntry(panel, entry, "uncommitted", "○"));
  }
  if (omittedNoOps.length) addRow(omittedNoOps[0], element("li", "uncommitted", `○ no-ops: ${count(omittedNoOps.length)} more`));

  const log = element("ul", "log");
  log.append(...rows.sort(byPlace).map(({ item }) => item));
  if (state.undecided && !details.at(-1)?.uncommitted.length) log.append(element("li", "undecided", `${count(state.undecided)} undecided`));
  return log;
}

function drawTimer(panel, deadline, time) {
  const timer = element("p", "timer");
  timer.append(element("span", "optional", "election "));
  if (deadline === null) {
    timer.append("timer off");
    return timer;
  }
  const remaining = Math.max(deadline - time, 0);
  timer.append(`timer ${count(Math.round(remaining / 1000))} ms`);
  timer.classList.add("running");
  timer.style.setProperty("--remaining", `${Math.min((100 * remaining) / panel.timeoutMax, 100).toFixed(1)}%`);
  return timer;
}

/** A replica's last state, unless its machine has given up the group or has restarted without it. */
function currentState(replica, index) {
  const [state, machine] = [latest(replica.state, index), recent(replica.machine, index, Infinity)];
  const start = machine.findLast((event, position) => event.status === "up" && machine[position - 1]?.status !== "paused");
  const isGone = (machine.at(-1)?.status ?? "unused") === "unused" || state?.role === "stopped";
  return isGone || (start?.index > first && start.time < timeOf(index) && state?.index < start.index) ? undefined : state;
}

function drawReplicas(panel, index, time) {
  const entries = recent(panel.entries, index, hasMultiplePanels ? 4 : 8).sort(byPlace);
  // The title names the strategy, unless there are several groups or epochs.
  const showsStrategy = (hasMultiplePanels && !panel.captions.length) || panel.replicas.some((replica) => replica.state.at(-1)?.epoch > 0);
  panel.cards.replaceChildren(...panel.replicas.map((replica, node) => {
    const status = latest(replica.machine, index)?.status ?? "unused";
    const state = currentState(replica, index);
    const card = element("div", `replica ${status}`);
    card.append(element("p", "role", `r${node}`), element("p", "role", status === "up" ? (state?.role ?? "not a member") : status));
    if (!state) return card;
    card.classList.toggle("leader", status === "up" && ["leader", "coordinator"].includes(state.role));
    card.append(element("p", "", state.ballot));
    if (showsStrategy) card.append(element("p", "", state.strategy), element("p", "", `epoch ${state.epoch}`));
    if (panel.hasLeaders) card.append(element("p", "", state.leader < 0 ? "no leader" : `leader r${state.leader}`));
    // A timer can change without an event, so the index alone does not tell what has happened.
    const details = recent(replica.details, index, Infinity).filter((change) => change.time <= time);
    if (details.length && status !== "up") card.append(element("p", "timer", "its last state:"));
    else if (panel.hasTimers) card.append(drawTimer(panel, details.at(-1)?.deadline ?? null, time));
    card.append(element("p", "", `${count(appliedCount(state))} applied`), drawLog(panel, replica, state, entries, details, index));
    const applied = recent(replica.applied, index, 2).map((event) => event.value);
    if (applied.length) card.append(element("p", "", `last applied: ${applied.join(", then ")}`));
    return card;
  }));
}

// ---- The space-time diagram

/** The shown messages that were sent by `index` and had not arrived before `since`, newest first. */
function messagesSince(panel, index, since) {
  const found = [];
  for (let position = countUpTo(panel.sent, "index", index) - 1; position >= 0 && panel.sent[position].horizon >= since; position--) {
    const message = panel.sent[position];
    if (message.isBackground && !control("background").checked) continue;
    if ((message.lost ? message.time : (message.arrival?.time ?? Infinity)) >= since) found.push(message);
  }
  return found;
}

const isInFlight = (message, index) => !message.lost && !(message.arrival?.index <= index);
const textMeasurer = document.createElement("canvas").getContext("2d");
textMeasurer.font = "11px system-ui, sans-serif";

/** Collects shapes and labels. A label is left out if all of its positions are taken; the lists beside the diagram are complete. */
class Diagram {
  constructor(width, height) {
    Object.assign(this, { width, height, shapes: [], labels: [], boxes: [] });
  }

  shape(tag, attributes, color, into = this.shapes) {
    const node = document.createElementNS("http://www.w3.org/2000/svg", tag);
    for (const [name, value] of Object.entries(attributes)) node.setAttribute(name, value);
    if (color) node.style.color = color;
    into.push(node);
    return node;
  }

  line([x1, y1], [x2, y2], className, color) {
    this.shape("line", { x1, y1, x2, y2, class: className }, color);
  }

  cross([x, y]) {
    this.shape("path", { d: `M${x - 4} ${y - 4}l8 8m0 -8l-8 8`, class: "loss" });
    this.boxes.push({ left: x - 4, top: y - 4, right: x + 4, bottom: y + 4 });
  }

  label(text, [x, y], className, color) {
    const width = textMeasurer.measureText(text).width + 4;
    for (const [left, top] of [[x + 6, y - 15], [x - 6 - width, y - 15], [x + 6, y + 2], [x - 6 - width, y + 2]]) {
      const box = { left, top, right: left + width, bottom: top + 14 };
      const overlaps = (other) => box.left < other.right && other.left < box.right && box.top < other.bottom && other.top < box.bottom;
      if (left < 0 || box.right > this.width || top < 18 || box.bottom > this.height || this.boxes.some(overlaps)) continue;
      this.boxes.push(box);
      this.shape("text", { x: left + 2, y: top + 11, class: className }, color, this.labels).textContent = text;
      return;
    }
  }
}

function drawDiagram(panel, index, time) {
  const [width, height, top] = [panel.stage.clientWidth, hasMultiplePanels ? 220 : player.diagramHeight(), 20];
  const since = time - span * 0.8;
  const x = (node) => (width * (node + 0.5)) / panel.replicas.length;
  const y = (moment) => top + ((height - top) * (moment - since)) / span;
  const diagram = new Diagram(width, height);
  // Calls `draw` with the visible extent of each event of a list, which lasts until the next one.
  const periods = (list, draw) => recent(list, index, 64).forEach((event, position, shown) => {
    const end = shown[position + 1]?.time ?? time;
    if (end >= since) draw(event, y(Math.max(event.time, since)), y(end) + 2);
  });
  periods(panel.partition, ({ links }, from, to) => links.length && diagram.shape("rect", { x: 0, y: from, width, height: to - from, class: "partition" }));
  panel.replicas.forEach((replica, node) => {
    diagram.shape("text", { x: x(node), y: 13, class: "name", "text-anchor": "middle" }, "", diagram.labels).textContent = `r${node}`;
    diagram.line([x(node), top], [x(node), height], "lifeline");
    periods(replica.machine, ({ status }, from, to) => ["down", "paused"].includes(status) && diagram.line([x(node), from], [x(node), to], status));
  });
  diagram.line([0, y(time)], [width, y(time)], "now");
  diagram.label("now", [-6, y(time)], "axis");
  diagram.label(`${Number((span * 0.0008).toPrecision(2))} ms ago`, [-6, top - 2], "axis");

  const labels = { flying: [], marks: [], past: [] };
  const visible = messagesSince(panel, index, since).slice(0, MESSAGES_DRAWN);
  const isCrowded = visible.length > CROWDED_MESSAGES;
  for (const message of visible) {
    const color = colors.get(message.kind);
    // A lost message ends partway. A message that waits for a paused or restarting receiver arrives later than planned.
    const planned = message.lost ? message.time + typicalDelay : Math.max(time, message.time + message.delay);
    const arrives = Math.max(message.arrival?.time ?? planned, message.time + 1);
    const at = (moment) => [x(message.from) + ((x(message.to) - x(message.from)) * (moment - message.time)) / (arrives - message.time), y(moment)];
    const ends = message.lost ? message.time + typicalDelay * 0.3 : arrives;
    const [tail, head] = [at(Math.max(message.time, since)), at(Math.min(ends, time))];
    const flying = isInFlight(message, index);
    diagram.line(tail, head, flying ? "" : isCrowded ? "faint" : "past", color);
    if (flying) diagram.line(head, at(Math.min(arrives, since + span)), "ahead", color);
    if (flying || !(message.lost || message.arrival.dropped)) diagram.shape("circle", { cx: head[0], cy: head[1], r: flying ? 4.5 : 2 }, color);
    else diagram.cross(head);
    labels[flying ? "flying" : "past"].push([message.kind, flying ? head : [(tail[0] + head[0]) / 2, (tail[1] + head[1]) / 2], "", color]);
  }
  for (const mark of recent(panel.marks, index, 64).filter((event) => event.time >= since).reverse()) {
    const [left, middle] = [x(mark.node), y(mark.time)];
    diagram.shape("path", { d: mark.type === "committed" ? `M${left} ${middle - 5}l5 5l-5 5l-5 -5z` : `M${left - 7} ${middle - 1}h14v3h-14z` });
    const text = mark.type === "committed" ? `commit ${mark.value}` : operationText(mark);
    labels.marks.push([text, [left, middle], ""]);
  }
  for (const label of [...labels.flying, ...labels.marks, ...(isCrowded ? [] : labels.past)]) diagram.label(...label);
  panel.svg.setAttribute("height", height);
  panel.svg.replaceChildren(...diagram.shapes, ...diagram.labels);
}

// ---- Panels

function mountPanel(panel) {
  const section = (panel.section = element("section", "panel"));
  if (panel.title) section.append(element("h2", "", panel.title));
  if (panel.captions.length || player.isOpenEnded) section.append((panel.caption = element("p", "caption")));
  panel.caption?.setAttribute("aria-live", hasMultiplePanels ? "off" : "polite");
  panel.svg = document.createElementNS("http://www.w3.org/2000/svg", "svg");
  panel.svg.setAttribute("role", "img");
  panel.svg.setAttribute("aria-label", "Messages between the replicas over time");
  panel.stage = element("div");
  panel.stage.append((panel.conditions = element("p", "conditions")), panel.svg, (panel.cards = element("div", "replicas")));
  const lists = element("div", "lists");
  lists.append(element("h3", "", "Messages in flight"), (panel.flights = element("ul", "flights")));
  if (!hasMultiplePanels || !panel.caption) lists.append(element("h3", "", "Latest events"), (panel.steps = element("ul", "events")));
  section.append(panel.stage, lists);
  return section;
}

function drawPanel(panel, index, time) {
  const caption = latest(panel.captions, index)?.text ?? player.openingCaption;
  if (panel.caption && panel.caption.textContent !== caption) panel.caption.textContent = caption;
  const [faults, partition] = [latest(panel.faults, index)?.active, latest(panel.partition, index)];
  panel.conditions.textContent = [faults && `Active faults: ${faults}.`, partition && describePartition(partition)].filter(Boolean).join(" ");
  // The runs of a comparison end at different times; a finished one keeps its last picture.
  const shownTime = panel.caption ? Math.min(time, panel.events.at(-1)?.time ?? time) : time;
  drawReplicas(panel, index, shownTime);
  const flying = messagesSince(panel, index, timeOf(index)).filter((message) => isInFlight(message, index)).reverse();
  panel.flights.replaceChildren(...flying.slice(0, FLIGHTS_LISTED).map(({ from, to, kind, detail }) => {
    const item = element("li", "", `r${from}→r${to} ${kind}`);
    item.style.color = colors.get(kind);
    item.title = kind + detail;
    return item;
  }));
  if (flying.length > FLIGHTS_LISTED) panel.flights.append(element("li", "", `and ${count(flying.length - FLIGHTS_LISTED)} more`));
  if (!flying.length) panel.flights.append(element("li", "", "none"));
  const steps = recent(control("background").checked ? panel.events : panel.foregroundEvents, index, hasMultiplePanels ? 4 : 10).reverse();
  panel.steps?.replaceChildren(...steps.map((event) => element("li", "", `${clock(event.time)} · ${describe(panel, event)}`)));
  drawDiagram(panel, index, shownTime);
}

// ---- Controls

const control = (id) => document.getElementById(id);
const player = {
  index: 0,
  time: 0,
  frame: null,
  /** Whether the reader adds to the run. It then has captions from the start, and an idle period after its last one. */
  isOpenEnded: false,
  openingCaption: "Press Play, or Next highlight to go from caption to caption.",
  diagramHeight: () => 340,
  onDraw: () => {},
  /** Called when playback, dragging or a jump ends. */
  onRest: () => {},
};

function draw() {
  const { index, time } = player;
  control("slider").value = stepOf(index);
  control("clock").textContent = `${clock(time)} · step ${count(stepOf(index))} of ${count(stepOf(last))}`;
  // A namespace has a panel only while it exists.
  const shown = panels.filter((panel, number) => !number || panel.caption || panel.replicas.some((replica) => currentState(replica, index)));
  const hasChanged = panels.some((panel) => panel.section.isConnected !== shown.includes(panel));
  if (hasChanged) control("panels").replaceChildren(...shown.map((panel) => panel.section));
  shown.forEach((panel) => drawPanel(panel, index, time));
  player.onDraw();
}

function stopPlaying() {
  cancelAnimationFrame(player.frame);
  player.frame = null;
  control("play").textContent = "Play";
}

function show(index) {
  stopPlaying();
  player.index = Math.min(Math.max(index, first), last);
  player.time = timeOf(player.index);
  draw();
}

function goTo(index) {
  show(index);
  player.onRest();
}

function togglePlay() {
  if (player.frame !== null) return goTo(player.index);
  if (player.index === last) show(first);
  control("play").textContent = "Pause";
  const end = player.isOpenEnded && highlights.at(-1) > player.index ? highlights.at(-1) : last;
  let before = performance.now();
  const advance = (now) => {
    const elapsed = Math.min(Math.max(now - before, 0), 100);
    before = now;
    player.time += (elapsed / SPAN_PLAY_MS) * span * Number(control("speed").value);
    // Skips idle periods, in which the diagram would be empty.
    if (player.time - timeOf(player.index) > span / 2) player.time = Math.max(player.time, timeOf(player.index + 1) - span / 8);
    player.index = Math.max(player.index, indexAt(player.time));
    if (player.index >= end) return goTo(end);
    draw();
    player.frame = requestAnimationFrame(advance);
  };
  player.frame = requestAnimationFrame(advance);
}

const ACTIONS = {
  play: togglePlay,
  back: () => goTo(player.index - 1),
  step: () => goTo(player.index + 1),
  previous: () => goTo(highlights.findLast((index) => index < player.index) ?? first),
  next: () => goTo(highlights.find((index) => index > player.index) ?? (player.isOpenEnded ? player.index : last)),
  violation: () => goTo(indexOf(settings.opening)),
};
const KEYS = {
  " ": ACTIONS.play, ArrowLeft: ACTIONS.back, ArrowRight: ACTIONS.step, p: ACTIONS.previous, n: ACTIONS.next,
  Home: () => goTo(first), End: () => goTo(last),
};

for (const [id, action] of Object.entries(ACTIONS)) control(id)?.addEventListener("click", action);
control("slider").addEventListener("input", (event) => show(indexOf(Number(event.target.value))));
control("background").addEventListener("change", draw);
control("slider").addEventListener("change", () => player.onRest());
document.addEventListener("keydown", (event) => {
  const action = KEYS[event.key] ?? KEYS[event.key.toLowerCase()];
  // A focused control keeps the keys that operate it.
  const isNative = event.target.matches("select, [type=number]") || (event.key === " " && event.target.matches("button, summary, [type=checkbox]"));
  if (!action || !panels || isNative || event.ctrlKey || event.altKey || event.metaKey) return;
  event.preventDefault();
  action();
});
addEventListener("resize", () => panels && draw());

// ---- A self-contained page

function openFragment() {
  const step = /^#step=(\d+)$/.exec(location.hash)?.[1];
  show(indexOf(step === undefined ? settings.opening : Number(step)));
}

function openEmbeddedRun() {
  // In a notebook's cell, the page has no URL of its own.
  const isInNotebook = location.protocol === "about:";
  if (isInNotebook) document.querySelector("nav")?.remove();
  loadRun(JSON.parse(control("run").textContent));
  control("violation").hidden = !settings.violated;
  control("background").parentElement.hidden = !panels.some((panel) => panel.sent.some((message) => message.isBackground));

  const transcript = hasMultiplePanels ? [] : panels[0].captions;
  for (const caption of transcript) {
    const link = element("a", "", clock(caption.time));
    link.href = `#step=${stepOf(caption.index)}`;
    if (isInNotebook) link.addEventListener("click", (event) => {
      event.preventDefault();
      show(caption.index);
      scrollTo(0, 0);
    });
    caption.item = element("li");
    caption.item.append(link, caption.text);
    control("transcript").append(caption.item);
  }
  player.onDraw = () => {
    const current = latest(transcript, player.index);
    transcript.forEach((caption) => caption.item.classList.toggle("current", caption === current));
  };

  // Browsers rate-limit URL changes, so playback and dragging update the fragment only when they stop.
  player.onRest = () => isInNotebook || history.replaceState(null, "", `#step=${stepOf(player.index)}`);
  addEventListener("hashchange", openFragment);
  openFragment();
}

if (control("run")) openEmbeddedRun();

export { control, currentState, element, highlights, indexAt, loadRun, panels, player, recent, settings, show, stopPlaying, togglePlay };
