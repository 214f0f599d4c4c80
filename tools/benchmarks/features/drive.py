"""usage: drive.py INTERFACE SYSTEM PROFILE FEATURE SIZE

The program of the drivers that are written in Python. `drivers.py` defines the protocol.
"""

import asyncio
import inspect
import sys
from pathlib import Path

from settings import Settings


def create_driver(interface: str, settings: Settings, size: int) -> object:
    """Imports only the library that it needs, because each takes a while."""
    match interface, settings.system:
        case "json", _:
            from json_driver import JsonDriver

            return JsonDriver(settings, size)
        case "zookeeper", _:
            from zookeeper_driver import ZooKeeperDriver

            return ZooKeeperDriver(settings, size)
        case _, "etcd":
            from aetcd_driver import AetcdDriver

            return AetcdDriver(settings, size)
        case _:
            from python_driver import PythonDriver

            return PythonDriver(settings, size)


def main() -> None:
    interface, system, profile, feature, size = sys.argv[1:]
    perform = getattr(create_driver(interface, Settings.load(Path(profile), system), int(size)), feature.replace("-", "_"))

    async def repeat(count: int) -> None:
        for _ in range(count):
            await perform()

    with asyncio.Runner() as runner:
        for line in sys.stdin:
            if inspect.iscoroutinefunction(perform):
                runner.run(repeat(int(line)))
            else:
                for _ in range(int(line)):
                    perform()
            print("done", flush=True)


if __name__ == "__main__":
    main()
