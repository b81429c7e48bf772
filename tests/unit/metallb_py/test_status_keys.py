"""The JSON keys of /status stay, because lbctl of other releases and users' scripts read them."""

from pathlib import Path

from msgspec import inspect

from metallb_py.status.controller import ControllerStatus
from metallb_py.status.speaker import SpeakerStatus

PUBLISHED = Path(__file__).with_name("status_keys.txt")
"""A line for each JSON object: its path, and its keys. Add new keys to it. Remove none that the previous lbctl needs."""


def keys_of(kind: inspect.Type, path: str):
    match kind:
        case inspect.StructType():
            if kind.tag_field:
                yield path, f"{kind.tag_field}={kind.tag}"
            for field in kind.fields:
                yield path, field.encode_name
                yield from keys_of(field.type, f"{path}.{field.encode_name}")
        case inspect.UnionType():
            for alternative in kind.types:
                yield from keys_of(alternative, path)
        case inspect.DictType():
            yield from keys_of(kind.value_type, f"{path}.*")
        case inspect.CollectionType():
            yield from keys_of(kind.item_type, f"{path}[]")


def current_keys():
    controller = keys_of(inspect.type_info(ControllerStatus), "controller")
    speaker = keys_of(inspect.type_info(SpeakerStatus), "speaker")
    return {*controller, *speaker}


def test_no_published_key_is_renamed_or_removed():
    published = set()
    for line in PUBLISHED.read_text().splitlines():
        path, *keys = line.split()
        published.update((path, key) for key in keys)
    assert ("speaker.steering.redirected", "from") in published
    assert published - current_keys() == set()
