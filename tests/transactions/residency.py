"""Marked keys and values of transfers between the EU and the US never appear in the other side's traffic, files, logs or backup."""

import base64
import secrets

from concurdb import Put, Txn
from deployment import TWO_REGIONS, Deployment, parse_arguments
from transfers import Transfers, account_key, audit, marker


def main():
    arguments = parse_arguments(__doc__)
    with Deployment(arguments.concur, TWO_REGIONS, relays_peers=True, relays_clients=True) as deployment:
        deployment.network.patterns = [*patterns("eu"), *patterns("us")]
        eu, us = stores = deployment.start_regional_scope()
        for participant, home in (stores, stores[::-1]):
            abandon_part(participant, home)
        deployment.run("txn list")
        deployment.run("status")
        transfers = Transfers(deployment, stores, process_count=1)
        transfers.wait_for_progress()
        audit(stores)
        deployment.run(f"txn --then 'eu: get {account_key(eu.name, 0)}' --then 'us: get {account_key(us.name, 0)}'")
        cut = deployment.run("backup cut --scope bank")
        for side in ("eu", "us"):
            deployment.run(f"backup save {deployment.directory}/{side}-backup --region {TWO_REGIONS[side + '1']} --cut {cut}")
        deployment.crash(deployment.leader("eu"))
        transfers.finish()
        deployment.kill()
        sightings = deployment.network.sightings.copy()

        # Each search must also find the marker where it belongs, which shows that it works.
        for side in ("eu", "us"):
            members = {name for name in deployment.nodes if name.startswith(side)}
            for is_peer in (True, False):
                receivers = {name for name, from_peer, pattern in sightings if from_peer == is_peer and pattern in patterns(side)}
                assert receivers and receivers <= members, f"{receivers} have received data of {side} from {'peers' if is_peer else 'clients'}"
            holders = {path.stem for path in deployment.directory.iterdir() if contains(path, patterns(side))}
            assert holders == {*members, f"{side}-backup"}, f"{holders} store data of {side}"
        print("ok: each side's marker is in its own traffic, files and backup, and nowhere else")


def patterns(namespace):
    """The marker as text, in hexadecimal, and in base64 at each alignment."""
    text = marker(namespace).encode()
    return [text, text.hex().encode(), *(base64.b64encode(text[offset:])[:-4] for offset in range(3))]


def contains(path, patterns):
    if path.is_dir():
        return any(contains(child, patterns) for child in path.iterdir())
    data = path.read_bytes()
    return any(pattern in data for pattern in patterns)


def abandon_part(participant, home):
    """Makes the participant's leader ask the other jurisdiction for an outcome."""
    txn_id, part = f"{home.call('concur/txn/begin')['ticket']}-{secrets.token_hex(16)}", Txn(success=[Put(marker(participant.name), marker(participant.name))])
    assert participant.call("concur/txn/prepare", id=txn_id, age={"started_ms": 1}, part=part.encode())["outcome"] == "PREPARED"


if __name__ == "__main__":
    main()
