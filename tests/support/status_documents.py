"""Turns the types of /status into the JSON that a daemon serves."""

import json
from typing import Any

from metallb_py.telemetry.server import encode_status


def as_document(status: object) -> Any:
    return json.loads(encode_status(status))
