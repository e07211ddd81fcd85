"""Writes steadily through redis-py as a Sentinel client. finder_test.go describes the arguments and the output."""

import itertools
import os
import sys
import time

import redis

nodes = [(host, int(port)) for host, port in (node.split(":") for node in os.environ["REDIS"].split(","))]
client = redis.Sentinel(nodes).master_for("mymaster")

for key in itertools.cycle(sys.argv[2:]):
    try:
        client.set(key, "redis-py")
        print("ok", key, flush=True)
    except redis.RedisError as error:
        print("failed", error, flush=True)
    time.sleep(0.01)
