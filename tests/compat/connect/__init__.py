"""MirrorMaker 2 and Kafka Connect with kbroker, with the settings that the documents give."""
