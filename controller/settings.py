"""The controller's flags, environment variables and defaults, compatible with MetalLB's controller.

The flags reference is generated from the same table. MetalLB flags that have no effect here are accepted, so that existing
manifests work, and logged once.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

import msgspec

from controller.gateways.ownership import SERVICE_NAMESPACES, SERVICE_NAMESPACES_FLAG
from metallb_py.bootstrap.flags import Flag, FlagError, Parsed, exit_on_error, parse
from metallb_py.kube.lease import LeaseTiming
from metallb_py.telemetry.tls import TlsError, TlsOptions, parse_tls_options

PROGRAM: Final = "controller"

FLAGS: Final = (
    Flag(name="port", default=9120, low=0, high=65535, help="HTTPS port for /metrics and /status; 0 disables it."),
    Flag(name="health-probe-port", default=17472, low=0, high=65535, help="HTTP port for /healthz and /readyz."),
    Flag(
        name="kubeconfig",
        env="KUBECONFIG",
        help="Path to a kubeconfig. Defaults to the in-cluster service account, then ~/.kube/config.",
    ),
    Flag(
        name="namespace",
        env="METALLB_NAMESPACE",
        help="Namespace of the configuration resources. Defaults to the service account's.",
    ),
    Flag(
        name="ml-secret-name",
        env="METALLB_ML_SECRET_NAME",
        help="Secret with the speakers' memberlist key; created if missing.",
    ),
    Flag(name="deployment", env="METALLB_DEPLOYMENT", help="Deployment that owns the memberlist Secret."),
    Flag(name="pod-name", env="METALLB_POD_NAME", help="Name of the controller's Pod, used as the source of Events."),
    Flag(
        name="log-level",
        default="info",
        choices=("all", "debug", "info", "warn", "error", "none"),
        help="Minimum log level.",
    ),
    Flag(
        name="lb-class",
        help="Manage only Services of this loadBalancerClass. Empty: those without a class. With a trailing comma: both.",
    ),
    Flag(
        name="gateway-addresses",
        default=False,
        env="METALLB_GATEWAY_ADDRESSES",
        help="Assign the IPs in a Gateway's spec.addresses to its Service.",
    ),
    Flag(
        name=SERVICE_NAMESPACES_FLAG,
        default=SERVICE_NAMESPACES,
        help="Comma-separated namespaces whose Services may belong to a Gateway in another namespace.",
    ),
    Flag(
        name="status-socket",
        default="/run/metallb/controller.sock",
        env="METALLB_STATUS_SOCKET",
        help="Unix socket for lbctl; empty disables it.",
    ),
    Flag(
        name="webhook-mode",
        default="enabled",
        choices=("enabled", "disabled", "onlywebhook"),
        help="Whether to serve webhooks; onlywebhook allocates no IPs.",
    ),
    Flag(name="webhook-port", default=9443, low=1, high=65535, help="HTTPS port of the webhook server."),
    Flag(
        name="disable-cert-rotation",
        default=False,
        help="Serve the externally managed certificate in --cert-dir; do not write the Secret or any caBundle.",
    ),
    Flag(
        name="cert-dir",
        default="/tmp/k8s-webhook-server/serving-certs",  # noqa: S108 - MetalLB's default; read-only, and only with --disable-cert-rotation
        help="Directory with the webhook's tls.crt and tls.key. Used only with --disable-cert-rotation.",
    ),
    Flag(
        name="cert-service-name",
        default="metallb-webhook-service",
        help="Name of the webhook Service, used in the certificate.",
    ),
    Flag(name="webhook-secret", default="metallb-webhook-cert", help="Secret that stores the webhook certificate."),
    Flag(
        name="webhook-http2",
        default=False,
        help="Enable HTTP/2 for the webhook server.",
        no_effect="the server supports only HTTP/1.1",
    ),
    Flag(
        name="lease-duration",
        default="15s",
        help="Leader election: how long standby replicas wait before taking over, in whole seconds (15s, 1m). "
        "After a late renewal, it is at least 15s for 5 minutes.",
    ),
    Flag(
        name="lease-renew-deadline",
        help="How long the leader retries renewing its Lease before it steps down. Defaults to 2/3 of the duration.",
    ),
    Flag(
        name="lease-retry-period",
        help="How often standby replicas check the Lease. Defaults to 2/15 of the duration.",
    ),
    Flag(name="tls-min-version", help="Minimum TLS version: VersionTLS12 or VersionTLS13 (the default)."),
    Flag(name="tls-cipher-suites", help="Comma-separated cipher suites for TLS 1.2."),
    Flag(name="tls-curve-preferences", help="Comma-separated numeric TLS curve IDs."),
    Flag(
        name="metrics-cert-dir",
        help="Directory with tls.crt and tls.key for metrics. Defaults to a self-signed certificate.",
    ),
    Flag(name="pprof-bind-address", help="Address of MetalLB's pprof endpoint.", no_effect="pprof is specific to Go"),
    Flag(
        env="METALLB_BGP_TYPE", help="MetalLB's BGP backend: native, frr or frr-k8s.", no_effect="metallb-py always uses ExaBGP"
    ),
)


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """The settings in effect. An empty `namespace` means that of the service account."""

    port: int
    health_probe_port: int
    namespace: str
    ml_secret_name: str
    deployment: str
    pod_name: str
    log_level: str
    lb_class: str
    webhook_mode: str
    webhook_port: int
    cert_rotation: bool
    cert_dir: Path
    cert_service_name: str
    webhook_secret: str
    metrics_cert_dir: Path | None
    tls: TlsOptions
    status_socket: Path | None
    lease: LeaseTiming
    kubeconfig: str = ""
    gateway_addresses: bool = False
    gateway_service_namespaces: str = SERVICE_NAMESPACES
    not_in_effect: tuple[Flag, ...] = ()


def settings(arguments: Sequence[str], environment: Mapping[str, str]) -> Settings:
    """Return the settings from a command line (without the program's name) and an environment.

    Raises:
        SystemExit: after --help (0), or for a wrong flag or variable (1), with one line on stderr.
    """
    with exit_on_error(PROGRAM, FLAGS):
        parsed = parse(FLAGS, arguments, environment)
        try:
            tls = parse_tls_options(
                parsed.text("tls-min-version"), parsed.text("tls-cipher-suites"), parsed.text("tls-curve-preferences")
            )
        except TlsError as error:
            raise FlagError(str(error)) from error
        lease = _lease_timing(parsed)
    socket = parsed.text("status-socket")
    certificates = parsed.text("metrics-cert-dir")
    return Settings(
        port=parsed.integer("port"),
        health_probe_port=parsed.integer("health-probe-port"),
        namespace=parsed.text("namespace"),
        ml_secret_name=parsed.text("ml-secret-name"),
        deployment=parsed.text("deployment"),
        pod_name=parsed.text("pod-name"),
        log_level=parsed.text("log-level"),
        lb_class=parsed.text("lb-class"),
        webhook_mode=parsed.text("webhook-mode"),
        webhook_port=parsed.integer("webhook-port"),
        cert_rotation=not parsed.boolean("disable-cert-rotation"),
        cert_dir=Path(parsed.text("cert-dir")),
        cert_service_name=parsed.text("cert-service-name"),
        webhook_secret=parsed.text("webhook-secret"),
        metrics_cert_dir=Path(certificates) if certificates else None,
        tls=tls,
        status_socket=Path(socket) if socket else None,
        lease=lease,
        kubeconfig=parsed.text("kubeconfig"),
        gateway_addresses=parsed.boolean("gateway-addresses"),
        gateway_service_namespaces=parsed.text(SERVICE_NAMESPACES_FLAG),
        not_in_effect=parsed.not_in_effect,
    )


_DURATION: Final = re.compile(r"(?:(\d+)h)?(?:(\d+)m(?!s))?(?:(\d+(?:\.\d+)?)s)?(?:(\d+)ms)?")


def _seconds(parsed: Parsed, key: str) -> float | None:
    """Return the duration in a flag, in Go's notation; None if it is not given.

    Raises:
        FlagError: it is not a duration.
    """
    text = parsed.text(key)
    if not text:
        return None
    match = _DURATION.fullmatch(text)
    if match is None:
        raise FlagError(f"--{key}: {text!r} is not a duration; use a value such as 15s, 1m or 500ms")
    hours, minutes, seconds, milliseconds = (float(part or 0) for part in match.groups())
    return hours * 3600 + minutes * 60 + seconds + milliseconds / 1000


def _lease_timing(parsed: Parsed) -> LeaseTiming:
    """Return the leader election timings.

    Raises:
        FlagError: they could result in two leaders, or none.
    """
    duration_s = _seconds(parsed, "lease-duration") or 0.0
    if duration_s != int(duration_s):
        raise FlagError(
            f"--lease-duration: {parsed.text('lease-duration')!r} must be whole seconds, as in a Lease's leaseDurationSeconds"
        )
    usual = LeaseTiming.of(int(duration_s))
    deadline_s = _seconds(parsed, "lease-renew-deadline")
    if deadline_s is None:
        deadline_s = usual.renew_deadline_s
        renew_s = min(usual.renew_s, deadline_s)
    else:
        renew_s = min(usual.renew_s, deadline_s / 2)  # Leaves time for a second attempt.
    retry_s = _seconds(parsed, "lease-retry-period")
    if retry_s is None:
        retry_s = usual.retry_s
    timing = LeaseTiming(usual.duration_s, deadline_s, renew_s, retry_s)
    if timing.problem():
        raise FlagError(f"--lease-duration, --lease-renew-deadline, --lease-retry-period: {timing.problem()}")
    return timing
