"""This broker's configuration, from flags, `server.properties`, JAAS files and the environment.

It may import `security` and `metadata`, which has the settings of single topics and groups.
"""
