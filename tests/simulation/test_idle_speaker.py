"""An idle speaker pays nothing for a feature that is off.

tests/repository/test_imports.py has the modules of a real process.
"""

import asyncio
from importlib import import_module

import pytest

from speaker import optional
from tests.support.simulated_cluster.scripts.controls import Controls, run, speaker_on
from tests.support.simulated_cluster.story import Ip, Layout
from tests.support.status_documents import as_document
from tests.support.virtual_time import Gate

IDLE_S = 60


def layout(mode="layer2", *, recommended=False, direct=False):
    ip = Ip(host=70, mode=mode, policy="Local", workloads=("mail",), direct=direct)
    return Layout(nodes=1, recommended=recommended, web_on=(), ips=(ip,))


@pytest.fixture
def loaded(monkeypatch):
    """The modules that the composition has asked for. The simulation itself has imported all of them."""
    names = set()

    def record(name):
        names.add(name)
        return import_module(name)

    monkeypatch.setattr(optional, "import_module", record)
    return names


async def come_to_rest(controls: Controls):
    await controls.wait_for_pods()
    await asyncio.sleep(5)


@pytest.mark.parametrize(
    ("cluster", "expected"),
    [
        (layout(), set()),
        (layout("bgp"), set()),
        (layout("bgp-bfd"), {"speaker.bgp.sessions.bfd_watch"}),
        (layout(direct=True), {"speaker.steering.forwarding.direct_return"}),
    ],
    ids=["layer 2", "BGP", "BFD", "direct server return"],
)
def test_only_the_part_that_the_configuration_asks_for_is_loaded(loaded, cluster, expected):
    run(cluster, come_to_rest)
    assert loaded == expected


def test_a_part_that_is_not_loaded_has_the_status_of_an_unused_one():
    async def script(controls: Controls):
        await come_to_rest(controls)
        speaker = speaker_on(controls.node("n1"))
        status = as_document(speaker.report())
        assert status["bfd"] == as_document(speaker.bgp.bfd._new_watch().report())
        assert status["direct_server_return"] == as_document(optional.DirectReturn(None, None, None, None).status())
        assert status["return_paths"] == as_document(speaker.layer2.return_paths._load().report())

    run(layout(), script)


async def timers_fired(process):
    """Return how many timers of a process fire in IDLE_S."""
    loop = asyncio.get_running_loop()
    call_at = loop.call_at
    fired = []

    def counting_call_at(when, callback, *arguments, context=None):
        def fire():
            if Gate.of_context.get() is process:
                fired.append(callback)
            callback(*arguments)

        return call_at(when, fire, context=context)

    loop.call_at = counting_call_at
    await asyncio.sleep(IDLE_S)
    del loop.call_at
    return len(fired)


@pytest.mark.parametrize(("recommended", "limit"), [(False, 120), (True, 180)], ids=["basic", "recommended"])
def test_an_idle_speaker_seldom_wakes_up(recommended, limit):
    """The limits leave no room for another poll in every second."""

    async def script(controls: Controls):
        await come_to_rest(controls)
        await asyncio.sleep(IDLE_S)
        assert 0 < await timers_fired(controls.node("n1").speaker.process) < limit

    run(layout(recommended=recommended), script)
