"""Resolves the current context of one or more merged kubeconfigs, as kubectl does.

The first file that defines a name wins, and paths are relative to that file. Unsupported settings are rejected rather than
ignored.
"""

from __future__ import annotations

import base64
import binascii
import os
import sys
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote, urlsplit

import msgspec
import yaml

from metallb_py.kube import auth_provider, kubeconfig_file
from metallb_py.kube.access import NO_OVERRIDES, Access, CredentialsError, Overrides
from metallb_py.kube.exec_plugin import Credential, Invocation, Plugin, Variable
from metallb_py.kube.http_proxy import proxy_for

CLUSTER_EXTENSION: Final = "client.authentication.k8s.io/exec"
"""The extension of a cluster's entry that is meant for exec plugins."""


class _Extension(msgspec.Struct, frozen=True):
    name: str = ""
    extension: Any = None


class _Cluster(msgspec.Struct, frozen=True, kw_only=True, rename="kebab"):
    server: str = ""
    certificate_authority: str = ""
    certificate_authority_data: str = ""
    insecure_skip_tls_verify: bool = False
    tls_server_name: str = ""
    proxy_url: str = ""
    extensions: tuple[_Extension, ...] = ()


class _AuthProvider(msgspec.Struct, frozen=True):
    name: str = ""
    config: dict[str, Any] = {}


class _User(msgspec.Struct, frozen=True, kw_only=True, rename="kebab"):
    client_certificate: str = ""
    client_certificate_data: str = ""
    client_key: str = ""
    client_key_data: str = ""
    token: str = ""
    token_file: str = msgspec.field(default="", name="tokenFile")
    username: str = ""
    password: str = ""
    as_: str = msgspec.field(default="", name="as")
    as_uid: str = ""
    as_groups: tuple[str, ...] = ()
    as_user_extra: dict[str, tuple[str, ...]] = {}
    auth_provider: _AuthProvider | None = None
    exec: Plugin | None = None


class _Context(msgspec.Struct, frozen=True, kw_only=True):
    cluster: str = ""
    user: str = ""
    namespace: str = ""


class _NamedCluster(msgspec.Struct, frozen=True):
    name: str
    cluster: _Cluster = _Cluster()


class _NamedUser(msgspec.Struct, frozen=True):
    name: str
    user: _User = _User()


class _NamedContext(msgspec.Struct, frozen=True):
    name: str
    context: _Context = _Context()


class _Document(msgspec.Struct, frozen=True, kw_only=True, rename="kebab"):
    current_context: str = ""
    clusters: tuple[_NamedCluster, ...] = ()
    users: tuple[_NamedUser, ...] = ()
    contexts: tuple[_NamedContext, ...] = ()


class _Entry[T](msgspec.Struct, frozen=True):
    """A cluster, user or context with its file. `where` is the start of its error messages."""

    value: T
    file: Path
    where: str

    def content(self, field: str, data: str, name: str) -> bytes | None:
        """Return the embedded data, or else the content of the named file."""
        try:
            if data:
                return base64.b64decode("".join(data.split()), validate=True)
            return self.path(name).read_bytes() if name else None
        except (binascii.Error, ValueError) as error:
            raise CredentialsError(f"{self.where}: {field}-data is not base64: {error}") from error
        except OSError as error:
            raise CredentialsError(f"{self.where}: {field}: cannot read {self.path(name)}: {error.strerror}") from error

    def path(self, name: str) -> Path:
        """Return a path from the entry."""
        return self.file.absolute().parent / name


def selects_cluster(path: str) -> bool:
    """Return whether any of these kubeconfigs exists and has a current context.

    Raises:
        CredentialsError: one of them cannot be read.
    """
    existing = (file for file in _files(path) if may_exist(file))
    return any(_document(file).current_context for file in existing)


