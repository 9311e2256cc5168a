"""A web console for brokers, zkservers and schemas. It is a client of the cluster."""
