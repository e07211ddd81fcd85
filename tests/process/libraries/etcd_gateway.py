"""Uses watches and locks of etcd3gw, the client of OpenStack, through three addresses of one etcd.

The program pauses twice, until it gets SIGUSR1. In the first pause the test may move the etcd, and in the second it may
kill the node with the first address.
"""

import os
import queue
import signal
import sys
import traceback

from etcd3gw.client import Etcd3Client
from etcd3gw.watch import Watcher

# etcd3gw parses each HTTP chunk as one event. Go's HTTP server buffers 2 KiB.
VALUE_SIZES = (10, 3 << 10, 100 << 10, 1 << 20)
WAIT_SECONDS = 60


def connect(address):
    host, port = address.rsplit(":", 1)
    return Etcd3Client(host=host, port=int(port), api_path="/v3/")


def pause(name):
    print("paused:", name, flush=True)
    signal.sigwait([signal.SIGUSR1])


class Watch:
    """Receives the events of all keys in a directory."""

    def __init__(self, client, directory, start_revision):
        self.events = queue.Queue()
        self.next_revision = start_revision
        Watcher(client, directory + "/", self.events.put, range_end=directory + "0", start_revision=start_revision)

    def take(self):
        event = self.events.get(timeout=WAIT_SECONDS)
        self.next_revision = int(event["kv"]["mod_revision"]) + 1
        return event

    def expect(self, pairs):
        for key, value in pairs:
            got = self.take()["kv"]
            assert (got["key"], got["value"]) == (key, value), f"got {got['key']} with {len(got['value'])} bytes, want {key}"


def write(client, step):
    pairs = [(f"data/{step}/{size}".encode(), (step.encode() * size)[:size]) for size in VALUE_SIZES]
    for key, value in pairs:
        client.put(key, value)
    return pairs


def check_held(holder, other_client):
    assert holder.refresh() > 0, "the lease of the lock has ended"
    assert holder.is_acquired(), "the holder has lost the lock"
    assert not other_client.lock(holder.name).acquire(), "two clients hold the lock"


def main(doomed, survivor, spare):
    doomed_watch = Watch(doomed, "data", 1)
    watch = Watch(survivor, "data", 1)
    holder = doomed.lock("volume", ttl=600)
    assert holder.acquire()

    for step in "move", "kill":
        pairs = write(survivor, "before-" + step)
        doomed_watch.expect(pairs)
        watch.expect(pairs)
        check_held(holder, survivor)
        pause(step)

    # etcd3gw has one address. Its program must turn to another node, and resume its watches there.
    pairs = write(survivor, "after-kill")
    watch.expect(pairs)
    resumed_watch = Watch(spare, "data", doomed_watch.next_revision)
    resumed_watch.expect(pairs)
    holder.client = holder.lease.client = spare
    check_held(holder, survivor)

    assert holder.release()
    lock_watch = Watch(spare, "/locks", watch.next_revision)
    assert lock_watch.take()["type"] == "DELETE"

    # The rival never refreshes its lease, so its lock must end by itself.
    rival = survivor.lock(holder.name, ttl=5)
    assert rival.acquire()
    assert lock_watch.take()["kv"]["value"] == rival.uuid.encode()
    assert lock_watch.take()["type"] == "DELETE"
    assert holder.acquire()


if __name__ == "__main__":
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
    # A regular exit would wait for the threads of the watches.
    try:
        main(*map(connect, sys.argv[1:]))
    except Exception:
        traceback.print_exc()
        os._exit(1)
    os._exit(0)
