// The playground's guided experiments. A step either asks for a button, or waits for an event that must occur under every protocol shown.
// `otherwise` explains why a run may lack that event.

const isSuccess = (event) => event.type === "reply" && !event.error;
const isTransition = (name) => (event) => event.type === "transition" && event.name === name;

export const EXPERIMENTS = [
  {
    name: "write",
    title: "Follow a write",
    strategies: ["raft"],
    steps: [
      { button: "put.1", text: "r0 leads, and r1 and r2 follow it. Press Write at r1." },
      { awaits: isSuccess, text: "Press Next step (or N) to follow the write until its client has a reply." },
    ],
    conclusion: "The write went through the leader, and counted once two of three disks had it. Is a write at r0 faster?",
  },
  {
    name: "election",
    title: "Crash the leader",
    strategies: ["raft"],
    steps: [
      { button: "crash.0", text: "Raft needs a leader, and r0 is it. Press Crash at r0." },
      { awaits: isTransition("elected"), text: "Nobody tells the followers, but their election timers run out. Press Play or Next step until they have elected a new leader." },
      { button: "restart.0", text: "Two of three replicas were enough for an election. Now restart r0." },
      {
        awaits: (event) => event.type === "state" && event.node === 0 && event.leader > 0,
        text: "Press Next step or Play until r0 has found the new leader.",
      },
    ],
    conclusion: "The old leader has returned as a follower. What happens to a write if you crash two replicas?",
  },
  {
    name: "conflict",
    title: "Make writes conflict",
    strategies: ["epaxos"],
    steps: [
      { button: "put.1", text: "EPaxos has no leader, so any replica can commit a write. Press Write at r1." },
      { button: "put.2", text: "Before time moves on, write the same key at r2." },
      {
        awaits: isTransition("slow path"),
        text: "Press Next step until one of the writes has completed the slow path.",
        otherwise: "No write takes the slow path this time. Only concurrent writes to one key conflict.",
      },
    ],
    conclusion: "The conflict cost a second round trip. Start over, and choose another key for the second write.",
  },
  {
    name: "partition",
    title: "Cut off the leader",
    strategies: ["raft"],
    steps: [
      { button: "cut.0.1", text: "Can there be two leaders? Cut the link between the leader r0 and r1." },
      { button: "cut.0.2", text: "Cut its link to r2 as well." },
      { button: "put.0", text: "r0 still believes that it leads. Write there." },
      {
        awaits: isTransition("elected"),
        text: "r0's log has the write as an uncommitted entry. Press Play to watch the others' election timers run out, or Next step.",
      },
      { button: "put.1", text: "r1 and r2 have a leader in a later term. Write at r1." },
      { awaits: isSuccess, text: "Press Next step until this write has its reply." },
      { button: "heal.0.1", text: "The logs disagree: where r0 has its entry, the others have committed another. Heal r0's link to r1." },
      { button: "heal.0.2", text: "Heal its link to r2 too." },
      { awaits: (change) => change.node === 0 && change.discarded?.length, text: "Press Next step to see what becomes of r0's entry." },
    ],
    conclusion:
      "r0 discarded the entry: a minority cannot commit. Keep stepping, and r0 retries the write, which may overwrite your second one. " +
      "That is correct: the first was never acknowledged, so the two were concurrent, and either order is valid.",
  },
  {
    name: "race",
    title: "Race two protocols",
    strategies: ["raft", "epaxos"],
    steps: [
      { button: "put.2", text: "Both protocols get the same actions. Write at r2, which is farthest from Raft's leader." },
      { awaits: isSuccess, text: "Press Next step or Play until both have replied." },
      { button: "crash.0", text: "Compare the times under “Your requests”. Then crash r0." },
      { button: "put.1", text: "Write at r1." },
      { awaits: isSuccess, text: "Press Next step or Play until both have replied." },
    ],
    conclusion: "Raft's write had to wait for an election, and EPaxos needed none. Under “Setup”, replay this with other protocols.",
  },
];

const FREE_PLAY = "Write at any replica, crash it or cut a link, and press Next step to see what follows. Or choose an experiment above.";
const DETOUR = "Step through it, or start over to repeat the experiment.";

/**
 * What to tell the reader at the time `now`, and which button to suggest. `actions` have a `button` and a `time`, and `runs` has the
 * events and log changes of each protocol. Both include the future, so the guide follows a rewind, and knows when waiting is useless.
 */
export function findGuidance(experiment, actions, runs, now) {
  if (!experiment) return { heading: "Try anything.", text: FREE_PLAY };
  let since = 0;
  for (const [position, { button, awaits, text, otherwise }] of experiment.steps.entries()) {
    const findTime = (items, matches) => items.find((item) => item.time >= since && matches(item))?.time ?? Infinity;
    const doneAt = button ? findTime(actions, (action) => action.button === button) : Math.max(...runs.map((run) => findTime(run, awaits)));
    if (awaits && doneAt === Infinity) return { heading: "Your run takes another course.", text: `${otherwise ?? ""} ${DETOUR}` };
    // The step's text may no longer be true after a fault that the experiment does not have.
    const isForeignFault = (action) => /^(crash|cut)/.test(action.button) && !experiment.steps.some((step) => step.button === action.button);
    const hasLeftExperiment = actions.some((action) => action.time <= now && isForeignFault(action));
    if (button && doneAt > now && hasLeftExperiment) return { heading: "Your run takes another course.", text: DETOUR };
    if (doneAt > now) return { heading: `${position + 1} of ${experiment.steps.length}.`, text, button: button ?? "next" };
    since = doneAt;
  }
  return { heading: "Done.", text: experiment.conclusion, isFinished: true };
}
