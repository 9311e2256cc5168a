"""The replicas of this broker: leading, following, repairs, and requests that wait for records."""
