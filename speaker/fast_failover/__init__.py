"""Fast failover: removes the Pods of a dead node from their Services before Kubernetes notices the failure."""
