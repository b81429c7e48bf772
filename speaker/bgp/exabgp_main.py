"""`python -m speaker.bgp.exabgp_main server FILE` is the ExaBGP process."""

import gc
import socket

# While it is imported, ExaBGP asks DNS for a domain name that our sessions never send. DNS may be behind the very routes that
# this process is about to advertise.
socket.getfqdn = lambda name="": name or socket.gethostname()

gc.disable()  # Modules are never garbage. No import is lazy here, because ExaBGP's modules register their classes as they load.
from speaker.bgp.exabgp.patches import run  # noqa: E402

if __name__ == "__main__":
    gc.freeze()
    gc.enable()
    run()