def may_exist(path: Path) -> bool:
    """Return False only if the file is known to be absent. Path.exists() also says so if its folder is closed to us."""
    try:
        path.stat()
    except OSError as error:
        return not isinstance(error, FileNotFoundError | NotADirectoryError)
    return True


def _files(path: str) -> tuple[Path, ...]:
    return tuple(Path(part).expanduser() for part in path.split(os.pathsep) if part)


class _Merged:
    """Several merged kubeconfigs; the first definition of a name wins."""

    def __init__(self, path: str, overrides: Overrides = NO_OVERRIDES) -> None:
        self._overrides = overrides
        self.source = f"kubeconfig {path}" if path else "the command line"
        self.files = _files(path)
        self.documents = {file: _document(file) for file in self.files if may_exist(file)}
        if not self.documents and not overrides.cluster.get("server"):
            raise CredentialsError(f"{self.source} does not exist; set KUBECONFIG to an existing file")
        current_contexts = (document.current_context for document in self.documents.values() if document.current_context)
        self.context_name = overrides.context or next(current_contexts, "")

    def context(self) -> _Entry[_Context]:
        """Return the current context, or that of the command line, which may also name a server and need no context."""
        name = self.context_name
        if name:
            return self._entry("context", name)
        if not self._overrides.cluster.get("server") and not self._overrides.cluster_name:
            raise CredentialsError(f"{self.source} has no current-context; run `kubectl config use-context NAME`")
        return _Entry(_Context(), Path(), self.source)

    def cluster(self, name: str) -> _Entry[_Cluster]:
        """Return the cluster of a context, with the changes of the command line."""
        name = self._overrides.cluster_name or name
        changes = self._overrides.cluster
        if not name and changes.get("server"):
            return _Entry(_override(_Cluster(), changes), Path(), self.source)
        entry = self._entry("cluster", name)
        if changes.get("certificate-authority"):
            changes = {"certificate-authority-data": "", **changes}  # Embedded data would take precedence over the file.
        return msgspec.structs.replace(entry, value=_override(entry.value, changes))

    def user(self, name: str) -> _Entry[_User]:
        """Return the user of a context, or an anonymous one. Credentials of the command line replace all of the user's own."""
        name = self._overrides.user_name or name
        changes = self._overrides.user
        if not name:
            return _Entry(_override(_User(), changes), Path(), self.source)
        entry = self._entry("user", name)
        user = entry.value
        has_new_credentials = any(changes.get(field) for field in ("token", "client-certificate", "username"))
        if has_new_credentials:
            user = _User(as_=user.as_, as_uid=user.as_uid, as_groups=user.as_groups, as_user_extra=user.as_user_extra)
        return msgspec.structs.replace(entry, value=_override(user, changes))

    def _entry(self, kind: str, name: str) -> _Entry[Any]:
        """Look up a name. All kinds are listed alike: each item of `users` has a `name` and a `user`."""
        for file, document in self.documents.items():
            listed = getattr(document, f"{kind}s")
            definitions = [getattr(named, kind) for named in listed if named.name == name]
            where = f'kubeconfig {file}: {kind} "{name}"'
            if len(definitions) > 1:
                raise CredentialsError(f"{where} is defined {len(definitions)} times; rename or remove all but one")
            if definitions:
                return _Entry(definitions[0], file, where)
        raise CredentialsError(f'{self.source}: {kind} "{name}" not found; add it, or choose another context')


def _override[S: (_Cluster, _User)](entry: S, changes: Mapping[str, Any]) -> S:
    """Return an entry with other values for some fields, given by their names in the file."""
    if not changes:
        return entry
    fields = msgspec.to_builtins(entry) | changes
    return msgspec.convert(fields, type(entry))


def _document(file: Path) -> _Document:
    try:
        content = _without_nulls(kubeconfig_file.load(file))
        return msgspec.convert(content or {}, _Document)
    except (OSError, ValueError, RecursionError, yaml.YAMLError) as error:
        one_line = " ".join(str(error).split())
        raise CredentialsError(f"kubeconfig {file}: {one_line}") from error


