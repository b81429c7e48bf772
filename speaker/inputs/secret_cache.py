"""Reduces each Secret to the few fields that the speaker caches."""

from __future__ import annotations

import base64
import contextlib
from dataclasses import dataclass, field

from config.cross_validation import PasswordSecret
from metallb_py.kube import objects
from metallb_py.kube.objects import ObjectKey


@dataclass(frozen=True, slots=True)
class SecretView:
    """The part of a Secret that the speaker caches. Its repr() omits the password and the memberlist key."""

    key: ObjectKey
    uid: str
    version: str
    summary: PasswordSecret
    """The Secret's type and whether it has the key `password`, for validating the BGPPeers that name it."""
    password: bytes | None = field(default=None, repr=False)
    memberlist_key: str = field(default="", repr=False)
    """The base64 value of `secretkey`, for speaker/gossip/key_rotation.py."""


def secret_view(secret: objects.Secret) -> SecretView:
    """Return the cached part of a Secret; it has a password only if the Secret is of type kubernetes.io/basic-auth."""
    meta = secret.metadata
    data = secret.data or {}
    password = None
    if secret.type == "kubernetes.io/basic-auth" and "password" in data:
        with contextlib.suppress(ValueError):
            password = base64.b64decode(data["password"], validate=True)
    return SecretView(
        key=secret.key,
        uid=meta.uid,
        version=meta.resource_version,
        summary=PasswordSecret(secret.type, "password" in data),
        password=password,
        memberlist_key=data.get("secretkey", ""),
    )


def secret_fingerprint(view: SecretView) -> object:
    """Return the part of a Secret that the configuration depends on."""
    return view.summary, view.password
