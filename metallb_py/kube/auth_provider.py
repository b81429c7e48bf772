"""Refreshes the token of a kubeconfig's `auth-provider` with the official `kubernetes` package.

metallb_py.kube.kubeconfig runs `python -m metallb_py.kube.auth_provider FILE USER` as an exec plugin. The package blocks
without a timeout and takes 25 MiB, so it is imported in that process only.
"""

from __future__ import annotations

import base64
import json
import ssl
import sys
import time
from collections.abc import Mapping
from pathlib import Path
from types import SimpleNamespace
from typing import Any, Final

from metallb_py.kube import kubeconfig_file

PROVIDERS: Final = ("oidc", "gcp")
API_VERSION: Final = "client.authentication.k8s.io/v1"
EXPIRY_MARGIN_S: Final = 10.0
_TOKEN_KEYS: Final = ("id-token", "refresh-token", "access-token", "expiry")
_EXPIRED_JWT: Final = "e30.eyJleHAiOiAxfQ.e30"
"""Has the claims {"exp": 1}. The package refreshes an expired ID token, but not a missing one."""


def valid_id_token(config: Mapping[str, Any]) -> str:
    """Return the cached ID token; empty if it is missing or expired."""
    token = str(config.get("id-token", ""))
    try:
        payload = token.split(".")[1]
        claims = json.loads(base64.urlsafe_b64decode(payload + "=="))  # A JWT omits the padding.
        is_valid = "exp" not in claims or claims["exp"] > time.time() + EXPIRY_MARGIN_S
    except IndexError, TypeError, ValueError:
        return ""
    return token if is_valid else ""


def _refresh(name: str, stored: Mapping[str, Any]) -> dict[str, Any]:
    """Return the provider's current tokens."""
    from kubernetes.config.kube_config import KubeConfigLoader  # noqa: PLC0415
    from requests.certs import where  # noqa: PLC0415

    config = dict(stored)
    if name == "oidc":
        # Without a CA the package would not verify the issuer; kubectl uses the system's CAs.
        system_cas = ssl.get_default_verify_paths().cafile or where()
        defaults = {"client-secret": "", "idp-certificate-authority": system_cas}
        settings = {key: value for key, value in stored.items() if value}
        config = defaults | settings | {"id-token": _EXPIRED_JWT}
        config["idp-issuer-url"] = config["idp-issuer-url"].rstrip("/")
    document = {
        "current-context": "only",
        "contexts": [{"name": "only", "context": {"cluster": "only", "user": "only"}}],
        "clusters": [{"name": "only", "cluster": {}}],
        "users": [{"name": "only", "user": {"auth-provider": {"name": name, "config": config}}}],
    }
    KubeConfigLoader(document).load_and_set(SimpleNamespace(api_key={}))  # Updates `config` in place.
    if config.get("id-token") == _EXPIRED_JWT:
        raise ValueError(f"{config['idp-issuer-url']} issued no ID token")
    return {key: config[key] for key in _TOKEN_KEYS if key in config}


def _provider(document: Any, user: str) -> Any:
    entry = next(entry for entry in document["users"] if entry["name"] == user)
    return entry["user"]["auth-provider"]


def main(file: Path, user: str) -> None:
    """Print an ExecCredential. New tokens are saved as kubectl does, since an issuer may accept a refresh token only once."""
    provider = _provider(kubeconfig_file.load(file), user)
    name = provider["name"]
    stored = provider.get("config") or {}
    try:
        tokens = _refresh(name, stored)
    except ImportError:
        sys.exit(f"auth-provider {name}: to refresh the token, run `kubectl version` or `python3 -m pip install kubernetes`")
    except Exception as error:  # noqa: BLE001 - the package passes on the errors of four libraries
        sys.exit(f"auth-provider {name}: cannot refresh the token: {type(error).__name__}: {error}; log in again")
    if stored | tokens != stored:
        try:
            document = kubeconfig_file.load(file)
            _provider(document, user)["config"] = stored | tokens
            kubeconfig_file.save(file, document)
        except OSError as error:
            sys.stderr.write(f"auth-provider {name}: cannot save the new token in {file}: {error.strerror}\n")
    token_key = "id-token" if name == "oidc" else "access-token"
    status = {"token": tokens[token_key]}
    json.dump({"apiVersion": API_VERSION, "kind": "ExecCredential", "status": status}, sys.stdout)


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2])