def _without_nulls(value: Any) -> Any:
    """Drop fields without a value, as Go does."""
    if isinstance(value, dict):
        return {key: _without_nulls(member) for key, member in value.items() if member is not None}
    if isinstance(value, list):
        return [_without_nulls(item) for item in value]
    return value


class Resolved(msgspec.Struct, frozen=True):
    """The content of a kubeconfig, and the exec plugin to run for the rest."""

    access: Access
    invocation: Invocation | None

    def complete(self, credential: Credential) -> Access:
        """Return the access with the plugin's credentials."""
        certificate = credential.client_certificate_data
        key = credential.client_key_data
        expiry = credential.expiration_timestamp
        return replace(
            self.access,
            authorization=f"Bearer {credential.token}" if credential.token else None,
            client_certificate=certificate.encode() if certificate else None,
            client_key=key.encode() if key else None,
            expires_at=None if expiry is None else expiry.timestamp(),
        )


def read(path: str, environment: Mapping[str, str], overrides: Overrides = NO_OVERRIDES) -> Access:
    """Return the access that the current context of a kubeconfig (or of several, separated by colons) describes.

    Raises:
        CredentialsError: it cannot be used, or its exec plugin failed.
    """
    resolved = resolve(path, environment, overrides)
    if resolved.invocation is None:
        return resolved.access
    credential = resolved.invocation.run()
    return resolved.complete(credential)


async def read_async(path: str, environment: Mapping[str, str], overrides: Overrides = NO_OVERRIDES) -> Access:
    """Like read, without blocking the event loop."""
    resolved = resolve(path, environment, overrides)
    if resolved.invocation is None:
        return resolved.access
    credential = await resolved.invocation.run_async()
    return resolved.complete(credential)


def resolve(path: str, environment: Mapping[str, str], overrides: Overrides = NO_OVERRIDES) -> Resolved:
    """Like read, without running the exec plugin."""
    merged = _Merged(path, overrides)
    context = merged.context().value
    cluster = merged.cluster(context.cluster)
    user = merged.user(context.user)
    ca = cluster.content("certificate-authority", cluster.value.certificate_authority_data, cluster.value.certificate_authority)
    certificate = user.content("client-certificate", user.value.client_certificate_data, user.value.client_certificate)
    key = user.content("client-key", user.value.client_key_data, user.value.client_key)
    authorization = _authorization(user)
    secure = ca or certificate or cluster.value.insecure_skip_tls_verify
    server = cluster.value.server.rstrip("/")
    if not server:
        raise CredentialsError(f"{cluster.where} has no server; set it to https://HOST:PORT")
    if "://" not in server:
        scheme = "https" if secure else "http"
        server = f"{scheme}://{server}"
    user_files = (user.value.token_file, user.value.client_certificate, user.value.client_key)
    referenced = [user.path(name) for name in user_files if name]
    if cluster.value.certificate_authority:
        referenced.append(cluster.path(cluster.value.certificate_authority))
    access = Access(
        server=server,
        authorization=authorization,
        ca=ca,
        client_certificate=certificate,
        client_key=key,
        verify=not cluster.value.insecure_skip_tls_verify,
        tls_server_name=cluster.value.tls_server_name or None,
        proxy=_proxy(cluster, server, environment),
        namespace=context.namespace or None,
        context=merged.context_name,
        files=(*merged.files, *referenced),
        headers=_impersonation(user),
    )
    plugin = _plugin(user, overrides.user_name or context.user)
    if plugin is None or authorization or certificate:  # Static credentials take precedence.
        return Resolved(access, None)
    return Resolved(access, Invocation(user.where, plugin, _cluster_info(cluster.value, ca, access.proxy), environment))


