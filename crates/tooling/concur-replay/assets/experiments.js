// The playground's guided experiments. Each derives its advice from the state on the screen, and never from the buttons that led there,
// so the reader may act in any order, step for any time, and rewind.
//
// `advise` gets one cluster for each protocol; `readCluster` in playground.js describes it. It returns a text and the button to press.

const press = (button, text) => ({ button, text });
const wait = (text) => ({ button: "next", text });
const conclude = (text) => ({ heading: "Done.", text, isFinished: true });

const heal = ([a, b], reason = "") => press(`heal.${a}.${b}`, `${reason} Heal the link between r${a} and r${b}.`);
const restart = ({ id }, reason = `r${id} is down.`) => press(`restart.${id}`, `${reason} Restart r${id}.`);
const write = ({ id }, reason) => press(`put.${id}`, `${reason} Press Write at r${id}.`);
const awaitElection = () => wait("No replica leads. Press Play or Next step until an election timer runs out and a replica wins the vote.");

const crashed = ({ replicas }) => replicas.filter((replica) => !replica.isUp);
const followers = ({ replicas, leader }) => replicas.filter((replica) => replica.isUp && replica !== leader);
const pendingWrites = ({ writes }) => writes.filter((request) => request.endedAt === undefined);
const cutLinksOf = ({ cutLinks }, { id }) => cutLinks.filter((link) => link.includes(id));
const isIsolated = (cluster, replica) => cutLinksOf(cluster, replica).length === cluster.replicas.length - 1;

/** The first step towards a cluster without faults, if it has any. */
function repair(cluster) {
  if (cluster.cutLinks.length) return heal(cluster.cutLinks[0], "This experiment needs every link.");
  return crashed(cluster).length ? restart(crashed(cluster)[0]) : undefined;
}

function followWrite(cluster) {
  const { leader, writes } = cluster;
  if (writes.some((request) => request.hasSucceeded)) {
    return conclude("The write went through the leader, and counted once two of three disks had it. At which replica is a write fastest?");
  }
  const obstacle = repair(cluster);
  if (obstacle) return obstacle;
  if (pendingWrites(cluster).length) return wait("Press Next step (or N) to follow the write until its client has a reply.");
  return leader ? write(followers(cluster)[0], `r${leader.id} is the leader.`) : awaitElection();
}

function crashLeader(cluster) {
  const { leader, crashedLeader } = cluster;
  if (cluster.cutLinks.length) return repair(cluster);
  const bystander = crashed(cluster).find((replica) => replica !== crashedLeader);
  if (bystander) return restart(bystander, `r${bystander.id} is down, and an election needs two of the three replicas.`);
  if (!leader) return awaitElection();
  if (!crashedLeader || crashedLeader === leader) {
    return press(`crash.${leader.id}`, `Raft needs a leader, and r${leader.id} is it. Press Crash at r${leader.id}.`);
  }
  if (!crashedLeader.isUp) return restart(crashedLeader, `r${leader.id} leads now: two of three replicas are enough.`);
  if (crashedLeader.leaderId !== leader.id) return wait(`Press Next step or Play until r${crashedLeader.id} has found the new leader.`);
  return conclude(`The old leader r${crashedLeader.id} has returned as a follower. What happens to a write if you crash two replicas?`);
}

function makeConflict(cluster) {
  const { replicas, writes, now } = cluster;
  if (writes.length > 1 && cluster.timesOf("slow path").length) {
    return conclude("A write took the slow path, which cost a second round trip. Start over, and choose another key for the second write.");
  }
  const obstacle = repair(cluster);
  if (obstacle) return obstacle;

  const pending = pendingWrites(cluster);
  const last = pending.at(-1);
  const isJustSent = last && now - last.sentAt < 1000;
  if (isJustSent && pending.every(({ node }) => node === last.node)) {
    const { id } = replicas[(last.node + 1) % replicas.length];
    return press(`put.${id}`, `Before time moves on, write the same key at r${id}.`);
  }
  const miss = "No write has taken the slow path. Only concurrent writes to one key conflict.";
  if (last) return wait("Press Next step, and watch whether a replica adds a dependency to a write.");
  return write(replicas[1], writes.length ? miss : "EPaxos has no leader, so any replica can commit a write.");
}

