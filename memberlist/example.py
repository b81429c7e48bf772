"""Three members on loopback join, exchange a message and detect a crash: `python -m memberlist.example`."""

from __future__ import annotations

import asyncio
import secrets
import sys
from functools import partial

from memberlist import Agent, Keyring, Left, MemberEvent, MessageReceived, configured


def told(name: str, gone: asyncio.Event, event: MemberEvent) -> None:
    """Print a member's event."""
    match event:
        case MessageReceived(payload=payload):
            what = f"hears {payload.decode()!r}"
        case Left(member=member, cause=cause):
            what = f"sees {member.name} gone: {cause}"
            gone.set()
        case _:
            what = type(event).__name__.lower()
    sys.stdout.write(f"{name}: {what}\n")


async def main() -> None:
    """Run the cluster until the survivors have detected the crash."""
    key = secrets.token_bytes(32)
    gone = {name: asyncio.Event() for name in ("anna", "bert", "carl")}
    agents: list[Agent] = []
    for name, event in gone.items():
        config = configured("subsecond", name, "127.0.0.1", 0)
        agent = Agent(config, keyring=Keyring(key), on_event=partial(told, name, event))
        await agent.start()
        agents.append(agent)
    anna, bert, carl = agents
    try:
        for newcomer in (bert, carl):
            await newcomer.join([(str(anna.endpoint.address), anna.endpoint.port)])
        anna.send_reliably(bert.endpoint, b"hello")
        await asyncio.sleep(1.0)  # Gives them time to probe each other.
        await carl.stop()  # Without leave(): the others see a crash.
        await gone["anna"].wait()
        await gone["bert"].wait()
        sys.stdout.write(f"left over: {', '.join(member.name for member in anna.members())}\n")
    finally:
        for agent in agents:
            await agent.stop()


if __name__ == "__main__":
    asyncio.run(main())
