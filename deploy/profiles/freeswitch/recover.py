"""Completes the recovery of calls in the background, during the minute after FreeSWITCH has started.

`api_on_startup` restores only the calls of the SIP profiles that are up by then. And if one party has hung up during the
silence, FreeSWITCH leaves the other waiting for ever.
"""

import os
import time
from contextlib import suppress

from switch import Console, quote

ROUNDS = 60
# A re-INVITE that gets no answer ends after 32 seconds.
ABANDONED_AFTER_S = 35


def waiting_legs(console: Console) -> list[str]:
    waiting = [row["uuid"] for row in console.channels() if row["state"] == "CS_RESET"]
    return [uuid for uuid in waiting if console.ask(f"uuid_getvar {quote(uuid)} recovered") == "true"]


def main() -> None:
    since: dict[str, float] = {}
    for _ in range(ROUNDS):
        time.sleep(1)
        # check.py reports a console that does not work.
        with suppress(OSError, ValueError):
            console, now = Console(), time.monotonic()
            console.ask("sofia recover")
            since = {uuid: since.get(uuid, now) for uuid in waiting_legs(console)}
            for uuid, began in since.items():
                if now - began >= ABANDONED_AFTER_S:
                    console.ask(f"uuid_kill {uuid}")


if __name__ == "__main__" and os.fork() == 0:
    main()
