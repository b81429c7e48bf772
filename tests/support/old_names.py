"""Uses of old module names that work in every installation: the wheel, a git URL and the image."""

INSTALLED_COMMANDS = (
    ("-m", "cli", "--help"),
    ("-m", "cli.entry", "--version"),
    ("-m", "bootstrap.version"),
    ("-c", "import kube.client, metallb_kernel.packets.arp, telemetry.log"),
    ("-c", "from speaker.health.prober import Prober"),
)
"""Arguments of Python."""
