"""The blocking clients at a fork and at the exit of their process."""

import subprocess
import sys

FORKING = """
import multiprocessing, os, sys, duolog

servers, zookeeper, topic = sys.argv[1:]
producer = duolog.BlockingProducer(bootstrap_servers=servers, linger_ms=60_000)
consumer = duolog.BlockingConsumer(topic, bootstrap_servers=servers, group_id=topic)
transactional = duolog.BlockingProducer(bootstrap_servers=servers, transactional_id=topic)
zk = duolog.BlockingZkClient(zookeeper)
sent = producer.send(topic, b"parent")
zk.create("/" + topic, ephemeral=True)
consumer.start()
transactional.start()
if not os.fork():
    producer.send(topic, b"child")
    for call in (consumer.getone, zk.sync, transactional.begin_transaction, sent.result):
        try:
            call()
        except duolog.ConnectionClosedError as error:
            print("fork" in str(error))
    zk.close()
    sys.exit()
os.wait()
worker = multiprocessing.get_context("fork").Process(target=producer.send, args=[topic, b"worker"])
worker.start()
worker.join()
print(bool(zk.exists("/" + topic)), consumer.getone().value.decode())
"""


def test_each_process_delivers_its_own_records_at_its_exit(cluster, topic):
    command = [sys.executable, "-Wignore::DeprecationWarning", "-c", FORKING]
    command += [cluster.bootstrap_servers, cluster.zookeeper, topic]
    done = subprocess.run(command, capture_output=True, text=True, timeout=90, check=False)
    assert (done.stderr, done.stdout.split()) == ("", ["True"] * 5 + ["child"])
    assert [each.value for each in cluster.records(topic)] == [b"child", b"worker", b"parent"]
    assert topic not in cluster.children("/")
