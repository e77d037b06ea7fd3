"""The machines, the cluster on them, and the load balancer in front of it."""
