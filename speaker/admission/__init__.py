"""The checks between winning an IP's election and announcing it: IP conflicts, split brain, kube-proxy and forwarding rules."""
