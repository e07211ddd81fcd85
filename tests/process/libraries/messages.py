"""Subscribes once through redis-py, and publishes to itself. limitedlibraries_test.go describes the arguments and the output."""

import itertools
import os
import sys
import time

import redis

mode, *keys = sys.argv[1:]
host, port = os.environ["REDIS"].split(":")
login = {"username": "batch", "password": "secret"}
if mode == "redis-py-sentinel":
    client = redis.Sentinel([(host, int(port))], sentinel_kwargs=login, **login).master_for("mymaster")
else:
    client = redis.Redis(host, int(port), db=1, **login)
subscriber = client.pubsub(ignore_subscribe_messages=True)
subscriber.subscribe(mode)

for key in itertools.cycle(keys):
    try:
        client.publish(mode, key)
        while message := subscriber.get_message():
            print("ok", message["data"].decode(), flush=True)
    except redis.ConnectionError as error:  # any other error ends the program, as it ends most workers
        print("failed", error, flush=True)
    time.sleep(0.05)
