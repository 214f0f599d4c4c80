//! A longer text on each code.

/// What a code means.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Explanation {
    /// The code.
    pub code: &'static str,
    /// It in a few words.
    pub title: &'static str,
    /// More.
    pub text: &'static str,
}

/// The explanation of a code, in upper or lower case.
pub fn explain(code: &str) -> Option<&'static Explanation> {
    EXPLANATIONS.iter().find(|e| e.code.eq_ignore_ascii_case(code))
}

/// All explanations, in the order of their codes.
pub fn explanations() -> &'static [Explanation] {
    EXPLANATIONS
}

const fn e(code: &'static str, title: &'static str, text: &'static str) -> Explanation {
    Explanation { code, title, text }
}

const EXPLANATIONS: &[Explanation] = &[
    e(
        "C001",
        "not TOML",
        "The file breaks the rules of TOML (toml.io) at this place. Common causes: a string without quotation marks or with typographic \
       ones, a key given twice, a `[table]` where a list needs `[[table]]`. Concur reads the rest of the file as far as it can.",
    ),
    e(
        "C002",
        "unknown key",
        "Concur refuses unknown keys instead of ignoring them, so that a misspelt limit or timeout does not silently keep its default.",
    ),
    e(
        "C003",
        "duration without a unit",
        "A duration is a string with a number and a unit: ns, us, ms, s, min or h. Concur refuses a bare number in a file, because \
       etcd's flags take it for milliseconds and most other programs for seconds.",
    ),
    e("C004", "wrong kind of value", "The value has another type than the key takes, or is a word that is not among its values."),
    e(
        "C005",
        "unknown strategy",
        "`decision_making` names an entry of the registry, which `concur strategies` prints with the order, \
       quorums, delays and reads of each.",
    ),
    e("C006", "missing key", "The key has no default: a member needs a name and a peer address."),
    e(
        "C007",
        "an empty file",
        "An empty file describes a system of three members on free ports of this machine, which is right for a test. It is also what \
       an export that failed leaves behind.",
    ),
    e(
        "C010",
        "quorum_size against the members",
        "`quorum_size` is the number of voters. All listed members vote, so the two numbers must agree. Remove `quorum_size` when \
       members are listed.",
    ),
    e(
        "C011",
        "name used twice",
        "Peers and data directories identify a member by its name. Two processes under one name would cast one vote twice, and two \
       majorities could then disagree.",
    ),
    e(
        "C012",
        "address used twice",
        "Only one process can listen on a port of a machine, and peers connect to the address in the member list.",
    ),
    e(
        "C013",
        "not an address",
        "An address is `host:port`, alone or behind `http://` or `https://`. \
       The host is a name, an IPv4 address, or an IPv6 address in brackets.",
    ),
    e(
        "C014",
        "unknown region",
        "Every region needs a `[regions.NAME]` table, even an empty one, so that a misspelt name is not taken for another region.",
    ),
    e(
        "C015",
        "unknown member of a namespace",
        "A namespace lists its voters by name. An unknown name would enlarge every quorum by a vote that no member casts.",
    ),
    e(
        "C016",
        "namespace exists already",
        "Each namespace is a consensus group with its own log, and requests choose it by name. The namespace `default` always exists.",
    ),
    e(
        "C017",
        "not a name",
        "Names become directories, metric labels and parts of URLs, so they are kept to letters, digits, `-`, `_` \
       and `.`, at most 64; of members, which are often called as their machines, 253, with `@` and `:` too.",
    ),
    e(
        "C018",
        "a preferred leader that cannot be found",
        "`lead` lists regions and members by name, each once, in the order in which they are to lead.",
    ),
    e(
        "C020",
        "quorums that do not intersect",
        "Consensus needs every quorum that elects or reads (`prepare`) to share a member with every quorum that writes (`accept`). If \
       two of them are disjoint, both sides of a network partition can go on, and their histories diverge. With N voters, prepare + accept \
       must exceed N (Howard, Malkhi and Spiegelman 2016). In protocols that elect a leader for a term, two `prepare` quorums must \
       intersect too. The message shows two disjoint quorums.",
    ),
    e("C021", "impossible quorum", "The size of a quorum is between 1 and the number of voters."),
    e(
        "C022",
        "quorum not of a size that the strategy needs",
        "A strategy that commits in one round trip must be able to tell, after a crash, from the remaining voters what may have been \
       committed. That needs larger quorums: ⌈3N/4⌉ in Fast Paxos, which is 4 of 5. `concur strategies` shows the sizes of each strategy. \
       The sizes of EPaxos are proved together for each number of voters, and cannot be chosen.",
    ),
    e(
        "C023",
        "an even number of voters",
        "A majority of four is three, so four voters tolerate one failure, as three do. The fourth adds a machine that can fail and a \
       vote to wait for.",
    ),
    e(
        "C024",
        "weights the strategy cannot use",
        "Weights need a quorum rule that is a plain sum. Strategies that commit in one round trip are proved for equal votes only.",
    ),
    e(
        "C025",
        "a vote that weighs nothing",
        "A listed member votes. A member without a vote is a learner (observer), which `concur member add --observer` adds.",
    ),
    e("C026", "a single voter", "A single voter is durable and right for development. It tolerates no failure."),
    e(
        "C027",
        "too many voters",
        "Every write goes to every voter, and a leader's work grows with their number. Seven voters tolerate three failures.",
    ),
    e("C028", "counts and weights", "`[quorums]` counts members and weights count votes. A system uses one of the two."),
    e(
        "C029",
        "one member is a majority",
        "A member with more than half of all votes commits alone. The votes of the others never matter, and the system stops without it.",
    ),
    e(
        "C030",
        "the loss of a region stops the system",
        "To survive the loss of a region, the voters elsewhere must still be a quorum. One of two regions has at least half of the votes, \
       so two regions never survive the loss of either. Three do, with the votes spread evenly: one voter in a third region is enough. It has \
       a full copy of the data, as every voter.",
    ),
    e(
        "C031",
        "a voter outside the jurisdiction",
        "Every voter has a full copy of the data. All voters of a namespace with a `jurisdiction` must be in regions of that jurisdiction. \
       A region without a `jurisdiction` belongs to none.",
    ),
    e(
        "C032",
        "a latency below the round trip",
        "A write is acknowledged after a quorum has answered. The round trip to the nearest quorum is a lower bound for every strategy, \
       whatever its settings.",
    ),
    e(
        "C033",
        "a link that cannot be used",
        "Each `[[link]]` gives the round trip between two regions, or within one. A region is one of AWS, Google Cloud or Azure, or \
       the file names it under `[regions]`, `[clients]` or `[candidates]`.",
    ),
    e(
        "C034",
        "round trips are missing",
        "Predictions need the round trips between all members' regions. Those between cloud regions are built in. \
       Within a region the round trip is 0 unless a `[[link]]` gives another.",
    ),
    e(
        "C035",
        "the strategy misses the goal",
        "A quorum could answer in time, but with this strategy a write also travels to the leader. A strategy without a leader, or a \
       leader in another region, may meet the goal.",
    ),
    e(
        "C036",
        "one voter is enough",
        "With `accept` 1, a write is acknowledged when it is on one disk. With `prepare` 1, one voter alone answers what was committed. \
       Both are correct if the other phase needs all voters. But writes that are on one disk only are lost with it, and a member that starts \
       from an old copy of its disk can go on alone: the others refuse it only once they connect.",
    ),
    e(
        "C037",
        "a goal is unchecked",
        "`write_latency` can be checked only if the round trips between all members are known: from `[[link]]` tables, or because the \
       members are in several regions of AWS, Google Cloud or Azure.",
    ),
    e(
        "C040",
        "heartbeat at or above the election timeout",
        "A follower starts an election when it has received nothing from the leader for an election timeout. Several heartbeats must \
       fit into it; ten are usual.",
    ),
    e(
        "C041",
        "election timeout against the round trip",
        "An election takes about two round trips. With a timeout below one round trip no election can succeed; below about five, jitter \
       starts needless ones.",
    ),
    e("C042", "zero", "With a limit or a timeout of zero, no request could be served. Remove the key for the default."),
    e(
        "C043",
        "few heartbeats an election timeout",
        "With fewer than three heartbeats in an election timeout, one lost message can start an election although the leader is healthy.",
    ),
    e(
        "C044",
        "requests too large",
        "Each request travels to every voter as a whole, and the messages behind it wait. Keep large objects in an object store, and \
       only their names here.",
    ),
    e(
        "C045",
        "a time that is too long",
        "No timeout, round trip or goal can be longer than a year. Usually the unit is not the one that was meant.",
    ),
    e(
        "C050",
        "etcd on a namespace ordered per key",
        "The etcd API has one revision for the whole store, and every write increments it. In a namespace ordered per key, writes to \
       different keys are not ordered, so there is no such revision.",
    ),
    e(
        "C051",
        "per key under a total order",
        "This strategy orders all commands in one log. `per-key` then only removes the common revision of the namespace.",
    ),
    e(
        "C052",
        "no such namespace",
        "`[etcd] namespace` chooses which namespace the etcd API serves: `default` or one under `[[namespace]]`.",
    ),
    e(
        "C053",
        "a preferred leader without effect",
        "`lead` says which voters are to lead. It has no effect with a strategy without a leader, or for a region in which no member is.",
    ),
    e(
        "C060",
        "open to other machines without TLS",
        "Without TLS, a listener that other machines can reach transfers data and votes unencrypted and accepts them from anyone. Use \
       `https://` addresses with certificates (`--cert-file`, `--key-file`, `--trusted-ca-file` and the same with `--peer-`, or `[security]` in a \
       file). Set `insecure = true` (or `--insecure`) only if the network itself keeps others out.",
    ),
    e(
        "C061",
        "the data directory belongs to another system",
        "A data directory records its cluster, its member and the membership it voted in. Under another member list, its votes would count \
       in quorums that need not intersect the old ones. Correct the list, or start with an empty directory.",
    ),
    e("C062", "no such member", "The name of a node (`--name`) must be the name of a listed member."),
    e(
        "C063",
        "this node cannot join",
        "A node without data that joins a cluster (`--initial-cluster-state existing`) asks the members for its configuration. No member \
       answered, or none lists this node: run `concur member add` first, and check the addresses.",
    ),
    e(
        "C064",
        "TLS without certificates",
        "A listener on an `https://` address needs a certificate and its key: set `--cert-file` and `--key-file`, for peers \
       `--peer-cert-file` and `--peer-key-file`. `--auto-tls` and `--peer-auto-tls` create a self-signed certificate instead, which encrypts but \
       does not authenticate. `--trusted-ca-file` and `--peer-trusted-ca-file` name the authorities that callers' certificates must be signed \
       by, and `--cacert` those of the servers for a client.",
    ),
    e(
        "C065",
        "a certificate's file cannot be read",
        "The path is wrong, or the user that runs the node may not read the file. Keys are usually readable by one user only.",
    ),
    e(
        "C066",
        "a file holds no certificate or key",
        "Files are PEM: text with lines such as `-----BEGIN CERTIFICATE-----`. A DER file is converted with `openssl x509 -inform der`; \
       an encrypted key is decrypted with `openssl pkey`.",
    ),
    e(
        "C067",
        "the key is another certificate's",
        "The key does not belong to the certificate, so every handshake would fail. `openssl x509 -noout -pubkey -in CERT` and \
       `openssl pkey -pubout -in KEY` print the same text for a matching pair.",
    ),
    e(
        "C068",
        "a certificate that is not valid now",
        "A certificate is valid between two dates, and others refuse it before and after. Replace the file: nodes read it again at each \
       handshake, so no restart is needed. A wrong clock has the same effect.",
    ),
    e(
        "C069",
        "no such cipher suite or TLS version",
        "Concur supports TLS 1.2 and 1.3, with their cipher suites that have authenticated encryption and forward secrecy. It \
       ignores the other suites that etcd knows, with a warning.",
    ),
    e(
        "C070",
        "options of passwords or tokens that cannot be used",
        "`--auth-token` is `simple`, or `jwt` with a sign-method and the files of its keys; `--bcrypt-cost` lies between 4 and 31.",
    ),
    e(
        "C071",
        "the data directory belongs to etcd",
        "A node does not read etcd's files: in the data directory of an etcd it would serve an empty store. Stop etcd cleanly, import its \
       data with `concur import etcd DIR --data-dir NEW`, and start the node on NEW. Concur also refuses the directories above and inside \
       etcd's; for a new store, choose a separate directory.",
    ),
    e(
        "C080",
        "an invalid failure scenario",
        "Each `[[failure]]` names one fault: regions that fail together (`lose`), two that do not reach each other (`cut`), \
       machines or disks of a region that take ten times as long (`slow`, `slow_disk`).",
    ),
    e(
        "C081",
        "a region without distances",
        "`concur lab` knows the round trips between the regions of AWS, Google Cloud and Azure by their names. For other places, give each \
       pair of regions a `[[link]]` with its `round_trip`, or pass a table with `--topology`.",
    ),
    e(
        "C082",
        "no candidate meets the constraints",
        "No placement of the allowed strategies meets the goals, the jurisdictions and the failure scenarios together. The message gives \
       the best reachable figure. Allow more regions, replicas or strategies under `[candidates]`, or relax a goal.",
    ),
    e(
        "C083",
        "the scenario exceeds a limit",
        "The workload is more than any candidate carries, or the scenario has more regions, placements, namespaces or failures than the \
       lab compares in about a minute. The message gives the limit.",
    ),
];
