"""The program of `test_endings.py`. One of its functions uses a client while the process ends.

It writes `ready PID` when that function has run, and begins to end when its input is closed.
"""

import contextlib
import itertools
import logging
import os
import select
import signal
import sys
import threading

import duolog

servers, zookeeper, topic, thread, function, end, broker = sys.argv[1:]
limits = {"request_timeout_ms": 3_000, "delivery_timeout_ms": 3_100} if broker == "down" else {}
producer = duolog.BlockingProducer(bootstrap_servers=servers, **limits)
used, failed = threading.Event(), set()


def pause(seconds):
    """Unlike `Event.wait`, this never turns a signal handler's exception into a RuntimeError."""
    select.select([], [], [], seconds)


def say(*words):
    os.write(1, " ".join(map(str, words)).encode() + b"\n")


def use(name, result=None):
    if name == function:
        with contextlib.suppress(duolog.TransportError):
            producer.send_and_wait("out", b"", timeout=0.3)
        used.set()
    return result


def handle(record):
    is_exiting = thread == "daemon" and not threading.main_thread().is_alive()  # so no retry
    if function == "log handler" and record.offset not in failed and not is_exiting:
        failed.add(record.offset)
        raise KeyError("the client logs the retry")
    use("handler")
    pause(0.9 if record.offset % 4 == 0 else 0.3)
    say("finished", record.offset)


class Functions(logging.Handler, duolog.ConsumerRebalanceListener):
    def emit(self, record):
        with contextlib.suppress(duolog.ConnectionClosedError):
            use("log handler")

    def flush(self):
        producer.flush()

    def on_partitions_assigned(self, assigned):
        use("listener")

    on_partitions_revoked = on_partitions_assigned


class Owner:
    def __init__(self, *stops):
        self.stops = stops

    def __del__(self):
        for stop in self.stops:
            stop()


def cause_events():
    with contextlib.suppress(duolog.Error):
        for number in itertools.count():
            if function == "watch":
                zk.exists(f"/{topic}-{number}", lambda event: use("watch"))
                zk.create(f"/{topic}-{number}", ephemeral=True)
            producer.send(f"{topic}-sent", b"%d" % number, on_delivery=lambda *_: use("callback"))
            say("accepted", number)
            pause(0.5)


def wait_for_the_end():
    used.wait()
    say("ready", os.getpid())
    os.read(0, 1)
    while end in ("SIGTERM", "SIGINT"):
        pause(0.2)


def stop_run():
    if thread == "ordinary":
        threading.main_thread().join()
        used.clear()
        if broker == "up" and function != "listener":
            used.wait()
    else:
        wait_for_the_end()
    if end == "__del__":
        Owner(consumer.stop)
    else:
        consumer.stop()


def run():
    consumer.run(handle, concurrency=2, retries=function.count("log"), dead_letter_topic="dead")


signal.signal(signal.SIGTERM, lambda *_: sys.exit(3))
signal.signal(signal.SIGINT, signal.default_int_handler)
logging.getLogger().addHandler(Functions())
producer.start(90)
if thread == "child" and os.fork():
    status = os.waitstatus_to_exitcode(os.wait()[1])
    sys.exit(abs(status))
producer.start(90)
zk = duolog.BlockingZkClient(zookeeper, session_timeout=30)
consumer = duolog.BlockingConsumer(
    bootstrap_servers=servers,
    group_id=topic,
    auto_offset_reset="earliest",
    auto_commit_interval_ms=200,
    value_deserializer=lambda data: use("deserializer", data),
)
consumer.subscribe(topic, listener=Functions())
if end == "__del__":  # threads keep this module's names alive, but not those of `sys`
    sys.owner = Owner(consumer.stop, producer.flush, producer.stop, zk.close)
threading.Thread(target=cause_events, daemon=True).start()
if thread != "daemon":
    threading.Thread(target=stop_run, daemon=True).start()
if thread in ("main", "child"):
    run()
else:
    threading.Thread(target=run, daemon=thread == "daemon").start()
    wait_for_the_end()
if end == "exception":
    raise LookupError