function cutOffLeader(cluster) {
  const { replicas, leader, cutLinks } = cluster;
  const loser = replicas.find((replica) => replica.discardedWrites.length);
  if (loser) {
    return conclude(
      `r${loser.id} has discarded its entry: a minority cannot commit. A retry of that write may overwrite a later one. ` +
        "That is correct: the first was never acknowledged, so the two were concurrent, and either order is valid.",
    );
  }
  if (crashed(cluster).length) return restart(crashed(cluster)[0]);

  const holder = replicas.find((replica) => replica.unsharedWrites.some(({ ballot }) => isIsolated(cluster, replica) || ballot < leader?.ballot));
  if (holder) return replaceEntry(cluster, holder);
  if (!leader) return cutLinks.length ? heal(cutLinks[0], "No replica leads, so none would add a write to its log.") : awaitElection();

  const { id } = leader;
  const otherLink = cutLinks.find((link) => !link.includes(id));
  if (otherLink) return heal(otherLink, `The leader is r${id}, so cut off that one, and write there before it notices.`);
  const connected = followers(cluster).find((follower) => !cutLinksOf(cluster, follower).length);
  if (connected) {
    const link = [id, connected.id].sort().join(".");
    return press(`cut.${link}`, `Can there be two leaders? Cut the link between the leader r${id} and r${connected.id}.`);
  }
  if (pendingWrites(cluster).some(({ node }) => node === id)) return wait(`A write is waiting at r${id}. Press Next step.`);
  return write(leader, `r${id} is cut off, but still believes that it leads.`);
}

/** The second half of `cutOffLeader`: only `holder` has a write in its log, and the others go on without it. */
function replaceEntry(cluster, holder) {
  const { leader, writes } = cluster;
  const name = `r${holder.id}`;
  const otherLink = cluster.cutLinks.find((link) => !link.includes(holder.id));
  if (otherLink) return heal(otherLink, "The other two replicas need each other for a majority.");
  if (!leader || leader === holder) {
    return wait(`Only ${name}'s log has the write, as an uncommitted entry. Press Play or Next step until the others have elected a leader.`);
  }

  const [ownLink] = cutLinksOf(cluster, holder);
  if (!ownLink) return wait(`Press Next step to see what becomes of ${name}'s entry.`);
  if (!isIsolated(cluster, holder)) return heal(ownLink, `${name} still has its entry.`);
  const otherWrites = writes.filter(({ node }) => node !== holder.id);
  if (otherWrites.some(({ hasSucceeded, endedAt }) => hasSucceeded && endedAt > cluster.timesOf("elected").at(-1))) {
    return heal(ownLink, `The logs disagree: the others have committed a write without ${name}'s entry.`);
  }
  if (otherWrites.some(({ endedAt }) => endedAt === undefined)) return wait("Press Next step until the others have answered a write.");
  return write(leader, `r${leader.id} leads in a later term.`);
}

function race(raft, epaxos) {
  const { leader, writes } = raft;
  const pending = [...pendingWrites(raft), ...pendingWrites(epaxos)];
  const spansElection = ({ sentAt, endedAt }) => raft.timesOf("elected").some((time) => sentAt < time && time <= endedAt);
  if (!pending.length && writes.some(spansElection)) {
    return conclude("A write had to wait for Raft's election, and EPaxos needs none. Under “Setup”, replay this with other protocols.");
  }

  const down = crashed(raft);
  if (raft.cutLinks.length || down.length > 1) return repair(raft);
  if (pending.some(({ node }) => node === down[0]?.id)) return restart(down[0], `A write is waiting for r${down[0].id}.`);
  if (pending.length) return wait("Press Next step or Play until both protocols have replied.");
  if (!leader) return write(followers(raft)[0], "Raft has no leader now.");
  if (down.length) return restart(down[0], `Raft has the leader r${leader.id}, so a write would not wait for an election.`);
  if (!writes.length) return write(followers(raft).at(-1), `Both protocols get the same actions, and Raft's leader is r${leader.id}.`);
  return press(`crash.${leader.id}`, `Compare the times under “Your requests”. Then crash Raft's leader, r${leader.id}.`);
}

export const EXPERIMENTS = [
  { name: "write", title: "Follow a write", strategies: ["raft"], advise: followWrite },
  { name: "election", title: "Crash the leader", strategies: ["raft"], advise: crashLeader },
  { name: "conflict", title: "Make writes conflict", strategies: ["epaxos"], advise: makeConflict },
  { name: "partition", title: "Cut off the leader", strategies: ["raft"], advise: cutOffLeader },
  { name: "race", title: "Race two protocols", strategies: ["raft", "epaxos"], advise: race },
];

const FREE_PLAY = "Write at any replica, crash it or cut a link, and press Next step to see what follows. Or choose an experiment above.";
const DEAD_END = "Nothing more happens by itself. Act again, or start over to repeat the experiment.";

/** What to tell the reader, and which button to suggest. */
export function findGuidance(experiment, clusters, hasNextStep) {
  if (!experiment) return { heading: "Try anything.", text: FREE_PLAY };
  const advice = experiment.advise(...clusters);
  if (advice.button === "next" && !hasNextStep) return { heading: "Your run has taken another course.", text: DEAD_END };
  return { heading: "Next:", ...advice, text: advice.text.trim() };
}
