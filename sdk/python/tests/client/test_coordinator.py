"""Replays the traces of the Rust coordinator. The first lines of their file explain the notation."""

from client_support import ROOT
from concurdb import Put, Range, Txn
from concurdb._client.coordinator import Answer, Coordinator, Mode, NewAttempt, Outcome

PARTS = {"r": [Range("k")], "w": [Put("k", "")], "b": [Range("k"), Put("k", "")]}
OUTCOMES = {"large": "ok", "perkey": "ok", "false": "condition_failed", "lost": "unavailable", "forgotten": "unknown"}


def create_answer(call, reply, part_count):
    message = {"vote": "vote", "votes": ["vote"] * (part_count - 1)}
    if reply == "ok" and call.method != "abort":
        message["reads"] = [{}]
    if reply != "perkey" and call.method != "prepare":
        message["revision"] = "1"
    return Answer(Outcome[OUTCOMES.get(reply, reply).upper()], call.part, message)


def describe_call(call, attempt):
    vote_count = len(call.fields.get("votes", [])) + ("vote" in call.fields)
    arguments = {"prepare": attempt, "lock": attempt, "commit": vote_count, "resolve": vote_count, "unlock": vote_count, "await": call.fields.get("wait_ms")}
    return f"{call.method}:{call.part}" + (f":{arguments[call.method]}" if call.method in arguments else "")


def describe_result(coordinator):
    name = coordinator.result.outcome.name.lower().replace("condition_failed", "false")
    if coordinator.reserved:
        return "rerun"
    if name == "ok":
        return "committed" + "".join(f" pending:{part}" for part in coordinator.holders)
    return name if name in ("conflict", "unknown") else f"{name}:{coordinator.result.part}"


def replay(trace):
    header, *expected_steps = trace.split("; ")
    mode, home, letters = header.split()
    parts, attempt = [Txn(success=PARTS[letter]) for letter in letters], -1
    coordinator = Coordinator(parts, int(home), Mode[mode.replace("turn", "function").upper()], 1000, has_turn=mode == "turn")

    for step in coordinator.steps:
        if isinstance(step, NewAttempt):
            attempt += 1
            continue
        elapsed, *words = expected_steps.pop(0).split()
        if isinstance(step, list):
            assert [describe_call(call, attempt) for call in step] == [word.partition("=")[0] for word in words], trace
            for call, word in zip(step, words, strict=True):
                call.answer = create_answer(call, word.partition("=")[2], len(parts))
        else:
            assert words == ["pause" if step == 100 else "backoff"], trace

        coordinator.elapsed_ms = int(elapsed.removesuffix("!"))
        if elapsed.endswith("!"):
            coordinator.cancel()
    assert [describe_result(coordinator)] == expected_steps, trace


def test_coordinator_replays_the_shared_vectors():
    traces = [line for line in (ROOT / "tests/sdk/coordinator.txt").read_text().splitlines() if not line.startswith("#")]
    assert traces
    for trace in traces:
        replay(trace)