def _authorization(user: _Entry[_User]) -> str | None:
    """Return the header for a token or a password."""
    token = _token(user)
    username = user.value.username
    if token and username:
        raise CredentialsError(f"{user.where} has both a token and a username; remove one")
    if username:
        login = f"{username}:{user.value.password}"
        return f"Basic {base64.b64encode(login.encode()).decode()}"
    return f"Bearer {token.strip()}" if token else None


def _token(user: _Entry[_User]) -> str:
    """Return the content of the token file, or else the token in the kubeconfig; empty if there is neither."""
    token = user.value.token
    provider = user.value.auth_provider
    if not token and provider is not None and provider.name == "oidc":
        token = auth_provider.valid_id_token(provider.config)
    token_file = user.value.token_file
    if not token_file:
        return token
    if token and not os.access(user.path(token_file), os.R_OK):
        return token  # An unreadable file is an error only if there is nothing to fall back on.
    content = user.content("tokenFile", "", token_file) or b""
    return content.decode("utf-8", "replace").strip() or token


def _proxy(cluster: _Entry[_Cluster], server: str, environment: Mapping[str, str]) -> str | None:
    where = f"{cluster.where}: proxy-url"
    proxy = cluster.value.proxy_url
    if not proxy:
        where, proxy = proxy_for(server, environment)
    if not proxy:
        return None
    scheme = urlsplit(proxy).scheme or "(none)"
    if scheme not in {"http", "https"}:
        raise CredentialsError(f"{where}: proxy scheme {scheme} is not supported; use http:// or https://")
    return proxy


def _impersonation(user: _Entry[_User]) -> tuple[tuple[str, str], ...]:
    """Return the impersonation headers."""
    value = user.value
    if not value.as_ and (value.as_uid or value.as_groups or value.as_user_extra):
        raise CredentialsError(f"{user.where} has as-uid, as-groups or as-user-extra without `as`; set the user to impersonate")
    headers = [("Impersonate-User", value.as_), ("Impersonate-Uid", value.as_uid)]
    headers += [("Impersonate-Group", group) for group in value.as_groups]
    for key, extras in value.as_user_extra.items():
        header = f"Impersonate-Extra-{quote(key, safe='')}"
        headers += [(header, extra) for extra in extras]
    return tuple((name, text) for name, text in headers if text)


def _plugin(user: _Entry[_User], name: str) -> Plugin | None:
    provider = user.value.auth_provider
    if provider is not None:
        if provider.name not in auth_provider.PROVIDERS:
            raise CredentialsError(
                f"{user.where}: auth-provider {provider.name} is not supported; "
                "use the exec plugin of your provider, or a token"
            )
        return Plugin(
            command=sys.executable,
            args=("-P", "-m", auth_provider.__name__, str(user.file), name),
            env=(Variable("PYTHONPATH", os.pathsep.join(sys.path)),),  # dist/lbctl runs from a zip archive.
            api_version=auth_provider.API_VERSION,
            interactive_mode="Never",
        )
    plugin = user.value.exec
    if plugin is None:
        return None
    if not plugin.command or not plugin.api_version:
        raise CredentialsError(f"{user.where}: exec requires both command and apiVersion")
    if "/" not in plugin.command and os.sep not in plugin.command:
        return plugin
    return msgspec.structs.replace(plugin, command=str(user.path(plugin.command)))


def _cluster_info(cluster: _Cluster, ca: bytes | None, proxy: str | None) -> Mapping[str, Any]:
    """Return the cluster data for a plugin."""
    for_plugins = (named.extension for named in cluster.extensions if named.name == CLUSTER_EXTENSION)
    exec_config = next(for_plugins, None)
    info = {
        "server": cluster.server,
        "tls-server-name": cluster.tls_server_name,
        "insecure-skip-tls-verify": cluster.insecure_skip_tls_verify,
        "certificate-authority-data": base64.b64encode(ca or b"").decode(),
        "proxy-url": proxy,
        "config": exec_config,
    }
    return {name: value for name, value in info.items() if value}
