"""Programs that were written for etcd. They bind and contact only loopback addresses."""
